//! Reading a large range page by page, so that neither side holds all of it.
//!
//! [`Client::range_stream`] does the same in one call, but only servers from etcd 3.7 on know it.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use retcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use retcd_api::etcdserverpb::{RangeRequest, RangeResponse};

use crate::running::Running;
use crate::{Client, Error, RpcError};

/// Keys of a page whose request has no limit.
const PAGE_KEYS: i64 = 1000;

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
            next: Some(request),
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
    /// Reads the next page; `None` after the last one.
    next: Option<RangeRequest>,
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
        let Some(request) = &self.next else {
            return Poll::Ready(Ok(None));
        };
        let is_first = !self.has_page;
        let page = ready!(self.reading.poll(context, || {
            let (client, request) = (self.client.clone(), request.clone());
            async move { read_page(&client, request, is_first).await }
        }))?;
        self.has_page = true;
        if request.revision == 0 {
            self.revision = page.header.map_or(0, |header| header.revision);
        }
        self.next = page.kvs.last().filter(|_| page.more).map(|last| RangeRequest {
            // The smallest key that is greater.
            key: [&last.key[..], &[0]].concat().into(),
            revision: if self.is_pinned { self.revision } else { request.revision },
            ..request.clone()
        });
        Poll::Ready(Ok(Some(page)))
    }

    /// The revision that the last page showed. 0 before the first page, unless the request named a revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }
}

/// A serializable read may reach a member that does not have the revision of the first page yet.
/// The other members are tried then, and at last a linearizable read, which waits for the revision.
async fn read_page(
    client: &Client,
    mut request: RangeRequest,
    is_first: bool,
) -> Result<RangeResponse, Error> {
    if request.serializable && !is_first {
        for _ in 0..client.balancer.len() {
            match client.range(request.clone()).await {
                Err(Error::Rpc(RpcError::FutureRev)) => {}
                answered => return answered,
            }
        }
        request.serializable = false;
    }
    client.range(request).await
}

impl Stream for RangePages {
    type Item = Result<RangeResponse, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_page(context).map(Result::transpose)
    }
}
