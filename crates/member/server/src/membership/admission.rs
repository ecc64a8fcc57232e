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
use retcd_config::{Security, logging};
use retcd_http_server::grpc::Metadata;
use retcd_peer::joining::{Denial, JoinRequest};
use retcd_state_machine::Reader;
use sha2::{Digest, Sha256};

use crate::calls::{Answer, CallContext, HeaderKind, decode, guard};

const DEFAULT_TTL_SECS: u64 = 15 * 60;
const TTL_SECS_MAX: u64 = 24 * 60 * 60;
/// The maximum number of unexpired tokens.
const TOKENS_MAX: usize = 1000;

/// Maps the hash of each token to its expiry on this member's clock.
#[derive(Default)]
pub(crate) struct JoinTokens(Mutex<BTreeMap<[u8; 32], Duration>>);

fn hash(token: &str) -> [u8; 32] {
    Sha256::digest(token).into()
}

/// Issues a join token. It starts with this member's id, because only the issuer can verify it.
pub(crate) async fn join_token(
    calls: &CallContext,
    issued: &JoinTokens,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::JoinTokenRequest = decode(message)?;
    guard::require_administrator_linearizable(calls, metadata).await?;
    let ttl_secs = match u64::try_from(request.ttl_seconds) {
        Ok(0) => DEFAULT_TTL_SECS,
        Ok(secs @ ..=TTL_SECS_MAX) => secs,
        Ok(_) | Err(_) => {
            let text = "etcdserver: a token to join with is valid for 1 second to 24 hours";
            return Err(RpcError::other(Code::InvalidArgument, text));
        }
    };
    let now = calls.local.now();
    let mut tokens = issued.0.lock();
    tokens.retain(|_, end| *end > now);
    if tokens.len() >= TOKENS_MAX {
        let text = "etcdserver: too many tokens to join with are valid";
        return Err(RpcError::other(Code::ResourceExhausted, text));
    }
    let token = format!("{:x}.{}", calls.local.member_id(), retcd_tokens::random_letters());
    tokens.insert(hash(&token), now + Duration::from_secs(ttl_secs));
    Ok(Answer::message(HeaderKind::WithoutRevision, &pb::JoinTokenResponse { header: None, token }))
}

/// Whether authentication is on, or about to be enabled by `--auth-file`.
pub(crate) fn requires_authentication(calls: &CallContext) -> bool {
    calls.reader.auth_is_enabled() || calls.config.auth_file.is_some()
}

/// Whether clients must authenticate, although the peer port accepts any host.
pub(crate) fn has_open_peer_port(calls: &CallContext) -> bool {
    let config = &calls.config;
    let Security { tls, is_automatic } = &config.peer_security;
    // `--peer-auto-tls` ignores the flags for client certificates.
    let is_self_signed = *is_automatic && tls.is_empty();
    let requires_certificates = config.listen_peer_urls.iter().all(retcd_net::Url::is_tls)
        && !is_self_signed
        && tls.requires_client_certificates();
    requires_authentication(calls) && !requires_certificates
}

/// Warns once: at the start, or when authentication is enabled later.
pub(crate) async fn warn_about_open_port(calls: &CallContext) {
    while !has_open_peer_port(calls) {
        tokio::time::sleep(calls.config.election_timeout).await;
    }
    tracing::warn!(
        listen_peer_urls = %logging::strings(&calls.config.listen_peer_urls.to_strings()),
        "authentication is enabled, but the peer port requires no client certificate, so any host \
         that reaches it can read and change all data; use peer mTLS: https peer URLs with \
         --peer-client-cert-auth and --peer-trusted-ca-file"
    );
}

pub(crate) fn admit(
    calls: &CallContext,
    issued: &JoinTokens,
    application: &JoinRequest,
) -> Result<(), Denial> {
    if has_open_peer_port(calls) {
        let token = application.token.as_ref().ok_or(Denial::NeedsToken)?;
        let end = issued.0.lock().get(&hash(token)).copied();
        end.filter(|end| *end > calls.local.now()).ok_or(Denial::InvalidToken)?;
    }
    if application.kind.is_full() { Ok(()) } else { check_kinds_are_known(&calls.reader) }
}

/// Refuses observers and arbiters while any member does not support member kinds, and would treat them as full members.
pub(crate) fn check_kinds_are_known(reader: &Reader) -> Result<(), Denial> {
    let other = reader.member_without_kinds();
    other.map_or(Ok(()), |member| Err(Denial::OtherProgram(member.name)))
}

pub(crate) fn has_observers_or_arbiters(reader: &Reader) -> bool {
    reader.members().iter().any(|member| !member.kind.is_full())
}
