//! The output of etcdctl, kept as text.
//!
//! A script in `tests/scripts/` is a session at a prompt, against a new server. A line that begins with `$ ` is a
//! command line for etcdctl, in the shell's quoting, perhaps with variables in front; lines with `< ` after it are its
//! stdin. The output follows: stdout, then stderr with `2> ` in front, then `exit N` if the command failed. Lines with
//! `#` are comments. Values that differ between two runs (ids, times, sizes, ports) are masked by a word in capitals.
//!
//! Some words in command lines are replaced: `UNUSED` by an address where nothing listens, `DIR` by a temporary
//! directory, `ENDPOINT`, `MEMBER_ID` and `LEASE` by those of the server and of the newest lease. `SERVER=` in front of
//! a command names another endpoint than the server's.
//!
//! `UPDATE_GOLDENFILES=1` rewrites the scripts; then read the diff. The server is the one that `testkit` chooses; the
//! first line of a script may require one that knows etcd 3.7's requests, with `# needs 3.7`, or a release of etcd,
//! with `# needs real etcd`, or the server of this workspace, with `# needs retcd`. A line `# server: FLAGS` gives the server further flags.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use retcd_testkit::{Member, Outcome, Port, Tool, binary, real_etcd, server_binary, skip};

#[test]
fn scripts_have_their_recorded_output() {
    let etcdctl = &*binary("etcdctl");
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/etcdctl/scripts");
    let mut scripts: Vec<PathBuf> =
        std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    scripts.sort();
    assert!(!scripts.is_empty());
    let failed: Vec<String> =
        scripts.iter().filter_map(|script| replay(etcdctl, script).err()).collect();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

/// Runs a script; the error shows the first difference.
fn replay(etcdctl: &Path, script: &Path) -> Result<(), String> {
    let text = std::fs::read_to_string(script).unwrap();
    let server = if text.starts_with("# needs real etcd") {
        let Some(dir) = real_etcd() else { return Ok(()) };
        dir.join("etcd")
    } else {
        server_binary()
    };
    if text.starts_with("# needs retcd") && std::env::var_os("ETCD_SERVER").is_some() {
        skip(format_args!("{} needs this server", script.display()));
        return Ok(());
    }
    let flags = text.lines().find_map(|line| line.strip_prefix("# server: ")).unwrap_or_default();
    let member = start(&server, etcdctl, &flags.split_whitespace().collect::<Vec<_>>());
    let tool = Tool::new(etcdctl, &member.endpoint());
    if text.starts_with("# needs 3.7") && !tool.expect(&["endpoint", "status"]).contains(", 3.7.") {
        skip(format_args!("{} needs a server of 3.7", script.display()));
        return Ok(());
    }
    let mut played = String::new();
    let dir = member.data_dir().parent().unwrap().display().to_string();
    let mut session = Session::new(tool, etcdctl, member.endpoint(), dir);
    for step in steps(&text) {
        played.push_str(&step.kept);
        if let Some(line) = &step.command {
            played.push_str(&session.play(line, &step.stdin));
        }
    }
    if played == text {
        return Ok(());
    }
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(script, played).unwrap();
        return Ok(());
    }
    Err(format!("{}:\n{}", script.display(), difference(&text, &played)))
}

/// Starts a member whose id and cluster id both have 16 digits: etcdctl pads shorter ones with blanks, which masks do
/// not cover. The ids depend on the token and the ports.
fn start(server: &Path, etcdctl: &Path, flags: &[&str]) -> Member {
    let members = (0..64).map(|token: u32| {
        let token = token.to_string();
        let own_flags = ["--initial-cluster-token", token.as_str()];
        Member::start(server, &[&own_flags, flags].concat())
    });
    let has_long_ids = |member: &Member| {
        let ids = Ids::of(&Tool::new(etcdctl, &member.endpoint()));
        ids.cluster.leading_zeros() < 4 && ids.member.leading_zeros() < 4
    };
    members.into_iter().find(has_long_ids).expect("one in a few has")
}

struct Ids {
    cluster: u64,
    member: u64,
}

impl Ids {
    fn of(tool: &Tool) -> Ids {
        let members = tool.expect(&["member", "list", "-w", "json"]);
        let id = |name: &str| -> u64 {
            let (_, rest) = members.split_once(name).expect("the header has ids");
            let digits = rest.split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default();
            digits.parse().expect("an id is a number")
        };
        Ids { cluster: id("\"cluster_id\":"), member: id("\"member_id\":") }
    }
}

