//! Shared by the tests of the client library: servers of several releases, clients.

use std::path::Path;
use std::pin::Pin;
use std::process::Command;
use std::time::Duration;

use retcd_client::concurrency::Session;
use retcd_client::{Client, Get};
use retcd_testkit::Member;
use retcd_testkit::wait::{equal, until, within};
use tokio::runtime::Builder;

/// How long tests wait for what usually takes less than a second. Long, because test machines are busy.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) fn member(server: &Path) -> Member {
    Member::start(server, &[])
}

pub(crate) fn client(member: &Member) -> Client {
    client_of(&[member.endpoint()])
}

pub(crate) fn client_of(endpoints: &[String]) -> Client {
    Client::builder(endpoints).timeout(TIMEOUT).build().unwrap()
}

/// Waits for `work`, which must not take forever.
#[track_caller]
pub(crate) fn in_time<T>(what: &str, work: impl Future<Output = T>) -> impl Future<Output = T> {
    within(TIMEOUT, what, work)
}

/// Waits until there are `count` keys with a prefix.
pub(crate) async fn until_count(client: &Client, prefix: &str, count: i64) {
    until(TIMEOUT, async || {
        equal(&client.range(Get::prefix(prefix.to_owned())).await.unwrap().count, &count)
    })
    .await;
}

/// The value of a key; empty for one that does not exist.
pub(crate) async fn value(client: &Client, key: &str) -> String {
    let reply = client.range(Get::key(key.to_owned())).await.unwrap();
    let kv = reply.kvs.into_iter().next().unwrap_or_default();
    String::from_utf8(kv.value.to_vec()).unwrap()
}

/// `major.minor.patch` of a server; empty if there is none.
pub(crate) fn version(server: &Path) -> String {
    let Ok(output) = Command::new(server).arg("--version").output() else {
        return String::new();
    };
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let line = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    line.unwrap_or_default().trim().to_owned()
}

/// Defines the tests `NAME::retcd`, `NAME::etcd_34` and `NAME::etcd_37`, which call the function
/// `NAME` with the path of a server. These are the oldest and the newest supported etcd.
///
/// The function is `async`, unless it is marked `blocking`. `multi_thread` gives it two workers.
macro_rules! test_each_server {
    ($name:ident) => {
        test_each_server!(@tests $name, |server| {
            $crate::client::fixture::block_on(None, Box::pin(super::$name(server)));
        });
    };
    (multi_thread $name:ident) => {
        test_each_server!(@tests $name, |server| {
            $crate::client::fixture::block_on(Some(2), Box::pin(super::$name(server)));
        });
    };
    (blocking $name:ident) => {
        test_each_server!(@tests $name, super::$name);
    };
    (@tests $name:ident, $run:expr) => {
        mod $name {
            const RUN: fn(&std::path::Path) = $run;

            #[test]
            fn retcd() {
                RUN(&retcd_testkit::server_binary());
            }

            #[test]
            fn etcd_34() {
                let Some(server) = retcd_testkit::etcd_34() else { return };
                RUN(&server);
            }

            #[test]
            fn etcd_37() {
                let Some(dir) = retcd_testkit::real_etcd() else { return };
                RUN(&dir.join("etcd"));
            }
        }
    };
}
pub(crate) use test_each_server;

/// Runs a test as `#[tokio::test]` does.
pub(crate) fn block_on(workers: Option<usize>, test: Pin<Box<dyn Future<Output = ()> + '_>>) {
    let runtime = match workers {
        Some(count) => Builder::new_multi_thread().worker_threads(count).enable_all().build(),
        None => Builder::new_current_thread().enable_all().build(),
    };
    runtime.unwrap().block_on(test);
}

pub(crate) async fn session(client: &Client) -> Session {
    Session::start(client).await.unwrap()
}
