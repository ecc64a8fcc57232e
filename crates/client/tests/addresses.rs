//! A name with several addresses, two of which belong to one cluster and one to another.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use http::{HeaderMap, Response};
use retcd_client::api::resolver;
use retcd_client::prost::Message;
use retcd_client::{Client, Get, RangeResponse, ResponseHeader};
use retcd_testkit::TIMEOUT;
use retcd_testkit::wait::{ensure, until};
use tokio::net::{TcpListener, TcpStream};

const HOSTS: [u8; 3] = [1, 2, 3];

fn address(host: u8, port: u16) -> SocketAddr {
    (Ipv4Addr::new(127, 0, 0, host), port).into()
}

/// Answers every call with a header that has the host as its member ID.
async fn serve(stream: TcpStream, host: u8) -> Option<()> {
    let (cluster_id, member_id) = (if host == 3 { 2 } else { 1 }, host.into());
    let header = Some(ResponseHeader { cluster_id, member_id, ..Default::default() });
    let message = RangeResponse { header, ..Default::default() }.encode_to_vec();
    let message = [&[0, 0, 0, 0, message.len().try_into().unwrap()], &message[..]].concat();
    let mut connection = h2::server::handshake(stream).await.ok()?;
    loop {
        let (_, mut respond) = connection.accept().await?.ok()?;
        let mut body = respond.send_response(Response::new(()), false).ok()?;
        body.send_data(message.clone().into(), false).ok()?;
        body.send_trailers(HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]))
            .ok()?;
    }
}

#[tokio::test]
async fn calls_are_spread_over_the_members_of_one_cluster() {
    resolver::set_source(|lookup| lookup.finish(Ok(HOSTS.map(|host| address(host, 0)).into())));
    let (reserved, foreign_dials) = (retcd_testkit::Port::reserve(), Arc::<AtomicUsize>::default());
    let port = reserved.socket_address().port();
    for host in HOSTS {
        let (listener, dials) =
            (TcpListener::bind(address(host, port)).await.unwrap(), foreign_dials.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                dials.fetch_add(usize::from(host == 3), Ordering::Relaxed);
                tokio::spawn(serve(stream, host));
            }
        });
    }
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
