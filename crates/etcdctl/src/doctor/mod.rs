//! The examination behind `etcdctl doctor`.
//!
//! ```text
//!   collect/ ──► facts.rs ──► rules/ ──► report.rs ──► output.rs   text and JSON
//!   network      plain data   pure       findings      bundle.rs   the file for a bug report
//! ```
//!
//! A fact that could not be collected carries the reason. A rule that needs it lists its check as skipped.

mod bundle;
mod collect;
mod facts;
mod output;
mod report;
mod rules;
mod settings;

pub(crate) use self::bundle::save_bundle;
pub(crate) use self::collect::collect;
pub(crate) use self::output::{json, text};
pub(crate) use self::report::Severity;
pub(crate) use self::rules::examine;
