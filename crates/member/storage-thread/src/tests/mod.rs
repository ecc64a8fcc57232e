//! Tests of the storage thread, by topic.

mod commits;
mod exports;
mod fixture;
mod full_disk;
mod imports;
mod installation;
mod memory;
