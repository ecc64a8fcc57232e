//! Copying a prefix and following its changes, as etcd's Go package `mirror` does.

use bytes::Bytes;

use crate::{Client, Error, Get, IntoBytes, RangePages, ResponseHeader, Subscription, Watch};

/// All keys with a prefix: first as they are at some revision, then every change since.
///
/// ```no_run
/// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
/// use retcd_client::Mirror;
///
/// let mirror = Mirror::new(&client, "config/").await?;
/// let mut base = mirror.base();
/// while let Some(page) = base.next().await? {
///     println!("{} keys", page.kvs.len());
/// }
/// let mut changes = mirror.changes().await;
/// loop {
///     for event in changes.next().await?.events {
///         println!("{event:?}");
///     }
/// }
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Mirror {
    client: Client,
    prefix: Bytes,
    /// The revision of the base, and its cluster if that is known.
    pub(crate) header: ResponseHeader,
}

impl Mirror {
    /// The keys with `prefix` as they are now; an empty prefix means all keys.
    pub async fn new(client: &Client, prefix: impl IntoBytes) -> Result<Self, Error> {
        // The user may have permission only for the prefix.
        let prefix = prefix.into_bytes();
        let first_key = if prefix.is_empty() { Bytes::from_static(b"\0") } else { prefix.clone() };
        let reply = client.range(Get::key(first_key).count_only()).await?;
        Ok(Mirror { client: client.clone(), prefix, header: reply.header.unwrap_or_default() })
    }

    /// The keys with `prefix` as they were at `revision`, for instance where an earlier mirror has stopped.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// use retcd_client::Mirror;
    ///
    /// let mut page = Mirror::at(&client, "config/", 1000).base();
    /// println!("{:?}", page.next().await?);
    /// # Ok(())
    /// # }
    /// ```
    pub fn at(client: &Client, prefix: impl IntoBytes, revision: i64) -> Self {
        let header = ResponseHeader { revision, ..ResponseHeader::default() };
        Mirror { client: client.clone(), prefix: prefix.into_bytes(), header }
    }

    /// The revision of the base. Changes begin after it.
    pub fn revision(&self) -> i64 {
        self.header.revision
    }

    /// The keys at the revision of the mirror, page by page in key order.
    pub fn base(&self) -> RangePages {
        self.client.range_pages(Get::prefix(self.prefix.clone()).at(self.header.revision))
    }

    /// What has changed since, in order, without end.
    #[allow(clippy::unused_async, reason = "the manual shows it with `await`")]
    pub async fn changes(&self) -> Subscription {
        let watch = Watch::prefix(self.prefix.clone()).from_revision(self.header.revision + 1);
        self.client.watch_after(watch, &self.header)
    }
}
