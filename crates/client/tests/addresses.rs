//! Names with several addresses, two of which belong to one cluster and two to another.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use http::{HeaderMap, Response};
use retcd_client::api::resolver;
use retcd_client::prost::Message;
use retcd_client::{Client, Get, RangeResponse, ResponseHeader};
use retcd_testkit::TIMEOUT;
use retcd_testkit::wait::{ensure, until};
use tokio::net::{TcpListener, TcpStream};

/// The cluster behind `moved.test` has lost its quorum, and the name leads to the other one.
static IS_MOVED: AtomicBool = AtomicBool::new(false);

fn install_resolver() {
    resolver::set_source(|lookup| {
        let hosts: &[u8] = match lookup.name() {
            "members.test" => &[1, 2, 3],
            _ if IS_MOVED.load(Ordering::SeqCst) => &[3, 4],
            _ => &[1, 2],
        };
        lookup.finish(Ok(hosts.iter().map(|host| address(*host, 0)).collect()));
    });
}

fn address(host: u8, port: u16) -> SocketAddr {
    (Ipv4Addr::new(127, 0, 0, host), port).into()
}

/// Starts all four members. Returns the number of connections to the second cluster.
async fn listen(port: u16, has_quorum: fn(u8) -> bool) -> Arc<AtomicUsize> {
    let foreign_dials = Arc::<AtomicUsize>::default();
    for host in 1..=4 {
        let (listener, dials) =
            (TcpListener::bind(address(host, port)).await.unwrap(), foreign_dials.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                dials.fetch_add(usize::from(host >= 3), Ordering::Relaxed);
                tokio::spawn(serve(stream, host, has_quorum));
            }
        });
    }
    foreign_dials
}

/// Answers every call with a header that has the host as its member ID.
async fn serve(stream: TcpStream, host: u8, has_quorum: fn(u8) -> bool) -> Option<()> {
    let (cluster_id, member_id) = (if host >= 3 { 2 } else { 1 }, host.into());
    let header = Some(ResponseHeader { cluster_id, member_id, ..Default::default() });
    let message = RangeResponse { header, ..Default::default() }.encode_to_vec();
    let message = [&[0, 0, 0, 0, message.len().try_into().unwrap()], &message[..]].concat();
    let mut connection = h2::server::handshake(stream).await.ok()?;
    loop {
        let (request, mut respond) = connection.accept().await?.ok()?;
        let mut body = respond.send_response(Response::new(()), false).ok()?;
        let mut trailers = HeaderMap::new();
        if has_quorum(host) || request.uri().path().ends_with("/Watch") {
            body.send_data(message.clone().into(), false).ok()?;
            trailers.insert("grpc-status", 0.into());
        } else {
            trailers.insert("grpc-status", 14.into());
            trailers.insert("grpc-message", "etcdserver: no leader".parse().unwrap());
        }
        body.send_trailers(trailers).ok()?;
    }
}

#[tokio::test]
async fn calls_are_spread_over_the_members_of_one_cluster() {
    install_resolver();
    let reserved = retcd_testkit::Port::reserve();
    let port = reserved.socket_address().port();
    let foreign_dials = listen(port, |_| true).await;
    let client = Client::builder([format!("members.test:{port}")]).build().unwrap();
    let mut calls = [0; 3];
    until(TIMEOUT, async || {
        let header = client.range(Get::key("k")).await.unwrap().header.unwrap();
        calls[usize::try_from(header.member_id).unwrap() - 1] += 1;
        let is_refused = foreign_dials.load(Ordering::Relaxed) > 1;
        ensure(is_refused && calls[0] > 0 && calls[1] > 0, "not all addresses were tried")
    })
    .await;
    assert_eq!((calls[2], client.endpoints().len()), (0, 1));
}

#[tokio::test]
async fn members_without_a_quorum_do_not_keep_a_client_from_the_restored_cluster() {
    install_resolver();
    let reserved = retcd_testkit::Port::reserve();
    let port = reserved.socket_address().port();
    listen(port, |host| host >= 3 || !IS_MOVED.load(Ordering::SeqCst)).await;
    let client = Client::builder([format!("moved.test:{port}")]).build().unwrap();
    let cluster =
        async || client.range(Get::key("k")).await.map(|it| it.header.unwrap().cluster_id);
    assert_eq!(cluster().await, Ok(1));
    IS_MOVED.store(true, Ordering::SeqCst);
    assert_eq!(until(TIMEOUT, cluster).await, 2);
}
