//! The CPU time and memory of processes, and the command lines of servers.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
#[cfg(target_os = "linux")]
use nix::time::ClockId;
use retcd_testkit::Cluster;
use serde::Serialize;

/// The CPU time of a process so far, user and system, with all its threads, including those that have ended.
///
/// Read from the process's CPU clock, which counts nanoseconds. `/proc/PID/stat` has ticks of 10 ms: in a window of two
/// seconds a server that responds to a few hundred requests per second uses only a handful of them.
pub(crate) fn cpu_time(pid: u32) -> Result<Duration> {
    match cpu_clock(pid) {
        Some(time) => Ok(time),
        None => cpu_time_in_ticks(pid),
    }
}

/// `None` if the kernel refuses, as sandboxes may.
#[cfg(target_os = "linux")]
fn cpu_clock(pid: u32) -> Option<Duration> {
    let pid = nix::unistd::Pid::from_raw(i32::try_from(pid).ok()?);
    Some(ClockId::pid_cpu_clock_id(pid).ok()?.now().ok()?.into())
}

#[cfg(not(target_os = "linux"))]
fn cpu_clock(_: u32) -> Option<Duration> {
    None
}

fn cpu_time_in_ticks(pid: u32) -> Result<Duration> {
    let path = format!("/proc/{pid}/stat");
    let stat = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    let ticks = cpu_ticks(&stat).with_context(|| format!("{path} has an unexpected format"))?;
    Ok(Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64))
}

/// The sum of fields 14 and 15. They are counted from the end of the name, which may contain spaces and brackets.
fn cpu_ticks(stat: &str) -> Option<u64> {
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_ascii_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

/// The memory of a process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Memory {
    /// All resident pages, including those of mapped files, which the kernel can free at any time.
    pub(crate) rss_bytes: u64,
    /// The heap and the stacks: resident pages without a file.
    pub(crate) anonymous_bytes: u64,
}

pub(crate) fn memory(pid: u32) -> Result<Memory> {
    let path = format!("/proc/{pid}/status");
    let status = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    memory_in(&status).with_context(|| format!("{path} has an unexpected format"))
}

fn memory_in(status: &str) -> Option<Memory> {
    let bytes = |name: &str| -> Option<u64> {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
        Some(kib * 1024)
    };
    Some(Memory { rss_bytes: bytes("VmRSS:")?, anonymous_bytes: bytes("RssAnon:")? })
}

/// The command line that starts a server.
///
/// The placeholders `{dir}`, `{client}` and `{peer}` are replaced by its data directory and ports, `{name}` by the
/// member's name, and `{cluster}` by the names and peer URLs of all members, as in `--initial-cluster`. A command without
/// any of them gets etcd's flags for a member.
#[derive(Debug, Clone)]
pub(crate) struct ServerCommand {
    pub(crate) name: String,
    pub(crate) command: Vec<String>,
}

/// The space quota of a command that sets none.
const QUOTA_BYTES: u64 = 8 << 30;

impl std::str::FromStr for ServerCommand {
    type Err = anyhow::Error;

    /// Parses `name=command line`. The default name is that of the program.
    fn from_str(text: &str) -> Result<ServerCommand> {
        let (name, line) = match text.split_once('=') {
            Some((name, line)) if !name.contains(['/', ' ', '-']) => (name.to_owned(), line),
            _ => (String::new(), text),
        };
        let command = split_words(line)?;
        let program = command.first().ok_or_else(|| anyhow!("{text:?} has no command"))?;
        let name = if name.is_empty() { file_name(program) } else { name };
        Ok(ServerCommand { name, command })
    }
}

impl ServerCommand {
    /// The same server with additional flags.
    pub(crate) fn with_flags(&self, flags: &[String]) -> ServerCommand {
        let command = self.command.iter().chain(flags).cloned().collect();
        ServerCommand { name: self.name.clone(), command }
    }

    /// The same server, started by a program such as `env` that replaces itself with the server.
    pub(crate) fn with_launcher(&self, launcher: &[impl ToString]) -> ServerCommand {
        let launcher = launcher.iter().map(ToString::to_string);
        ServerCommand {
            name: self.name.clone(),
            command: launcher.chain(self.command.clone()).collect(),
        }
    }

    /// Whether the program's help lists `flag`.
    pub(crate) fn supports(&self, flag: &str) -> Result<bool> {
        let program = &self.command[0];
        let help = Command::new(program).arg("--help").output();
        let help = help.with_context(|| format!("cannot start {program}"))?;
        Ok(String::from_utf8_lossy(&[help.stdout, help.stderr].concat()).contains(flag))
    }

    fn contains(&self, placeholder: &str) -> bool {
        self.command.iter().any(|word| word.contains(placeholder))
    }

    pub(crate) fn has_placeholders(&self) -> bool {
        PLACEHOLDERS.iter().any(|(placeholder, _)| self.contains(placeholder))
    }

