//! Database offer: the leader asks a member to [fetch](super::database_fetch) a database, and polls until the fetch ends.
//!
//! A member that the leader cannot dial gets the offer in the stream that it reads from the leader.
//! A pod's name may resolve only once the pod is ready, which it cannot be without the database.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::StatusCode;
use prost::Message as _;
use retcd_api::raftpb::Message;
use retcd_routes::PeerRoute;

use super::callbacks::{DatabaseFiles, Encoding};
use super::database_fetch::ANSWER_WAIT;
use super::own_requests::{Caller, decoded};
use super::pipeline::{self, Error};
use super::record_pull::Pass;
use super::shared::{Peer, Shared};
use super::snapshot_stream::Transfer;
use super::wire::own::{self, Stage};
use super::wire::stream_kind::StreamKind;

/// How long after its last response an unreachable receiver is retried. It resumes its download, even after a restart.
/// In-flight requests are not aborted.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause after a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Returns `None` once the peer has fetched a database, or else the encoding in which to send one. Records index and size in `transfer`.
pub(crate) async fn offer(
    shared: &Shared,
    files: &dyn DatabaseFiles,
    peer: &Peer,
    message: &Message,
    transfer: &mut Transfer,
) -> Result<Option<Encoding>, Error> {
    let lead = files.lead(message);
    let follower = |id| {
        let follower = shared.member(id).filter(|follower| follower.status.is_active())?;
        Some(own::Source { id, urls: follower.urls.to_strings() })
    };
    let mut sources: Vec<_> = lead.followers().into_iter().filter_map(follower).collect();
    let members = shared.callbacks().requests.members();
    let listed = |id| members.iter().find(|member| member.id == id);
    let urls = listed(message.from).map_or(&shared.settings.peer_urls, |own| &own.peer_urls);
    sources.push(own::Source { id: message.from, urls: urls.clone() });
    // Anyone can open a stream in a member's name. So only a member that has never started gets a
    // credential there, and that opens nothing but this offer's database.
    let is_new = listed(peer.id).is_some_and(|member| !member.is_published());
    let pass = is_new.then(Pass::new);
    *peer.credentials.pass.lock() = pass.as_ref().map_or_default(Arc::downgrade);
    // The receiver may have no credential from this member yet. It returns this one in its `Open`.
    let context = Bytes::copy_from_slice(peer.credentials.issued.as_bytes());
    let offer =
        own::Offer { id: lead.id(), message: Message { context, ..message.clone() }, sources };
    let limit = ANSWER_WAIT + shared.settings.request_timeout();
    let caller = Caller::default();
    let (mut answered, mut streamed): (Option<Instant>, Option<Instant>) = (None, None);
    loop {
        let url = peer.urls.pick();
        let answer =
            match caller.call(shared, (&url, PeerRoute::DatabaseOffer), &offer, limit).await {
                Ok(answer) => answer,
                Err(error) => {
                    peer.urls.avoid(&url);
                    if streamed.is_some() && lead.is_acknowledged() {
                        return Ok(None);
                    }
                    let is_streamed =
                        answered.is_none() && write_to_stream(peer, &offer, pass.as_deref());
                    streamed = is_streamed.then(|| streamed.unwrap_or_else(Instant::now));
                    let pulled = pass.as_deref().and_then(Pass::last_use);
                    let contact = answered.or(pulled).or(streamed);
                    if contact.is_none_or(|at| at.elapsed() > RETRY_TIMEOUT) || !lead.is_held() {
                        return Err(error.into());
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
            };
        answered = Some(Instant::now());
        if answer.status() == StatusCode::NOT_FOUND {
            return Ok(Some(Encoding::Bbolt));
        }
        let Ok(progress) = decoded::<own::Progress>(&answer) else {
            return pipeline::check_answer(&url, &answer, true).map(|()| Some(Encoding::Bbolt));
        };
        if progress.bytes > 0 {
            transfer.log_start(progress.index, progress.bytes, progress.source);
        }
        match progress.stage() {
            Stage::Running if lead.is_held() => {}
            Stage::Running => return Err(Error::Deposed),
            Stage::Done => return Ok(None),
            Stage::Unavailable => return Ok(Some(Encoding::Records)),
        }
    }
}

/// Sends the offer as the context of a snapshot message. Returns false if the peer reads no stream,
/// or could take the message for a snapshot, as etcd would.
fn write_to_stream(peer: &Peer, offer: &own::Offer, pass: Option<&Pass>) -> bool {
    let mut offer = offer.clone();
    offer.message.context = pass.map_or_default(|pass| pass.secret.clone()).into();
    let message = Message { context: offer.encode_to_vec().into(), ..offer.message };
    peer.credentials.has_received()
        && peer.outbox.stream(StreamKind::Message).send(&mut [message]).is_some()
}
