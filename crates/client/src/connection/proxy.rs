//! HTTP proxies that the environment names, by the rules of Go's gRPC client.
//!
//! `HTTPS_PROXY` is for all endpoints over TCP, also for those without TLS, because the proxy only passes bytes on
//! (`CONNECT`). `NO_PROXY` lists hosts, domains, addresses and networks without a proxy; this machine never has one.

use std::io;
use std::net::IpAddr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// gRPC's for a proxy without one.
const DEFAULT_PORT: u16 = 443;
const ANSWER_BYTES_MAX: usize = 16 << 10;

/// A proxy to connect through.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Proxy {
    host: String,
    port: u16,
    /// `user:password`
    user: Option<String>,
}

/// The proxy for an endpoint, if it is to have one.
pub(crate) fn of_environment(host: &str, port: u16) -> io::Result<Option<Proxy>> {
    let variable = |name: &str| {
        let either = std::env::var(name).or_else(|_| std::env::var(name.to_lowercase()));
        either.ok().filter(|value| !value.is_empty())
    };
    let Some(proxy) = variable("HTTPS_PROXY") else { return Ok(None) };
    if is_excepted(&variable("NO_PROXY").unwrap_or_default(), host, port) {
        return Ok(None);
    }
    let invalid =
        || io::Error::new(io::ErrorKind::InvalidInput, "HTTPS_PROXY holds no address of a proxy");
    Proxy::parse(&proxy).map(Some).ok_or_else(invalid)
}

pub(super) fn is_excepted(exceptions: &str, host: &str, port: u16) -> bool {
    let host = host.trim().to_ascii_lowercase();
    let ip = host.parse::<IpAddr>().ok();
    if host == "localhost" || ip.is_some_and(|ip| ip.to_canonical().is_loopback()) {
        return true;
    }
    exceptions.split(',').any(|exception| {
        let exception = exception.trim().to_ascii_lowercase();
        if exception == "*" {
            return true;
        }
        if let Some((network, length)) = exception.split_once('/') {
            return ip.is_some_and(|ip| is_in_network(ip, network, length).unwrap_or(false));
        }
        let (name, only_port) = split_port(&exception);
        if name.is_empty() || only_port.is_some_and(|only| only != port) {
            return false;
        }
        match name.parse::<IpAddr>() {
            Ok(exception) => ip == Some(exception),
            // A name stands for its domain, too, and one with a dot or star in front for that alone.
            Err(_) => match name.strip_prefix('*').unwrap_or(name) {
                domain if domain.starts_with('.') => host.ends_with(domain),
                name => host
                    .strip_suffix(name)
                    .is_some_and(|rest| rest.is_empty() || rest.ends_with('.')),
            },
        }
    })
}

fn is_in_network(ip: IpAddr, network: &str, length: &str) -> Option<bool> {
    let length: u32 = length.parse().ok()?;
    let (ip, network, bits) = match (ip.to_canonical(), network.parse().ok()?) {
        (IpAddr::V4(ip), IpAddr::V4(network)) => {
            (u32::from(ip).into(), u32::from(network).into(), 32)
        }
        (IpAddr::V6(ip), IpAddr::V6(network)) => (u128::from(ip), u128::from(network), 128),
        _ => return None,
    };
    let different: u128 = ip ^ network;
    Some(different.checked_shr(bits - length.min(bits)).unwrap_or(0) == 0)
}

/// Cuts a port off. An address of IPv6 needs its brackets for that, and loses them.
fn split_port(text: &str) -> (&str, Option<u16>) {
    let parts =
        text.rsplit_once(':').filter(|(host, _)| host.ends_with(']') || !host.contains(':'));
    let parts = parts.and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = parts.map_or((text, None), |(host, port)| (host, Some(port)));
    (host.trim_matches(['[', ']']), port)
}

