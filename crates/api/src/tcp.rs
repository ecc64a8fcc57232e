//! TCP connections to a host by its name, whose addresses need not all work ("happy eyeballs", RFC 8305).
//!
//! Half-configured networks give a host an address of IPv6 that never answers. So the next address is tried when one has
//! failed or has not answered for 250 ms, of the two versions of IP in turn, and the first connection counts. The
//! client library and the members dial in the same way.
//!
//! A silent address may be one that the host has just left. So the name is looked up again during
//! the wait, and new addresses are tried too.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;

use crate::resolver::{self, Patience};

/// How long an address may be silent before the next one is tried as well.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);
/// The pause between two lookups while all known addresses are silent.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(500);

/// Connects to a host. With `local`, others see the connection come from this address. The time that it may take is the
/// caller's to limit.
///
/// # Errors
/// The name is not known, or no address accepts: then the error of the first one that has refused.
pub async fn connect(host: &str, port: u16, local: Option<IpAddr>) -> io::Result<TcpStream> {
    connect_with(host, port, local, Patience::Long).await
}

/// Like [`connect`], with another patience for the lookup.
#[doc(hidden)]
pub async fn connect_with(
    host: &str,
    port: u16,
    local: Option<IpAddr>,
    patience: Patience,
) -> io::Result<TcpStream> {
    connect_found(host, port, local, resolver::addresses(host, port, patience).await?).await
}

/// Like [`connect`], for a caller that has just looked up the host.
#[doc(hidden)]
pub async fn connect_found(
    host: &str,
    port: u16,
    local: Option<IpAddr>,
    mut found: Vec<SocketAddr>,
) -> io::Result<TcpStream> {
    let usable = |mut found: Vec<SocketAddr>| {
        found.retain(|address| local.is_none_or(|local| local.is_ipv4() == address.is_ipv4()));
        in_turn(found)
    };
    // As in Go, `[::]` reaches this host also without IPv6.
    if found == [(Ipv6Addr::UNSPECIFIED, port).into()] {
        found.push((Ipv4Addr::UNSPECIFIED, port).into());
    }
    let look_up_again = || async {
        tokio::time::sleep(LOOKUP_INTERVAL).await;
        usable(resolver::current_addresses(host, port).await.unwrap_or_default())
    };
    let may_be_outdated = resolver::is_in_flight(host);
    match first_of(usable(found), look_up_again, local).await {
        Err(error) if may_be_outdated => match resolver::current_addresses(host, port).await {
            Ok(current) => first_of(usable(current), look_up_again, local).await,
            Err(_) => Err(error),
        },
        result => result,
    }
}

async fn first_of<F: Future<Output = Vec<SocketAddr>>>(
    mut known: Vec<SocketAddr>,
    look_up_again: impl Fn() -> F,
    local: Option<IpAddr>,
) -> io::Result<TcpStream> {
    let mut untried = VecDeque::from(known.clone());
    let mut attempts = JoinSet::new();
    let mut first_error = None;
    loop {
        if let Some(address) = untried.pop_front() {
            attempts.spawn(connect_to(address, local));
        } else if attempts.is_empty() {
            return Err(first_error.unwrap_or_else(|| {
                io::Error::new(io::ErrorKind::NotFound, "the host has no address")
            }));
        }
        tokio::select! {
            Some(ended) = attempts.join_next() => match ended.map_err(io::Error::other).and_then(|ended| ended) {
                Ok(stream) => return Ok(stream),
                Err(error) => drop(first_error.get_or_insert(error)),
            },
            () = tokio::time::sleep(NEXT_ADDRESS_DELAY), if !untried.is_empty() => {}
            found = look_up_again(), if untried.is_empty() => {
                untried.extend(found.into_iter().filter(|address| !known.contains(address)));
                known.extend(&untried);
            }
        }
    }
}

async fn connect_to(address: SocketAddr, local: Option<IpAddr>) -> io::Result<TcpStream> {
    let Some(local) = local else { return TcpStream::connect(address).await };
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.bind(SocketAddr::new(local, 0))?;
    socket.connect(address).await
}

/// Takes the two versions of IP in turn, beginning with that of the first address, which the system prefers.
fn in_turn(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let is_preferred = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let (preferred, others): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv4() == is_preferred);
    let mut others = others.into_iter();
    let mut ordered = Vec::new();
    for address in preferred {
        ordered.push(address);
        ordered.extend(others.next());
    }
    ordered.extend(others);
    ordered
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn versions_of_ip_are_tried_in_turn() {
        let given = addresses(&["[::1]:1", "[::2]:1", "[::3]:1", "1.0.0.1:1"]);
        let expected = addresses(&["[::1]:1", "1.0.0.1:1", "[::2]:1", "[::3]:1"]);
        assert_eq!(in_turn(given), expected);
        assert_eq!(in_turn(Vec::new()), []);
    }

    #[tokio::test]
    async fn an_address_that_is_silent_or_refuses_does_not_matter() {
        // Its queue is full, so the kernel drops what comes.
        let silent = TcpSocket::new_v4().unwrap();
        silent.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let silent = silent.listen(0).unwrap();
        let full = silent.local_addr().unwrap();
        let _waiting = TcpStream::connect(full).await.unwrap();

        // Bound but not listening: the port refuses connections, and no other socket can get it.
        let refusing = TcpSocket::new_v4().unwrap();
        refusing.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let closed = refusing.local_addr().unwrap();
        let good = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = good.local_addr().unwrap();
        let first_of = |known, later| {
            let look_up_again = move || async move {
                tokio::task::yield_now().await;
                vec![later]
            };
            first_of(known, look_up_again, None)
        };
        let stream = first_of(vec![full, closed, target], full).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), target);
        let moved = first_of(vec![full], target).await.unwrap();
        assert_eq!(moved.peer_addr().unwrap(), target);

        let pending = || std::future::pending();
        let error = super::first_of(vec![closed, closed], pending, None).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        assert_eq!(first_of(Vec::new(), full).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[tokio::test]
    async fn others_see_the_address_that_was_chosen() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let local = IpAddr::from([127, 0, 0, 2]);
        let connecting = connect("localhost", port, Some(local));
        let (connected, accepted) = tokio::join!(connecting, listener.accept());
        assert_eq!(accepted.unwrap().1.ip(), local);
        drop(connected.unwrap());
    }
}
