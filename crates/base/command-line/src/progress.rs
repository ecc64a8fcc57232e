//! Progress of long work, on stderr: a bar with the remaining time on a terminal, otherwise a line
//! now and then. A thread redraws the bar, also while the command is busy or waits.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle, WeakProgressBar};
use retcd_go_format::{duration, size};

/// Pause between two drawings of the bar.
const REDRAW: Duration = Duration::from_millis(200);
/// Pause between two lines when stderr is not a terminal.
const LINE: Duration = Duration::from_secs(10);
/// Work that ends sooner shows nothing: see [`Progress::on_terminal`].
const DELAY: Duration = Duration::from_secs(1);

static SHOWN: Mutex<Option<WeakProgressBar>> = Mutex::new(None);

/// The unit of the count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    Bytes,
    /// Items of this name.
    Of(&'static str),
}

/// How far the work is. A total is 0 while unknown.
#[derive(Debug, Default, Clone, Copy)]
pub struct Count {
    pub done: u64,
    pub total: u64,
    /// What the bar and the remaining time follow, if not `done` and `total`.
    pub share: Option<(u64, u64)>,
}

/// The progress of one piece of work. Dropping it erases the bar.
pub struct Progress {
    state: Arc<Mutex<State>>,
    /// Nothing is sent: the thread ends when the sender is dropped. indicatif's own thread can
    /// neither poll nor delay the first drawing.
    thread: Option<(Sender<()>, JoinHandle<()>)>,
}

type Poll = Box<dyn FnMut(&mut Count) + Send>;

struct State {
    title: String,
    unit: Unit,
    count: Count,
    poll: Option<Poll>,
    is_total_upper_bound: bool,
    bar: ProgressBar,
    /// How long the bar stays hidden.
    delay: Duration,
    /// When the next line is due, if lines stand in for the bar.
    next_line: Option<Instant>,
    /// The estimate at the last advance. indicatif's grows exponentially between two advances,
    /// which may be minutes apart.
    end: Option<Instant>,
}

impl Progress {
    /// Begins to show it. `total` is 0 while unknown.
    pub fn new(title: impl Into<String>, unit: Unit, total: u64) -> Self {
        Progress::start(title.into(), unit, total, Duration::ZERO)
    }

    /// Prints no lines without a terminal, and no bar during the first second.
    pub fn on_terminal(title: impl Into<String>, unit: Unit, total: u64) -> Self {
        Progress::start(title.into(), unit, total, DELAY)
    }

    /// Shows the elapsed time of work that has no count, on a terminal only.
    pub fn elapsed(title: impl Into<String>) -> Self {
        Progress::on_terminal(title, Unit::Bytes, 0)
    }

    fn start(title: String, unit: Unit, total: u64, delay: Duration) -> Self {
        // Also true of a dumb terminal.
        let has_no_bar = ProgressDrawTarget::stderr().is_hidden();
        let is_silent = has_no_bar && !delay.is_zero() || crate::is_terminal_reserved();
        let mut state = State {
            title,
            unit,
            count: Count { total, ..Count::default() },
            poll: None,
            is_total_upper_bound: false,
            bar: ProgressBar::hidden(),
            delay,
            next_line: (has_no_bar && !is_silent).then(|| Instant::now() + LINE),
            end: None,
        };
        if is_silent {
            return Progress { state: Arc::new(Mutex::new(state)), thread: None };
        }
        state.tick();
        let state = Arc::new(Mutex::new(state));
        let (shared, (alive, ended)) = (state.clone(), channel());
        // The command also works without the thread.
        let thread = std::thread::Builder::new().name("progress".to_owned()).spawn(move || {
            while ended.recv_timeout(REDRAW) == Err(RecvTimeoutError::Timeout) {
                lock(&shared).tick();
            }
        });
        Progress { state, thread: thread.ok().map(|thread| (alive, thread)) }
    }

    /// The work may end well before the total, so the remaining time is an upper bound.
    #[must_use]
    pub fn with_upper_bound(self) -> Self {
        lock(&self.state).is_total_upper_bound = true;
        self
    }

    /// Calls `poll` several times per second, for work that does not report its own progress.
    #[must_use]
    pub fn polling(self, poll: impl FnMut(&mut Count) + Send + 'static) -> Self {
        lock(&self.state).poll = Some(Box::new(poll));
        self
    }

    /// So much more is done.
    pub fn add(&mut self, done: u64) {
        self.update(|count| count.done += done);
    }

    /// So much is done now.
    pub fn set(&mut self, done: u64) {
        self.update(|count| count.done = done);
    }

    pub fn update(&mut self, change: impl FnOnce(&mut Count)) {
        let mut state = lock(&self.state);
        change(&mut state.count);
        state.print_line();
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some((alive, thread)) = self.thread.take() {
            drop(alive);
            // A panic of the thread has been printed.
            let _ = thread.join();
        }
    }
}

