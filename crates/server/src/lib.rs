//! An etcd member: threads, queues and timers around the pure crates.
//!
//! [`server::run`] runs a member, in the program that is its [`host`].
//! `services/` executes the calls that arrive at its [ports](retcd_ports). `calls/` has the steps
//! that they all pass, `node/` the write path and linearizable reads, `background/` the background
//! tasks. [`retcd_startup`] opens the files, and [`retcd_storage_thread`] writes the database.

mod background;
mod calls;
pub mod control;
mod corruption;
mod database_transfer;
pub mod host;
mod load;
mod node;
mod port_backend;
mod replacement;
pub mod server;
mod services;
mod shadow;
