//! The member that `locks` and `services` read from, and what it knows about the owners of keys.

use std::time::{Duration, SystemTime};

use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryStreamExt, stream};
use retcd_api::mvccpb::KeyValue;
use retcd_api::retcdpb::{HistoryRequest, OverviewRequest, Stamp};
use retcd_client::{Client, Error, Get, RpcError};

use crate::failure::is_unimplemented;
use crate::lock_queues::{Budget, PARALLEL_REQUESTS, creation};
use crate::session::Session;

/// Without a prefix, a scan ends after so many keys.
pub(crate) const SCANNED_KEYS_MAX: usize = 10_000;
/// How long a retcd member may take to answer after an etcd member has answered.
const RETCD_WAIT: Duration = Duration::from_secs(1);

/// One member. It has applied all writes that were acknowledged before [`Source::choose`], so
/// serializable reads are current.
pub(crate) struct Source {
    pub(crate) client: Client,
    pub(crate) is_retcd: bool,
}

/// A key, with its creation and its lease.
pub(crate) struct Owner {
    pub(crate) kv: KeyValue,
    pub(crate) created: Option<Stamp>,
    pub(crate) ttl: Ttl,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ttl {
    NoLease,
    /// Negative if the lease has expired.
    Seconds(i64),
}

impl Source {
    /// Prefers a retcd member among the endpoints, because only it knows authors and times.
    pub(crate) async fn choose(session: &Session, prefix: &[u8]) -> Result<Self, Error> {
        // Readable for a user who may read the prefix, or only the lock or service of that name.
        let key = [prefix, b"/"].concat();
        let probe = async |endpoint: &String| Self::probe(session.client_of(endpoint)?, &key).await;
        if session.endpoints().len() < 2 {
            return Self::probe(session.client(), &key).await;
        }
        let mut probes: FuturesUnordered<_> = session.endpoints().iter().map(probe).collect();
        let mut chosen = probes.next().await.expect("there are several endpoints");
        loop {
            let wait = match &chosen {
                Ok(source) if source.is_retcd => return chosen,
                Ok(_) => RETCD_WAIT,
                Err(_) => Duration::MAX,
            };
            match tokio::time::timeout(wait, probes.next()).await {
                Ok(Some(Ok(source))) => chosen = Ok(source),
                Ok(Some(Err(_))) => {}
                Ok(None) | Err(_) => return chosen,
            }
        }
    }

    async fn probe(client: Client, key: &[u8]) -> Result<Self, Error> {
        client.range(Get::key(key.to_vec()).count_only()).await?;
        let key = key.to_vec().into();
        let history = HistoryRequest { key, limit: 1, keys_only: true, ..Default::default() };
        match client.inspection().history(history).await {
            Err(error) if !is_unimplemented(&error) => Err(error),
            history => Ok(Source { client, is_retcd: history.is_ok() }),
        }
    }

    /// Looks up the creation and the lease of each key.
    pub(crate) async fn owners(&self, keys: Vec<KeyValue>) -> Result<Vec<Owner>, Error> {
        let owner = async |kv: KeyValue| {
            let created = if self.is_retcd { creation(&self.client, &kv).await? } else { None };
            let ttl = match kv.lease {
                0 => Ttl::NoLease,
                lease => Ttl::Seconds(self.client.lease_time_to_live(lease, false).await?.ttl),
            };
            Ok(Owner { kv, created, ttl })
        };
        stream::iter(keys).map(owner).buffered(PARALLEL_REQUESTS).try_collect().await
    }

    /// Seconds since 1970 by the member's clock, since stamps follow the members' clocks. This
    /// host's clock serves for a release that does not report its own.
    pub(crate) async fn now(&self) -> i64 {
        let request = OverviewRequest { range_seconds: 1, local: true, ..Default::default() };
        let overview = self.client.inspection().overview(request).await;
        overview.ok().and_then(|overview| overview.times.last().copied()).unwrap_or_else(|| {
            SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed()
        })
    }
}

/// Reads under `prefix`. If that is denied, reads under `prefix/`, which is all that the user of a
/// lock or a service needs to read, and returns true with the result.
pub(crate) async fn read_permitted<T>(
    prefix: &[u8],
    read: impl AsyncFn(&[u8], Budget) -> Result<T, Error>,
) -> Result<(T, bool), Error> {
    let keys = if prefix.is_empty() { SCANNED_KEYS_MAX } else { usize::MAX };
    let budget = Budget { keys, ..Budget::ALL };
    match read(prefix, budget).await {
        Err(Error::Rpc(RpcError::PermissionDenied)) => {
            Ok((read(&[prefix, b"/"].concat(), budget).await?, true))
        }
        found => Ok((found?, false)),
    }
}
