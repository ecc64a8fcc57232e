//! Ranges in pages of bounded size.
//!
//! A request can limit only the number of keys. So the limit follows the sizes in the last page,
//! and a response that is still too large is dropped unread and requested with fewer keys.

use prost::Message;
use retcd_api::etcdserverpb::{RangeRequest, RangeResponse};
use retcd_client::{Client, Code, Error};

use crate::failure::is_throttled;

const PAGE_BYTES: usize = 4 << 20;
/// Only a page with a single key may be larger.
const PAGE_BYTES_MAX: usize = 16 << 20;
/// etcd builds a response in memory even if it is dropped.
const FIRST_PAGE_KEYS: i64 = 32;

pub(crate) struct Pages {
    client: Client,
    /// For the next page.
    request: RangeRequest,
    keys_max: i64,
    is_done: bool,
}

impl Pages {
    pub(crate) fn new(client: &Client, range: impl Into<RangeRequest>, keys_max: i64) -> Self {
        let request = RangeRequest { limit: FIRST_PAGE_KEYS, ..range.into() };
        Pages { client: client.clone(), request, keys_max, is_done: false }
    }

    /// Reads all further pages at the revision of this one.
    pub(crate) fn pin(&mut self, page: &RangeResponse) {
        if self.request.revision == 0 {
            self.request.revision = page.header.map_or(0, |header| header.revision);
        }
    }

    /// The next page starts with the first key after this one.
    pub(crate) fn seek_after(&mut self, key: &[u8]) {
        self.request.key = [key, &[0]].concat().into();
        self.is_done = false;
    }

    /// Reads all further pages at the newest revision.
    pub(crate) fn unpin(&mut self) {
        self.request.revision = 0;
    }

    /// The next page has no keys before this one, which must be in the range.
    pub(crate) fn skip_to(&mut self, key: &[u8]) {
        if !self.is_done && self.request.key < key {
            self.request.key = key.to_vec().into();
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.is_done
    }

    pub(crate) async fn next(&mut self) -> Result<Option<RangeResponse>, Error> {
        self.next_with(&self.client.clone()).await
    }

    /// After an error, the next call requests the same page.
    pub(crate) async fn next_with(
        &mut self,
        client: &Client,
    ) -> Result<Option<RangeResponse>, Error> {
        if self.is_done {
            return Ok(None);
        }
        let page = read(client, &mut self.request).await?;
        let fitting = page.kvs.len() * PAGE_BYTES / page.encoded_len().max(1);
        self.request.limit = i64::try_from(fitting).unwrap_or(i64::MAX).clamp(1, self.keys_max);
        match page.kvs.last().filter(|_| page.more) {
            Some(last) => self.seek_after(&last.key),
            None => self.is_done = true,
        }
        Ok(Some(page))
    }
}

/// Reads one page, and lowers the request's limit until the response is small enough.
pub(crate) async fn read(
    client: &Client,
    request: &mut RangeRequest,
) -> Result<RangeResponse, Error> {
    let bounded = client.with_response_limit(PAGE_BYTES_MAX);
    while request.limit > 1 {
        match bounded.range(request.clone()).await {
            Err(error) if is_throttled(&error) => return Err(error),
            Err(Error::Rpc(error)) if error.code() == Code::ResourceExhausted => {
                request.limit = (request.limit / 8).max(1);
            }
            outcome => return outcome,
        }
    }
    client.range(request.clone()).await
}
