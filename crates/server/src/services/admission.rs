//! Admission of hosts that use `--join`: which hosts need a token, and the tokens that this member has issued.
//!
//! If the peer port requires client certificates, a valid certificate admits a host. Otherwise the port is open to all, as in etcd,
//! so a cluster with authentication enabled requires a join token that root has requested.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use retcd_api::error::{Code, RpcError};
use retcd_api::retcdpb as pb;
use retcd_config::{Security, logging};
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

/// Whether authentication is on, or about to be enabled by `--auth-file`.
pub(super) fn requires_authentication(services: &Services) -> bool {
    services.reader.auth_is_enabled() || services.config.auth_file.is_some()
}

/// Whether clients must authenticate, although the peer port accepts any host.
pub(super) fn has_open_peer_port(services: &Services) -> bool {
    let config = &services.config;
    let Security { tls, is_automatic } = &config.peer_security;
    // `--peer-auto-tls` ignores the flags for client certificates.
    let is_self_signed = *is_automatic && tls.is_empty();
    let requires_certificates = config.listen_peer_urls.iter().all(retcd_net::Url::is_tls)
        && !is_self_signed
        && tls.requires_client_certificates();
    requires_authentication(services) && !requires_certificates
}

/// Warns once: at the start, or when authentication is enabled later.
pub(crate) async fn warn_about_open_port(services: Arc<Services>) {
    while !has_open_peer_port(&services) {
        tokio::time::sleep(services.config.election_timeout).await;
    }
    tracing::warn!(
        listen_peer_urls = %logging::strings(&services.config.listen_peer_urls.to_strings()),
        "authentication is enabled, but the peer port requires no client certificate, so any host \
         that reaches it can read and change all data; use peer mTLS: https peer URLs with \
         --peer-client-cert-auth and --peer-trusted-ca-file"
    );
}

pub(super) fn admit(services: &Services, application: &JoinRequest) -> Result<(), Denial> {
    if has_open_peer_port(services) {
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