    /// Checks that servers of this command can form a cluster of several members.
    ///
    /// # Errors
    /// The command has placeholders, but not all that members need to find each other.
    pub(crate) fn check_cluster(&self) -> Result<()> {
        let needed = ["{name}", "{client}", "{peer}", "{cluster}"];
        let missing: Vec<_> =
            needed.into_iter().filter(|placeholder| !self.contains(placeholder)).collect();
        ensure!(
            !self.has_placeholders() || missing.is_empty(),
            "the command of {} cannot start the members of a cluster: it lacks {}",
            self.name,
            missing.join(", ")
        );
        Ok(())
    }

    /// The program and the arguments of one member.
    pub(crate) fn arguments(&self, cluster: &Cluster, slot: usize) -> Vec<String> {
        let mut arguments = self.command.clone();
        if !self.has_placeholders() {
            arguments.extend(cluster.args(slot));
            arguments.push("--initial-cluster={cluster}".to_owned());
            if !self.contains("--quota-backend-bytes") {
                arguments.push(format!("--quota-backend-bytes={QUOTA_BYTES}"));
            }
        }
        for argument in &mut arguments {
            for (placeholder, value) in PLACEHOLDERS {
                *argument = argument.replace(placeholder, &value(cluster, slot));
            }
        }
        arguments
    }
}

type ValueOf = fn(&Cluster, usize) -> String;

const PLACEHOLDERS: [(&str, ValueOf); 5] = [
    ("{dir}", |cluster, slot| cluster.data_dir(slot).display().to_string()),
    ("{client}", |cluster, slot| port(&cluster.endpoint(slot))),
    ("{peer}", |cluster, slot| port(&cluster.flags(slot).listen_peer_url)),
    ("{name}", |cluster, slot| cluster.name(slot).to_owned()),
    ("{cluster}", |cluster, _| cluster.initial_cluster()),
];

fn port(address: &str) -> String {
    address.rsplit(':').next().unwrap_or_default().to_owned()
}

fn file_name(program: &str) -> String {
    Path::new(program)
        .file_name()
        .map_or_else(|| program.to_owned(), |name| name.to_string_lossy().into_owned())
}

