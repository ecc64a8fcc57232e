//! The files of a member on a simulated disk, with crashes, faults and damage.

mod direct_writes;
mod snapshots;
mod wal;
