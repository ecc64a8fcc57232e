//! Startup: everything that a member does before its threads run. No request passes through here.
//!
//! The server calls the steps in this order:
//!
//! | step | module |
//! |---|---|
//! | check the file of users | [`auth_file`] |
//! | wait for the disk, and refuse another member's data | [`mounts`], [`exclusive_dir`] |
//! | find the kind of member | [`member_profile`], [`shadow_record`] |
//! | lock and read the data directory | [`files`], [`fence`] |
//! | join with `--join`, or replace a member with damaged files | [`replacement`] |
//! | open or create the log, with one file per way to start | [`bootstrap`] |
//!
//! While a step waits, [`waiting_ports`] answers clients, and the [`lifeline`] can cancel it. A
//! [`trial`] runs the steps on a scratch directory, for `etcdutl check`.

pub mod announced_urls;
pub mod auth_file;
pub mod bootstrap;
pub mod bootstrap_time;
pub mod client_tls;
mod context;
mod discovery;
pub mod divergence;
mod etcd_members;
pub mod exclusive_dir;
pub mod fence;
pub mod files;
pub mod lifeline;
pub mod member_profile;
pub mod mounts;
pub mod peer_release;
pub mod replacement;
pub mod shadow_record;
pub mod trial;
pub mod waiting_ports;

pub use context::{Files, StartContext};
