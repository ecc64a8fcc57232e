//! Checks that a member may take part in its cluster.

use retcd_config::Config;
use retcd_net::Dialer;
use retcd_state_machine::cluster::Member;

use super::error::Error;
use crate::etcd_members;

/// Fails if one of these members answers as etcd 3.4 or older.
pub async fn refuse_old_members(
    members: &[Member],
    config: &Config,
    dialer: &Dialer,
) -> Result<(), Error> {
    let old = etcd_members::find_old(members, config, dialer).await;
    old.map_or(Ok(()), |(url, version)| Err(Error::OldMember { url, version }))
}

pub fn check_pin(config: &Config, found: u64) -> Result<(), Error> {
    let other = config.joining.cluster_id.filter(|pinned| *pinned != found);
    other.map_or(Ok(()), |pinned| Err(Error::NotPinnedCluster { pinned, found }))
}
