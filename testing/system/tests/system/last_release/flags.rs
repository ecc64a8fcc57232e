//! Commands, abbreviations, flags and variables. The help of the last release says which ones there are.

use std::collections::BTreeMap;

use retcd_testkit::{Outcome, Port};
use tempfile::TempDir;

use super::difference::{Line, Observation, check};
use super::intended::Area;
use super::release::{Release, run};

/// The commands with help in cobra's layout.
const ROOTS: [&str; 4] = ["etcdctl", "etcdutl", "etcd gateway", "etcd grpc-proxy"];

pub(super) struct Help {
    pub(super) subcommands: Vec<String>,
    flags: Vec<Flag>,
}

struct Flag {
    /// With its dashes, as is `shorthand`.
    name: String,
    shorthand: Option<String>,
    kind: String,
    description: String,
}

#[test]
fn commands_and_flags_are_still_accepted() {
    let Some(releases) = Release::both() else { return };
    let released: BTreeMap<_, _> = ROOTS.iter().flat_map(|it| commands(&releases[0], it)).collect();
    let server_flags = server_flags(&releases[0]);
    let [old, new] = releases.each_ref().map(|release| {
        let commands = released.iter().map(|(name, help)| observe_command(release, name, help));
        let variables = observe_etcdctl_variables(release, &released["etcdctl options"].flags);
        commands.chain([variables, observe_server(release, &server_flags)]).collect::<Vec<_>>()
    });
    check(Area::Flags, &old, &new);
}

/// A command and all that are below it, by their full names.
pub(super) fn commands(release: &Release, name: &str) -> Vec<(String, Help)> {
    let help = Help::of(release, name);
    let below = help.subcommands.iter().flat_map(|it| commands(release, &format!("{name} {it}")));
    let mut all: Vec<_> = below.collect();
    all.push((name.to_owned(), help));
    all
}

fn call(release: &Release, name: &str, args: &[&str]) -> Outcome {
    let mut words = name.split(' ');
    run(release.command(words.next().unwrap()).args(words).args(args), "")
}

impl Help {
    fn of(release: &Release, name: &str) -> Self {
        // This command prints the flags of every command.
        let is_list = name == "etcdctl options";
        let outcome = call(release, name, if is_list { &[] } else { &["--help"] });
        let text = String::from_utf8([outcome.stdout, outcome.stderr].concat()).unwrap();
        let text = text.split_once("Usage:\n").map_or(&*text, |(_, usage)| usage);
        let mut help = Help { subcommands: Vec::new(), flags: Vec::new() };
        for section in text.split("\n\n").skip(usize::from(!is_list)) {
            let is_flags =
                is_list || section.lines().next().is_some_and(|it| it.ends_with("Flags:"));
            for line in section.lines().filter(|line| line.starts_with("  ")) {
                let indent = line.len() - line.trim_start().len();
                if is_flags && indent <= 6 {
                    help.flags.push(Flag::parse(line.trim_start()));
                } else if let Some(flag) = help.flags.last_mut().filter(|_| is_flags) {
                    flag.description.extend([" ", line.trim_start()]);
                } else if indent == 2 {
                    help.subcommands.extend(line.split_whitespace().next().map(str::to_owned));
                }
            }
        }
        help
    }
}

impl Flag {
    /// From `-w, --write-out string   description`.
    fn parse(line: &str) -> Self {
        let (head, description) = line.split_once("  ").unwrap_or((line, ""));
        let (shorthand, head) = head.split_once(", ").map_or((None, head), |it| (Some(it.0), it.1));
        let (name, kind) = head.split_once(' ').unwrap_or((head, "bool"));
        Flag {
            name: name.to_owned(),
            shorthand: shorthand.map(str::to_owned),
            kind: kind.to_owned(),
            description: description.trim().to_owned(),
        }
    }

    fn default(&self) -> &str {
        let default = self.description.rsplit_once("(default ");
        default.and_then(|(_, value)| value.strip_suffix(')')).unwrap_or("zero")
    }

    /// The flag with a value of its type.
    fn example(&self) -> String {
        let value = match &*self.kind {
            "bool" => "true",
            "duration" => "1s",
            _ => "1",
        };
        format!("{}={value}", self.name)
    }
}

