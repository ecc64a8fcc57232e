//! The proxies: accept connections, find out which member has opened them, and forward their bytes.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use super::head::Head;
use super::pump::pump;
use super::rules::{ANYONE, Direction, Rules};
use retcd_checkers::Rng;

/// The limit of bytes kept before the handshake succeeds. Members send less before they wait for a response.
const EARLY_BYTES_MAX: usize = 1024 * 1024;

/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// A listener in front of a member's peer port.
#[derive(Debug)]
pub(super) struct Proxy {
    pub(super) member: usize,
    pub(super) target: SocketAddr,
    pub(super) listener: TcpListener,
}

/// Runs all proxies that it receives until the sender is dropped. Then the runtime ends, which closes all connections.
pub(super) fn run(mut proxies: mpsc::UnboundedReceiver<Proxy>, rules: &Rules) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime can be made");
    runtime.block_on(async {
        while let Some(proxy) = proxies.recv().await {
            let rules = rules.clone();
            tokio::spawn(async move {
                tokio::select! {
                    () = rules.wait_until_closed(proxy.member) => {}
                    () = accept(proxy, rules.clone()) => {}
                }
            });
        }
    });
}

async fn accept(proxy: Proxy, rules: Rules) {
    let listener =
        tokio::net::TcpListener::from_std(proxy.listener).expect("the listener does not block");
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            // The client has closed the connection already, or too many files are open, which passes.
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (rules, accepted) = (rules.clone(), std::time::Instant::now());
        // An error has closed the connection on both sides, as a network would; nothing else is to do.
        tokio::spawn(
            async move { serve(socket, accepted, proxy.member, proxy.target, &rules).await },
        );
    }
}

async fn serve(
    mut client: TcpStream,
    accepted: std::time::Instant,
    to: usize,
    target: SocketAddr,
    rules: &Rules,
) -> io::Result<()> {
    let Some(head) = Head::read(&mut client).await? else { return Ok(()) };
    let connection = (client.peer_addr()?, client.local_addr()?);
    let named = head.names().find_map(|name| rules.member(name));
    let from = named.or_else(|| rules.member_that_opened(connection, accepted));
    if let Some(from) = from {
        let forward = rules.direction(from, to);
        let backward = rules.direction(to, from);
        let (mut refused_forward, mut refused_backward) = (forward.clone(), backward.clone());
        tokio::select! {
            biased;
            () = refused_forward.wait_until_refused() => Ok(()),
            () = refused_backward.wait_until_refused() => Ok(()),
            result = forward_between_members(client, target, head.into_bytes(), forward, backward) => result,
        }
    } else {
        let direction = rules.direction(ANYONE, to);
        // At a distance, a new connection for each request would distort the timing.
        let keeps_connection = head.is_tls() || direction.fault().is_some();
        let first = if keeps_connection { head.into_bytes() } else { head.into_last_request() };
        tokio::select! {
            biased;
            () = rules.wait_until_cut(to) => Ok(()),
            result = forward_between_members(client, target, first, direction.clone(), direction) => result,
        }
    }
}

/// Forwards a connection between two members, subject to the faults of both directions.
async fn forward_between_members(
    mut client: TcpStream,
    target: SocketAddr,
    mut early: Vec<u8>,
    mut forward: Direction,
    mut backward: Direction,
) -> io::Result<()> {
    let mut dice = Rng::random();
    tokio::select! {
        is_connected = handshake(&mut forward, &mut backward, &mut dice) => {
            if !is_connected { return Ok(()) }
        }
        // The client has given up, and the member never sees the connection.
        result = collect(&mut client, &mut early) => return result,
    }
    let server = connect(target).await?;
    client.set_nodelay(true)?;
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    let other_dice = Rng::random();
    tokio::try_join!(
        pump(early, from_client, to_server, forward, dice),
        pump(Vec::new(), from_server, to_client, backward, other_dice),
    )?;
    Ok(())
}

/// Simulates the handshake of TCP: one packet in each direction. Returns whether it succeeded.
async fn handshake(forward: &mut Direction, backward: &mut Direction, dice: &mut Rng) -> bool {
    for direction in [forward, backward] {
        direction.wait_until_passable().await;
        let delay = direction.fault().map(|fault| fault.delay(dice));
        match delay {
            Some(None) => return false,
            Some(Some(delay)) => tokio::time::sleep(delay).await,
            None => {}
        }
    }
    true
}

/// Collects what the client sends. Returns when it closes the connection.
async fn collect(client: &mut TcpStream, early: &mut Vec<u8>) -> io::Result<()> {
    while early.len() < EARLY_BYTES_MAX {
        if client.read_buf(early).await? == 0 {
            return Ok(());
        }
    }
    std::future::pending().await
}

async fn connect(target: SocketAddr) -> io::Result<TcpStream> {
    let socket = TcpStream::connect(target).await?;
    socket.set_nodelay(true)?;
    Ok(socket)
}
