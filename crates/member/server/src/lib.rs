//! An etcd member: threads, queues and timers around the pure crates.
//!
//! [`server::run`] runs a member, in the program that is its [`host`]. `server/tasks.rs` lists its
//! background tasks. [`retcd_startup`] opens the files, and [`retcd_storage_thread`] writes the
//! database.
//!
//! `services/` executes the calls that arrive at the [ports](retcd_ports), `calls/` has the steps
//! that they all pass, and `node/` the write path and linearizable reads. Each other folder is a
//! feature with its own state and tasks, and does not import `services/`.

mod backup;
mod calls;
pub mod control;
mod corruption;
mod database_transfer;
mod health;
pub mod host;
mod load;
mod maintenance;
mod membership;
mod node;
mod port_backend;
pub mod server;
mod services;
mod shadow;
