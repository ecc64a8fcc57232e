//! Reads the CPU time and memory of processes, and starts and stops servers.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::rc::Rc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
#[cfg(target_os = "linux")]
use nix::time::ClockId;
use retcd_api::etcdserverpb::{RangeRequest, RangeResponse};
use serde::Serialize;
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::certificates::Certificates;
use crate::client::{CallError, Channel, Method};
use crate::conditions::Conditions;
use crate::delay::{Injector, kill_with_parent};
use crate::endpoint::{Endpoint, TlsFiles};
use crate::keys::ALL_KEYS;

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
    pub(crate) fn with_launcher(&self, launcher: &[&str]) -> ServerCommand {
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

    fn arguments(&self, instance: &Instance) -> Vec<String> {
        let mut arguments = self.command.clone();
        if !self.has_placeholders() {
            arguments.extend(member_flags(instance));
            if !self.contains("--quota-backend-bytes") {
                arguments.push(format!("--quota-backend-bytes={QUOTA_BYTES}"));
            }
        }
        for argument in &mut arguments {
            for (placeholder, value) in PLACEHOLDERS {
                *argument = argument.replace(placeholder, &value(instance));
            }
        }
        arguments
    }
}

type ValueOf = fn(&Instance) -> String;

const PLACEHOLDERS: [(&str, ValueOf); 5] = [
    ("{dir}", Instance::data_dir),
    ("{client}", |instance| instance.client_port.to_string()),
    ("{peer}", |instance| instance.peer_port.to_string()),
    ("{name}", |instance| instance.name.clone()),
    ("{cluster}", |instance| instance.initial_cluster.clone()),
];

fn member_flags(instance: &Instance) -> Vec<String> {
    let Conditions { client_tls, peer_tls, .. } = instance.conditions;
    let client_url = url(client_tls, instance.client_port);
    let mut flags = vec![
        "--name={name}".to_owned(),
        "--data-dir={dir}".to_owned(),
        format!("--listen-client-urls={client_url}"),
        format!("--advertise-client-urls={client_url}"),
        format!("--listen-peer-urls={}", url(peer_tls, instance.peer_port)),
        format!("--initial-advertise-peer-urls={}", instance.advertised_peer_url),
        "--initial-cluster={cluster}".to_owned(),
    ];
    for (has_tls, prefix) in [(client_tls, "--"), (peer_tls, "--peer-")] {
        if has_tls && let Some(certificates) = &instance.certificates {
            flags.extend(certificates.member_flags(prefix));
        }
    }
    flags
}

