//! A child process whose output a test can wait for.

use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::pods::Container;

/// The time between two checks whether a process has ended; the standard library cannot wait with a deadline.
const EXIT_POLL: Duration = Duration::from_millis(5);

/// How long to wait for the end of the output of a process that has exited. Longer than a moment only if a child of the
/// process still runs and holds the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A running program. Killed when dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
    stdin: Option<ChildStdin>,
    output: Arc<Output>,
    readers: Vec<JoinHandle<()>>,
    /// The number of lines that [`Self::expect`] has consumed.
    seen: usize,
    /// If the child is `runc`.
    container: Option<Container>,
}

/// The output of the process so far.
#[derive(Debug, Default)]
struct Output {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// In the order of reading. Lines of stdout and stderr may be in another order than they were written.
    lines: Vec<(Stream, Vec<u8>)>,
    /// Streams that have ended.
    ended: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stream {
    Stdout,
    Stderr,
}

impl Process {
    /// Starts a program.
    ///
    /// # Panics
    /// The program cannot be started.
    pub fn spawn(command: &mut Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}")).into()
    }

    /// From now on the process stands for process 1 of the container that it runs.
    pub(crate) fn set_container(&mut self, container: Container) {
        self.container = Some(container);
    }

    /// Waits for a line that contains `text`, on either stream, after the lines that earlier calls returned.
    ///
    /// # Panics
    /// No such line appears in time, or the process ends without one.
    pub fn expect(&mut self, text: &str, deadline: Duration) -> String {
        let until = Instant::now() + deadline;
        let mut state = self.output.lock();
        loop {
            while let Some((_, line)) = state.lines.get(self.seen) {
                self.seen += 1;
                let line = String::from_utf8_lossy(line).into_owned();
                if line.contains(text) {
                    return line;
                }
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() || state.ended == 2 {
                let all = describe(&state.lines);
                drop(state);
                panic!("no line with {text:?} within {deadline:?}; the output was:\n{all}");
            }
            state = self.output.wait(state, left);
        }
    }

    /// Writes a line to the process's stdin.
    ///
    /// # Panics
    /// The process has closed its stdin.
    pub fn send_line(&mut self, line: &str) {
        let stdin = self.stdin.as_mut().expect("stdin is still open");
        let written = writeln!(stdin, "{line}").and_then(|()| stdin.flush());
        written.expect("the process reads its stdin");
    }

    /// Writes to stdin and closes it. Ignores an error, since a process need not read its stdin.
    pub fn send_all(&mut self, bytes: &[u8]) {
        if let Some(mut stdin) = self.stdin.take() {
            let _ = stdin.write_all(bytes);
        }
    }

    /// Waits until the process has ended and all its output has been read.
    ///
    /// # Panics
    /// It does not end in time.
    pub fn wait(&mut self, deadline: Duration) -> ExitStatus {
        let until = Instant::now() + deadline;
        let status = loop {
            if let Some(status) = self.child.try_wait().expect("a child can be waited for") {
                break status;
            }
            if Instant::now() >= until {
                let all = describe(&self.output.lock().lines);
                panic!("process did not end within {deadline:?}; the output was:\n{all}");
            }
            std::thread::sleep(EXIT_POLL);
        };
        let drained = Instant::now() + DRAIN_TIMEOUT;
        let mut state = self.output.lock();
        while state.ended < 2 && Instant::now() < drained {
            state = self.output.wait(state, drained.saturating_duration_since(Instant::now()));
        }
        drop(state);
        status
    }

    /// The exit status, if the process has ended.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child can be waited for")
    }

    /// The last lines on both streams, each marked with its stream.
    pub fn last_lines(&self, count: usize) -> String {
        let state = self.output.lock();
        describe(&state.lines[state.lines.len().saturating_sub(count)..])
    }

    /// The lines on both streams after the first `skipped` ones, without their line ends.
    pub fn lines_after(&self, skipped: usize) -> Vec<String> {
        let state = self.output.lock();
        let lines = state.lines.iter().skip(skipped);
        lines.map(|(_, line)| String::from_utf8_lossy(line).trim_end().to_owned()).collect()
    }

    /// Everything written to stdout so far.
    pub fn stdout(&self) -> Vec<u8> {
        self.written_to(Stream::Stdout)
    }

    /// Everything written to stderr so far.
    pub fn stderr(&self) -> Vec<u8> {
        self.written_to(Stream::Stderr)
    }

    fn written_to(&self, stream: Stream) -> Vec<u8> {
        let state = self.output.lock();
        let lines = state.lines.iter().filter(|(other, _)| *other == stream);
        lines.flat_map(|(_, line)| line.iter().copied()).collect()
    }

    pub fn id(&self) -> u32 {
        self.container.as_ref().and_then(Container::process_id).unwrap_or_else(|| self.child.id())
    }

