//! A member on a full disk: what it refuses, what goes on, and its return to service. The small disk needs root.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use retcd_api::error::Code;
use retcd_api::etcdserverpb::CompactionRequest;
use retcd_client::{Client, Delete, Error, Get, Put};
use retcd_testkit::fixture::client;
use retcd_testkit::wait::{equal, until};
use retcd_testkit::{Member, TIMEOUT, server_binary, small_disk};

const VALUE_BYTES: usize = 1 << 20;

#[test]
fn puts_are_refused_and_come_back_with_the_room() {
    let server = server_binary();
    small_disk(160, |dir| {
        run(async {
            let mut member = Member::start(&server, &[]);
            let client = client(&member.endpoint());
            for key in 0..5 {
                put(&client, &format!("before/{key}"), VALUE_BYTES).await.unwrap();
            }
            let filler = fill(dir);
            let mut accepted = 0;
            let refusal = loop {
                match put(&client, &format!("full/{accepted}"), VALUE_BYTES).await {
                    Ok(()) => accepted += 1,
                    Err(error) => break error,
                }
            };
            assert_eq!(code(&refusal), Some(Code::ResourceExhausted), "{refusal}");
            assert!(refusal.to_string().contains("no space left"), "{refusal}");
            let errors = client.status().await.unwrap().errors;
            assert!(errors.iter().any(|error| error.contains("no space left")), "{errors:?}");
            assert_eq!(count(&client, "full/").await, accepted);
            assert_eq!(delete(&client, "before/0".into()).await.unwrap(), 1);
            let revision = client.status().await.unwrap().header.unwrap().revision;
            client.compact(CompactionRequest { revision, ..Default::default() }).await.unwrap();

            member.crash_and_restart();
            assert_eq!(count(&client, "full/").await, accepted);
            assert_eq!(count(&client, "before/").await, 4);
            std::fs::remove_file(filler).unwrap();
            until_accepted(&client).await;
            assert_eq!(count(&client, "full/").await, accepted);
        });
    });
}

#[test]
fn a_log_that_is_completely_full_goes_on_when_there_is_room() {
    let server = server_binary();
    small_disk(120, |dir| {
        run(async {
            let mut member = Member::start(&server, &[]);
            let client = client(&member.endpoint());
            put(&client, "key", 10).await.unwrap();
            let filler = fill(dir);
            // They take no room in the database, but each its megabyte in the log. The first one without room waits for
            // it, and the next ones are refused.
            let hasty = client.with_timeout(Duration::from_secs(1));
            until(TIMEOUT, async || {
                let deleted = delete(&hasty, "x".repeat(VALUE_BYTES)).await;
                equal(&deleted.err().as_ref().and_then(code), &Some(Code::ResourceExhausted))
            })
            .await;
            assert_eq!(count(&client, "key").await, 1, "reads go on");
            assert!(member.process().ended().is_none());
            std::fs::remove_file(filler).unwrap();
            until_accepted(&client).await;
            member.restart();
            assert_eq!(count(&client, "key").await, 1);
            assert_eq!(count(&client, "after").await, 1);
        });
    });
}

#[test]
fn a_defragmentation_without_room_is_refused() {
    let server = server_binary();
    small_disk(200, |dir| {
        run(async {
            let flag = "--bootstrap-defrag-threshold-megabytes=0";
            let mut member = Member::start(&server, &[flag]);
            let client = client(&member.endpoint());
            for key in 0..20 {
                put(&client, &format!("key/{key}"), VALUE_BYTES).await.unwrap();
            }
            // The storage thread has written them by now.
            client.hash_kv(0).await.unwrap();
            let filler = fill(dir);
            let error = client.defragment().await.unwrap_err();
            assert_eq!(code(&error), Some(Code::ResourceExhausted), "{error}");
            assert!(error.to_string().contains("there is no room to defragment"), "{error}");
            member.restart();
            assert_eq!(count(&client, "key/").await, 20);
            std::fs::remove_file(filler).unwrap();
            client.defragment().await.unwrap();
            let snap = member.data_dir().join("member/snap");
            let names = snap.read_dir().unwrap().map(|entry| entry.unwrap().file_name());
            assert!(names.into_iter().all(|name| !name.to_string_lossy().contains("tmp")));
        });
    });
}

fn run(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
}

async fn put(client: &Client, key: &str, bytes: usize) -> Result<(), Error> {
    client.put(Put::new(key, vec![7_u8; bytes])).await.map(drop)
}

async fn delete(client: &Client, key: String) -> Result<i64, Error> {
    Ok(client.delete_range(Delete::key(key)).await?.deleted)
}

async fn count(client: &Client, prefix: &str) -> i64 {
    client.range(Get::prefix(prefix).count_only()).await.unwrap().count
}

/// Waits until a put is accepted again.
async fn until_accepted(client: &Client) {
    until(TIMEOUT, async || put(client, "after", 10).await).await;
}

fn code(error: &Error) -> Option<Code> {
    error.rpc().map(retcd_api::error::RpcError::code)
}

/// Takes all room of the disk.
fn fill(dir: &Path) -> PathBuf {
    let path = dir.join("filler");
    let mut file = std::fs::File::create(&path).unwrap();
    while file.write_all(&[7; 4096]).is_ok() {}
    path
}
