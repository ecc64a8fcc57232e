//! Reading a large range page by page, so that neither side holds all of it.
//!
//! [`Client::range_stream`] does the same in one call, but only servers from etcd 3.7 on know it.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use prost::Message;
use retcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use retcd_api::etcdserverpb::{RangeRequest, RangeResponse};

use crate::running::Running;
use crate::{Client, Code, Error, RpcError};

/// Keys of a page whose request has no limit.
const PAGE_KEYS: i64 = 1000;
/// The size that [bounded](RangePages::bounded) pages aim at.
const PAGE_BYTES: usize = 4 << 20;
/// Only a bounded page with a single key may be larger.
const PAGE_BYTES_MAX: usize = 16 << 20;
/// Keys of the first bounded page. etcd builds a response in memory even if it is dropped.
const FIRST_PAGE_KEYS: i64 = 32;

impl Client {
    /// Reads keys in pages, in the order of the keys: a [`Get`](crate::Get) or a `RangeRequest`, whose limit is the
    /// size of a page (1,000 keys without one).
    ///
    /// All pages show the same revision: that of the request, or the newest one when the first page is read.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// use retcd_client::Get;
    ///
    /// let mut pages = client.range_pages(Get::prefix("service/").limit(500));
    /// while let Some(page) = pages.next().await? {
    ///     println!("{} keys at revision {}", page.kvs.len(), pages.revision());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn range_pages(&self, request: impl Into<RangeRequest>) -> RangePages {
        let mut request = request.into();
        // Ranges are in the order of the keys anyway. Told to sort, etcd reads the whole range for each page.
        request.sort_order = SortOrder::None.into();
        request.sort_target = SortTarget::Key.into();
        if request.limit == 0 {
            request.limit = PAGE_KEYS;
        }
        let revision = request.revision;
        RangePages {
            client: self.clone(),
            request,
            keys_max: None,
            is_done: false,
            reading: Running::nothing(),
            revision,
            is_pinned: true,
            has_page: false,
        }
    }
}

/// The pages of a range; made by [`Client::range_pages`].
#[derive(Debug)]
pub struct RangePages {
    client: Client,
    /// For the next page.
    request: RangeRequest,
    /// The request's own limit, if the pages are bounded.
    keys_max: Option<i64>,
    is_done: bool,
    reading: Running<Result<RangeResponse, Error>>,
    revision: i64,
    /// Whether all pages show one revision.
    is_pinned: bool,
    has_page: bool,
}

impl RangePages {
    /// Reads each page at the newest revision, for reads that take so long that the first revision may be compacted
    /// meanwhile. A key that is there all the time is still read exactly once.
    #[must_use]
    pub fn at_newest_revisions(self) -> Self {
        RangePages { is_pinned: false, ..self }
    }

    /// The next page; `None` after the last one. After an error it may be called again.
    ///
    /// # Errors
    /// `Compacted` when the revision of the pages has been compacted meanwhile; then only a new read helps.
    pub async fn next(&mut self) -> Result<Option<RangeResponse>, Error> {
        poll_fn(|context| self.poll_page(context)).await
    }

    fn poll_page(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<RangeResponse>, Error>> {
        if self.is_done {
            return Poll::Ready(Ok(None));
        }
        let page = ready!(self.reading.poll(context, || {
            let (client, request) = (self.client.clone(), self.request.clone());
            let (is_first, is_bounded) = (!self.has_page, self.keys_max.is_some());
            async move { read_page(&client, request, is_first, is_bounded).await }
        }))?;
        self.has_page = true;
        if self.request.revision == 0 {
            self.revision = page.header.map_or(0, |header| header.revision);
        }
        if self.is_pinned {
            self.request.revision = self.revision;
        }
        if let Some(keys_max) = self.keys_max {
            let fitting = page.kvs.len() * PAGE_BYTES / page.encoded_len().max(1);
            self.request.limit = i64::try_from(fitting).unwrap_or(i64::MAX).clamp(1, keys_max);
        }
        match page.kvs.last().filter(|_| page.more) {
            Some(last) => self.seek_after(&last.key),
            None => self.is_done = true,
        }
        Poll::Ready(Ok(Some(page)))
    }

    /// The revision that the last page showed. 0 before the first page, unless the request named a revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }
}

/// For etcdctl; not a stable API.
#[doc(hidden)]
impl RangePages {
    /// Bounds the bytes of a page too. A request can limit only the number of keys, so that follows
    /// the sizes in the last page, and a response that is too large is dropped unread.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        self.keys_max = Some(self.request.limit);
        self.request.limit = self.request.limit.min(FIRST_PAGE_KEYS);
        self
    }

    /// The next page starts with the first key after this one.
    pub fn seek_after(&mut self, key: &[u8]) {
        self.request.key = [key, &[0]].concat().into();
        (self.is_done, self.reading) = (false, Running::nothing());
    }

    /// The next page has no keys before this one, which must be in the range.
    pub fn skip_to(&mut self, key: &[u8]) {
        if !self.is_done && self.request.key < key {
            (self.request.key, self.reading) = (key.to_vec().into(), Running::nothing());
        }
    }

    /// Reads all further pages at the newest revision.
    pub fn unpin(&mut self) {
        (self.request.revision, self.is_pinned) = (0, false);
    }

    pub fn is_done(&self) -> bool {
        self.is_done
    }

    /// As [`Self::next`], with another client from now on.
    pub async fn next_with(&mut self, client: &Client) -> Result<Option<RangeResponse>, Error> {
        self.client = client.clone();
        self.next().await
    }
}

impl Client {
    /// Reads one page, and lowers the request's limit until the response is small enough. For
    /// etcdctl; not a stable API.
    #[doc(hidden)]
    pub async fn range_bounded(&self, mut request: RangeRequest) -> Result<RangeResponse, Error> {
        let response_bytes_max = self.response_bytes_max.min(PAGE_BYTES_MAX);
        let bounded = Client { response_bytes_max, ..self.clone() };
        while request.limit > 1 {
            match bounded.range(request.clone()).await {
                Err(error) if error.is_throttled() => return Err(error),
                Err(Error::Rpc(error)) if error.code() == Code::ResourceExhausted => {
                    request.limit = (request.limit / 8).max(1);
                }
                outcome => return outcome,
            }
        }
        self.range(request).await
    }
}

/// A serializable read may reach a member that does not have the revision of the first page yet.
/// The other members are tried then, and at last a linearizable read, which waits for the revision.
async fn read_page(
    client: &Client,
    mut request: RangeRequest,
    is_first: bool,
    is_bounded: bool,
) -> Result<RangeResponse, Error> {
    let read = async |request| {
        if is_bounded { client.range_bounded(request).await } else { client.range(request).await }
    };
    if request.serializable && !is_first {
        for _ in 0..client.balancer.len() {
            match read(request.clone()).await {
                Err(Error::Rpc(RpcError::FutureRev)) => {}
                answered => return answered,
            }
        }
        request.serializable = false;
    }
    read(request).await
}

impl Stream for RangePages {
    type Item = Result<RangeResponse, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_page(context).map(Result::transpose)
    }
}
