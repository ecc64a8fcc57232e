//! The endpoints of one service: writing, listing and watching them.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, ResponseHeader, WatchResponse,
};
use retcd_api::mvccpb::KeyValue;
use retcd_api::mvccpb::event::EventType;
use serde_json::Value;

use super::Error;
use crate::running::Running;
use crate::{Client, Consistency, Get, LeaseId, Subscription, Txn, Watch};

/// How long the first listing of a watch waits for a linearizable read.
const QUORUM_WAIT: Duration = Duration::from_secs(2);

/// Where an instance of a service can be reached.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Endpoint {
    /// `host:port`.
    pub addr: String,
    /// Any JSON that describes the instance; `Null` for nothing.
    pub metadata: Value,
}

/// A change to the endpoints of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Update {
    /// An endpoint was added or replaced.
    Add {
        /// Its key, with the name of the service and a slash before it.
        key: String,
        /// Where it is.
        endpoint: Endpoint,
        /// The lease it lives under, 0 for none.
        lease: i64,
    },
    /// An endpoint was deleted.
    Delete {
        /// The key it had.
        key: String,
    },
}

impl Endpoint {
    /// An endpoint without metadata.
    pub fn new(addr: impl Into<String>) -> Self {
        Endpoint { addr: addr.into(), metadata: Value::Null }
    }

    /// The value that is stored: with all fields, as Go writes it, and in its order.
    pub(super) fn encode(&self) -> String {
        let addr = Value::from(self.addr.as_str());
        format!(r#"{{"Op":0,"Addr":{addr},"Metadata":{}}}"#, self.metadata)
    }

    /// Reads a stored value, which may lack fields. `None` for values that are something else.
    pub fn decode(value: &[u8]) -> Option<Self> {
        let Value::Object(mut fields) = serde_json::from_slice(value).ok()? else { return None };
        let mut field = |name: &str| {
            fields.remove(name).or_else(|| fields.remove(&name.to_lowercase())).unwrap_or_default()
        };
        let addr = match field("Addr") {
            Value::String(addr) => addr,
            Value::Null => String::new(),
            _ => return None,
        };
        let op = field("Op");
        let is_known = op.is_null() || op.as_u64().is_some_and(|op| op <= u8::MAX.into());
        is_known.then(|| Endpoint { addr, metadata: field("Metadata") })
    }
}

/// The endpoints of a service.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use retcd_client::concurrency::Session;
/// use retcd_client::naming::{Endpoint, Endpoints};
/// use retcd_client::Client;
///
/// let client = Client::builder(["127.0.0.1:2379"]).build()?;
/// let session = Session::start(&client).await?;
/// let service = Endpoints::new(&client, "my-service")?;
/// let here = Endpoint::new("10.0.0.7:80");
/// service.add("my-service/10.0.0.7:80", here, session.lease()).await?;
/// assert_eq!(service.list().await?.len(), 1);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Endpoints {
    pub(super) client: Client,
    target: String,
}

impl Endpoints {
    /// The endpoints of the service `target`.
    ///
    /// # Errors
    /// [`Error::InvalidTarget`] for an empty name.
    pub fn new(client: &Client, target: &str) -> Result<Self, Error> {
        if target.is_empty() {
            return Err(Error::InvalidTarget);
        }
        Ok(Endpoints { client: client.clone(), target: target.to_owned() })
    }

    /// Adds or replaces an endpoint. `key` begins with the name of the service and a slash; `lease` 0 makes the
    /// endpoint stay until it is deleted.
    pub async fn add(
        &self,
        key: impl Into<String>,
        endpoint: Endpoint,
        lease: impl Into<LeaseId>,
    ) -> Result<(), Error> {
        let lease = lease.into().0;
        self.update(vec![Update::Add { key: key.into(), endpoint, lease }]).await
    }

    /// Deletes an endpoint. One that does not exist is no error.
    pub async fn delete(&self, key: impl Into<String>) -> Result<(), Error> {
        self.update(vec![Update::Delete { key: key.into() }]).await
    }

    /// Makes all of the changes, or none.
    ///
    /// # Errors
    /// [`Error::ForeignKey`] for a key that is not below the service.
    pub async fn update(&self, updates: Vec<Update>) -> Result<(), Error> {
        let mut txn = Txn::new();
        for update in updates {
            txn = match update {
                Update::Add { key, endpoint, lease } => txn.put(PutRequest {
                    key: self.checked(key)?.into(),
                    value: endpoint.encode().into(),
                    lease,
                    ..Default::default()
                }),
                Update::Delete { key } => txn.delete_range(DeleteRangeRequest {
                    key: self.checked(key)?.into(),
                    ..Default::default()
                }),
            };
        }
        self.client.txn(txn.into_request()).await?;
        Ok(())
    }

