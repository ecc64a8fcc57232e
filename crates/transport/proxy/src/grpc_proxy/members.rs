//! The proxies as members: what `member list` shows, and the registration under `--resolver-prefix`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use retcd_api::etcdserverpb::{Member, MemberListResponse};
use retcd_client::Client;
use retcd_client::concurrency::Session;
use retcd_client::naming::{Endpoint, Endpoints, Update};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

/// The pause between attempts to register, or to watch the other proxies.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The timeout for deregistering at shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The addresses of this proxy and of those that are registered with the same prefix.
pub(super) struct Members {
    /// `--advertise-client-url`; empty: `member list` shows the members of the cluster.
    advertised: String,
    registered: Arc<Mutex<BTreeMap<String, Endpoint>>>,
}

/// The metadata of a registered proxy, stored as a JSON string inside the endpoint's JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Description {
    #[serde(default)]
    name: String,
}

impl Members {
    pub(super) fn new(advertised: String) -> Self {
        Members { advertised, registered: Arc::default() }
    }

    /// Lists the proxies as members. `None` if the call must be forwarded to the cluster.
    pub(super) fn list(&self) -> Option<MemberListResponse> {
        if self.advertised.is_empty() {
            return None;
        }
        let registered = self.registered.lock();
        let mut members: Vec<Member> = registered.values().map(member).collect();
        if members.is_empty() {
            let client_ur_ls = vec![self.advertised.clone()];
            members.push(Member { name: host_name(), client_ur_ls, ..Member::default() });
        }
        Some(MemberListResponse { members, ..MemberListResponse::default() })
    }

    /// Registers this proxy under a lease of `ttl` seconds until `stop` is cancelled, and follows the others.
    pub(super) async fn run(
        &self,
        client: &Client,
        prefix: &str,
        ttl: i64,
        stop: CancellationToken,
    ) {
        let Ok(endpoints) = Endpoints::new(client, prefix) else { return };
        tokio::join!(
            self.register(client, &endpoints, prefix, ttl, &stop),
            stop.run_until_cancelled(self.follow(&endpoints)),
        );
    }

    async fn register(
        &self,
        client: &Client,
        endpoints: &Endpoints,
        prefix: &str,
        ttl: i64,
        stop: &CancellationToken,
    ) {
        let addr = &self.advertised;
        let description = serde_json::to_string(&Description { name: host_name() });
        let metadata = description.expect("texts can be written as JSON").into();
        let endpoint = Endpoint { addr: addr.clone(), metadata };
        let begin = async || {
            let session = Session::with_ttl(client, ttl).await?;
            let key = format!("{prefix}/{addr}");
            endpoints.add(key, endpoint.clone(), session.lease()).await?;
            Ok::<_, retcd_client::naming::Error>(session)
        };
        while let Some(begun) = stop.run_until_cancelled(begin()).await {
            match begun {
                Ok(session) => {
                    tracing::info!(addr, "lease-ttl" = ttl, "registered session with lease");
                    if stop.run_until_cancelled(session.done()).await.is_none() {
                        // If this fails, the registration ends with its lease.
                        let _ = tokio::time::timeout(CLOSE_TIMEOUT, session.close()).await;
                        return;
                    }
                    tracing::warn!("session expired; possible network partition or server restart");
                    tracing::warn!("creating a new session to rejoin");
                }
                Err(error) => tracing::warn!(%error, "failed to create a session"),
            }
            stop.run_until_cancelled(tokio::time::sleep(RETRY_PAUSE)).await;
        }
    }

    async fn follow(&self, endpoints: &Endpoints) {
        loop {
            match endpoints.watch().await {
                Ok(mut watch) => {
                    while let Ok(updates) = watch.next().await {
                        let mut registered = self.registered.lock();
                        for update in updates {
                            match update {
                                Update::Add { key, endpoint, .. } => {
                                    registered.insert(key, endpoint);
                                }
                                Update::Delete { key } => {
                                    registered.remove(&key);
                                }
                            }
                        }
                    }
                    // The next watch starts with a full list.
                    self.registered.lock().clear();
                }
                Err(error) => tracing::warn!(%error, "failed to establish endpoint watch"),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

fn member(endpoint: &Endpoint) -> Member {
    let description = endpoint.metadata.as_str().map(serde_json::from_str::<Description>);
    let Description { name } = description.and_then(Result::ok).unwrap_or_default();
    Member { name, client_ur_ls: vec![endpoint.addr.clone()], ..Member::default() }
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registered_proxies_come_before_the_own_address() {
        assert_eq!(Members::new(String::new()).list(), None);
        let members = Members::new("10.0.0.1:23790".to_owned());
        let urls = |members: &Members| {
            let listed = members.list().unwrap().members;
            listed.into_iter().map(|member| (member.name, member.client_ur_ls)).collect::<Vec<_>>()
        };
        assert_eq!(urls(&members), [(host_name(), vec!["10.0.0.1:23790".to_owned()])]);
        for (name, metadata) in [("a", r#"{"name":"left"}"#.into()), ("b", serde_json::json!(7))] {
            let endpoint = Endpoint { addr: name.to_owned(), metadata };
            members.registered.lock().insert(format!("proxies/{name}"), endpoint);
        }
        let registered =
            [("left".to_owned(), vec!["a".to_owned()]), (String::new(), vec!["b".to_owned()])];
        assert_eq!(urls(&members), registered);
    }
}
