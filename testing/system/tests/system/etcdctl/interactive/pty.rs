//! Runs a program on a pseudo-terminal, and types keys.

use std::ffi::OsStr;
use std::io::{Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::process::{Child, Command, ExitStatus};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use retcd_testkit::wait::{Deadline, equal, until_blocking};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};

/// How long anything may take. Long, because machines for tests are busy.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A program on a terminal. Killed when dropped.
pub(crate) struct Terminal {
    master: std::fs::File,
    child: Child,
    output: Arc<Output>,
    reader: Option<JoinHandle<()>>,
    /// Output up to here has been matched already.
    seen: usize,
}

/// The output of the program, and the echo of the terminal.
#[derive(Default)]
struct Output {
    bytes: Mutex<Vec<u8>>,
    changed: Condvar,
}

impl Terminal {
    /// Starts the command at a terminal of 120 columns and 40 rows.
    pub(crate) fn start(command: &Command) -> Self {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let master = openpt(flags).expect("there are terminals");
        grantpt(&master).and_then(|()| unlockpt(&master)).expect("a new terminal is ours");
        let size = Winsize { ws_row: 40, ws_col: 120, ws_xpixel: 0, ws_ypixel: 0 };
        tcsetwinsize(&master, size).expect("terminals have a size");
        let name = ptsname(&master, Vec::new()).expect("terminals have names");
        let open = || {
            let path = OsStr::from_bytes(name.as_bytes());
            std::fs::File::options().read(true).write(true).open(path).expect("it is unlocked")
        };
        // A session of its own, so that Ctrl-C finds the program. No safe function does that between fork and exec.
        let mut in_session = Command::new("setsid");
        in_session.arg("--ctty").arg(command.get_program()).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => in_session.env(name, value),
                None => in_session.env_remove(name),
            };
        }
        let child = in_session.stdin(open()).stdout(open()).stderr(open()).spawn();
        let child = child.expect("setsid of util-linux can be run");
        let output = Arc::new(Output::default());
        let reader = std::fs::File::from(master.try_clone().expect("descriptors can be copied"));
        let collected = output.clone();
        let reader = Some(std::thread::spawn(move || collected.collect(reader)));
        Terminal { master: std::fs::File::from(master), child, output, reader, seen: 0 }
    }

    /// Types keys, as the bytes that a terminal makes of them.
    pub(crate) fn keys(&mut self, keys: &str) {
        self.master.write_all(keys.as_bytes()).expect("the terminal is there");
    }

    /// Waits for `text` in the output after the last match; returns the output up to it.
    #[track_caller]
    pub(crate) fn expect(&mut self, text: &str) -> String {
        let deadline = Deadline::after(TIMEOUT);
        let mut bytes = self.output.lock();
        loop {
            let found =
                bytes[self.seen..].windows(text.len()).position(|part| part == text.as_bytes());
            if let Some(at) = found {
                let end = self.seen + at + text.len();
                let up_to = String::from_utf8_lossy(&bytes[self.seen..end]).into_owned();
                self.seen = end;
                return up_to;
            }
            let left = deadline.remaining();
            if left.is_zero() {
                let all = String::from_utf8_lossy(&bytes).into_owned();
                drop(bytes);
                let exit = self.child.try_wait();
                panic!(
                    "no {text:?} on the screen (exit status: {exit:?}), which has had:\n{all:?}"
                );
            }
            bytes = self
                .output
                .changed
                .wait_timeout(bytes, left)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
    }

    /// All output so far.
    pub(crate) fn screen(&self) -> String {
        String::from_utf8_lossy(&self.output.lock()).into_owned()
    }

    /// Waits until the terminal does, or does not, show what is typed.
    #[track_caller]
    pub(crate) fn until_echo_is(&self, wanted: bool) {
        until_blocking(TIMEOUT, || equal(&self.echoes(), &wanted));
    }

    /// Whether the terminal shows what is typed.
    pub(crate) fn echoes(&self) -> bool {
        let modes = tcgetattr(&self.master).expect("the terminal is there");
        modes.local_modes.contains(LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG)
    }

    /// Waits until the program has succeeded, and returns all of its output.
    #[track_caller]
    pub(crate) fn finish(mut self) -> String {
        assert!(self.wait().success(), "{:?}", self.screen());
        self.reader.take().expect("only this takes it").join().expect("reading does not panic");
        self.screen()
    }

    /// Waits for the end of the program.
    #[track_caller]
    pub(crate) fn wait(&mut self) -> ExitStatus {
        until_blocking(TIMEOUT, || {
            let status = self.child.try_wait().expect("a child can be waited for");
            status.ok_or_else(|| format!("the process still runs, and shows:\n{:?}", self.screen()))
        })
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // Both may have ended by themselves.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Output {
    fn collect(&self, mut from: impl Read) {
        let mut piece = [0; 4096];
        // A read fails once no process has the terminal open. Linux checks that after it has checked for output, so output from between
        // the two checks is left for the next read.
        while let Ok(read @ 1..) = from.read(&mut piece).or_else(|_| from.read(&mut piece)) {
            self.lock().extend_from_slice(&piece[..read]);
            self.changed.notify_all();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<u8>> {
        self.bytes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
