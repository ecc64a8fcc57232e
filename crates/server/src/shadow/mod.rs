//! Shadow member (`--shadow`): a learner that applies the log of a cluster, compares the result with the voters', and changes nothing.
//!
//! This module has its findings, and `background/shadow/` its tasks.
//!
//! For the cluster it is an ordinary learner. These rules keep it harmless:
//!
//! | rule | where |
//! |---|---|
//! | it never campaigns | `retcd_consensus::Node::forbid_campaigns` |
//! | it neither takes a voter's place nor asks for a promotion | `retcd_replica::replacement::Plan::to_shadow` |
//! | it publishes no client URL | [`retcd_health::shadow_name`] |
//! | it removes itself if it is promoted | `background/shadow/mod.rs` |
//! | it proposes no request except its own attributes and logins | `Proposer::check_shadow` |
//! | it gives peers no hash, since etcd raises CORRUPT for a learner that differs | `services/peer_requests.rs` |
//! | its files never become another member's, nor the reverse | [`retcd_startup::shadow_record`] |

pub(crate) mod budget;
pub(crate) mod report;
pub(crate) mod search;

pub(crate) use report::Shadow;
