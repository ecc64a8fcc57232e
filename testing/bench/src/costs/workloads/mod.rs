//! The workloads, one file per subject. Each checks that the server has really done the work.

mod auth;
mod beyond_memory;
mod compaction;
mod connections;
mod host;
mod kv;
mod leases;
mod locks;
mod pods;
mod replication;
mod snapshot;
mod watches;

pub(super) use beyond_memory::NAME as BEYOND_MEMORY;

use super::run::Workload;

pub(super) fn all(beyond_memory_mb: u64) -> Vec<Workload> {
    [
        kv::WORKLOADS,
        host::WORKLOADS,
        connections::WORKLOADS,
        auth::WORKLOADS,
        watches::WORKLOADS,
        leases::WORKLOADS,
        locks::WORKLOADS,
        pods::WORKLOADS,
        compaction::WORKLOADS,
        replication::WORKLOADS,
        &[beyond_memory::workload(beyond_memory_mb)],
    ]
    .concat()
}