    /// Limits the bandwidth of a container on the disk that holds `dir`.
    ///
    /// # Errors
    /// The process is not in a container, or the host cannot limit this disk.
    pub fn limit_disk(&self, dir: &std::path::Path, bytes_per_second: u64) -> std::io::Result<()> {
        let container = self.container.as_ref().ok_or(std::io::ErrorKind::Unsupported)?;
        container.limit_disk(dir, bytes_per_second)
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Sends SIGKILL, as a crash would end the process.
    pub fn kill(&self) {
        self.signal(Signal::KILL);
    }

    /// Sends SIGABRT, as someone who wants a core dump.
    pub fn abort(&self) {
        self.signal(Signal::ABORT);
    }

    /// Stops the process with SIGSTOP until [`Self::resume`].
    pub fn pause(&self) {
        self.signal(Signal::STOP);
    }

    /// Continues the process after [`Self::pause`].
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        if let Some(container) = &self.container {
            return container.signal(signal);
        }
        let pid = i32::try_from(self.child.id())
            .ok()
            .and_then(Pid::from_raw)
            .expect("ids of processes are positive");
        // The process may have just ended. Its id is not reused before `try_wait` has returned its status.
        let _ = kill_process(pid, signal);
    }
}

/// Collects the output of the streams that are piped.
impl From<Child> for Process {
    fn from(mut child: Child) -> Self {
        let output = Arc::new(Output::default());
        let stdout = child.stdout.take().map(|pipe| output.clone().collect(Stream::Stdout, pipe));
        let stderr = child.stderr.take().map(|pipe| output.clone().collect(Stream::Stderr, pipe));
        let readers: Vec<_> = stdout.into_iter().chain(stderr).collect();
        output.lock().ended += 2 - readers.len();
        Process { stdin: child.stdin.take(), child, output, readers, seen: 0, container: None }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.container = None;
        let _ = self.child.kill();
        let _ = self.child.wait();
        // Not joined: if a grandchild has inherited the pipes, the reader threads run until it ends.
        self.readers.clear();
    }
}

impl Output {
    fn collect(
        self: Arc<Self>,
        stream: Stream,
        source: impl Read + Send + 'static,
    ) -> JoinHandle<()> {
        std::thread::spawn(move || {
            let mut source = BufReader::new(source);
            loop {
                let mut line = Vec::new();
                let read = source.read_until(b'\n', &mut line).unwrap_or(0);
                let mut state = self.lock();
                if read == 0 {
                    state.ended += 1;
                    self.changed.notify_all();
                    return;
                }
                state.lines.push((stream, line));
                self.changed.notify_all();
            }
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait<'a>(&self, state: MutexGuard<'a, State>, timeout: Duration) -> MutexGuard<'a, State> {
        self.changed.wait_timeout(state, timeout).unwrap_or_else(PoisonError::into_inner).0
    }
}

fn describe(lines: &[(Stream, Vec<u8>)]) -> String {
    let mut all = String::new();
    for (stream, line) in lines {
        let mark = match stream {
            Stream::Stdout => "out",
            Stream::Stderr => "err",
        };
        writeln!(all, "{mark}| {}", String::from_utf8_lossy(line).trim_end_matches('\n'))
            .expect("a string takes everything");
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TIMEOUT;

    fn shell(script: &str) -> Process {
        Process::spawn(Command::new("sh").args(["-c", script]))
    }

    #[test]
    fn expect_finds_lines_in_order() {
        let mut process = shell("echo one; echo two >&2; read line; echo got $line; exit 3");
        process.expect("one", TIMEOUT);
        process.send_line("three");
        assert_eq!(process.expect("got", TIMEOUT), "got three\n");
        assert_eq!(process.wait(TIMEOUT).code(), Some(3));
        assert_eq!(process.stdout(), b"one\ngot three\n");
        assert_eq!(process.stderr(), b"two\n");
    }

    #[test]
    #[should_panic(expected = "no line with \"never\"")]
    fn a_missing_line_panics() {
        shell("echo something else").expect("never", TIMEOUT);
    }

    #[test]
    fn signals_end_a_process() {
        let mut process =
            shell("trap 'echo bye; exit 0' TERM; echo ready; while :; do sleep 0.01; done");
        process.expect("ready", TIMEOUT);
        process.terminate();
        process.expect("bye", TIMEOUT);
        assert!(process.wait(TIMEOUT).success());

        let mut process = shell("echo ready; exec sleep 1000");
        process.expect("ready", TIMEOUT);
        process.kill();
        assert_eq!(process.wait(TIMEOUT).code(), None, "ended by a signal");
    }

    #[test]
    fn dropping_a_process_ends_it() {
        let process = shell("exec sleep 1000");
        let pid = i32::try_from(process.id()).ok().and_then(Pid::from_raw).unwrap();
        drop(process);
        assert!(rustix::process::test_kill_process(pid).is_err());
    }
}