fn url(has_tls: bool, port: u16) -> String {
    let scheme = if has_tls { "https" } else { "http" };
    format!("{scheme}://127.0.0.1:{port}")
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

/// The name, data directory and ports of a server, which stay the same over restarts. Dropping it deletes the data.
pub(crate) struct Instance {
    name: String,
    dir: TempDir,
    client_port: u16,
    peer_port: u16,
    /// The names and peer URLs of all members of its cluster.
    initial_cluster: String,
    /// The URL of the relay, if there is one, or else that of the peer port.
    advertised_peer_url: String,
    conditions: Conditions,
    certificates: Option<Rc<Certificates>>,
    _relay: Option<Injector>,
}

impl Instance {
    /// The only member of a cluster. Its data directory is made in `parent`.
    pub(crate) fn new(parent: &Path, conditions: Conditions) -> Result<Instance> {
        Ok(Instance::cluster(parent, 1, conditions)?.remove(0))
    }

    /// The members of a cluster.
    pub(crate) fn cluster(
        parent: &Path,
        members: usize,
        conditions: Conditions,
    ) -> Result<Vec<Instance>> {
        let has_tls = conditions.client_tls || conditions.peer_tls;
        let certificates =
            has_tls.then(|| Certificates::generate(parent)).transpose()?.map(Rc::new);
        // All ports stay bound until the end of this function, so that they differ.
        let mut reserved = Vec::new();
        let mut instances = Vec::new();
        for number in 1..=members {
            let ((client, client_port), (peer, peer_port)) = (bind_free_port()?, bind_free_port()?);
            reserved.extend([client, peer]);
            let (relay, advertised_port) = match conditions.round_trip {
                Some(round_trip) => {
                    let (listener, port) = bind_free_port()?;
                    (Some(Injector::link(listener, peer_port, round_trip / 2)?), port)
                }
                None => (None, peer_port),
            };
            let dir = tempfile::Builder::new()
                .prefix("etcd-bench-")
                .tempdir_in(parent)
                .with_context(|| format!("cannot make a directory below {}", parent.display()))?;
            instances.push(Instance {
                name: format!("bench{number}"),
                dir,
                client_port,
                peer_port,
                initial_cluster: String::new(),
                advertised_peer_url: url(conditions.peer_tls, advertised_port),
                conditions,
                certificates: certificates.clone(),
                _relay: relay,
            });
        }
        let urls: Vec<_> = instances
            .iter()
            .map(|member| format!("{}={}", member.name, member.advertised_peer_url))
            .collect();
        for instance in &mut instances {
            instance.initial_cluster = urls.join(",");
        }
        Ok(instances)
    }

    /// The flags with which `etcdutl snapshot restore` creates this member's data directory.
    pub(crate) fn restore_flags(&self) -> [String; 4] {
        [
            format!("--name={}", self.name),
            format!("--data-dir={}", self.data_dir()),
            format!("--initial-cluster={}", self.initial_cluster),
            format!("--initial-advertise-peer-urls={}", self.advertised_peer_url),
        ]
    }

    /// Serves clients over mutual TLS with these certificates.
    pub(crate) fn set_client_tls(&mut self, certificates: Certificates) {
        self.conditions.client_tls = true;
        self.certificates = Some(Rc::new(certificates));
    }

    fn tls_files(&self) -> TlsFiles {
        let certificates = self.certificates.as_deref().filter(|_| self.conditions.client_tls);
        certificates.map_or_default(Certificates::client_files)
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.client_port)
    }

    pub(crate) fn data_dir(&self) -> String {
        self.dir.path().join("data").to_string_lossy().into_owned()
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn peer_url(&self) -> &str {
        &self.advertised_peer_url
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.dir.path().join("server.log")
    }
}

fn bind_free_port() -> Result<(TcpListener, u16)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let port = listener.local_addr()?.port();
    Ok((listener, port))
}

/// The times of a server's start, counted from the start of its process.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct StartTimes {
    /// Until it accepted a connection.
    pub(crate) listening: Duration,
    /// Until it responded to a linearizable read.
    pub(crate) first_answer: Duration,
    /// The CPU time that it had used by then.
    pub(crate) cpu: Duration,
}

/// The time limits of a start, and of a stop by SIGTERM.
const START_TIMEOUT: Duration = Duration::from_secs(180);
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// The time between two attempts to reach a starting server: short enough to measure it, long enough not to slow it.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A running server. [`Server::stop`] ends it by SIGTERM; dropping it kills it.
pub(crate) struct Server {
    name: String,
    child: Child,
    endpoint: String,
    tls_files: TlsFiles,
    log: PathBuf,
    _sync_delay: Option<Injector>,
}

impl Server {
    /// Starts a server and waits for its first response.
    pub(crate) fn start(
        command: &ServerCommand,
        instance: &Instance,
    ) -> Result<(Server, StartTimes)> {
        let begun = Instant::now();
        let mut servers = [Server::spawn(command, instance)?];
        let times = wait_until_ready(&mut servers, 0, begun)?;
        let [server] = servers;
        Ok((server, times))
    }

    /// Starts the members of a cluster, and waits until each has responded.
    pub(crate) fn start_cluster(
        command: &ServerCommand,
        instances: &[Instance],
    ) -> Result<Vec<Server>> {
        let begun = Instant::now();
        let mut servers = Vec::new();
        for instance in instances {
            servers.push(Server::spawn(command, instance)?);
        }
        for index in 0..servers.len() {
            wait_until_ready(&mut servers, index, begun)?;
        }
        Ok(servers)
    }

