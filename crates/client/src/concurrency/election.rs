//! Leader election, and observing who leads.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{Compare, RangeResponse, WatchResponse};
use retcd_api::mvccpb::KeyValue;
use retcd_api::mvccpb::event::EventType;

use super::lock_queue::{HeldKey, Joined, LockQueue};
use super::queue_requests::first_key;
use super::{Error, Session};
use crate::running::Running;
use crate::{Client, IntoBytes, Subscription, Watch};

/// A named election, as in Go's `concurrency.Election`.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use retcd_client::concurrency::{Election, Session};
/// use retcd_client::Client;
///
/// let session = Session::start(&Client::builder(["127.0.0.1:2379"]).build()?).await?;
/// let leadership = Election::new(&session, "scheduler").campaign("10.0.0.7:80").await?;
/// leadership.proclaim("10.0.0.7:8080").await?;
/// leadership.resign().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Election {
    queue: LockQueue,
}

/// A won election. Dropping it resigns in the background; [`Self::resign`] waits for that.
#[derive(Debug)]
#[must_use = "the leadership is given up when this is dropped"]
pub struct Leadership {
    key: HeldKey,
}

impl Election {
    /// The election `name`.
    pub fn new(session: &Session, name: &str) -> Self {
        Self::from_bytes(session, name.as_bytes())
    }

    /// As [`Self::new`], for a name that need not be UTF-8.
    pub fn from_bytes(session: &Session, name: &[u8]) -> Self {
        Election { queue: LockQueue::new(session, name) }
    }

    /// Stands for election with `value` and waits to be elected. Dropping the future withdraws.
    ///
    /// A session stands once: a second campaign of it replaces the value and keeps the place in the queue.
    /// The session leads until its last [`Leadership`] is dropped or resigns.
    ///
    /// # Errors
    /// [`Error::SessionExpired`] when the session ends while waiting.
    pub async fn campaign(&self, value: impl IntoBytes) -> Result<Leadership, Error> {
        let value = value.into_bytes();
        let Joined { key, is_first, earlier_value } = self.queue.join(value.clone()).await?;
        if earlier_value.is_some_and(|earlier| earlier != value) && !key.set(value).await? {
            return Err(Error::NotLeader);
        }
        if !is_first {
            key.wait_until_first().await?;
        }
        Ok(Leadership { key: key.hold().await? })
    }

    /// Resumes a leadership by its key and the revision at which that was created, for instance after a restart during
    /// which the lease stayed alive. Sends no request: [`Leadership::proclaim`] fails if the leadership has ended.
    ///
    /// Resigning the result deletes that key, also if the session has another [`Leadership`] of it.
    pub fn resume(&self, key: impl IntoBytes, create_revision: i64) -> Leadership {
        Leadership { key: self.queue.resume(key.into_bytes(), create_revision) }
    }

    /// The key and value of the present leader.
    ///
    /// # Errors
    /// [`Error::NoLeader`] when there is none.
    pub async fn leader(&self) -> Result<KeyValue, Error> {
        let first = first_key(self.queue.prefix());
        let reply = self.queue.session().client().range(first).await?;
        reply.kvs.into_iter().next().ok_or(Error::NoLeader)
    }

    /// Follows the leaders and what they proclaim. Does not need the session to stay alive.
    pub fn observe(&self) -> Observer {
        Observer {
            client: self.queue.session().client().clone(),
            prefix: self.queue.prefix().clone(),
            subscription: None,
            reading: Running::nothing(),
            has_leader: false,
            unread: VecDeque::new(),
            last: None,
        }
    }
}

impl Leadership {
    /// The key that stands for the leadership.
    pub fn key(&self) -> &Bytes {
        self.key.name()
    }

    /// The revision at which the leader entered the election; higher for each further leader.
    pub fn create_revision(&self) -> i64 {
        self.key.create_revision()
    }

    /// The condition that the leadership has not been lost, for a transaction that must not happen otherwise.
    pub fn is_leader(&self) -> Compare {
        self.key.exists()
    }

    /// Waits until another candidate may lead: the key was deleted, or its lease was not renewed in
    /// time. The future may be dropped, and this called again.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        self.key.lost()
    }

    /// Announces another value without another election.
    ///
    /// # Errors
    /// [`Error::NotLeader`] when the leadership has been lost.
    pub async fn proclaim(&self, value: impl IntoBytes) -> Result<(), Error> {
        if self.key.set(value.into_bytes()).await? { Ok(()) } else { Err(Error::NotLeader) }
    }

    /// Lets the next candidate lead. Having lost the leadership before is no error. Ends within the
    /// session's TTL.
    pub async fn resign(self) -> Result<(), Error> {
        self.key.release().await.map(|_| ())
    }
}

/// The leaders of an election, one after the other.
///
/// Each answer is newer than the one before, except after a restore. Values that were replaced
/// quickly may be left out; the newest never is.
#[derive(Debug)]
pub struct Observer {
    client: Client,
    prefix: Bytes,
    /// Watches the leader's key, or all candidates while there is no leader. `None` when the leader must be read again.
    subscription: Option<Subscription>,
    reading: Running<Result<RangeResponse, crate::Error>>,
    has_leader: bool,
    unread: VecDeque<KeyValue>,
    /// The last leader that was returned or is in `unread`.
    last: Option<KeyValue>,
}

impl Observer {
    /// Waits for the next leader, or the next value of this one. May be dropped at any point and called again.
    pub async fn next(&mut self) -> Result<KeyValue, Error> {
        poll_fn(|context| self.poll_leader(context)).await
    }

    fn poll_leader(&mut self, context: &mut Context<'_>) -> Poll<Result<KeyValue, Error>> {
        loop {
            if let Some(kv) = self.unread.pop_front() {
                return Poll::Ready(Ok(kv));
            }
            match &mut self.subscription {
                None => {
                    let leader = ready!(self.reading.poll(context, || {
                        let (client, first) = (self.client.clone(), first_key(&self.prefix));
                        async move { client.range(first).await }
                    }))?;
                    self.follow(leader);
                }
                Some(subscription) => match ready!(Pin::new(subscription).poll_next(context)) {
                    Some(Ok(reply)) => self.apply(reply),
                    // The events are compacted; the present leader can still be read.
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

    /// Begins to watch from where the leader was read.
    fn follow(&mut self, reply: RangeResponse) {
        let header = reply.header.unwrap_or_default();
        let leader = reply.kvs.into_iter().next();
        let watch = match &leader {
            Some(kv) => Watch::key(kv.key.clone()),
            None => Watch::prefix(self.prefix.clone()),
        };
        self.subscription = Some(self.client.watch_after(watch, &header));
        self.has_leader = leader.is_some();
        if leader.is_some() && leader != self.last {
            self.unread.extend(leader.clone());
            self.last = leader;
        }
    }

    fn apply(&mut self, reply: WatchResponse) {
        for event in reply.events {
            let is_delete = event.r#type() == EventType::Delete;
            // The leader's key was deleted, or a candidate came while there was no leader.
            if is_delete == self.has_leader {
                self.subscription = None;
                return;
            }
            if let Some(kv) = event.kv.filter(|_| self.has_leader) {
                self.last = Some(kv.clone());
                self.unread.push_back(kv);
            }
        }
    }
}

/// Never ends: after an error it reads the leader again.
impl Stream for Observer {
    type Item = Result<KeyValue, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_leader(context).map(Some)
    }
}
