//! Name constraints: the names that an authority may sign for.

use std::net::IpAddr;

use crate::certificates::der::{Elements, SEQUENCE};
use crate::certificates::names::{ADDRESS, AlternativeNames, HOST, MAILBOX, URI, ascii};
use crate::certificates::uri::host_and_port;

/// What an authority's certificate permits and excludes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Constraints {
    permitted: Subtrees,
    excluded: Subtrees,
}

/// Names and all below them, by their kind.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Subtrees {
    hosts: Vec<String>,
    addresses: Vec<Network>,
    /// With an `@` one mailbox, otherwise all of a host.
    mailboxes: Vec<String>,
    uris: Vec<String>,
}

/// Address and mask, both of 4 or 16 bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Network {
    address: Vec<u8>,
    mask: Vec<u8>,
}

const PERMITTED: u8 = 0xa0;
const EXCLUDED: u8 = 0xa1;

impl Constraints {
    /// Returns as well whether all kinds of names in it are known.
    pub(super) fn read(value: &[u8]) -> Option<(Self, bool)> {
        let mut parts = Elements(Elements(value).only(SEQUENCE)?);
        let permitted = parts.skip_tag(PERMITTED).unwrap_or_default();
        let excluded = parts.skip_tag(EXCLUDED).unwrap_or_default();
        if !parts.is_at_end() || (permitted.is_empty() && excluded.is_empty()) {
            return None;
        }
        let (permitted, knows_permitted) = Subtrees::read(permitted)?;
        let (excluded, knows_excluded) = Subtrees::read(excluded)?;
        Some((Self { permitted, excluded }, knows_permitted && knows_excluded))
    }

    /// Checks all names of a certificate further down.
    ///
    /// # Errors
    /// The first name that is not allowed, in Go's words.
    pub(super) fn check(&self, names: &AlternativeNames) -> Result<(), String> {
        let (permitted, excluded) = (&self.permitted, &self.excluded);
        for address in &names.addresses {
            let is_in = |network: &Network| network.contains(*address);
            judge(
                "IP address",
                &address.to_string(),
                [&permitted.addresses, &excluded.addresses],
                [&is_in, &is_in],
            )?;
        }
        for host in &names.hosts {
            if !is_host(host, false) {
                return Err(format!("x509: cannot parse dnsName {host:?}"));
            }
            let lists = [&permitted.hosts, &excluded.hosts];
            judge(
                "DNS name",
                host,
                lists,
                [&|top| is_below(host, top), &|top| overlaps(host, top)],
            )?;
        }
        for uri in &names.uris {
            let Some(host) = domain_of(uri) else {
                return Err(format!("URI {uri:?} cannot be matched against constraints"));
            };
            let lists = [&permitted.uris, &excluded.uris];
            judge("URI", uri, lists, [&|top| is_below(host, top), &|top| overlaps(host, top)])?;
        }
        for mailbox in &names.mailboxes {
            let Some((user, host)) = parts_of_mailbox(mailbox) else {
                return Err(format!("cannot parse rfc822Name {mailbox:?}"));
            };
            let is_in = |top: &str, matches: fn(&str, &str) -> bool| match parts_of_mailbox(top) {
                Some((top_user, top_host)) => {
                    user == top_user && host.eq_ignore_ascii_case(top_host)
                }
                None => matches(host, top),
            };
            let lists = [&permitted.mailboxes, &excluded.mailboxes];
            judge(
                "email address",
                mailbox,
                lists,
                [&|top| is_in(top, is_below), &|top| is_in(top, overlaps)],
            )?;
        }
        Ok(())
    }
}

/// `lists` and `is_in`: first for what is permitted, then for what is excluded.
fn judge<T>(
    kind: &str,
    name: &str,
    [permitted, excluded]: [&Vec<T>; 2],
    [is_permitted, is_excluded]: [&dyn Fn(&T) -> bool; 2],
) -> Result<(), String> {
    if !permitted.is_empty() && !permitted.iter().any(is_permitted) {
        return Err(format!("{kind} {name:?} is not permitted by any constraint"));
    }
    if excluded.iter().any(is_excluded) {
        return Err(format!("{kind} {name:?} is excluded by a constraint"));
    }
    Ok(())
}

