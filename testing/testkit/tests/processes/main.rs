//! Real servers, proxies and tools, as processes. `cargo test -p retcd-testkit --test processes locks::` runs the tests of one
//! file.
//!
//! They are one program, because each takes seconds to link and leaves cores idle at its end.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "these are tests")]

mod access_log;
mod arbiters;
mod auth;
mod auth_file;
mod bad_input;
mod cluster;
mod commit_modes;
mod consistent_lists;
mod corruption;
mod database_files;
mod disasters;
mod discovery;
mod distance;
mod elections;
mod encryption;
mod etcdctl_commands;
mod exclusive_dir;
mod faults;
mod fixture;
mod flags;
mod full_disk;
mod gateway;
mod gateway_http;
mod gateway_watch;
mod grpc_proxy;
mod grpc_proxy_faults;
mod healing;
mod holders;
mod hosts;
mod installations;
mod joining;
mod kills;
mod lagging_members;
mod large_lists;
mod last_release;
mod limits;
mod locks;
mod losses;
mod member_repair;
mod membership;
mod mixed;
mod moving;
mod observers;
mod paused_members;
mod refusals;
mod shadows;
mod slow_disks;
mod slow_transactions;
mod snapshots;
mod stamps;
mod tls;
mod tls_members;
mod upgrade;
mod user_limits;
mod version_hold;
mod wal_of_members;