fn observe_command(release: &Release, name: &str, released: &Help) -> Observation {
    let help = Help::of(release, name);
    let mut lines: Vec<_> = help.subcommands.iter().map(|it| Line::fact(it, "command")).collect();
    for flag in &help.flags {
        let declaration = format!("{}, default {}", flag.kind, flag.default());
        lines.push(Line::fact(&flag.name, declaration));
        lines.extend(flag.shorthand.iter().map(|short| Line::fact(short, &flag.name)));
    }

    let examples: Vec<_> = released.flags.iter().map(Flag::example).collect();
    let args: Vec<_> = examples.iter().map(String::as_str).chain(["--help"]).collect();
    lines.push(acceptance(release, &call(release, name, &args)));

    // A new command must not take away an abbreviation.
    for subcommand in &released.subcommands {
        let usage = |word: &str| call(release, name, &[word, "--help"]).stdout;
        let full = usage(subcommand);
        let mut prefixes = (1..subcommand.len()).map(|length| &subcommand[..length]);
        let shortest = prefixes.find(|prefix| usage(prefix) == full);
        lines.extend(shortest.map(|it| Line::fact(&format!("{subcommand}, shortened"), it)));
    }
    Observation::of_set(name, lines)
}

/// Whether a command line with all released flags was accepted.
fn acceptance(release: &Release, outcome: &Outcome) -> Line {
    let stderr = String::from_utf8_lossy(&outcome.stderr);
    assert!(outcome.code == 0 || matches!(release, Release::Current), "{stderr}");
    let error = stderr.lines().next().unwrap_or_default();
    Line::fact("all flags", if outcome.code == 0 { "accepted" } else { error })
}

fn variable(prefix: &str, flag: &str) -> String {
    format!("{prefix}_{}", flag.trim_start_matches('-').to_uppercase().replace('-', "_"))
}

/// A program that reads a variable refuses it beside its flag, and names it.
fn recognition(variable: &str, outcome: &Outcome) -> Option<Line> {
    let stderr = String::from_utf8_lossy(&outcome.stderr);
    let is_conflict = |line: &str| line.contains("shadowed") && line.contains(variable);
    stderr.lines().any(is_conflict).then(|| Line::fact(variable, "variable"))
}

fn observe_etcdctl_variables(release: &Release, flags: &[Flag]) -> Observation {
    let unused = Port::reserve();
    let lines = flags.iter().filter_map(|flag| {
        let variable = variable("ETCDCTL", &flag.name);
        let mut command = release.command("etcdctl");
        command.env(&variable, "1").args(["alarm", "list", &flag.example()]);
        command.args(["--endpoints", &unused.address(), "--command-timeout=1ms"]);
        recognition(&variable, &run(&mut command, ""))
    });
    Observation::of_set("variables of etcdctl", lines.collect())
}

/// The flags of a member, each with its default.
fn server_flags(release: &Release) -> BTreeMap<String, String> {
    let help = String::from_utf8(call(release, "etcd", &["--help"]).stdout).unwrap();
    let flags = help.lines().filter_map(|line| {
        let (name, default) = line.strip_prefix("  --")?.split_once(" '")?;
        Some((format!("--{name}"), default.strip_suffix('\'')?.to_owned()))
    });
    flags.collect()
}

fn observe_server(release: &Release, released: &BTreeMap<String, String>) -> Observation {
    let flags = server_flags(release);
    let mut lines: Vec<_> = flags.iter().map(|(name, default)| Line::fact(name, default)).collect();

    let examples: Vec<_> = released.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let args: Vec<_> = examples.iter().map(String::as_str).chain(["--version"]).collect();
    lines.push(acceptance(release, &call(release, "etcd", &args)));

    let (dir, client, peer) = (TempDir::new().unwrap(), Port::reserve(), Port::reserve());
    for (name, example) in released.keys().zip(&examples) {
        let variable = variable("ETCD", name);
        let mut command = release.command("etcd");
        command.current_dir(dir.path()).env(&variable, "1").arg(example);
        command.args(["--listen-client-urls", &client.url(), "--listen-peer-urls", &peer.url()]);
        // Keeps a member that ignores the variable from starting.
        command.arg("--election-timeout=0");
        lines.extend(recognition(&variable, &run(&mut command, "")));
    }
    Observation::of_set("etcd", lines)
}
