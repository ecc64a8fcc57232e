//! The files of a member on a simulated disk, with crashes, faults and damage.

mod block_writes;
mod direct_writes;
mod snapshots;
mod wal;