impl Subtrees {
    fn read(subtrees: &[u8]) -> Option<(Self, bool)> {
        let mut subtrees = Elements(subtrees);
        let (mut read, mut knows_all) = (Self::default(), true);
        while !subtrees.is_at_end() {
            let (tag, name) = Elements(subtrees.expect_tag(SEQUENCE)?).next()?;
            let host = |name| ascii(name).filter(|host| is_host(host, true));
            match tag {
                HOST => read.hosts.push(host(name)?),
                URI => read.uris.push(host(name).filter(|host| host.parse::<IpAddr>().is_err())?),
                MAILBOX => {
                    let name = ascii(name)?;
                    let is_valid = if name.contains('@') {
                        parts_of_mailbox(&name).is_some()
                    } else {
                        is_host(&name, true)
                    };
                    read.mailboxes.push(Some(name).filter(|_| is_valid)?);
                }
                ADDRESS => read.addresses.push(Network::read(name)?),
                _ => knows_all = false,
            }
        }
        Some((read, knows_all))
    }
}

impl Network {
    fn read(bytes: &[u8]) -> Option<Self> {
        let (address, mask) = match bytes.len() {
            8 | 32 => bytes.split_at(bytes.len() / 2),
            _ => return None,
        };
        let ones: u32 = mask.iter().map(|byte| byte.leading_ones()).sum();
        let bits = mask.iter().map(|byte| byte.count_ones()).sum::<u32>();
        // All ones come first.
        let is_prefix = ones == bits && mask.windows(2).all(|pair| pair[0] == 0xff || pair[1] == 0);
        is_prefix.then(|| Self { address: address.to_vec(), mask: mask.to_vec() })
    }

    fn contains(&self, address: IpAddr) -> bool {
        let bytes = match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        let masked = |bytes: &[u8]| -> Vec<u8> {
            bytes.iter().zip(&self.mask).map(|(byte, mask)| byte & mask).collect()
        };
        // Go takes an IPv4-mapped address for IPv4, so no other IPv6 network contains it.
        let is_mapped = |bytes: &[u8]| bytes.starts_with(b"\0\0\0\0\0\0\0\0\0\0\xff\xff");
        bytes.len() == self.address.len()
            && is_mapped(&bytes) == is_mapped(&self.address)
            && masked(&bytes) == masked(&self.address)
    }
}

/// Whether `top` is the name or one above it. One that begins with a dot is only above. The empty one is above all.
fn is_below(name: &str, top: &str) -> bool {
    let Some(above) = name.len().checked_sub(top.len()) else { return false };
    let (Some(rest), Some(end)) = (name.get(..above), name.get(above..)) else { return false };
    end.eq_ignore_ascii_case(top)
        && (top.is_empty() || top.starts_with('.') || rest.is_empty() || rest.ends_with('.'))
}

/// Whether `top` excludes a name, which may be a wildcard.
fn overlaps(name: &str, top: &str) -> bool {
    is_below(name, top) || may_be_below(name, top)
}

/// Whether one of the names that `*.…` stands for is `top`.
fn may_be_below(name: &str, top: &str) -> bool {
    let parent = |name: &str| name.split_once('.').map(|(_, parent)| parent.to_ascii_lowercase());
    name.starts_with('*') && parent(top).is_some_and(|top| parent(name) == Some(top))
}

/// As Go checks it, which is not much. `is_constraint`: it may begin with a dot.
pub(super) fn is_host(name: &str, is_constraint: bool) -> bool {
    let labels = if is_constraint { name.strip_prefix('.').unwrap_or(name) } else { name };
    name.is_empty()
        || labels
            .split('.')
            .all(|label| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic()))
}

