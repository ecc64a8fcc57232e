//! Runs real processes in tests: members, clusters, command line tools, and faults of processes and networks.
//!
//! ```text
//!   Process     a program whose output can be waited for
//!   Server      the flags, ports and directory of a server, on which Member and Cluster build
//!   Tool        etcdctl, run to its end              Member    a cluster of one member
//!   Cluster     servers that form a cluster: stopped, killed, paused, restarted, added, replaced
//!   Links       the network between members: partitions, delays, loss, in each direction
//!   Pods        hosts that are containers, with changing addresses and a NameServer
//!   Relay       a link between a client and a server, with faults
//!   GrpcProxy   `etcd grpc-proxy` in front of a cluster
//!   BucketServer S3 for backups, which can fail
//!   Workload    clients that record their operations ─► history ─► checkers
//!   Holders     clients that take locks and win elections ─► checkers
//! ```
//!
//! [`wait`] has deadlines, [`http`] requests and metrics, [`Authority`] certificates, and
//! [`fixture`] clients, users and assertions. [`Cgroup`] and [`page_cache`] take resources away.
//!
//! Beside them stand documents that are generated from the code ([`generated_page`], [`Manual`]).
//!
//! Every process ends when its handle is dropped, so a failed test leaves none behind. Tests do not sleep for a fixed
//! time: they wait for a line of output, an exit or a state, with a deadline. When the deadline passes, the test panics
//! with the output so far.
//!
//! Environment variables choose the programs:
//!
//! | variable | meaning |
//! |---|---|
//! | `ETCD_SERVER` | the server to test against, instead of this workspace's `etcd` |
//! | `ETCD_REAL` | directory with `etcd`, `etcdctl` and `etcdutl` of etcd 3.7.4, the release that ours are compared with |
//! | `ETCD_OLDER` | directory with `etcd` and `etcdctl` of a release before 3.7, from which people move |
//! | `ETCD_NEWEST` | directory with `etcd` of etcd 3.7.5 |
//! | `ETCD_PREVIOUS` | directory with `etcd` of etcd 3.6 |
//! | `ETCD_34` | a server of etcd 3.4, instead of the distribution's `/usr/bin/etcd` |
//! | `LAST_RELEASE` | directory with the three programs of our last release |
//! | `PROGRAMS_ARE_BUILT` | the programs of this workspace are up to date: tests need not ask Cargo, which may be busy |
//! | `ETCDCTL_34` | an `etcdctl` of etcd 3.4, instead of the distribution's `/usr/bin/etcdctl` |
//!
//! `interop/programs.sh` gets those of etcd. Without them their tests are skipped; the end of the output tells which.

mod authority;
mod binaries;
mod bucket_server;
mod cgroup;
mod cluster;
mod console;
mod disks;
mod dns;
mod documents;
pub mod fixture;
mod go;
pub mod http;
mod lease_keeper;
mod links;
mod manual;
mod member;
pub mod page_cache;
mod pods;
mod ports;
mod process;
mod proxy;
mod relay;
pub mod sandbox;
mod secrets;
mod server;
mod skip;
mod tool;
pub mod wait;
mod workload;

pub use authority::Authority;
pub use binaries::{
    binary, etcd_34, etcdctl_34, last_release, newest_etcd, older_etcd, previous_etcd, real_etcd,
    server_binary,
};
pub use bucket_server::{BucketFaults, BucketServer};
pub use cgroup::Cgroup;
pub use cluster::{CLUSTER_TIMEOUT, Cluster, MemberFault, MemberPlan, Mtls, Plan};
pub use console::Console;
pub use disks::{Hang, HangingDisk, hanging_disk, small_disk};
pub use dns::name_server;
pub use documents::{generated_end, generated_man_pages, generated_page};
pub use go::go_program;
pub use lease_keeper::{KeptLeases, LeaseKeeper};
pub use links::{Fault, Links, SLOW};
pub use manual::{Manual, flag_table, man_head, man_item, man_see_also, roff};
pub use member::Member;
pub use pods::{NameServer, Pod, Pods};
pub use ports::Port;
pub use process::Process;
pub use proxy::GrpcProxy;
pub use relay::{Mode as RelayMode, Relay};
pub use secrets::files_with;
pub use server::{Server, ServerFlags, clean_command, start_server};
pub use skip::{skip, skip_without};
pub use tool::{Outcome, Tool};
pub use workload::{HolderReport, Holders, Load, Report, Workload};

use std::time::Duration;

/// How long tests wait for what usually takes less than a second. Long, because test machines are busy.
pub const TIMEOUT: Duration = Duration::from_secs(30);
