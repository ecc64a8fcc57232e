//! [`Witness`]: tells whether SIGTERM was sent to etcdctl alone, or to its job as well.
//!
//! systemd and `timeout` signal all processes. A second SIGTERM from etcdctl would then interrupt the
//! job's cleanup. A signal does not name its other recipients, so an idle process in etcdctl's
//! process group serves as a sample.

use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, sleep};

/// How long a sender may take from signaling etcdctl to signaling the witness.
const DELAY_MAX: Duration = Duration::from_millis(150);

pub(crate) struct Witness(Child);

impl Witness {
    /// `command` must only wait for the end of its input.
    pub(crate) fn spawn(command: &mut Command) -> Option<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().ok().map(Witness)
    }

    /// Ends the witness, and returns whether SIGTERM has reached it first.
    pub(crate) async fn is_terminated(&mut self) -> bool {
        let started = Instant::now();
        while matches!(self.0.try_wait(), Ok(None)) && started.elapsed() < DELAY_MAX {
            sleep(DELAY_MAX / 30).await;
        }
        // On a busy host it may not have run yet. Its status still names the first fatal signal.
        let _ = self.0.kill();
        self.0.wait().is_ok_and(|status| status.signal() == Some(Signal::TERM.as_raw()))
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
