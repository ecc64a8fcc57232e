//! SIGINT and SIGTERM, for commands that end in their own way.

use retcd_command_line::termination;
use retcd_command_line::{Exit, Failure};
use tokio::sync::mpsc;

pub(crate) struct Interrupts(mpsc::Receiver<()>);

impl Interrupts {
    /// Catches the signals: from here on the command must end itself.
    pub(crate) fn listen() -> Result<Self, Failure> {
        let (sender, receiver) = mpsc::channel(1);
        termination::intercept(move |_| sender.try_send(()).unwrap_or_default())
            .map_err(|error| Failure::new(Exit::Error, format!("signal: {error}")))?;
        Ok(Interrupts(receiver))
    }

    pub(crate) async fn next(&mut self) {
        self.0.recv().await;
    }
}
