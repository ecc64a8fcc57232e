//! A program as it could be written against the first release. It has to compile for ever.
#![allow(deprecated, reason = "what is deprecated stays")]

use std::time::Duration;

use bytes::Bytes;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::compare::{CompareResult, TargetUnion};
use retcd_api::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};
use retcd_client::concurrency::{self, Election, Mutex, Session};
use retcd_client::naming::{self, Endpoint, Endpoints, Update};
use retcd_client::{Client, Config, Error, Get, Leasing, Mirror, Put, Txn, compare, key};
use retcd_testkit::server_binary;

use crate::client::fixture::member;

/// The errors had these variants, and programs may name them all.
fn reason(error: Error) -> String {
    match error {
        Error::DeadlineExceeded { last_attempt: Some(text) }
        | Error::ConnectionLost(text)
        | Error::WatchRefused(text)
        | Error::BadTls(text)
        | Error::BadEndpoint(text) => text,
        Error::DeadlineExceeded { last_attempt: None } => "late".to_owned(),
        Error::Rpc(error) => error.message().to_owned(),
        Error::NoGreaterRevision | Error::NoEndpoints => error.to_string(),
    }
}

fn reason_of_recipe(error: concurrency::Error) -> String {
    match error {
        concurrency::Error::Client(error) => reason(error),
        concurrency::Error::ForeignItem(key) => format!("{key:?}"),
        concurrency::Error::Locked
        | concurrency::Error::SessionExpired
        | concurrency::Error::NotLeader
        | concurrency::Error::NoLeader
        | concurrency::Error::TooManyClients => error.to_string(),
    }
}

fn reason_of_naming(error: naming::Error) -> String {
    match error {
        naming::Error::Client(error) => reason(error),
        naming::Error::InvalidTarget => "invalid".to_owned(),
        naming::Error::ForeignKey { target, key } => target + &key,
    }
}

#[tokio::test]
async fn the_first_release_is_kept() {
    let member = member(&server_binary());
    let config = Config { endpoints: vec![member.endpoint()], ..Config::default() };
    let client = Client::new(&config).unwrap().with_timeout(Duration::from_secs(60));

    let lease: i64 = client.lease_grant(60, 0).await.unwrap().id;
    client.put(Put::new("a", String::from("1")).lease(lease)).await.unwrap();
    client.put(Put::new(Bytes::from_static(b"b"), vec![b'2'])).await.unwrap();
    let absent = compare("c", CompareResult::Equal, TargetUnion::Version(0));
    let put = PutRequest { key: "c".into(), value: "3".into(), ..Default::default() };
    let txn = Txn::new().when(absent).when(key("a").lease_is(lease)).put(put).into_request();
    assert!(client.txn(txn).await.unwrap().succeeded);
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    assert_eq!(client.range(all).await.unwrap().count, 3);
    assert_eq!(client.lease_time_to_live(lease, true).await.unwrap().keys, ["a"]);
    assert_eq!(client.member_list(true).await.unwrap().members.len(), 1);
    let refused = client.member_add(vec!["no url".to_owned()], true).await.unwrap_err();
    assert_eq!(refused.rpc(), Some(&RpcError::MemberBadUrls));

    let watch = WatchCreateRequest { key: "a".into(), start_revision: 1, ..Default::default() };
    let events = client.watch(watch).await.next().await.unwrap().events;
    assert_eq!(events[0].kv.as_ref().unwrap().value, "1");
    let mut base = Mirror::new(&client, "").await.unwrap().base();
    assert_eq!(base.next().await.unwrap().unwrap().kvs.len(), 3);
    let cache = Leasing::start(&client, "leasing/", 60).await.unwrap();
    assert_eq!(cache.get("b").await.unwrap().kvs[0].value, "2");

    let session = Session::with_ttl(&client, 60).await.unwrap();
    let id: i64 = session.lease();
    let locked = Mutex::new(&session, "m").lock().await.map_err(reason_of_recipe).unwrap();
    assert!(locked.key().ends_with(format!("{id:x}").as_bytes()));
    let leading = Election::new(&session, "e").campaign("me").await.map_err(reason_of_recipe);
    leading.unwrap().resign().await.unwrap();
    let service = Endpoints::new(&client, "s").map_err(reason_of_naming).unwrap();
    let add = Update::Add { key: "s/1".into(), endpoint: Endpoint::new("1:1"), lease: id };
    service.update(vec![add]).await.map_err(reason_of_naming).unwrap();
    service.add("s/2", Endpoint::new("2:2"), 0).await.unwrap();
    assert_eq!(service.list().await.unwrap().len(), 2);
    session.close().await.unwrap();
    assert_eq!(client.range(Get::prefix("s/")).await.unwrap().count, 1);
}

#[test]
fn a_builder_may_cross_catch_unwind() {
    let builder = Client::builder(["no scheme://at all"]);
    assert!(std::panic::catch_unwind(|| builder.clone().build().is_err()).unwrap());
    assert!(std::panic::catch_unwind(move || builder.build().is_err()).unwrap());
}
