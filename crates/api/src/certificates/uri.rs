//! URIs in alternative names. Go refuses a certificate with a URI that `url.Parse` refuses.

use std::net::Ipv6Addr;

use crate::certificates::constraints::is_host;

/// The host with its port; empty if the URI has none. `None` if the URI is malformed.
pub(super) fn host_and_port(uri: &str) -> Option<&str> {
    let (uri, fragment) = uri.split_once('#').unwrap_or((uri, ""));
    if uri.bytes().any(|byte| byte.is_ascii_control()) || !has_valid_escapes(fragment) {
        return None;
    }
    let uri = uri.split_once('?').map_or(uri, |(uri, _query)| uri);
    let (scheme, rest) = match uri.split_once(':').filter(|(scheme, _)| !scheme.contains('/')) {
        Some((scheme, _)) if !is_scheme(scheme) => return None,
        Some((_, opaque)) if !opaque.starts_with('/') => return Some(""),
        Some(parts) => parts,
        None => ("", uri),
    };
    let authority = rest.strip_prefix("//").and_then(|rest| rest.split('/').next()).unwrap_or("");
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let is_valid = has_valid_escapes(rest)
        && consists_of(user, "-._~!$&'()*+,;=:%@")
        && is_host_and_port(scheme, host);
    is_valid.then_some(host)
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic()) && consists_of(text, "+-.")
}

fn is_host_and_port(scheme: &str, text: &str) -> bool {
    let port = if let Some(literal) = text.strip_prefix('[') {
        let Some((address, port)) = literal.rsplit_once(']') else { return false };
        let zoned = address.split_once("%25").filter(|(_, zone)| !zone.is_empty());
        if zoned.map_or(address, |(address, _)| address).parse::<Ipv6Addr>().is_err() {
            return false;
        }
        port
    } else {
        // Other schemes may list several hosts with their ports.
        let is_http = ["http", "https"].iter().any(|http| scheme.eq_ignore_ascii_case(http));
        let colon = if is_http { text.find(':') } else { text.rfind(':') };
        colon.map_or("", |colon| &text[colon..])
    };
    let is_number = |digits: &str| digits.bytes().all(|byte| byte.is_ascii_digit());
    let unescaped = text.strip_prefix('[').unwrap_or(text).replace("%25", "");
    (port.is_empty() || port.strip_prefix(':').is_some_and(is_number))
        && consists_of(&unescaped, "-._~!$&'()*+,;=:]<>\"")
        && is_host(text, false)
}

fn consists_of(text: &str, punctuation: &str) -> bool {
    text.chars().all(|letter| letter.is_ascii_alphanumeric() || punctuation.contains(letter))
}

fn has_valid_escapes(text: &str) -> bool {
    text.split('%').skip(1).all(|rest| {
        rest.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_authority_has_a_host() {
        for (uri, host) in [
            ("spiffe://example.org/ns/a", "example.org"),
            ("https://user@a.b:80?%", "a.b:80"),
            ("https://[::1]:80", "[::1]:80"),
            ("//example.org", "example.org"),
            ("urn:a://example.org", ""),
            ("/a://example.org", ""),
        ] {
            assert_eq!(host_and_port(uri), Some(host), "{uri}");
        }
    }

    #[test]
    fn malformed_uris_are_refused() {
        for uri in ["1://a", "s://a..b", "s://a:x", "s://%61", "s://u v@a", "s://a/%4", "s://[a]"] {
            assert_eq!(host_and_port(uri), None, "{uri}");
        }
    }
}