/// Splits a command line at spaces outside of single and double quotes.
pub(crate) fn split_words(line: &str) -> Result<Vec<String>> {
    let mut out = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    for c in line.chars() {
        match quote {
            Some(open) if c == open => quote = None,
            None if c == '\'' || c == '"' => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            None if c.is_whitespace() => out.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    ensure!(quote.is_none(), "a quote is left open in {line:?}");
    out.extend(word);
    Ok(out)
}

#[cfg(test)]
mod tests {
    use retcd_testkit::{MemberPlan, Mtls, Plan};

    use super::*;
    use crate::conditions::Conditions;

    fn prepare(size: usize, mtls: Mtls) -> Cluster {
        Cluster::prepare(Plan::of(vec![MemberPlan::of("server".as_ref()); size]).with_mtls(mtls))
    }

    fn failure_of_start(command: &str, size: usize) -> String {
        let (command, dir) = (command.parse().unwrap(), std::env::temp_dir());
        let cluster = crate::cluster::Cluster::new(&command, &dir, size, Conditions::default());
        format!("{:#}", cluster.unwrap().start().unwrap_err())
    }

    #[test]
    fn cpu_ticks_are_found_after_any_name() {
        let fields = "S 1 2 3 4 5 6 7 8 9 10 120 34 0 0 20";
        assert_eq!(cpu_ticks(&format!("77 (etcd) {fields}")), Some(154));
        assert_eq!(cpu_ticks(&format!("77 (a) b (c) {fields}")), Some(154));
        assert_eq!(cpu_ticks("77 (etcd) S 1"), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn cpu_time_includes_threads_that_have_ended() {
        const WORK: Duration = Duration::from_millis(100);
        let pid = std::process::id();
        let (clock, ticks) = (cpu_clock(pid).unwrap(), cpu_time_in_ticks(pid).unwrap());
        let thread_time = || Duration::from(ClockId::CLOCK_THREAD_CPUTIME_ID.now().unwrap());
        let work = move || while thread_time() < WORK {};
        std::thread::spawn(work).join().unwrap();
        assert!(cpu_clock(pid).unwrap() >= clock + WORK);
        // User and system time are each rounded down to a tick.
        let rounding = Duration::from_millis(20);
        assert!(cpu_time_in_ticks(pid).unwrap() + rounding >= ticks + WORK);
    }

    #[test]
    fn memory_of_this_process_can_be_read() {
        let pid = std::process::id();
        let memory = memory(pid).unwrap();
        assert!(memory.rss_bytes >= memory.anonymous_bytes && memory.anonymous_bytes > 0);
    }

    #[test]
    fn memory_is_read_from_the_status_file() {
        let status = "Name:\tetcd\nVmRSS:\t    2048 kB\nRssAnon:\t     512 kB\n";
        assert_eq!(
            memory_in(status),
            Some(Memory { rss_bytes: 2 << 20, anonymous_bytes: 512 << 10 })
        );
        assert_eq!(memory_in("Name:\tkthreadd\n"), None);
    }

    #[test]
    fn command_lines_are_split_at_spaces_outside_quotes() {
        assert_eq!(split_words("a  --b='c d' \"\" e").unwrap(), ["a", "--b=c d", "", "e"]);
        assert!(split_words("a 'b").is_err());
        assert_eq!(split_words("  ").unwrap(), Vec::<String>::new());
    }

    #[test]
    fn a_server_command_has_a_name() {
        let named: ServerCommand = "old=/opt/etcd --log-level=error".parse().unwrap();
        assert_eq!((named.name.as_str(), named.command.len()), ("old", 2));
        let unnamed: ServerCommand = "/opt/etcd --log-level=error".parse().unwrap();
        assert_eq!((unnamed.name.as_str(), unnamed.command.len()), ("etcd", 2));
        assert!("name=".parse::<ServerCommand>().is_err());
    }

    #[test]
    fn placeholders_are_replaced_or_flags_added() {
        let cluster = prepare(1, Mtls::default());
        let dir = cluster.data_dir(0).display().to_string();
        let own: ServerCommand = "x=server --at {client} --data={dir}".parse().unwrap();
        let own = own.arguments(&cluster, 0);
        assert_eq!(format!("127.0.0.1:{}", own[2]), cluster.endpoint(0));
        assert_eq!(own[3], format!("--data={dir}"));
        assert_eq!(own.len(), 4);

        let bare: ServerCommand = "x=server".parse().unwrap();
        let bare = bare.with_flags(&["--more".to_owned()]).arguments(&cluster, 0);
        assert_eq!(bare[1], "--more");
        assert!(bare.contains(&format!("--data-dir={dir}")));
        assert!(bare.iter().all(|word| !word.contains('{')));
    }

    #[test]
    fn the_members_of_a_cluster_know_each_other() {
        let cluster = prepare(3, Mtls::default());
        let all = [0, 1, 2].map(|slot| format!("m{slot}={}", cluster.peer_url(slot))).join(",");
        let bare: ServerCommand = "x=server".parse().unwrap();
        let own: ServerCommand =
            "x=server {name} --ports {client},{peer} --all {cluster}".parse().unwrap();
        let mut ports = std::collections::BTreeSet::new();
        for slot in 0..3 {
            let flags = bare.arguments(&cluster, slot);
            assert!(flags.contains(&format!("--name=m{slot}")), "{flags:?}");
            assert!(flags.contains(&format!("--initial-cluster={all}")), "{flags:?}");
            let words = own.arguments(&cluster, slot);
            assert_eq!((&words[1], &words[5]), (&format!("m{slot}"), &all));
            ports.extend(words[3].split(',').map(str::to_owned));
        }
        assert_eq!(ports.len(), 6);
    }

    #[test]
    fn each_tls_option_secures_only_its_own_listener() {
        for (client_tls, peer_tls) in [(true, false), (false, true)] {
            let flags = prepare(1, Mtls { clients: client_tls, peers: peer_tls }).args(0);
            let has = |start: &str| flags.iter().any(|flag| flag.starts_with(start));
            assert_eq!(
                ["--listen-client-urls=https", "--client-cert-auth"].map(has),
                [client_tls; 2]
            );
            assert_eq!(
                ["--listen-peer-urls=https", "--peer-client-cert-auth"].map(has),
                [peer_tls; 2]
            );
        }
    }

    #[test]
    fn a_cluster_needs_placeholders_for_the_other_members_or_none() {
        let check = |line: &str| line.parse::<ServerCommand>().unwrap().check_cluster();
        check("x=server --more").unwrap();
        check("x=server {name} {client} {peer} {cluster}").unwrap();
        let error = check("x=server --data={dir} --at {client}").unwrap_err().to_string();
        assert!(error.ends_with("it lacks {name}, {peer}, {cluster}"), "{error}");
    }

    #[test]
    fn a_cluster_does_not_start_without_one_of_its_members() {
        let command = "sh=sh -c '[ $0 = bench2 ] && echo no disk && exit 3; exec sleep 60' {name}";
        let text = failure_of_start(command, 3);
        assert!(text.contains("no disk") && text.contains("exit status: 3"), "{text}");
    }

    #[test]
    fn a_failed_start_is_reported_with_the_log() {
        let text = failure_of_start("sh=sh -c 'echo no such flag; exit 3'", 1);
        assert!(text.contains("no such flag") && text.contains("exit status: 3"), "{text}");
    }
}