    /// The key, if it is below the service.
    fn checked(&self, key: String) -> Result<String, Error> {
        if key.starts_with(&self.prefix()) {
            return Ok(key);
        }
        Err(Error::ForeignKey { target: self.target.clone(), key })
    }

    pub(super) fn prefix(&self) -> String {
        format!("{}/", self.target)
    }

    /// The endpoints by key; a serializable read, which may be a little old. Values that are no endpoints are left out.
    pub async fn list(&self) -> Result<BTreeMap<String, Endpoint>, Error> {
        let (stored, _) = self.read(Consistency::Serializable).await?;
        Ok(stored.into_iter().map(|(key, (endpoint, _))| (key, endpoint)).collect())
    }

    /// The endpoints with their leases, and the header of the read.
    async fn read(&self, consistency: Consistency) -> Result<Listed, Error> {
        let serializable = consistency == Consistency::Serializable;
        let reply = self
            .client
            .range(RangeRequest { serializable, ..Get::prefix(self.prefix()).into() })
            .await?;
        let header = reply.header.unwrap_or_default();
        let endpoints = reply
            .kvs
            .into_iter()
            .filter_map(|kv| Some((key_of(&kv), (Endpoint::decode(&kv.value)?, kv.lease))));
        Ok((endpoints.collect(), header))
    }

    /// Lists the endpoints and follows their changes.
    pub async fn watch(&self) -> Result<EndpointWatch, Error> {
        let mut watch = EndpointWatch {
            endpoints: self.clone(),
            known: BTreeMap::new(),
            unread: VecDeque::new(),
            subscription: None,
            reading: Running::nothing(),
        };
        // A member that is cut off has an old list, which is used only if there is no quorum.
        let patience = self.client.timeout.map_or(QUORUM_WAIT, |it| QUORUM_WAIT.min(it / 2));
        let read = async {
            match tokio::time::timeout(patience, self.read(Consistency::Linearizable)).await {
                Ok(Ok(listed)) => Ok(Ok(listed)),
                Ok(Err(_)) | Err(_) => Ok(self.read(Consistency::Serializable).await),
            }
        };
        let (listed, header) = self.client.in_time(Box::pin(read)).await??;
        watch.follow(listed, header);
        Ok(watch)
    }
}

type Listed = (BTreeMap<String, (Endpoint, i64)>, ResponseHeader);

/// The changes to the endpoints of a service, beginning with those that were there.
#[derive(Debug)]
pub struct EndpointWatch {
    endpoints: Endpoints,
    /// What was reported, so that another listing reports only differences.
    known: BTreeMap<String, (Endpoint, i64)>,
    unread: VecDeque<Vec<Update>>,
    subscription: Option<Subscription>,
    reading: Running<Result<Listed, Error>>,
}

impl EndpointWatch {
    /// The next changes: at least one, and all of a transaction together. May be dropped at any point and called
    /// again.
    ///
    /// # Errors
    /// The watch has ended. The next call lists the endpoints again, and returns the differences.
    pub async fn next(&mut self) -> Result<Vec<Update>, Error> {
        poll_fn(|context| self.poll_updates(context)).await
    }

    /// The changes that are known already, such as the first listing.
    pub(super) fn take_unread(&mut self) -> Vec<Update> {
        self.unread.drain(..).flatten().collect()
    }

    fn poll_updates(&mut self, context: &mut Context<'_>) -> Poll<Result<Vec<Update>, Error>> {
        loop {
            if let Some(updates) = self.unread.pop_front() {
                return Poll::Ready(Ok(updates));
            }
            match &mut self.subscription {
                None => {
                    let (listed, header) = ready!(self.reading.poll(context, || {
                        let endpoints = self.endpoints.clone();
                        // A lagging member would undo changes that were reported.
                        async move { endpoints.read(Consistency::Linearizable).await }
                    }))?;
                    self.follow(listed, header);
                }
                Some(subscription) => match ready!(Pin::new(subscription).poll_next(context)) {
                    Some(Ok(reply)) => self.apply(&reply),
                    // The events are compacted; the present endpoints can still be listed.
                    None | Some(Err(crate::Error::Rpc(RpcError::Compacted))) => {
                        self.subscription = None;
                    }
                    Some(Err(error)) => {
                        self.subscription = None;
                        return Poll::Ready(Err(error.into()));
                    }
                },
            }
        }
    }

