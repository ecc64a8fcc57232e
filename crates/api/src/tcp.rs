//! TCP connections to a host by its name, whose addresses need not all work ("happy eyeballs", RFC 8305).
//!
//! Half-configured networks give a host an address of IPv6 that never answers. So the next address is tried when one has
//! failed or has not answered for 250 ms, of the two versions of IP in turn, and the first connection counts. The
//! client library and the members dial in the same way.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::task::JoinSet;

/// How long an address may be silent before the next one is tried as well.
const PATIENCE: Duration = Duration::from_millis(250);

/// Connects to a host. With `local`, others see the connection come from this address. The time that it may take is the
/// caller's to limit.
///
/// # Errors
/// The name is not known, or no address accepts: then the error of the first one that has refused.
pub async fn connect(host: &str, port: u16, local: Option<IpAddr>) -> io::Result<TcpStream> {
    let found: Vec<SocketAddr> = lookup_host((host, port)).await?.collect();
    let is_usable =
        |address: &SocketAddr| local.is_none_or(|local| local.is_ipv4() == address.is_ipv4());
    let addresses = in_turn(found.into_iter().filter(is_usable).collect());
    match addresses[..] {
        [only] => connect_to(only, local).await,
        _ => first_of(addresses, local).await,
    }
}

async fn first_of(addresses: Vec<SocketAddr>, local: Option<IpAddr>) -> io::Result<TcpStream> {
    let mut addresses = addresses.into_iter();
    let mut attempts = JoinSet::new();
    let mut first_error = None;
    loop {
        if let Some(address) = addresses.next() {
            attempts.spawn(connect_to(address, local));
        } else if attempts.is_empty() {
            let unknown = || io::Error::new(io::ErrorKind::NotFound, "the host has no address");
            return Err(first_error.unwrap_or_else(unknown));
        }
        tokio::select! {
            Some(ended) = attempts.join_next() => match ended.map_err(io::Error::other).and_then(|ended| ended) {
                Ok(stream) => return Ok(stream),
                Err(error) => drop(first_error.get_or_insert(error)),
            },
            () = tokio::time::sleep(PATIENCE), if addresses.len() > 0 => {}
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
        let stream = first_of(vec![full, closed, target], None).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), target);

        let error = first_of(vec![closed, closed], None).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        assert_eq!(first_of(Vec::new(), None).await.unwrap_err().kind(), io::ErrorKind::NotFound);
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