    /// Starts a server without waiting for it.
    pub(crate) fn spawn(command: &ServerCommand, instance: &Instance) -> Result<Server> {
        let arguments = command.arguments(instance);
        let log = File::options().create(true).append(true).open(instance.log())?;
        let mut process = Command::new(&arguments[0]);
        process.args(&arguments[1..]).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        kill_with_parent(&mut process);
        let failure = || format!("cannot start {}", arguments[0]);
        let (child, sync_delay) = match instance.conditions.sync_delay {
            Some(delay) => {
                let (child, injector) = Injector::syncs(process, delay).with_context(failure)?;
                (child, Some(injector))
            }
            None => (process.spawn().with_context(failure)?, None),
        };
        Ok(Server {
            name: command.name.clone(),
            child,
            endpoint: instance.endpoint(),
            tls_files: instance.tls_files(),
            log: instance.log(),
            _sync_delay: sync_delay,
        })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// The files that clients of this server need.
    pub(crate) fn tls_files(&self) -> &TlsFiles {
        &self.tls_files
    }

    fn did_not_start(&self) -> String {
        format!("{} did not start; its log ends with\n{}", self.name, self.log_tail())
    }

    pub(crate) fn log_tail(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<_> = log.lines().rev().take(10).collect();
        lines.into_iter().rev().collect::<Vec<_>>().join("\n")
    }

    /// `None` while the process runs.
    pub(crate) fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    /// Sends SIGTERM without waiting for the exit.
    pub(crate) fn terminate(&self) -> Result<()> {
        let pid = i32::try_from(self.pid()).ok().and_then(rustix::process::Pid::from_raw);
        let pid = pid.ok_or_else(|| anyhow!("process id {} is out of range", self.pid()))?;
        Ok(rustix::process::kill_process(pid, rustix::process::Signal::TERM)?)
    }

    /// Stops the server by SIGTERM, and waits until it has ended.
    pub(crate) fn stop(self) -> Result<()> {
        Server::stop_cluster(vec![self])
    }

    /// Stops the members of a cluster at the same time: the last ones could not stop in order without a majority.
    pub(crate) fn stop_cluster(servers: Vec<Server>) -> Result<()> {
        servers.iter().try_for_each(Server::terminate)?;
        let begun = Instant::now();
        for mut server in servers {
            while server.child.try_wait()?.is_none() {
                ensure!(
                    begun.elapsed() < STOP_TIMEOUT,
                    "the server still runs {STOP_TIMEOUT:?} after SIGTERM"
                );
                thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }
}

/// Waits until the server at `index` responds. `servers` are all members of its cluster: it cannot respond without them.
pub(crate) fn wait_until_ready(
    servers: &mut [Server],
    index: usize,
    begun: Instant,
) -> Result<StartTimes> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let tls = servers[index].tls_files.read()?;
    let endpoint = Endpoint { address: servers[index].endpoint.clone(), tls };
    let mut listening = None;
    loop {
        for server in &mut *servers {
            if let Some(status) = server.child.try_wait()? {
                return Err(anyhow!("the process ended with {status}"))
                    .with_context(|| server.did_not_start());
            }
        }
        let server = &servers[index];
        let error = match runtime.block_on(first_response(&endpoint, begun, &mut listening)) {
            Ok(first_answer) => {
                let listening = listening.expect("the call had a connection");
                return Ok(StartTimes { listening, first_answer, cpu: cpu_time(server.pid())? });
            }
            Err(error) => error,
        };
        if begun.elapsed() > START_TIMEOUT {
            return Err(error).context("no response in time").context(server.did_not_start());
        }
        thread::sleep(POLL_INTERVAL);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Both fail only if the process has ended already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// The time until the server responds to a read. Sets `listening` when it accepts the first connection.
async fn first_response(
    endpoint: &Endpoint,
    begun: Instant,
    listening: &mut Option<Duration>,
) -> Result<Duration, CallError> {
    // A server may listen long before it completes a TLS handshake.
    if endpoint.tls.is_some()
        && listening.is_none()
        && TcpStream::connect(&endpoint.address).await.is_ok()
    {
        *listening = Some(begun.elapsed());
    }
    let mut channel = Channel::connect(endpoint).await?;
    listening.get_or_insert_with(|| begun.elapsed());
    let request = RangeRequest { key: ALL_KEYS.0, ..RangeRequest::default() };
    channel.call_decoded::<RangeResponse>(Method::Range, &request).await?;
    Ok(begun.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;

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
        thread::spawn(work).join().unwrap();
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
        let instance = Instance::new(&std::env::temp_dir(), Conditions::default()).unwrap();
        let own: ServerCommand = "x=server --at {client} --data={dir}".parse().unwrap();
        let own = own.arguments(&instance);
        assert_eq!(own[2], instance.client_port.to_string());
        assert_eq!(own[3], format!("--data={}", instance.data_dir()));
        assert_eq!(own.len(), 4);

        let bare: ServerCommand = "x=server".parse().unwrap();
        let bare = bare.with_flags(&["--more".to_owned()]).arguments(&instance);
        assert_eq!(bare[1], "--more");
        assert!(bare.contains(&format!("--data-dir={}", instance.data_dir())));
        assert!(bare.iter().all(|word| !word.contains('{')));
    }

    #[test]
    fn the_members_of_a_cluster_know_each_other() {
        let instances = Instance::cluster(&std::env::temp_dir(), 3, Conditions::default()).unwrap();
        let urls: Vec<_> = instances
            .iter()
            .map(|member| format!("{}=http://127.0.0.1:{}", member.name, member.peer_port))
            .collect();
        let bare: ServerCommand = "x=server".parse().unwrap();
        let own: ServerCommand =
            "x=server {name} --ports {client},{peer} --all {cluster}".parse().unwrap();
        for (number, instance) in (1..).zip(&instances) {
            let flags = bare.arguments(instance);
            assert!(flags.contains(&format!("--name=bench{number}")), "{flags:?}");
            assert!(flags.contains(&format!("--initial-cluster={}", urls.join(","))), "{flags:?}");
            let words = own.arguments(instance);
            assert_eq!((&words[1], &words[5]), (&instance.name, &urls.join(",")));
        }
        let ports: std::collections::BTreeSet<_> =
            instances.iter().flat_map(|member| [member.client_port, member.peer_port]).collect();
        assert_eq!(ports.len(), 6);
    }

    #[test]
    fn each_tls_option_secures_only_its_own_listener() {
        for (client_tls, peer_tls) in [(true, false), (false, true)] {
            let conditions = Conditions { peer_tls, client_tls, ..Conditions::default() };
            let flags = member_flags(&Instance::new(&std::env::temp_dir(), conditions).unwrap());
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
        let instances = Instance::cluster(&std::env::temp_dir(), 3, Conditions::default()).unwrap();
        let command = "sh=sh -c '[ $0 = bench2 ] && echo no disk && exit 3; exec sleep 60' {name}";
        let error = Server::start_cluster(&command.parse().unwrap(), &instances).err().unwrap();
        let text = format!("{error:#}");
        assert!(text.contains("no disk") && text.contains("exit status: 3"), "{text}");
    }

    #[test]
    fn a_failed_start_is_reported_with_the_log() {
        let instance = Instance::new(&std::env::temp_dir(), Conditions::default()).unwrap();
        let command: ServerCommand = "sh=sh -c 'echo no such flag; exit 3'".parse().unwrap();
        let error = Server::start(&command, &instance).err().expect("the process ends");
        let text = format!("{error:#}");
        assert!(text.contains("no such flag") && text.contains("exit status: 3"), "{text}");
    }
}
