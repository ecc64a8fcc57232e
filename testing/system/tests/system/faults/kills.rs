//! A member that is killed at any moment loses no acknowledged write, and its revision never decreases.
//!
//! Each writer counts up, and writes each number twice: to a key that it overwrites, and to a new key. After each kill,
//! the restarted member must have every acknowledged write, at the revision of its response.
//!
//! `KILLS` sets the number of kills (20 when not given).

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use retcd_api::etcdserverpb::RangeRequest;
use retcd_client::{Client, Get, Put, Txn};
use retcd_testkit::wait::Deadline;
use retcd_testkit::{CLUSTER_TIMEOUT, Member, server_binary};
use tokio::task::JoinSet;

use crate::fixture::setting;

const WRITERS: usize = 16;

/// The writes of one writer.
#[derive(Debug, Default, Clone)]
struct Acknowledged {
    /// The number and revision of the last acknowledged write.
    last: Option<(u64, i64)>,
    /// The last number that was sent. It may have been applied without a response.
    sent: u64,
    /// The revision of each write, by number - 1. `None` if there was no response.
    revisions: Vec<Option<i64>>,
}

fn client(endpoint: &str) -> Client {
    Client::builder([endpoint.to_owned()])
        .build()
        .expect("the endpoint is well formed")
        .with_timeout(Duration::from_secs(5))
}

/// Writes until a write fails.
async fn write(
    client: Client,
    writer: usize,
    mut known: Acknowledged,
    newest: Arc<AtomicI64>,
) -> Acknowledged {
    loop {
        known.sent += 1;
        let number = known.sent;
        let value = number.to_string();
        let put = |key: String| Put::new(key, &value);
        let txn = Txn::new()
            .put(put(format!("last/{writer}")))
            .put(put(format!("all/{writer}/{number:09}")));
        let Ok(response) = client.txn(txn.into_request()).await else {
            known.revisions.push(None);
            return known;
        };
        let revision = response.header.expect("every response has a header").revision;
        newest.fetch_max(revision, Ordering::Relaxed);
        known.last = Some((number, revision));
        known.revisions.push(Some(revision));
    }
}

async fn check(client: &Client, writer: usize, known: &Acknowledged) {
    let request = RangeRequest { key: format!("last/{writer}").into(), ..Default::default() };
    let last = client.range(request).await.expect("the member serves");
    let stored: u64 = last
        .kvs
        .first()
        .map_or(0, |kv| String::from_utf8_lossy(&kv.value).parse().expect("a number"));
    let acknowledged = known.last.map_or(0, |(number, _)| number);
    assert!(
        (acknowledged..=known.sent).contains(&stored),
        "writer {writer}: stored {stored}, known {known:?}"
    );
    if let (Some(kv), Some((number, revision))) = (last.kvs.first(), known.last)
        && stored == number
    {
        assert_eq!(kv.mod_revision, revision, "writer {writer}: revision of {number}");
    }

    let request = Get::prefix(format!("all/{writer}/"));
    let all = client.range(request).await.expect("the member serves");
    let mut kvs = all.kvs.iter().peekable();
    for (number, revision) in (1..).zip(&known.revisions) {
        let key = format!("all/{writer}/{number:09}");
        let found = kvs.next_if(|kv| kv.key == key);
        if let Some(revision) = revision {
            let found = found.unwrap_or_else(|| panic!("acknowledged write {key} is gone"));
            assert_eq!(found.create_revision, *revision, "{key}");
            assert_eq!(found.version, 1, "{key} was applied twice");
        }
    }
    assert!(kvs.next().is_none(), "there are keys that no writer has written");
}

#[tokio::test]
async fn kills_lose_no_acknowledged_write() {
    let kills: u64 = setting("KILLS", 20);
    // With a small snapshot count, log files are also created and deleted between kills.
    let mut member = Member::start(&server_binary(), &["--snapshot-count", "500"]);
    let mut known = vec![Acknowledged::default(); WRITERS];
    let newest = Arc::new(AtomicI64::new(1));
    let mut total = 0;
    for kill in 0..kills {
        let connection = client(&member.endpoint());
        let mut writers = JoinSet::new();
        for (writer, known) in known.iter().enumerate() {
            let work = write(connection.clone(), writer, known.clone(), newest.clone());
            writers.spawn(async move { (writer, work.await) });
        }
        // Each round kills the member after another number of writes.
        let target =
            newest.load(Ordering::Relaxed) + 20 + i64::try_from(kill * 7919 % 1500).expect("small");
        let deadline = Deadline::after(CLUSTER_TIMEOUT);
        while newest.load(Ordering::Relaxed) < target {
            deadline.check("the writers make no progress");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        member.process().kill();
        while let Some(result) = writers.join_next().await {
            let (writer, result) = result.expect("a writer does not panic");
            known[writer] = result;
        }
        member.crash_and_restart();
        let connection = client(&member.endpoint());
        let status = connection.status().await.expect("the member serves");
        let revision = status.header.expect("every response has a header").revision;
        assert!(
            revision >= newest.load(Ordering::Relaxed),
            "the revision has decreased to {revision}"
        );
        newest.store(revision, Ordering::Relaxed);
        for (writer, known) in known.iter().enumerate() {
            check(&connection, writer, known).await;
        }
        total = known.iter().map(|known| known.revisions.iter().flatten().count()).sum();
    }
    println!("{kills} kills, {total} acknowledged writes, none lost");
}