impl State {
    fn tick(&mut self) {
        if let Some(poll) = &mut self.poll {
            poll(&mut self.count);
            self.print_line();
        }
        let (done, total) = self.count.share.unwrap_or((self.count.done, self.count.total));
        let has_advanced = done != self.bar.position();
        let has_new_total = self.bar.length() != Some(total);
        let template = if total > 0 { "[{wide_bar}] {percent:>3}%  {msg}" } else { "…  {msg}" };
        let style = ProgressStyle::with_template(template).expect("the templates are valid");
        self.bar.set_style(style.progress_chars("= "));
        self.bar.update(|bar| {
            bar.set_len(total);
            bar.set_pos(done);
        });
        // The preparation before the first byte says nothing about the rate.
        if has_new_total || self.unit == Unit::Bytes && done == 0 {
            self.bar.reset_eta();
            self.end = None;
        } else if has_advanced {
            self.end = Instant::now().checked_add(self.bar.eta());
        }
        self.bar.set_message(self.text());
        if self.bar.is_hidden() && self.bar.elapsed() >= self.delay {
            self.bar.set_draw_target(ProgressDrawTarget::stderr());
            self.bar.tick();
            *lock(&SHOWN) = Some(self.bar.downgrade());
        }
    }

    fn print_line(&mut self) {
        if self.next_line.is_some_and(|due| due <= Instant::now()) {
            self.next_line = Some(Instant::now() + LINE);
            crate::write_err(format!("{}\n", self.counted()).as_bytes());
        }
    }

    /// What stands beside the bar.
    fn text(&self) -> String {
        let bound = if self.is_total_upper_bound { "at most " } else { "" };
        match self.end.map(|end| end.saturating_duration_since(Instant::now())) {
            Some(left) if left.as_secs() > 0 => {
                format!("{}, {bound}{} left", self.counted(), seconds(left))
            }
            _ => self.counted(),
        }
    }

    fn counted(&self) -> String {
        let (Count { done, total, .. }, passed) = (self.count, seconds(self.bar.elapsed()));
        if (done, total) == (0, 0) && !self.delay.is_zero() {
            return format!("{}: {passed}", self.title);
        }
        let (amount, name): (fn(u64) -> String, _) = match self.unit {
            Unit::Bytes => (size::format, String::new()),
            Unit::Of(name) => (|count| count.to_string(), format!(" {name}")),
        };
        let of_total = if total > 0 { format!(" of {}", amount(total)) } else { String::new() };
        format!("{}: {}{of_total}{name} after {passed}", self.title, amount(done))
    }
}

/// Takes the bar off the screen during `write`.
pub(crate) fn suspend<T>(write: impl FnOnce() -> T) -> T {
    let shown = lock(&SHOWN).as_ref().and_then(WeakProgressBar::upgrade);
    match shown {
        Some(bar) => bar.suspend(write),
        None => write(),
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn seconds(time: Duration) -> String {
    duration::format(Duration::from_secs(time.as_secs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_name_the_unit_and_the_times() {
        let text = |unit, done, total, left| {
            let progress = Progress::on_terminal("save", unit, total).with_upper_bound();
            let mut state = lock(&progress.state);
            state.bar.set_elapsed(Duration::from_secs(30));
            state.count.done = done;
            state.end = Some(Instant::now() + Duration::from_millis(left));
            state.text()
        };
        assert_eq!(
            text(Unit::Bytes, 5_000, 20_000, 90_999),
            "save: 5.0 kB of 20 kB after 30s, at most 1m30s left"
        );
        assert_eq!(text(Unit::Of("keys"), 2_000, 0, 0), "save: 2000 keys after 30s");
        assert_eq!(text(Unit::Bytes, 0, 0, 0), "save: 30s");
    }

    #[test]
    fn the_end_is_estimated_when_the_count_advances_toward_a_known_total() {
        let progress = Progress::on_terminal("save", Unit::Of("keys"), 0);
        let mut state = lock(&progress.state);
        let mut end = |done, total| {
            state.count = Count { done, total, share: None };
            state.tick();
            state.end
        };
        assert_eq!(end(10, 100), None);
        let estimate = end(40, 100);
        assert!(estimate.is_some());
        assert_eq!(end(40, 100), estimate);
        assert_eq!(end(50, 200), None);
    }

    #[test]
    fn progress_is_polled_until_it_is_dropped() {
        let (sender, polls) = channel();
        let progress =
            Progress::new("test", Unit::Bytes, 0).polling(move |_| sender.send(()).unwrap());
        polls.recv().unwrap();
        drop(progress);
        // This ends only when the thread has dropped the sender.
        polls.iter().for_each(drop);
    }
}
