//! Who may use the console's server, which holds etcdctl's credentials.
//!
//! | against | check |
//! |---|---|
//! | other local users | a one-time token buys the session secret, which every call must carry |
//! | DNS rebinding | `Host` is a loopback name, or the browser has used https, through a proxy |
//! | other web pages | `Origin` is the console's own; and they cannot set a header without a preflight, which is refused |
//!
//! The secret travels in a header, not in a cookie: a browser sends the cookies of 127.0.0.1 to every port, also to other users' servers.

use std::cell::RefCell;

use http::HeaderMap;
use http::header::{AUTHORIZATION, HOST};
use retcd_http_server::browser::is_from_own_page_or_none;

pub(super) struct Access {
    token: RefCell<String>,
    pub(super) session: String,
}

impl Access {
    pub(super) fn new() -> Self {
        Access { token: RefCell::new(secret()), session: secret() }
    }

    pub(super) fn token(&self) -> String {
        self.token.borrow().clone()
    }

    /// Returns the session secret for a request that has the token, which is then replaced.
    pub(super) fn redeem(&self, headers: &HeaderMap) -> Option<&str> {
        let mut token = self.token.borrow_mut();
        carries(headers, &token).then(|| {
            *token = secret();
            self.session.as_str()
        })
    }

    pub(super) fn admits(&self, headers: &HeaderMap) -> bool {
        carries(headers, &self.session)
    }
}

/// Any port is accepted in `Host`, since an SSH tunnel may change it.
pub(super) fn check_origin(headers: &HeaderMap) -> Result<(), &'static str> {
    let hosts: Vec<_> =
        headers.get_all(HOST).iter().map(|host| host.to_str().unwrap_or_default()).collect();
    // A browser sends this header only over https, and to loopback addresses.
    if !matches!(hosts[..], [host] if is_loopback(host) || headers.contains_key("sec-fetch-site")) {
        return Err("the console answers only at 127.0.0.1 and localhost, or behind a TLS proxy");
    }
    if !is_from_own_page_or_none(headers, false, |_| false) {
        return Err("the console does not answer other web pages");
    }
    Ok(())
}

fn is_loopback(host: &str) -> bool {
    let name = host
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(host, |(name, _)| name);
    ["127.0.0.1", "localhost", "[::1]"].iter().any(|loopback| loopback.eq_ignore_ascii_case(name))
}

/// Takes the same time wherever the first difference is.
fn carries(headers: &HeaderMap, secret: &str) -> bool {
    let given = headers.get(AUTHORIZATION).map_or(&[][..], |value| value.as_bytes());
    let differences =
        given.iter().zip(secret.bytes()).fold(0, |all, (a, b)| std::hint::black_box(all | (a ^ b)));
    given.len() == secret.len() && differences == 0
}

fn secret() -> String {
    let mut bytes = [0; 20];
    let random = retcd_api::certificates::provider().secure_random;
    random.fill(&mut bytes).expect("the operating system has random numbers");
    bytes.map(|byte: u8| format!("{byte:02x}")).concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (http::HeaderName::from_static(name), value.parse().unwrap()))
            .collect()
    }

    #[test]
    fn a_token_works_once_and_only_for_getting_the_session() {
        let access = Access::new();
        let token = headers(&[("authorization", &access.token())]);
        assert!(!access.admits(&token) && !access.admits(&HeaderMap::new()));
        assert_eq!(access.redeem(&headers(&[("authorization", &access.token()[..39])])), None);
        let session = headers(&[("authorization", access.redeem(&token).unwrap())]);
        assert!(access.admits(&session));
        assert_eq!([access.redeem(&token), access.redeem(&session)], [None, None]);
    }

    #[test]
    fn only_loopback_hosts_and_their_own_pages_are_answered() {
        for host in ["127.0.0.1:7", "LOCALHOST:8", "[::1]:9", "localhost"] {
            assert_eq!(
                check_origin(&headers(&[("host", host), ("origin", &format!("http://{host}"))])),
                Ok(())
            );
        }
        for host in [
            "",
            "example.test:7",
            "127.0.0.1.example.test",
            "localhost:7@example.test",
            "localhost.:7",
        ] {
            assert!(check_origin(&headers(&[("host", host)])).is_err(), "{host}");
        }
        for origin in [
            "null",
            "http://127.0.0.1:8",
            "https://127.0.0.1:7",
            "http://localhost:7",
            "http://127.0.0.1:77",
        ] {
            assert!(
                check_origin(&headers(&[("host", "127.0.0.1:7"), ("origin", origin)])).is_err(),
                "{origin}"
            );
        }
        assert!(check_origin(&headers(&[])).is_err());
        assert!(
            check_origin(&headers(&[("host", "localhost"), ("host", "example.test")])).is_err()
        );
    }
}
