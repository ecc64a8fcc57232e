//! Admission of hosts that use `--join`: which hosts need a token, and the tokens that this member has issued.
//!
//! If the peer port requires client certificates, a valid certificate admits a host. Otherwise the port is open to all, as in etcd,
//! so a cluster with authentication enabled requires a join token that root has requested.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use retcd_api::error::{Code, RpcError};
use retcd_api::retcdpb as pb;
use retcd_http_server::grpc::Metadata;
use retcd_peer::joining::{Denial, JoinRequest};
use sha2::{Digest, Sha256};

use super::Services;
use crate::calls::{Answer, HeaderKind, decode, guard};

const DEFAULT_TTL_SECS: u64 = 15 * 60;
const TTL_SECS_MAX: u64 = 24 * 60 * 60;
/// The maximum number of unexpired tokens.
const TOKENS_MAX: usize = 1000;

/// Maps the hash of each token to its expiry on this member's clock.
#[derive(Default)]
pub(super) struct JoinTokens(Mutex<BTreeMap<[u8; 32], Duration>>);

fn hash(token: &str) -> [u8; 32] {
    Sha256::digest(token).into()
}

/// Issues a join token. It starts with this member's id, because only the issuer can verify it.
pub(super) async fn join_token(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::JoinTokenRequest = decode(message)?;
    guard::require_administrator_linearizable(&services.calls, metadata).await?;
    let ttl_secs = match u64::try_from(request.ttl_seconds) {
        Ok(0) => DEFAULT_TTL_SECS,
        Ok(secs @ ..=TTL_SECS_MAX) => secs,
        Ok(_) | Err(_) => {
            let text = "etcdserver: a token to join with is valid for 1 second to 24 hours";
            return Err(RpcError::other(Code::InvalidArgument, text));
        }
    };
    let now = services.node.local.now();
    let mut tokens = services.join_tokens.0.lock();
    tokens.retain(|_, end| *end > now);
    if tokens.len() >= TOKENS_MAX {
        let text = "etcdserver: too many tokens to join with are valid";
        return Err(RpcError::other(Code::ResourceExhausted, text));
    }
    let token = format!("{:x}.{}", services.node.local.member_id(), retcd_tokens::random_letters());
    tokens.insert(hash(&token), now + Duration::from_secs(ttl_secs));
    Ok(Answer::message(HeaderKind::WithoutRevision, &pb::JoinTokenResponse { header: None, token }))
}

pub(super) fn admit(services: &Services, application: &JoinRequest) -> Result<(), Denial> {
    let peer = &services.config.peer_security.tls;
    let has_certificate = services.config.listen_peer_urls.iter().all(retcd_net::Url::is_tls)
        && (peer.client_cert_auth || !peer.trusted_ca_file.as_os_str().is_empty());
    let has_users = services.reader.auth_is_enabled() || services.config.auth_file.is_some();
    if has_users && !has_certificate {
        let token = application.token.as_ref().ok_or(Denial::NeedsToken)?;
        let end = services.join_tokens.0.lock().get(&hash(token)).copied();
        end.filter(|end| *end > services.node.local.now()).ok_or(Denial::InvalidToken)?;
    }
    if application.kind.is_full() { Ok(()) } else { check_kinds_are_known(services) }
}

/// Refuses observers and arbiters while any member does not support member kinds, and would treat them as full members.
pub(super) fn check_kinds_are_known(services: &Services) -> Result<(), Denial> {
    let other = services.reader.member_without_kinds();
    other.map_or(Ok(()), |member| Err(Denial::OtherProgram(member.name)))
}
