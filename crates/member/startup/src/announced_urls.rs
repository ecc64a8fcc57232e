//! The URLs that a member advertises, and a startup warning for those on which it does not listen.
//!
//! That is not an error: a proxy or a container runtime may forward the advertised port.

use std::net::IpAddr;

use retcd_config::Config;
use retcd_net::Url;

/// The default of `--initial-advertise-peer-urls`.
pub const DEFAULT_PEER_URL: &str = "http://localhost:2380";

/// This member's peer URLs. Only a first start needs the flag, so its default yields to the `listed`
/// URLs. A given flag does not: the member may have moved while it was down.
pub fn own_peer_urls(config: &Config, listed: Option<Vec<String>>) -> Vec<String> {
    let given = config.initial_advertise_peer_urls.to_strings();
    listed.filter(|_| given == [DEFAULT_PEER_URL]).unwrap_or(given)
}

/// `known_peer_urls` are this member's URLs in the cluster membership. After the first start they override the flag.
pub fn check(config: &Config, client_urls: &[String], known_peer_urls: Option<Vec<String>>) {
    let peer_urls =
        known_peer_urls.unwrap_or_else(|| config.initial_advertise_peer_urls.to_strings());
    let listening: Vec<&Url> = config.listen_peer_urls.iter().collect();
    for url in peer_urls.iter().filter_map(|url| Url::parse(url).ok()) {
        warn(&url, &listening, "--listen-peer-urls", "other members");
    }
    let listening: Vec<&Url> =
        config.listen_client_urls.iter().chain(&config.listen_client_http_urls).collect();
    for url in client_urls.iter().filter_map(|url| Url::parse(url).ok()) {
        warn(&url, &listening, "--listen-client-urls", "clients");
    }
}

fn warn(announced: &Url, listening: &[&Url], flag: &str, callers: &str) {
    let Some(mismatch) = mismatch(announced, listening) else { return };
    let listen_urls: Vec<&str> = listening.iter().map(|url| url.as_str()).collect();
    tracing::warn!(
        advertised_url = announced.as_str(),
        listen_urls = listen_urls.join(","),
        "this member {mismatch}; unless connections are forwarded, {callers} cannot reach it: check {flag}"
    );
}

fn mismatch(announced: &Url, listening: &[&Url]) -> Option<&'static str> {
    let port = announced.port()?;
    // Port 0 means any free port.
    let has_port = |url: &&&Url| url.port().is_some_and(|own| own == port || own == 0);
    let mut at_port = listening.iter().filter(has_port).peekable();
    if at_port.peek().is_none() {
        return Some("advertises a port on which it does not listen");
    }
    // Only IP addresses count as remote: a host name may resolve to loopback.
    let is_remote = address(announced).is_some_and(|ip| !ip.is_loopback() && !ip.is_unspecified());
    let is_loopback = |url: &&Url| {
        url.host() == Some("localhost") || address(url).is_some_and(|ip| ip.is_loopback())
    };
    (is_remote && at_port.all(is_loopback))
        .then_some("advertises an address for other hosts, and listens on loopback only")
}

fn address(url: &Url) -> Option<IpAddr> {
    url.host()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_cannot_arrive_by_itself_is_a_mismatch() {
        for (announced, listening, is_mismatch) in [
            ("http://10.0.0.1:2380", "http://0.0.0.0:2380", false),
            ("http://10.0.0.1:2380", "http://localhost:2380,http://10.0.0.1:2380", false),
            ("http://name:2380", "http://127.0.0.1:2380", false),
            ("http://localhost:2380", "http://127.0.0.1:0", false),
            ("unix://socket:1", "unix://socket:1", false),
            ("http://10.0.0.1:2381", "http://0.0.0.0:2380", true),
            ("http://10.0.0.1:2380", "http://localhost:2380,http://10.0.0.1:1", true),
        ] {
            let listening: Vec<Url> =
                listening.split(',').map(|it| Url::parse(it).unwrap()).collect();
            let listening: Vec<&Url> = listening.iter().collect();
            let found = mismatch(&Url::parse(announced).unwrap(), &listening);
            assert_eq!(found.is_some(), is_mismatch, "{announced} at {listening:?}");
        }
    }
}