/// A command of a script, with the lines that are copied: comments, and the command itself.
#[derive(Debug, Default)]
struct Step {
    kept: String,
    command: Option<String>,
    stdin: String,
}

fn steps(text: &str) -> Vec<Step> {
    let mut steps = vec![Step::default()];
    for line in text.lines() {
        let step = steps.last_mut().expect("there is a first step");
        if let Some(input) = line.strip_prefix("< ").or_else(|| line.strip_prefix('<')) {
            writeln!(step.kept, "{line}").unwrap();
            writeln!(step.stdin, "{input}").unwrap();
        } else if let Some(command) = line.strip_prefix("$ ") {
            let step = if step.command.is_some() { push(&mut steps) } else { step };
            writeln!(step.kept, "{line}").unwrap();
            step.command = Some(command.to_owned());
        } else if line.starts_with('#') {
            let step = if step.command.is_some() { push(&mut steps) } else { step };
            writeln!(step.kept, "{line}").unwrap();
        }
    }
    steps
}

fn push(steps: &mut Vec<Step>) -> &mut Step {
    steps.push(Step::default());
    steps.last_mut().expect("one was just added")
}

struct Session {
    tool: Tool,
    etcdctl: PathBuf,
    endpoint: String,
    /// The temporary directory of the script.
    dir: String,
    /// Texts that differ from run to run, and their masks.
    masks: Vec<(String, &'static str)>,
    /// The id of the newest lease.
    lease: String,
    /// Nothing listens here.
    unused: Port,
    /// The id of the only member.
    member_id: String,
}

impl Session {
    fn new(tool: Tool, etcdctl: &Path, endpoint: String, dir: String) -> Self {
        let Ids { cluster, member } = Ids::of(&tool);
        let versions = tool.expect(&["version"]);
        let (_, retcd) = versions.trim_end().rsplit_once(": ").expect("versions have names");
        let masks = vec![
            (retcd.to_owned(), "RETCD"),
            (dir.clone(), "DIR"),
            (cluster.to_string(), "CLUSTER"),
            (format!("{cluster:x}"), "CLUSTER_HEX"),
            (member.to_string(), "MEMBER"),
            (format!("{member:x}"), "MEMBER_HEX"),
        ];
        let member_id = format!("{member:x}");
        let etcdctl = etcdctl.to_owned();
        let unused = Port::reserve();
        Session { tool, etcdctl, endpoint, dir, masks, lease: String::new(), unused, member_id }
    }

    fn unused_address(&self) -> String {
        self.unused.address()
    }

    fn play(&mut self, line: &str, stdin: &str) -> String {
        let line = line
            .replace("LEASE", &self.lease)
            .replace("ENDPOINT", &self.endpoint)
            .replace("MEMBER_ID", &self.member_id)
            .replace("UNUSED", &self.unused_address())
            .replace("DIR", &self.dir);
        let words = shlex::split(&line).expect("all quotes are closed");
        let mut words = words.iter().map(String::as_str).peekable();
        let mut tool = self.tool.clone();
        // The default of 5 s is not always enough for machines that run tests.
        if !line.contains("COMMAND_TIMEOUT") && !line.contains("command-timeout") {
            tool = tool.with_env("ETCDCTL_COMMAND_TIMEOUT", "25s");
        }
        if let Some(server) = words.peek().and_then(|word| word.strip_prefix("SERVER=")) {
            tool = Tool::new(&self.etcdctl, server);
            words.next();
        }
        while let Some(word) = words.next_if(|word| word.starts_with("ETCDCTL_")) {
            let (name, value) = word.split_once('=').expect("a variable has a value");
            tool = tool.with_env(name, value);
        }
        let args: Vec<&str> = words.collect();
        let outcome = tool.run_with_input(&args, stdin.as_bytes());
        let stdout = String::from_utf8_lossy(&outcome.stdout);
        if let Some(granted) =
            stdout.strip_prefix("lease ").filter(|rest| rest.contains("granted with"))
        {
            granted[..16].clone_into(&mut self.lease);
        }
        self.mask(&describe(&outcome))
    }

