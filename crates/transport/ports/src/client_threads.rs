//! Client threads: each has a runtime of its own, and the connections that are given to it stay there.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::thread::JoinHandle;

use tokio::runtime::{Handle, Runtime};
use tokio_util::sync::CancellationToken;

use crate::runtime;

/// The running threads. Dropped, it ends them, and with them the connections that are still open.
pub struct ClientThreads {
    threads: Vec<(Handle, JoinHandle<()>)>,
    end: CancellationToken,
}

impl ClientThreads {
    /// Starts `count` threads with the numbers from 0 on. Each calls `run`, which returns after the token is cancelled.
    pub fn start(
        count: u16,
        run: impl Fn(u16, &Arc<Runtime>, &CancellationToken) + Clone + Send + 'static,
    ) -> io::Result<Self> {
        let end = CancellationToken::new();
        let start = |number: u16| -> io::Result<_> {
            let (run, end) = (run.clone(), end.clone());
            let (sender, started) = channel();
            let thread = std::thread::Builder::new().name(format!("client-{number}"));
            let thread = thread.spawn(move || match runtime::new() {
                Ok(runtime) => {
                    let _ = sender.send(Ok(runtime.handle().clone()));
                    run(number, &Arc::new(runtime), &end);
                }
                Err(error) => drop(sender.send(Err(error))),
            })?;
            let ended = |_| io::Error::other("a client thread ended at once");
            Ok((started.recv().map_err(ended)??, thread))
        };
        let mut started = ClientThreads { threads: Vec::new(), end: end.clone() };
        for number in 0..count {
            started.threads.push(start(number)?);
        }
        Ok(started)
    }

    pub fn handles(&self) -> Arc<[Handle]> {
        self.threads.iter().map(|(handle, _)| handle.clone()).collect()
    }
}

impl Drop for ClientThreads {
    fn drop(&mut self) {
        self.end.cancel();
        for (_, thread) in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}
