//! The storage thread: commits to the database file, compaction, Raft snapshots, and databases for members and clients.
//!
//! The loop ([`StorageLoop`]) writes the applied state to the database every second or 16 MiB, removes compacted
//! records in slices between the commits, keeps the value cache within its limit, saves Raft snapshots so that old
//! segments of the log can be removed, and answers requests about storage itself. No put and no range waits for it.
//! Hashes and exports read the whole database, so they have threads of their own.
//!
//! # Sending and receiving databases
//! The database on disk is LMDB. retcd members with the same key fetch that file as it is
//! (`server/src/database_transfer/`). Other retcd members and the backup get a record stream, which is loaded while it
//! arrives. etcd members, older releases and clients get a bbolt file ([`retcd_bbolt`], [`retcd_conversion`]).
//!
//! ```text
//!  storage thread        a thread per export                             connection
//!  ──────────────        ───────────────────                             ──────────
//!  flush, pin ─────────► measure, then write ──► bounded queue ────────► POST /raft/snapshot, Maintenance.Snapshot
//!
//!  connection            a thread per import                             storage thread
//!  ──────────            ───────────────────                             ──────────────
//!  POST /raft/snapshot ► tmp.… ► <index>.snap.lmdb                       db   (when Raft and the log have the snapshot)
//!                        as sent converted, durable                      in use
//! ```
//!
//! **To a member or client** ([`Exporter`]). The storage thread writes everything that was applied and pins that state.
//! Index, term and members are read from the pinned state, so they always agree with it. The state is read twice: first
//! for the file's layout, because its length is announced and its first pages refer to later ones.
//!
//! **From a member** ([`Importer`]). Raft gets the snapshot message only when the database is converted and durable. So
//! once the log has the snapshot, the database exists, and the next start recovers from a crash at any step:
//!
//! | crash | files at the next start | recovery |
//! |---|---|---|
//! | while receiving or converting | incomplete files | removes them, except for a resumable download |
//! | before the log confirms the snapshot | a database without its snapshot | removes it: the leader sends it again |
//! | before the received database is installed | `db` behind the log's snapshot | installs it ([`recover`]) |
//! | afterwards | `db` at the snapshot | nothing to do |
//!
//! The memory of both directions is bounded, whatever the size of the database.
//!
//! # Installing a received database
//! The commit loop and the storage thread do it together, so that neither writes to the replaced database:
//!
//! ```text
//! commit loop                          storage thread
//! install(index) ────────────────────► finishes its work, renames the received database to `db`
//! StateMachine::install reads it ◄──── the open database
//! done ──────────────────────────────► continues with the new one
//! ```

pub mod damage;
mod defragment;
mod disk_space;
pub mod encryption;
mod error;
mod exporter;
mod file_check;
mod handle;
mod hashing;
mod importer;
mod leftovers;
mod log_retention;
mod received;
mod rekeying;
mod slow_readers;
mod storage_loop;
#[cfg(test)]
mod tests;
mod throttle;

pub use defragment::defragment_at_start;
pub use disk_space::DiskSpace;
pub use exporter::{Destination, Export, Exporter, snapshot_of};
pub use handle::{StorageHandle, StorageRequests, channel};
pub use importer::Importer;
pub use received::{applied_index, recover};
pub use storage_loop::{Inputs, Settings, StorageLoop};
