//! SIGINT and SIGTERM, for commands that end in their own way.

use retcd_command_line::termination::{self, Signal};
use retcd_command_line::{Exit, Failure};
use tokio::sync::mpsc;

/// Further signals are dropped while this many are unhandled.
const PENDING_MAX: usize = 8;

pub(crate) struct Interrupts(mpsc::Receiver<Signal>);

impl Interrupts {
    /// Catches the signals: from here on the command must end itself.
    pub(crate) fn listen() -> Result<Self, Failure> {
        let (sender, receiver) = mpsc::channel(PENDING_MAX);
        termination::intercept(move |signal| sender.try_send(signal).unwrap_or_default())
            .map_err(|error| Failure::new(Exit::Error, format!("signal: {error}")))?;
        Ok(Interrupts(receiver))
    }

    pub(crate) async fn next(&mut self) {
        self.next_signal().await;
    }

    pub(crate) async fn next_signal(&mut self) -> Signal {
        self.0.recv().await.unwrap_or(Signal::Terminate)
    }
}
