//! Progress of long work, on stderr: a bar with the remaining time on a terminal, otherwise a line
//! now and then.
//!
//! [`Progress`] draws when its count changes. A [`Ticker`] also draws while the command waits.

mod pace;
mod ticker;

use std::io::{IsTerminal, StderrLock, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use self::pace::Pace;
pub use self::ticker::Ticker;
use crate::units::size;
use crate::window;
use retcd_go_format::duration;

/// Pause between two drawings of the bar.
const REDRAW: Duration = Duration::from_millis(100);
/// Pause between two lines when stderr is not a terminal.
const LINE: Duration = Duration::from_secs(10);
/// Work that ends sooner shows nothing: see [`Progress::on_terminal`].
const DELAY: Duration = Duration::from_secs(1);
/// The columns of the bar itself. It shrinks to leave space for the text.
const BAR_WIDTH_MIN: usize = 5;
const BAR_WIDTH_MAX: usize = 30;
/// The columns of the brackets, the percentage and the spaces.
const BAR_MARGIN: usize = 9;

/// Whether a bar is on the terminal's last line. Only changed under the lock of stderr.
static IS_DRAWN: AtomicBool = AtomicBool::new(false);

/// The unit of the count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    Bytes,
    /// Items of this name.
    Of(&'static str),
}

/// The progress of one piece of work.
#[derive(Debug)]
pub struct Progress {
    title: String,
    unit: Unit,
    done: u64,
    /// 0 while unknown.
    total: u64,
    /// What the bar and the remaining time follow, if not `done` and `total`.
    share: Option<(u64, u64)>,
    is_total_upper_bound: bool,
    pace: Pace,
    is_terminal: bool,
    is_terminal_only: bool,
    start: Instant,
    drawn_at: Option<Instant>,
}

impl Progress {
    /// Begins to show it. `total` is 0 while unknown.
    pub fn new(title: impl Into<String>, unit: Unit, total: u64) -> Self {
        let mut progress = Progress::on_terminal(title, unit, total);
        progress.is_terminal_only = false;
        progress.show();
        progress
    }

    /// Prints no lines without a terminal, and no bar during the first second.
    pub fn on_terminal(title: impl Into<String>, unit: Unit, total: u64) -> Self {
        let start = Instant::now();
        Progress {
            title: title.into(),
            unit,
            done: 0,
            total,
            share: None,
            is_total_upper_bound: false,
            pace: Pace::new(start, 0, total),
            is_terminal: std::io::stderr().is_terminal(),
            is_terminal_only: true,
            start,
            drawn_at: None,
        }
    }

    /// The work may end well before the total, so the remaining time is an upper bound.
    #[must_use]
    pub fn with_upper_bound(mut self) -> Self {
        self.is_total_upper_bound = true;
        self
    }

    /// So much more is done.
    pub fn add(&mut self, count: u64) {
        self.set(self.done + count);
    }

    /// So much is done now.
    pub fn set(&mut self, done: u64) {
        self.done = done;
        self.show();
    }

    /// 0 while unknown.
    pub fn set_total(&mut self, total: u64) {
        self.total = total;
    }

    /// Makes the bar and the remaining time follow another measure than the count in the text.
    /// `total` is 0 while unknown.
    pub fn set_share(&mut self, done: u64, total: u64) {
        self.share = Some((done, total));
    }

    /// Erases the bar, so that lines can be written. The next step draws it again.
    pub fn hide(&mut self) {
        if self.is_terminal {
            erase(&mut std::io::stderr().lock());
            self.drawn_at = None;
        }
    }

    fn is_silent(&self) -> bool {
        self.is_terminal_only && !self.is_terminal || crate::is_terminal_reserved()
    }

    fn share(&self) -> (u64, u64) {
        self.share.unwrap_or((self.done, self.total))
    }

    fn show(&mut self) {
        if self.is_silent() || self.is_terminal_only && self.start.elapsed() < DELAY {
            return;
        }
        let (now, (done, total)) = (Instant::now(), self.share());
        if self.unit == Unit::Bytes && done == 0 {
            // The preparation before the first byte says nothing about the rate.
            self.pace = Pace::new(now, done, total);
        }
        self.pace.update(now, done, total);
        let pause = if self.is_terminal { REDRAW } else { LINE };
        // Without a terminal there is no line for the beginning.
        let last = self.drawn_at.or_else(|| (!self.is_terminal).then_some(self.start));
        if last.is_some_and(|last| now.duration_since(last) < pause) {
            return;
        }
        self.drawn_at = Some(now);
        let output = if self.is_terminal {
            format!("\r\x1b[K{}", self.line(now, window::size().0.saturating_sub(1)))
        } else {
            format!("{}\n", self.text(now - self.start))
        };
        let mut stderr = std::io::stderr().lock();
        IS_DRAWN.store(self.is_terminal, Ordering::Relaxed);
        // A closed stderr does not stop the work.
        let _ = stderr.write_all(output.as_bytes());
    }

    /// What a terminal shows.
    fn line(&self, now: Instant, width: usize) -> String {
        let text = if self.is_terminal_only && (self.done, self.total) == (0, 0) {
            format!("{}: {}", self.title, seconds(now - self.start))
        } else {
            self.text(now - self.start)
        };
        let bound = if self.is_total_upper_bound { "at most " } else { "" };
        let text = match self.pace.remaining(now) {
            Some(remaining) => format!("{text}, {bound}{} left", seconds(remaining)),
            None => text,
        };
        let free = width.saturating_sub(text.chars().count() + BAR_MARGIN);
        let bar = self.bar(free.clamp(BAR_WIDTH_MIN, BAR_WIDTH_MAX));
        format!("{bar}  {text}").chars().take(width).collect()
    }

    fn text(&self, passed: Duration) -> String {
        let amount = |count: u64| match self.unit {
            Unit::Bytes => size(i64::try_from(count).unwrap_or(i64::MAX)),
            Unit::Of(_) => count.to_string(),
        };
        let of_total =
            if self.total > 0 { format!(" of {}", amount(self.total)) } else { String::new() };
        let name = match self.unit {
            Unit::Bytes => String::new(),
            Unit::Of(name) => format!(" {name}"),
        };
        format!("{}: {}{of_total}{name} after {}", self.title, amount(self.done), seconds(passed))
    }

    fn bar(&self, width: usize) -> String {
        let (done, total) = self.share();
        if total == 0 {
            return "…".to_owned();
        }
        let share = |of: u64| u128::from(of) * u128::from(done.min(total)) / u128::from(total);
        let full = usize::try_from(share(width as u64)).unwrap_or(width);
        format!("[{:<width$}] {:>3}%", "=".repeat(full), share(100))
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.hide();
    }
}

/// Erases the bar if there is one, so that a message gets a line of its own.
pub(crate) fn erase(stderr: &mut StderrLock<'_>) {
    if IS_DRAWN.swap(false, Ordering::Relaxed) {
        let _ = stderr.write_all(b"\r\x1b[K");
    }
}

fn seconds(time: Duration) -> String {
    duration::format(Duration::from_secs(time.as_secs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress(unit: Unit, done: u64, total: u64) -> Progress {
        let mut progress = Progress::on_terminal("save", unit, total);
        (progress.done, progress.is_terminal) = (done, false);
        progress
    }

    #[test]
    fn a_terminal_shows_the_remaining_time_and_shrinks_the_bar_for_it() {
        let mut progress = progress(Unit::Bytes, 5_000, 20_000);
        let now = progress.start + Duration::from_secs(30);
        progress.pace.update(now, 5_000, 20_000);
        let text = "save: 5.0 kB of 20 kB after 30s";
        assert_eq!(progress.line(now, 60), format!("[==      ]  25%  {text}, 1m30s left"));
        assert!(progress.with_upper_bound().line(now, 79).ends_with("30s, at most 1m30s left"));
    }

    #[test]
    fn work_without_a_count_shows_its_elapsed_time() {
        let progress = progress(Unit::Bytes, 0, 0);
        assert_eq!(progress.line(progress.start + Duration::from_secs(7), 79), "…  save: 7s");
    }

    #[test]
    fn bars_fill() {
        let bar = |done, total| progress(Unit::Bytes, done, total).bar(30);
        assert_eq!(bar(0, 10), "[                              ]   0%");
        assert_eq!(bar(5, 10), "[===============               ]  50%");
        assert_eq!(bar(20, 10), "[==============================] 100%");
        assert_eq!(bar(u64::MAX, u64::MAX), "[==============================] 100%");
        assert_eq!(bar(3, 0), "…");
    }

    #[test]
    fn texts_name_the_unit() {
        let text = |unit, total| progress(unit, 2_000, total).text(Duration::from_millis(3_900));
        assert_eq!(text(Unit::Bytes, 20_000), "save: 2.0 kB of 20 kB after 3s");
        assert_eq!(text(Unit::Of("keys"), 0), "save: 2000 keys after 3s");
    }
}
