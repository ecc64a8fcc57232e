//! Peer credentials: how a member proves its membership at retcd's own routes.
//!
//! IDs are public, and a peer certificate may be missing or come from the clients' CA. So a member
//! is whoever receives requests at a member's peer URL:
//!
//! ```text
//!   A ── GET /raft/stream/…, with a random credential for B ──► B's peer URL, from the member list
//!   A ◄── POST /retcd/…, with that credential ───────────────── B
//! ```
//!
//! A restart of either member reopens the streams, so nothing is stored. A credential is valid only
//! at its issuer, and ends with the removal of its holder.
//! See `docs/internals/decisions/030-routes-and-peer-credentials.md`.

use std::sync::{Arc, Weak};
use std::time::Instant;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use parking_lot::Mutex;
use retcd_http_server::http_response::error;
use retcd_net::Url;
use retcd_routes::{PeerRoute, Permission};
use sha2::{Digest, Sha256};

use crate::record_pull::Pass;
use crate::shared::{Peer, Shared};

pub(crate) const HEADER: HeaderName = HeaderName::from_static("x-retcd-credential");
/// The header's value in the response to a stream request. Only 0.2.4 reads it, and would serve
/// four routes without a credential while a retcd member that omits it is connected.
pub(crate) const SUPPORTED: HeaderValue = HeaderValue::from_static("supported");

/// The value that proves this member's membership at one peer.
#[derive(Clone)]
pub struct Credential(HeaderValue);

impl Credential {
    /// Sent in place of a credential that has not arrived yet.
    pub(crate) const PENDING: Self = Credential(HeaderValue::from_static("pending"));

    pub(crate) fn header(self) -> (HeaderName, HeaderValue) {
        (HEADER, self.0)
    }
}

/// The credentials that this member and one peer have exchanged.
pub(crate) struct Exchange {
    pub(crate) issued: HeaderValue,
    received: Mutex<Option<(HeaderValue, Instant)>>,
    /// The pass of the running database offer, if the peer has never started.
    pub(crate) pass: Mutex<Weak<Pass>>,
}

impl Exchange {
    pub(crate) fn new() -> Self {
        let issued = HeaderValue::try_from(retcd_tokens::random_letters());
        Exchange {
            issued: issued.expect("letters are valid"),
            received: Mutex::default(),
            pass: Mutex::default(),
        }
    }

    /// Whether the peer's last stream request had a credential, which only retcd sends.
    pub(crate) fn has_received(&self) -> bool {
        self.received.lock().is_some()
    }
}

/// Stores the credential in a peer's stream request. etcd sends none.
pub(crate) fn receive(peer: &Peer, request: &HeaderMap) {
    *peer.credentials.received.lock() = request.get(HEADER).cloned().zip(Some(Instant::now()));
}

/// The credential for a request to `url`.
pub(crate) fn for_url(shared: &Shared, url: &Url) -> Credential {
    let peers = shared.peers.read();
    let issuers = peers.members.values().filter(|peer| peer.urls.contains(url));
    let received = issuers.filter_map(|peer| peer.credentials.received.lock().clone());
    // A replaced member and its successor have the same URL.
    let latest = received.max_by_key(|(_, time)| *time);
    latest.map_or(Credential::PENDING, |(value, _)| Credential(value))
}

pub(crate) fn is_from_member(shared: &Shared, request: &HeaderMap) -> bool {
    request.get(HEADER).is_some_and(|credential| is_valid(shared, credential.as_bytes()))
}

fn is_valid(shared: &Shared, credential: &[u8]) -> bool {
    // The time to compare digests reveals nothing about a credential.
    let digest = Sha256::digest(credential);
    let peers = shared.peers.read();
    peers.members.values().any(|peer| Sha256::digest(&peer.credentials.issued) == digest)
}

/// Finds a pass among those of the running offers.
pub(crate) fn find_pass(shared: &Shared, is_wanted: impl Fn(&Pass) -> bool) -> Option<Arc<Pass>> {
    let peers = shared.peers.read();
    let mut running = peers.members.values().filter_map(|it| it.credentials.pass.lock().upgrade());
    running.find(|pass| is_wanted(pass))
}

pub(crate) fn pass_with_secret(shared: &Shared, secret: &[u8]) -> Option<Arc<Pass>> {
    find_pass(shared, |pass| Sha256::digest(&pass.secret) == Sha256::digest(secret))
}

/// Refuses a request if its route is for members, and the caller is not one.
///
/// `echoed` is the credential in a database offer, which the receiver returns in its `Open`.
pub(crate) fn refuse(
    shared: &Shared,
    route: PeerRoute,
    request: &HeaderMap,
    echoed: &[u8],
) -> Option<Response<Bytes>> {
    let is_allowed = route.policy().permission != Permission::Member
        || !shared.callbacks().requests.requires_authentication()
        || is_from_member(shared, request)
        || is_valid(shared, echoed)
        || pass_with_secret(shared, echoed).is_some();
    let text = "authentication is enabled, so this route serves only members that this member \
                reaches at their peer URLs";
    (!is_allowed).then(|| error(StatusCode::UNAUTHORIZED, text))
}
