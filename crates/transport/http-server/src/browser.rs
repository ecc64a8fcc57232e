//! Tells requests of a server's own web pages from those of other sites.
//!
//! A browser names the requesting page in `Origin`, and no page can change that header, `Host` or
//! `Sec-Fetch-Site`. Two things must hold for a request of an own page:
//!
//! - **It is same-origin.** Behind a proxy, `Host` and the scheme may differ from what the browser
//!   sees. The browser then says so itself in `Sec-Fetch-Site`, which it sends over https and to
//!   loopback addresses.
//! - **The page came from this server.** Over http, another site can serve a page and then let its
//!   name resolve to this server (DNS rebinding). A certificate prevents that, and so does a host
//!   that is an address, or a name of this server.

use std::net::IpAddr;

use http::header::{HOST, ORIGIN, UPGRADE};
use http::{HeaderMap, Uri};

/// Whether the request has no `Origin`, or that of a page of this server. `is_own_name` is asked
/// about DNS names other than `localhost`.
pub fn is_from_own_page_or_none(
    headers: &HeaderMap,
    is_encrypted: bool,
    is_own_name: impl Fn(&str) -> bool,
) -> bool {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let scheme = if is_encrypted { "https" } else { "http" };
    headers.get_all(ORIGIN).iter().all(|origin| {
        let is_same_origin = text("sec-fetch-site") == "same-origin"
            || *origin == format!("{scheme}://{}", text(HOST.as_str()))
            // A WebSocket has no `Sec-Fetch-Site`, but an https page can open only encrypted ones.
            || headers.contains_key(UPGRADE) && *origin == format!("https://{}", text(HOST.as_str()));
        let page = Uri::try_from(origin.as_bytes()).unwrap_or_default();
        let is_own = match (page.scheme_str(), page.host()) {
            (Some("https"), Some(_)) => true,
            (Some("http"), Some(host)) => {
                host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
                    || host.eq_ignore_ascii_case("localhost")
                    || is_own_name(host)
            }
            _ => false,
        };
        is_same_origin && is_own
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_pages_pass() {
        // Origin, Host, Sec-Fetch-Site, whether the connection has TLS, and the verdict.
        for (origin, host, site, is_encrypted, is_own) in [
            ("http://127.0.0.1:2379", "127.0.0.1:2379", "", false, true),
            ("http://[::1]:2379", "[::1]:2379", "", false, true),
            ("http://localhost:2379", "localhost:2379", "same-origin", false, true),
            ("http://m1:2379", "m1:2379", "", false, true),
            ("https://any.example", "any.example", "", true, true),
            // A TLS proxy that keeps the host, and one that replaces it.
            ("https://proxy.example", "proxy.example", "same-origin", false, true),
            ("https://proxy.example", "127.0.0.1:2379", "same-origin", false, true),
            ("http://site.example", "127.0.0.1:2379", "cross-site", false, false),
            ("http://127.0.0.1:8080", "127.0.0.1:2379", "same-site", false, false),
            ("https://site.example", "m1:2379", "", true, false),
            ("null", "127.0.0.1:2379", "same-origin", false, false),
            ("", "", "", false, false),
            // DNS rebinding, also with a form that an https page posts over http.
            ("http://site.example:2379", "site.example:2379", "", false, false),
            ("http://site.localhost:2379", "site.localhost:2379", "same-origin", false, false),
            ("https://site.example:2379", "site.example:2379", "", false, false),
        ] {
            let fields = [("origin", origin), ("host", host), ("sec-fetch-site", site)];
            let fields =
                fields.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            let headers = HeaderMap::from_iter(fields);
            let verdict = is_from_own_page_or_none(&headers, is_encrypted, |name| name == "m1");
            assert_eq!(verdict, is_own, "{headers:?}");
        }
        let socket = [(ORIGIN, "https://proxy"), (HOST, "proxy"), (UPGRADE, "websocket")];
        let socket = HeaderMap::from_iter(socket.map(|(name, it)| (name, it.parse().unwrap())));
        assert!(is_from_own_page_or_none(&socket, false, |_| false));
        assert!(is_from_own_page_or_none(&HeaderMap::new(), false, |_| false));
    }
}
