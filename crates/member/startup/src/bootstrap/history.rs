//! Checks that a member's database and its WAL directory belong to the same history.

use retcd_state_machine::history::HistoryRecord;
use retcd_storage::data_dir::Layout;
use retcd_storage::encryption::Keys;
use retcd_storage::fs::RealFs;
use retcd_storage::wal::history_mark;

use super::error::Error;

/// # Errors
/// The histories differ. An unreadable database passes, since opening it reports the damage.
pub fn check_history(layout: &Layout, keys: &Keys) -> Result<(), Error> {
    let (database, dir) = (layout.backend_path(), layout.wal_dir());
    let stored = retcd_conversion::open_stored(&database, keys).ok().flatten();
    let record = stored.and_then(|it| HistoryRecord::read(&*it).ok()).unwrap_or_default();
    let Some(id) = record.id() else { return Ok(()) };
    let marked = history_mark::read(&RealFs, &dir);
    // A restore always marks its log, but a running member must learn the ID first.
    let is_just_restored = record.fork().is_some() && record.last_mark().is_none();
    let other = marked.iter().find(|marked| **marked != id);
    if let Some(other) = other.filter(|_| marked.contains(&id)) {
        let mark = history_mark::path(&dir, *other);
        return Err(Error::MergedHistories { mark, history: record.to_string() });
    }
    if other.is_some() || marked.is_empty() && is_just_restored {
        return Err(Error::OtherHistory { dir, database, history: record.to_string() });
    }
    Ok(())
}
