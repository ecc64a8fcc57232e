//! Notice of a lost leader.

use std::sync::Arc;

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{WatchRequest, WatchResponse};

use crate::Client;
use crate::attempts::Retry;
use crate::backoff::{BACKOFF, jittered};
use crate::connection::WATCH;
use crate::error::Failure;

impl Client {
    /// Waits until a member has lost its leader: the one that this has connected to, or, after that is gone, another.
    ///
    /// Uses a stream that requires a leader and carries nothing; the member ends it.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) {
    /// client.leader_lost().await;
    /// println!("writes fail until there is another leader");
    /// # }
    /// ```
    pub async fn leader_lost(&self) {
        // A login would need a leader.
        let identity = Arc::default();
        let client = &Client { identity, ..self.needing_leader().without_timeout() };
        let wait = |attempt| async move {
            // The request has no end: the member would end the stream with it.
            let nothing: &[WatchRequest] = &[];
            let stream =
                async { client.open_streams(&attempt, WATCH, nothing).await?.message().await };
            match stream.await {
                Err(Failure::Answered(RpcError::NoLeader)) => Ok(true),
                ended => ended.map(|_: Option<WatchResponse>| false),
            }
        };
        while client.attempt(Retry::Watch, None, wait).await != Ok(true) {
            tokio::time::sleep(jittered(BACKOFF)).await;
        }
    }
}