    fn mask(&self, text: &str) -> String {
        let replace = |text: String, (from, to): &(String, &str)| text.replace(from, to);
        let text = replace_number(text, &self.endpoint, "ENDPOINT");
        let text = replace_number(&text, &self.unused_address(), "UNUSED");
        let mut text = self.masks.iter().fold(text, replace);
        if !self.lease.is_empty() {
            let decimal = i64::from_str_radix(&self.lease, 16).unwrap().to_string();
            text = text.replace(&self.lease, "LEASE").replace(&decimal, "LEASE_DECIMAL");
        }
        let masked: Vec<String> = text.lines().map(mask_line).collect();
        masked.iter().fold(String::new(), |all, line| all + line + "\n")
    }
}

/// Replaces `from`, which ends with a number, unless further digits follow.
fn replace_number(text: &str, from: &str, to: &str) -> String {
    let mut parts = text.split(from);
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let goes_on = part.starts_with(|c: char| c.is_ascii_digit());
        out = out + if goes_on { from } else { to } + part;
    }
    out
}

fn describe(outcome: &Outcome) -> String {
    let mut text = String::from_utf8_lossy(&outcome.stdout).into_owned();
    if !text.is_empty() && !text.ends_with('\n') {
        text.push_str(" (no newline)\n");
    }
    for line in String::from_utf8_lossy(&outcome.stderr).lines() {
        writeln!(text, "2> {line}").unwrap();
    }
    if outcome.code != 0 {
        writeln!(text, "exit {}", outcome.code).unwrap();
    }
    text
}

/// Masks the values that differ from run to run.
fn mask_line(line: &str) -> String {
    let mut line = line.to_owned();
    // The time of a version.
    if let Some((start, end)) = line.find("  at 2").zip(line.find("Z ")) {
        line.replace_range(start..=end, "  at TIME");
    }
    // Times of `kv`, to the second.
    let is_time = |word: &&str| word.len() == 20 && word.starts_with('2') && word.ends_with('Z');
    if let Some(time) = line.split(' ').find(is_time) {
        line = line.replace(time, "YYYY-MM-DDThh:mm:ssZ");
    }
    // JSON and fields name their values.
    let named = [
        ("\"raft_term\":", "TERM"),
        ("\"raftTerm\":", "TERM"),
        ("\"raftIndex\":", "INDEX"),
        ("\"raftAppliedIndex\":", "INDEX"),
        ("\"dbSize\":", "BYTES"),
        ("\"dbSizeInUse\":", "BYTES"),
        ("\"hash\":", "HASH"),
        ("\"size\":", "BYTES"),
        ("cluster version 3.", "Y"),
        ("\"ts\":", "TIME"),
        ("\"time_ms\":", "TIME"),
        ("\"took\":", "TIME"),
        ("\"ttl\":", "TTL"),
        ("\"RaftTerm\" : ", "TERM"),
        ("\"RaftIndex\" : ", "INDEX"),
        ("\"RaftAppliedIndex\" : ", "INDEX"),
        ("\"DBSize\" : ", "BYTES"),
        ("\"DBSizeInUse\" : ", "BYTES"),
        ("\"Hash\" : ", "HASH"),
        ("\"Took\" : ", "TIME"),
        ("\"Release\" : ", "RELEASE"),
        ("took = ", "TIME"),
        ("]. took ", "TIME"),
        ("remaining(", "SECONDS"),
        ("\"version\":\"3.", "X.Y\""),
        ("\"Version\" : \"3.", "X.Y\""),
        ("\"StorageVersion\" : \"3.", "X.Y\""),
        ("http://127.0.0.1:", "PEER"),
    ];
    for (name, mask) in named {
        line = mask_after(&line, name, mask);
    }
    line
}

/// Replaces the values that follow `name`: digits, or a quoted string, or a word of hexadecimal digits.
fn mask_after(line: &str, name: &str, mask: &str) -> String {
    let mut parts = line.split(name);
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = if let Some(quoted) = part.strip_prefix('"') {
            quoted.find('"').map_or(part.len(), |end| end + 2)
        } else {
            part.find(|c: char| !c.is_alphanumeric() && c != '.').unwrap_or(part.len())
        };
        if end == 0 {
            out = out + name + part;
            continue;
        }
        // A version loses its closing quote as well, which the mask brings back.
        let rest =
            if mask.ends_with('"') { part[end..].trim_start_matches('"') } else { &part[end..] };
        out = out + name + mask + rest;
    }
    out
}

/// The lines from the first difference on.
fn difference(expected: &str, played: &str) -> String {
    let same =
        expected.lines().zip(played.lines()).take_while(|(left, right)| left == right).count();
    let shown = |text: &str, mark: &str| {
        let lines = text.lines().skip(same).take(8).map(|line| format!("{mark} {line}\n"));
        lines.collect::<String>()
    };
    format!("from line {} on\n{}{}", same + 1, shown(expected, "-"), shown(played, "+"))
}
