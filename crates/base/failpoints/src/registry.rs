//! The active points.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::action::{Action, Effect};
use crate::{NAMES, http};

/// Whether any point is active: the others cost one load.
static IS_ANY: AtomicBool = AtomicBool::new(false);
static ACTIVE: Mutex<BTreeMap<String, (String, Action)>> = Mutex::new(BTreeMap::new());
/// Held while an HTTP request is answered: a process that has to exit sends the answer first.
pub(crate) static ANSWER: Mutex<()> = Mutex::new(());

/// Why a point cannot be set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    Unknown,
    Unreadable,
}

/// Reads `GOFAIL_FAILPOINTS`, and serves requests at `GOFAIL_HTTP`.
///
/// # Panics
/// When one of them makes no sense: a test would wait for nothing.
#[allow(clippy::disallowed_methods, reason = "these variables are the interface")]
pub fn start() {
    for point in std::env::var("GOFAIL_FAILPOINTS").unwrap_or_default().split(';') {
        let Some((name, action)) = point.split_once('=') else { continue };
        set(name, action).unwrap_or_else(|refusal| panic!("failpoint {point:?}: {refusal:?}"));
    }
    if let Ok(address) = std::env::var("GOFAIL_HTTP") {
        http::serve(&address).unwrap_or_else(|error| panic!("GOFAIL_HTTP={address}: {error}"));
    }
}

/// Takes the point's action: nothing, a pause, or the end of the process.
pub fn hit(name: &'static str) {
    match take(name) {
        Effect::Nothing | Effect::Return(_) => {}
        Effect::Sleep(time) => std::thread::sleep(time),
        Effect::Panic => {
            let _answered = ANSWER.lock();
            #[allow(clippy::print_stderr, reason = "as a panic would")]
            {
                eprintln!("panic: failpoint panic: {name}");
            }
            // The exit code of a panic in Go, which etcd's tests expect.
            std::process::exit(2);
        }
    }
}

/// The error that the step has to return, if a test wants one.
pub fn error(name: &'static str) -> Option<String> {
    match take(name) {
        Effect::Return(error) => Some(error),
        _ => None,
    }
}

fn take(name: &'static str) -> Effect {
    debug_assert!(NAMES.contains(&name), "{name} is not in the list");
    if !IS_ANY.load(Ordering::Relaxed) {
        return Effect::Nothing;
    }
    ACTIVE.lock().get_mut(name).map_or(Effect::Nothing, |(_, action)| action.take())
}

pub(crate) fn set(name: &str, text: &str) -> Result<(), Refusal> {
    if !NAMES.contains(&name) {
        return Err(Refusal::Unknown);
    }
    let action = Action::parse(text.trim()).ok_or(Refusal::Unreadable)?;
    ACTIVE.lock().insert(name.to_owned(), (text.to_owned(), action));
    IS_ANY.store(true, Ordering::Relaxed);
    Ok(())
}

pub(crate) fn clear(name: &str) -> Result<(), Refusal> {
    // Not being active is an error, too, as in etcd.
    ACTIVE.lock().remove(name).map(drop).ok_or(Refusal::Unknown)
}

/// A line for each point: its name and its action.
pub(crate) fn list() -> String {
    let active = ACTIVE.lock();
    let mut names = NAMES.to_vec();
    names.sort_unstable();
    let action = |name: &str| active.get(name).map_or("", |(text, _)| text.as_str());
    names.iter().map(|name| format!("{name}={}\n", action(name))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_are_set_listed_and_cleared() {
        assert_eq!(set("nowhere", "panic"), Err(Refusal::Unknown));
        assert_eq!(set("defragdbFail", "nonsense"), Err(Refusal::Unreadable));
        assert_eq!(error("defragdbFail"), None);
        set("defragdbFail", r#"return("no")"#).unwrap();
        assert_eq!(error("defragdbFail").as_deref(), Some("no"));
        assert!(list().contains("defragdbFail=return(\"no\")\n"));
        clear("defragdbFail").unwrap();
        assert_eq!(clear("defragdbFail"), Err(Refusal::Unknown));
        assert!(list().contains("defragdbFail=\n"));
    }
}
