//! The tasks of each peer: stream readers, pipeline, snapshot sender, probe.

use std::sync::Arc;

use retcd_config::logging;

use super::shared::{Peer, Shared};
use super::wire::stream_kind::StreamKind;
use super::{pipeline, probe, snapshot_stream, stream_reader};

/// Maximum number of remotes: senders that are not known as members. They appear only while this member lags, so there are few.
const REMOTES_MAX: usize = 32;

/// Starts the tasks that read from a member and send to it.
pub(super) fn start_member(shared: &Arc<Shared>, peer: &Arc<Peer>) {
    tracing::info!(remote_peer_id = %format!("{:x}", peer.id), "starting remote peer");
    start_pipeline(shared, peer);
    for kind in StreamKind::BOTH {
        shared.spawn_endless(&peer.stop, stream_reader::run(shared.clone(), peer.clone(), kind));
    }
    shared.spawn(&peer.stop, snapshot_stream::run_sender(shared.clone(), peer.clone()));
    shared.spawn(&peer.stop, probe::run(shared.clone(), peer.clone()));
    tracing::info!(remote_peer_id = %format!("{:x}", peer.id), "started remote peer");
}

fn start_pipeline(shared: &Arc<Shared>, peer: &Arc<Peer>) {
    for _ in 0..pipeline::WORKERS {
        shared.spawn(&peer.stop, pipeline::run_worker(shared.clone(), peer.clone()));
    }
}

/// Adds a sender that this member does not know as a member, so that it can be answered.
pub(super) fn add_remote(shared: &Arc<Shared>, id: u64, urls: &[String]) {
    if urls.is_empty() || shared.inbox().is_removed(id) {
        return;
    }
    if shared.peers.read().get(id).is_some() || id == shared.identity.member {
        return;
    }
    let Some(peer) = shared.new_peer(id, urls) else { return };
    let mut peers = shared.peers.write();
    if peers.get(id).is_some() || peers.remotes.len() >= REMOTES_MAX {
        return;
    }
    start_pipeline(shared, &peer);
    peers.remotes.insert(id, peer);
    drop(peers);
    tracing::info!(
        local_member_id = %format!("{:x}", shared.identity.member),
        remote_peer_id = %format!("{id:x}"),
        remote_peer_urls = %logging::strings(urls),
        "added new remote peer"
    );
}
