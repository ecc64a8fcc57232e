//! Locks, elections and service names are shared with a Go program that uses etcd's own client.
//!
//! Needs Go and its modules. Without them the test is skipped.

use std::process::Command;

use retcd_client::Client;
use retcd_client::concurrency::{Election, Error, Mutex, Session};
use retcd_client::naming::{Endpoint, Endpoints};
use retcd_testkit::{Member, Process, go_program, server_binary};
use serde_json::json;
use tokio::time::timeout;

use crate::client::fixture::TIMEOUT;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn go_and_rust_share_locks_elections_and_services() {
    let Some(program) = go_program("go/client/recipes") else { return };
    let member = Member::start(&server_binary(), &[]);
    let client = Client::builder([member.endpoint()]).build().unwrap().with_timeout(TIMEOUT);
    let session = Session::start(&client).await.unwrap();
    let service = Endpoints::new(&client, "s").unwrap();
    let here = Endpoint { addr: "1:1".to_owned(), metadata: json!({"zone": "a"}) };
    service.add("s/rust", here, session.lease()).await.unwrap();

    let mut go = Process::spawn(Command::new(program).arg(member.endpoint()));
    go.expect("holds the mutex", TIMEOUT);
    let mutex = Mutex::new(&session, "m");
    assert_eq!(mutex.try_lock().await.unwrap_err(), Error::Locked);
    let waiting = tokio::spawn(async move { mutex.lock().await });
    go.send_line("release it");
    let locked = timeout(TIMEOUT, waiting).await.expect("our turn").unwrap().unwrap();

    let election = Election::new(&session, "e");
    let leadership = election.campaign("rust").await.unwrap();
    let mut observer = election.observe();
    assert_eq!(observer.next().await.unwrap().value, "rust");
    go.send_line("look around");
    go.expect("trying: mutex: Locked by another session", TIMEOUT);
    go.expect("leader: rust", TIMEOUT);
    go.expect("endpoints: map[s/rust:{1:1 map[zone:a]}]", TIMEOUT);
    go.expect("added", TIMEOUT);
    let there = Endpoint { addr: "2:2".to_owned(), metadata: json!("<&>") };
    assert_eq!(service.list().await.unwrap().get("s/go"), Some(&there));

    leadership.resign().await.unwrap();
    let leader = timeout(TIMEOUT, observer.next()).await.expect("another leader").unwrap();
    assert_eq!(leader.value, "go");
    locked.unlock().await.unwrap();
}