/// The host of a URI, unless it has none or an IP address.
fn domain_of(uri: &str) -> Option<&str> {
    let host = host_and_port(uri).filter(|host| !host.is_empty())?;
    let host = host.rsplit_once(':').map_or(host, |(host, _port)| host);
    let is_address = host.contains([':', '[', ']']) || host.parse::<IpAddr>().is_ok();
    (!is_address && is_host(host, false)).then_some(host)
}

/// The user, without quotes and escapes, and the host.
fn parts_of_mailbox(mailbox: &str) -> Option<(String, &str)> {
    let quoted = mailbox.strip_prefix('"');
    let is_quoted = quoted.is_some();
    let (mut rest, mut user) = (quoted.unwrap_or(mailbox).chars(), String::new());
    let host = loop {
        match rest.next()? {
            '"' if is_quoted => break rest.as_str().strip_prefix('@')?,
            '@' if !is_quoted => break rest.as_str(),
            '\\' => user.push(rest.next()?),
            letter if is_quoted && letter != '\t' => user.push(letter),
            letter if letter.is_ascii_graphic() && !"\"(),:;<>[]".contains(letter) => {
                user.push(letter);
            }
            _ => return None,
        }
    };
    let is_valid = !user.contains(['\0', '\n', '\r'])
        && (is_quoted || !user.split('.').any(str::is_empty))
        && is_host(host, false);
    is_valid.then_some((user, host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_below_its_parents() {
        for (name, top) in [
            ("a.example.com", "example.com"),
            ("Example.com", "example.com"),
            ("a.example.com", ".example.com"),
            ("*.example.com", "example.com"),
            ("a", ""),
        ] {
            assert!(is_below(name, top), "{name} {top}");
        }
        for (name, top) in
            [("badexample.com", "example.com"), ("example.com", ".example.com"), ("com", "a.com")]
        {
            assert!(!is_below(name, top), "{name} {top}");
        }
        assert!(may_be_below("*.example.com", "a.Example.com"));
        assert!(!may_be_below("*.example.com", "a.b.example.com"));
        assert!(!may_be_below("b.example.com", "a.example.com"));
    }

    #[test]
    fn networks_have_a_prefix_of_ones() {
        let network = Network::read(&[10, 1, 0, 0, 255, 254, 0, 0]).unwrap();
        assert!(network.contains("10.0.3.4".parse().unwrap()));
        assert!(!network.contains("10.2.0.0".parse().unwrap()));
        assert!(!network.contains("::1".parse().unwrap()));
        for wrong in [&[10, 0, 0, 0, 255, 0, 255, 0][..], &[10, 0, 0, 0, 253, 0, 0, 0], &[10, 0]] {
            assert_eq!(Network::read(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn hosts_of_uris() {
        for (uri, host) in [
            ("spiffe://example.org/ns/a", Some("example.org")),
            ("https://user@a.b:80?x", Some("a.b")),
            ("https://[::1]:80", None),
            ("https://a.b.:80", None),
            ("urn:a", None),
        ] {
            assert_eq!(domain_of(uri), host, "{uri}");
        }
    }

    #[test]
    fn exclusions_cover_wildcards_in_uris_and_mailboxes() {
        let one = |name: &str| vec![name.to_owned()];
        let excluded =
            Subtrees { uris: one("a.org"), mailboxes: one("a.org"), ..Subtrees::default() };
        let constraints = Constraints { excluded, ..Constraints::default() };
        let uri = AlternativeNames { uris: one("s://*.org"), ..AlternativeNames::default() };
        let mailbox = AlternativeNames { mailboxes: one("u@*.org"), ..AlternativeNames::default() };
        assert!(constraints.check(&uri).is_err() && constraints.check(&mailbox).is_err());
    }

    #[test]
    fn an_ipv6_network_contains_no_mapped_address() {
        assert!(!Network::read(&[0; 32]).unwrap().contains("::ffff:10.0.0.1".parse().unwrap()));
    }

    #[test]
    fn users_of_mailboxes_are_unquoted() {
        for mailbox in ["u@a", "\"u\"@a", "\\u@a"] {
            assert_eq!(parts_of_mailbox(mailbox), Some(("u".to_owned(), "a")));
        }
    }
}
