//! Watch streams that count their events.

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use prost::Message as _;
use retcd_api::etcdserverpb::watch_request::RequestUnion;
use retcd_api::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};

use crate::client::{Channel, Method, Stream};
use crate::requests::{check_count, under};

/// Unconfirmed creations on a stream. The limit keeps thousands of tiny frames from queueing up.
const CREATIONS_IN_FLIGHT: u64 = 50;

pub(super) fn watch(prefix: &str) -> WatchCreateRequest {
    let RangeRequest { key, range_end, .. } = under(prefix);
    WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() }
}

/// A stream that is read only during calls of its methods, and stalls in between.
pub(super) struct WatchStream {
    stream: Stream,
    created: u64,
    events: u64,
    /// Events with a previous value.
    pub(super) prev_kvs: u64,
}

impl WatchStream {
    /// Opens a stream, and waits until its `count` watches are created.
    pub(super) async fn open(
        channel: &Channel,
        count: u64,
        watch: impl Fn(u64) -> WatchCreateRequest,
    ) -> Result<WatchStream> {
        let stream = channel.clone().stream(Method::Watch).await?;
        let mut this = WatchStream { stream, created: 0, events: 0, prev_kvs: 0 };
        let mut sent = 0;
        while this.created < count {
            while sent < count.min(this.created + CREATIONS_IN_FLIGHT) {
                let request_union = Some(RequestUnion::CreateRequest(watch(sent)));
                this.stream.send(&WatchRequest { request_union })?;
                sent += 1;
            }
            this.next().await?;
        }
        Ok(this)
    }

    /// Reads until the stream has delivered exactly so many events since it was opened.
    pub(super) async fn receive(&mut self, events: u64) -> Result<()> {
        while self.events < events {
            self.next().await?;
        }
        check_count("events", self.events, events)
    }

    pub(super) async fn receive_each(streams: &mut [WatchStream], events: u64) -> Result<()> {
        try_join_all(streams.iter_mut().map(|stream| stream.receive(events))).await.map(drop)
    }

    async fn next(&mut self) -> Result<()> {
        let response = WatchResponse::decode(self.stream.next().await?)?;
        ensure!(!response.canceled, "a watch was cancelled: {}", response.cancel_reason);
        self.created += u64::from(response.created);
        self.events += response.events.len() as u64;
        self.prev_kvs +=
            response.events.iter().filter(|event| event.prev_kv.is_some()).count() as u64;
        Ok(())
    }
}
