//! A thread that keeps progress up to date while the command is busy or waits.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use super::{Progress, Unit};

const INTERVAL: Duration = Duration::from_millis(200);

/// Dropping it ends the thread and erases the bar.
#[derive(Debug)]
pub struct Ticker {
    progress: Arc<Mutex<Progress>>,
    /// Nothing is sent: the thread ends when the sender is dropped.
    thread: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Ticker {
    /// Redraws the bar, so that its times advance between the caller's updates.
    pub fn new(progress: Progress) -> Self {
        Ticker::polling(progress, |_| {})
    }

    /// Shows the elapsed time of work that has no count, on a terminal only.
    pub fn elapsed(title: impl Into<String>) -> Self {
        Ticker::new(Progress::on_terminal(title, Unit::Bytes, 0))
    }

    /// Calls `poll` several times per second, for work that does not report its own progress.
    pub fn polling(
        progress: Progress,
        mut poll: impl FnMut(&mut Progress) + Send + 'static,
    ) -> Self {
        let is_silent = progress.is_silent();
        let progress = Arc::new(Mutex::new(progress));
        if is_silent {
            return Ticker { progress, thread: None };
        }
        let (shared, (alive, ended)) = (progress.clone(), channel());
        let tick = move || {
            while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let mut progress = lock(&shared);
                poll(&mut progress);
                if progress.is_terminal {
                    progress.show();
                }
            }
        };
        // The command also works without the thread.
        let thread = std::thread::Builder::new().name("progress".to_owned()).spawn(tick).ok();
        Ticker { progress, thread: thread.map(|thread| (alive, thread)) }
    }

    /// The thread does not draw while the guard exists.
    pub fn progress(&self) -> MutexGuard<'_, Progress> {
        lock(&self.progress)
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        if let Some((alive, thread)) = self.thread.take() {
            drop(alive);
            // A panic of the thread has been printed.
            let _ = thread.join();
        }
    }
}

fn lock(progress: &Mutex<Progress>) -> MutexGuard<'_, Progress> {
    progress.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticker_polls_until_it_is_dropped() {
        let (sender, polls) = channel();
        let progress = Progress::new("test", Unit::Bytes, 0);
        let ticker = Ticker::polling(progress, move |_| sender.send(()).unwrap());
        polls.recv().unwrap();
        drop(ticker);
        // This ends only when the thread has dropped the sender.
        polls.iter().for_each(drop);
    }
}
