//! Shadow member (`--shadow`): a learner that applies the log of a cluster, compares the result with the voters', and changes nothing.
//!
//! | file | purpose |
//! |---|---|
//! | [`voter_check`] | chooses between a comparison of [`events`] and one of [`hashes`] |
//! | [`hash_period`] | how often a voter is asked for a hash |
//! | [`report`] | the findings, with each member's [`usage`] of CPU, memory and disk |
//!
//! For the cluster it is an ordinary learner. These rules keep it harmless:
//!
//! | rule | where |
//! |---|---|
//! | it never campaigns | `retcd_consensus::Node::forbid_campaigns` |
//! | it neither takes a voter's place nor asks for a promotion | `retcd_replica::replacement::Plan::to_shadow` |
//! | it publishes no client URL | [`retcd_health::shadow_name`] |
//! | it removes itself if it is promoted | [`promotion`] |
//! | it proposes no request except its own attributes and logins | `Proposer::check_shadow` |
//! | it gives peers no hash, since etcd raises CORRUPT for a learner that differs | `services/peer_requests.rs` |
//! | its files never become another member's, nor the reverse | [`retcd_startup::shadow_record`] |

mod events;
mod hash_period;
mod hashes;
mod identities;
pub(crate) mod promotion;
mod report;
mod search;
pub(crate) mod usage;
pub(crate) mod voter_check;
mod watch;

use std::time::Duration;

pub(crate) use self::report::Shadow;
use crate::node::LocalMember;

/// The timeout of a request to a voter, which may include a TLS handshake and a linearizable read.
fn request_timeout(local: &LocalMember) -> Duration {
    3 * local.peer_timeout()
}
