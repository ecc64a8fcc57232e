//! Restores, backups and forked histories.
//!
//! Each step stops the background clients and writes a *timeline*: rounds of changes to keys,
//! leases, users and limits, with a checkpoint of the whole state after each. A restore that exits
//! with 0 must equal the checkpoint at its target, on every member that serves.
//!
//! | file | job |
//! |---|---|
//! | `contents.rs`, `timeline.rs` | the model |
//! | `catalog.rs` | `backup list`, `backup verify`, and the choice among histories |
//! | `outsiders.rs` | hosts of another cluster or history |
//! | `rehearsal.rs`, `damage.rs` | restores into a temporary member, of intact and damaged files |
//! | `rewind.rs` | restores of the cluster's own hosts |
//! | `disks.rs` | rolled-back and cloned disks |
//! | `two_clusters.rs` | a shared backup URL, and failover |

mod catalog;
mod contents;
mod damage;
mod disks;
mod outsiders;
mod rehearsal;
mod rewind;
mod timeline;
mod two_clusters;

pub(in crate::run) use catalog::Lineage;