impl Proxy {
    /// Reads `http://user:password@host:port`, of which only the host is needed.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
        let authority = rest.split(['/', '?', '#']).next()?;
        let (user, address) = match authority.rsplit_once('@') {
            Some((user, address)) => (Some(decoded(user)?), address),
            None => (None, authority),
        };
        let (host, port) = split_port(address);
        let is_host = !host.is_empty() && !host.contains(char::is_whitespace);
        let port = port.unwrap_or(DEFAULT_PORT);
        is_host.then(|| Self { host: host.to_owned(), port, user })
    }

    /// Connects to an endpoint through this proxy.
    pub(crate) async fn connect(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        let mut stream = retcd_api::tcp::connect(&self.host, self.port, None).await?;
        let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        let authorization = self.user.as_ref().map_or_else(String::new, |user| {
            format!("Proxy-Authorization: Basic {}\r\n", BASE64.encode(user))
        });
        let request =
            format!("CONNECT {host}:{port} HTTP/1.1\r\nHost: {host}:{port}\r\n{authorization}\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n\r\n") {
            // One by one: what follows belongs to the endpoint.
            answer.push(stream.read_u8().await?);
            if answer.len() > ANSWER_BYTES_MAX {
                return Err(io::Error::other("the answer of the proxy is too long"));
            }
        }
        let answer = String::from_utf8_lossy(&answer);
        let status = answer.lines().next().unwrap_or_default();
        if status.split(' ').nth(1) == Some("200") {
            return Ok(stream);
        }
        Err(io::Error::other(format!("failed to do connect handshake, response: {status:?}")))
    }
}

/// Decodes `%40` and the like.
fn decoded(text: &str) -> Option<String> {
    Some(percent_encoding::percent_decode_str(text).decode_utf8().ok()?.into_owned())
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn proxies_are_read_from_urls_and_addresses() {
        let proxy = |host: &str, port, user: Option<&str>| {
            Some(Proxy { host: host.to_owned(), port, user: user.map(ToOwned::to_owned) })
        };
        assert_eq!(Proxy::parse("http://proxy:3128/"), proxy("proxy", 3128, None));
        assert_eq!(Proxy::parse("proxy"), proxy("proxy", DEFAULT_PORT, None));
        assert_eq!(Proxy::parse("http://a:b%40c@[::1]:8"), proxy("::1", 8, Some("a:b@c")));
        assert_eq!(Proxy::parse("http://a:%zz@h:1"), proxy("h", 1, Some("a:%zz")));
        for bad in ["", "http://", "http://%ff@h:1", "http:// :1"] {
            assert_eq!(Proxy::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn some_hosts_have_no_proxy() {
        for (exceptions, host, expected) in [
            ("", "a.test", false),
            ("", "localhost", true),
            ("", "127.0.0.9", true),
            ("", "::1", true),
            ("*", "a.test", true),
            ("b.test, A.test", "a.test", true),
            ("test", "a.test", true),
            ("est", "a.test", false),
            (".a.test", "a.test", false),
            ("*.a.test", "b.a.test", true),
            ("a.test:2379", "a.test", true),
            ("a.test:1", "a.test", false),
            ("10.0.0.0/8", "10.1.2.3", true),
            ("10.0.0.0/8", "11.1.2.3", false),
            ("0.0.0.0/0", "11.1.2.3", true),
            ("fd00::/8", "fd12::1", true),
            ("fd12::1", "fd12::1", true),
            ("[fd12::1]:2379", "fd12::1", true),
            ("10.0.0.0/x", "10.1.2.3", false),
        ] {
            assert_eq!(is_excepted(exceptions, host, 2379), expected, "{exceptions} for {host}");
        }
    }

    #[tokio::test]
    async fn a_proxy_is_asked_for_the_endpoint() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let proxy = Proxy { host: "127.0.0.1".into(), port, user: Some("a:b".into()) };
        for (answer, is_accepted) in
            [("HTTP/1.1 200 OK\r\n\r\nx", true), ("HTTP/1.1 407 No\r\n\r\n", false)]
        {
            let serving = async {
                let mut stream = listener.accept().await.unwrap().0;
                let mut request = vec![0; 1_000];
                let length = stream.read(&mut request).await.unwrap();
                stream.write_all(answer.as_bytes()).await.unwrap();
                (String::from_utf8(request[..length].to_vec()).unwrap(), stream)
            };
            let (connected, (request, _stream)) = tokio::join!(proxy.connect("h", 7), serving);
            assert!(request.starts_with("CONNECT h:7 HTTP/1.1\r\nHost: h:7\r\n"), "{request}");
            assert!(request.contains("Proxy-Authorization: Basic YTpi\r\n"), "{request}");
            match connected {
                Ok(mut stream) => assert_eq!(stream.read_u8().await.unwrap(), b'x'),
                Err(error) => assert!(!is_accepted && error.to_string().contains("407"), "{error}"),
            }
        }
    }
}
