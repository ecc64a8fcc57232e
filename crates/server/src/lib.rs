//! An etcd member: threads, queues and timers around the pure crates.
//!
//! [`server::run`] runs a member, in the program that is its [`host`].
//! `services/` executes the calls that arrive at its [ports](retcd_ports), `node/` has the write
//! path and linearizable reads, `storage_thread/` the database, `background/` the background tasks.
//! [`preflight`] is a dry run of the start.

mod access_log;
mod background;
mod backup;
mod bootstrap;
mod client_tls;
mod coarse_clock;
pub mod control;
mod damage;
mod database_files;
mod discovery;
mod disk_space;
mod encryption;
mod etcd_members;
mod exclusive_dir;
pub mod host;
mod lifeline;
mod load;
mod member_profile;
mod node;
mod port_backend;
pub mod preflight;
mod reminder;
mod replacement;
mod replacement_history;
pub mod server;
mod services;
mod shadow;
mod storage_thread;
mod waiting_ports;
