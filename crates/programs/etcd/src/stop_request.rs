//! [`StopRequest`]: turns SIGTERM and SIGINT into an orderly stop.

use std::io;
use std::sync::{Arc, OnceLock};

use retcd_command_line::termination::{self, Signal};
use tokio_util::sync::CancellationToken;

/// Clones share the request.
#[derive(Clone, Default)]
pub(crate) struct StopRequest {
    token: CancellationToken,
    signal: Arc<OnceLock<Signal>>,
}

impl StopRequest {
    /// Cancelled at the first signal after [`listen`](Self::listen).
    pub(crate) fn token(&self) -> CancellationToken {
        self.token.clone()
    }

    /// Until this call, a signal ends the process at once.
    pub(crate) fn listen(&self) -> io::Result<()> {
        let request = self.clone();
        termination::intercept(move |signal| {
            if request.signal.set(signal).is_err() {
                return;
            }
            let token = request.token();
            let announce = move || {
                tracing::info!(signal = signal.name(), "received signal; shutting down");
                token.cancel();
            };
            // A write to the log may block, which the signal thread must not.
            if std::thread::Builder::new().spawn(announce).is_err() {
                request.token.cancel();
            }
        })
    }

    /// Ends the process by the signal, if there was one.
    pub(crate) fn exit(&self) {
        self.signal.get().copied().into_iter().for_each(termination::exit_by);
    }
}
