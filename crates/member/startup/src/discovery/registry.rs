//! The discovery service: a list of members in another etcd cluster, as in etcd's v3 discovery.
//!
//! An operator has stored the size of the new cluster under a token. The members register beside it:
//!
//! ```text
//!   /_etcd/registry/<token>/_config/size      3
//!   /_etcd/registry/<token>/members/<id>      name=url,name=url
//! ```
//!
//! The first `size` members, by create revision, form the cluster; later ones are refused. A member that is already
//! registered resumes discovery after a restart.
//!
//! The list is polled until it is complete. Requests to a registry that does not answer are repeated at growing
//! intervals, as in etcd.

use std::time::Duration;

use bytes::Bytes;
use retcd_api::mvccpb::KeyValue;
use retcd_client::{Client, Get, Put};
use retcd_config::{InitialCluster, Registry, RegistryEndpoint};
use retcd_net::tls::{self, Connector};

/// The polling interval while the list is incomplete.
const POLL: Duration = Duration::from_millis(500);
/// Exponential backoff: the pause after n consecutive failures is 2ⁿ seconds, with n capped at this value.
const PAUSE_EXPONENT_MAX: u32 = 8;
/// The ping interval if keepalive is disabled: longer than any call.
const NO_PINGS: Duration = Duration::from_hours(365 * 24);

/// Why a member cannot join the list. Temporary failures are not among these: they are retried.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("discovery: size key not found")]
    NoSize,
    #[error("discovery: size key is bad")]
    BadSize,
    #[error("discovery: cluster is full")]
    Full,
    #[error("discovery: invalid peer URL")]
    InvalidUrl,
    #[error(transparent)]
    Tls(#[from] tls::Error),
    #[error(transparent)]
    Endpoints(#[from] retcd_client::Error),
}

/// Registers a member, and waits until the list is complete. Returns all members in the form of
/// `--initial-cluster`; `own` is this member in the same form.
pub(crate) async fn join(registry: &Registry, id: u64, own: &str) -> Result<String, Error> {
    let client = client(registry)?;
    let prefix = format!("/_etcd/registry/{}", registry.token);
    let own_key = format!("{prefix}/members/{id:x}");

    let request = Get::key(format!("{prefix}/_config/size").as_str());
    let found = until_answered(&client, async || client.range(request.clone()).await).await;
    let size = size(found.kvs.into_iter().next().map(|pair| pair.value))?;
    let request = Get::prefix(format!("{prefix}/members/").as_str()).oldest_first();
    let find = async || {
        let found = until_answered(&client, async || client.range(request.clone()).await).await;
        let listed: Vec<Listed> = found.kvs.iter().filter_map(Listed::read).collect();
        // The list is in the order of creation, and only the first members count.
        let is_in = listed.iter().take(size).any(|member| member.key == own_key);
        if is_in || listed.len() < size { Ok(listed) } else { Err(Error::Full) }
    };
    find().await?;
    until_answered(&client, async || client.put(Put::new(own_key.as_str(), own)).await).await;
    tracing::info!(key = own_key, member = own, "registered this member for discovery");
    loop {
        let listed = find().await?;
        if listed.len() >= size {
            let members: Vec<&str> =
                listed.iter().take(size).map(|member| &*member.members).collect();
            let members = members.join(",");
            tracing::info!(members, "found all members by discovery");
            return InitialCluster::parse(&members).map(|_| members).map_err(|_| Error::InvalidUrl);
        }
        tracing::info!(size, found = listed.len(), "waiting for members to register for discovery");
        tokio::time::sleep(POLL).await;
    }
}

/// The size of the new cluster.
fn size(found: Option<Bytes>) -> Result<usize, Error> {
    let text = found.ok_or(Error::NoSize)?;
    let text = std::str::from_utf8(&text).map_err(|_| Error::BadSize)?;
    text.parse().ok().filter(|size| *size > 0).ok_or(Error::BadSize)
}

/// An entry of the list.
struct Listed {
    key: String,
    /// `name=url,name=url`
    members: String,
}

impl Listed {
    /// None for an invalid entry.
    fn read(pair: &KeyValue) -> Option<Self> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        let listed = Listed { key: text(&pair.key), members: text(&pair.value) };
        if listed.members.contains('=') {
            return Some(listed);
        }
        tracing::warn!(key = listed.key, "invalid peer info returned from discovery service");
        None
    }
}

fn client(registry: &Registry) -> Result<Client, Error> {
    let Registry { tls: files, skips_verification, .. } = registry;
    let url = |endpoint: &RegistryEndpoint| {
        let scheme = if endpoint.is_encrypted { "https" } else { "http" };
        format!("{scheme}://{}", endpoint.authority)
    };
    let mut client = Client::builder(registry.endpoints.iter().map(url))
        .dial_timeout(registry.dial_timeout)
        .timeout(registry.request_timeout)
        .keep_alive(registry.keepalive_time.unwrap_or(NO_PINGS), registry.keepalive_timeout);
    if registry.endpoints.iter().any(|endpoint| endpoint.is_encrypted) {
        // Only validates the TLS files, to report errors in etcd's words.
        Connector::new(files, &[], *skips_verification)?;
        client = client.tls(crate::client_tls::from_settings(files, *skips_verification));
    }
    if let Some(user) = &registry.user {
        client = client.credentials(&user.name, &user.password);
    }
    Ok(client.build()?)
}

/// Repeats a request to the etcd cluster that keeps the list until it is answered.
async fn until_answered<A>(
    client: &Client,
    call: impl AsyncFn() -> Result<A, retcd_client::Error>,
) -> A {
    let mut failures = 0_u32;
    loop {
        match call().await {
            Ok(answer) => return answer,
            Err(error) => {
                failures = PAUSE_EXPONENT_MAX.min(failures + 1);
                let pause = Duration::from_secs(1 << failures);
                let endpoints = client.endpoints().join(",");
                tracing::warn!(%error, endpoints, ?pause, "retry connecting to discovery service");
                tokio::time::sleep(pause).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_a_positive_number() {
        let size = |text: &'static str| size(Some(Bytes::from(text)));
        assert_eq!(size("3").unwrap(), 3);
        for bad in ["", "0", "-1", "three", "3 "] {
            assert!(matches!(size(bad), Err(Error::BadSize)), "{bad}");
        }
        assert!(matches!(super::size(None), Err(Error::NoSize)));
    }

    #[test]
    fn invalid_entries_are_ignored() {
        let read = |value: &'static str| {
            let pair = KeyValue { key: "/k/1 ".into(), value: value.into(), ..KeyValue::default() };
            Listed::read(&pair).map(|listed| (listed.key, listed.members))
        };
        assert_eq!(read(" a=http://a:1\n"), Some(("/k/1".into(), "a=http://a:1".into())));
        assert_eq!(read("http://a:1"), None);
    }
}