    /// Begins to watch from where the endpoints were listed.
    fn follow(&mut self, listed: BTreeMap<String, (Endpoint, i64)>, header: ResponseHeader) {
        let watch = Watch::prefix(self.endpoints.prefix());
        self.subscription = Some(self.endpoints.client.watch_after(watch, &header));
        let updates = differences(&self.known, &listed);
        self.known = listed;
        if !updates.is_empty() {
            self.unread.push_back(updates);
        }
    }

    fn apply(&mut self, reply: &WatchResponse) {
        let mut updates = Vec::new();
        for event in &reply.events {
            let Some(kv) = &event.kv else { continue };
            let (key, is_put) = (key_of(kv), event.r#type() == EventType::Put);
            // A value that is no endpoint removes the endpoint that it overwrites.
            if let Some(endpoint) = Endpoint::decode(&kv.value).filter(|_| is_put) {
                self.known.insert(key.clone(), (endpoint.clone(), kv.lease));
                updates.push(Update::Add { key, endpoint, lease: kv.lease });
            } else if self.known.remove(&key).is_some() || !is_put {
                updates.push(Update::Delete { key });
            }
        }
        if !updates.is_empty() {
            self.unread.push_back(updates);
        }
    }
}

/// Never ends: after an error it lists the endpoints again.
impl Stream for EndpointWatch {
    type Item = Result<Vec<Update>, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_updates(context).map(Some)
    }
}

/// What turns `known` into `listed`.
fn differences(
    known: &BTreeMap<String, (Endpoint, i64)>,
    listed: &BTreeMap<String, (Endpoint, i64)>,
) -> Vec<Update> {
    let deleted = known.keys().filter(|key| !listed.contains_key(*key));
    let deleted = deleted.map(|key| Update::Delete { key: key.clone() });
    let new = listed.iter().filter(|(key, endpoint)| known.get(*key) != Some(endpoint));
    let new = new.map(|(key, (endpoint, lease))| Update::Add {
        key: key.clone(),
        endpoint: endpoint.clone(),
        lease: *lease,
    });
    deleted.chain(new).collect()
}

fn key_of(kv: &KeyValue) -> String {
    String::from_utf8_lossy(&kv.key).into_owned()
}

/// For fuzzing: a stored endpoint's address and its new encoding. Not part of the API.
#[doc(hidden)]
pub fn fuzz_record(value: &[u8]) -> Option<(String, String)> {
    Endpoint::decode(value).map(|endpoint| (endpoint.addr.clone(), endpoint.encode()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn values_are_those_of_go() {
        let plain = Endpoint::new("1.2.3.4:80");
        assert_eq!(plain.encode(), r#"{"Op":0,"Addr":"1.2.3.4:80","Metadata":null}"#);
        let zone = Endpoint { metadata: json!({"zone": "a"}), ..plain.clone() };
        assert_eq!(Endpoint::decode(zone.encode().as_bytes()), Some(zone));
        assert_eq!(Endpoint::decode(br#"{"Addr":"1.2.3.4:80"}"#), Some(plain), "written by hand");
        for other in ["", "1.2.3.4", r#"{"Addr":1}"#, r#"{"Op":-1}"#] {
            assert_eq!(Endpoint::decode(other.as_bytes()), None, "{other:?}");
        }
    }

    #[test]
    fn another_listing_reports_differences_only() {
        let of = |pairs: &[(&str, &str)]| -> BTreeMap<String, (Endpoint, i64)> {
            pairs.iter().map(|(key, addr)| ((*key).to_owned(), (Endpoint::new(*addr), 7))).collect()
        };
        let known = of(&[("s/a", "1"), ("s/b", "2"), ("s/c", "3")]);
        let listed = of(&[("s/a", "1"), ("s/b", "9"), ("s/d", "4")]);
        let add = |key: &str, addr: &str| Update::Add {
            key: key.to_owned(),
            endpoint: Endpoint::new(addr),
            lease: 7,
        };
        assert_eq!(
            differences(&known, &listed),
            [Update::Delete { key: "s/c".to_owned() }, add("s/b", "9"), add("s/d", "4")]
        );
        assert_eq!(differences(&known, &known), []);
    }
}
