//! Files and certificates, exchanged with etcd's programs and Go packages.

mod bbolt_itself;
mod chains;
mod etcd_snapshots;
mod etcd_wal;
mod random_chains;
