//! Members and clusters in the process of the test.
#![allow(clippy::unwrap_used, reason = "this is a test")]

mod clusters;
mod cookbook;
mod members;
mod settings;
mod spawn;

use std::time::Duration;

use retcd::client::{Client, Get};
use retcd_testkit::TIMEOUT;

/// How long a call is watched that must not end.
const A_WHILE: Duration = Duration::from_millis(300);

async fn value(client: &Client, key: &'static str) -> Option<String> {
    let reply = client.with_timeout(TIMEOUT).range(Get::key(key)).await.unwrap();
    reply.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
}

async fn hangs(task: impl Future) -> bool {
    tokio::time::timeout(A_WHILE, task).await.is_err()
}
