//! [`Witness`]: tells whether SIGTERM was sent to etcdctl alone, or to its job as well.
//!
//! systemd and `timeout` signal all processes. A second SIGTERM from etcdctl would then interrupt the
//! job's cleanup. A signal does not name its other recipients, so an idle process in etcdctl's
//! process group serves as a sample.

use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{sleep, timeout};

/// How long the witness may take to die of a signal that etcdctl has got too.
const DELAY_MAX: Duration = Duration::from_millis(150);

pub(crate) struct Witness(Child);

impl Witness {
    /// `command` must only wait for the end of its input.
    pub(crate) fn spawn(command: &mut Command) -> Option<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().ok().map(Witness)
    }

    pub(crate) async fn is_terminated(&mut self) -> bool {
        let death = async {
            loop {
                match self.0.try_wait() {
                    Ok(None) => sleep(DELAY_MAX / 30).await,
                    ended => return ended.ok()??.signal(),
                }
            }
        };
        timeout(DELAY_MAX, death).await == Ok(Some(Signal::TERM.as_raw()))
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
