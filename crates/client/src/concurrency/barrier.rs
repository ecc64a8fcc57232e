//! A double barrier: a known number of processes enter together and leave together.

use bytes::Bytes;

use super::lock_queue::{HeldKey, LockQueue};
use super::{Error, Session, next_event};
use crate::{Delete, Get, Put, RangeResponse, Txn, Watch};

/// A barrier for a known number of processes, as in Go's package `recipes`.
///
/// Those who have entered leave together, too: [`Entered::leave`] waits until all others are leaving. A process that
/// dies counts as having left once its lease ends.
///
/// ```no_run
/// # async fn example(client: retcd_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use retcd_client::concurrency::{DoubleBarrier, Session};
///
/// let session = Session::start(&client).await?;
/// let entered = DoubleBarrier::new(&session, "phase-1", 3).enter().await?;
/// println!("all three are here");
/// entered.leave().await?;
/// println!("all three are done");
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct DoubleBarrier {
    session: Session,
    name: String,
    count: usize,
}

/// Being within a [`DoubleBarrier`]. Dropping it leaves without waiting for the others.
#[derive(Debug)]
#[must_use = "the barrier is left when this is dropped"]
pub struct Entered {
    barrier: DoubleBarrier,
    key: HeldKey,
    /// The revision at which the barrier opened. Newer keys belong to the next round.
    opened_at: i64,
}

impl DoubleBarrier {
    /// The barrier `name`, which opens when `count` have entered. All of them must name the same count.
    pub fn new(session: &Session, name: &str, count: usize) -> Self {
        DoubleBarrier { session: session.clone(), name: name.to_owned(), count }
    }

    /// Waits until as many have entered as the barrier counts. Dropping the future leaves again.
    ///
    /// # Errors
    /// [`Error::TooManyClients`] when they have entered already, [`Error::SessionExpired`] when the session ends while
    /// waiting.
    pub async fn enter(&self) -> Result<Entered, Error> {
        if self.waiters().await?.kvs.len() >= self.count {
            return Err(Error::TooManyClients);
        }
        let queue = LockQueue::unique(&self.session, &format!("{}/waiters", self.name));
        let key = queue.join(Bytes::new()).await?.key;
        let own = key.create_revision();
        let last =
            self.waiters().await?.kvs.get(self.count.wrapping_sub(1)).map(|kv| kv.create_revision);
        let opened_at = match last {
            Some(last) if own > last => {
                key.release().await?;
                return Err(Error::TooManyClients);
            }
            Some(last) if own == last => {
                // The condition keeps a late duplicate from opening a later round.
                let open = Txn::new().when(key.exists()).put(Put::new(self.ready_key(), ""));
                if !self.session.requests().until_answered(open.into()).await?.succeeded {
                    return Err(Error::SessionExpired);
                }
                own
            }
            Some(_) | None => tokio::select! {
                ready = self.until_ready(own) => ready?,
                () = self.session.done() => return Err(Error::SessionExpired),
            },
        };
        Ok(Entered { barrier: self.clone(), key: key.hold().await?, opened_at })
    }

    /// The keys of all who have entered, oldest first.
    async fn waiters(&self) -> Result<RangeResponse, Error> {
        let waiters = Get::prefix(format!("{}/waiters", self.name)).oldest_first();
        Ok(self.session.client().range(waiters).await?)
    }

    /// Returns the revision at which the barrier opened.
    async fn until_ready(&self, since: i64) -> Result<i64, Error> {
        let client = self.session.client();
        let mut since = since;
        loop {
            let watch = Watch::key(self.ready_key()).from_revision(since).no_delete();
            match client.watch(watch).await.next().await {
                Ok(changes) => {
                    if let Some(kv) = changes.events.iter().find_map(|event| event.kv.as_ref()) {
                        return Ok(kv.mod_revision);
                    }
                }
                Err(crate::Error::Rpc(retcd_api::error::RpcError::Compacted)) => {
                    let now = client.range(Get::key(self.ready_key())).await?;
                    if let Some(kv) = now.kvs.iter().find(|kv| kv.mod_revision >= since) {
                        return Ok(kv.mod_revision);
                    }
                    since = now.header.map_or(0, |header| header.revision) + 1;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn ready_key(&self) -> String {
        format!("{}/ready", self.name)
    }
}

impl Entered {
    /// Waits until everybody leaves.
    ///
    /// The first that entered leaves last: it waits for the others one by one; each of them deletes its key and waits
    /// for the first.
    ///
    /// # Errors
    /// [`Error::SessionExpired`] when the session ends while waiting.
    pub async fn leave(self) -> Result<(), Error> {
        let session = self.key.session().clone();
        tokio::select! {
            left = self.leave_in_turn() => left,
            () = session.done() => Err(Error::SessionExpired),
        }
    }

    async fn leave_in_turn(self) -> Result<(), Error> {
        let Entered { barrier, key, opened_at } = self;
        let client = barrier.session.client();
        let own_name = key.name().clone();
        let mut key = Some(key);
        loop {
            let RangeResponse { kvs: mut waiters, header, .. } = barrier.waiters().await?;
            waiters.retain(|waiter| waiter.create_revision <= opened_at);
            let (Some(first), Some(last)) = (waiters.first(), waiters.last()) else {
                return Ok(());
            };
            let next = if first.key != own_name {
                if let Some(key) = key.take() {
                    key.release().await?;
                }
                first
            } else if waiters.len() > 1 {
                last
            } else {
                let Some(key) = key.take() else { return Ok(()) };
                let ready = Delete::key(barrier.ready_key());
                let close = Txn::new().when(key.exists()).delete_range(ready);
                barrier.session.requests().until_answered(close.into()).await?;
                key.release().await?;
                return Ok(());
            };
            next_event(client, Watch::key(next.key.clone()).no_put(), header).await?;
        }
    }
}
