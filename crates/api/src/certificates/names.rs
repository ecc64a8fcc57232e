//! The names in certificates, and which hosts they stand for.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::certificates::Certificate;
use crate::certificates::der::{Elements, SEQUENCE, SET};
use crate::certificates::uri::host_and_port;

/// The names of a certificate's owner.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Names {
    /// Of the subject; empty when it has none.
    pub common_name: String,
    /// Hosts, maybe with a star for their first part.
    pub dns_names: Vec<String>,
    /// Addresses.
    pub ip_addresses: Vec<IpAddr>,
}

/// The extension that names hosts and mailboxes ("subject alternative name").
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct AlternativeNames {
    pub(super) hosts: Vec<String>,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) mailboxes: Vec<String>,
    pub(super) uris: Vec<String>,
}

/// 2.5.4.3
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];

// Tags of alternative names.
pub(super) const MAILBOX: u8 = 0x81;
pub(super) const HOST: u8 = 0x82;
pub(super) const URI: u8 = 0x86;
pub(super) const ADDRESS: u8 = 0x87;

// Tags of texts.
const UTF8: u8 = 0x0c;
const DIGITS: u8 = 0x12;
const PRINTABLE: u8 = 0x13;
const LATIN1: u8 = 0x14;
const ASCII: u8 = 0x16;
const UTF16: u8 = 0x1e;

impl Names {
    /// The names of a chain's first certificate; none if it cannot be read.
    pub fn of_chain(chain: &[CertificateDer<'_>]) -> Option<Self> {
        Some(Certificate::read(chain.first()?)?.names)
    }

    /// The last common name of a subject or an issuer, as Go reads it; empty if there is none. None if a part of the name is
    /// malformed.
    pub(super) fn common_name(name: &[u8]) -> Option<String> {
        let mut common_name = String::new();
        let mut sets = Elements(name);
        while !sets.is_at_end() {
            let mut attributes = Elements(sets.expect_tag(SET)?);
            while !attributes.is_at_end() {
                let mut attribute = Elements(attributes.expect_tag(SEQUENCE)?);
                let kind = attribute.oid()?;
                let value = text(attribute.next()?)?;
                if kind == COMMON_NAME {
                    common_name = value;
                }
            }
        }
        Some(common_name)
    }

    /// Whether the certificate is for this host, as Go decides it: the common name does not count.
    pub fn include(&self, host: &str) -> bool {
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        if let Ok(ip) = bare.parse::<IpAddr>() {
            return self.ip_addresses.iter().any(|own| own.to_canonical() == ip.to_canonical());
        }
        self.dns_names.iter().any(|name| is_match(name, host))
    }

    /// The names that a host is compared with, as texts: addresses for an address.
    pub fn comparable(&self, host: &str) -> Vec<String> {
        if host.parse::<IpAddr>().is_ok() {
            self.ip_addresses.iter().map(IpAddr::to_string).collect()
        } else {
            self.dns_names.clone()
        }
    }
}

/// A star stands for the whole first label, if both are names of hosts. Others must be equal.
fn is_match(pattern: &str, host: &str) -> bool {
    let bare = host.strip_suffix('.').unwrap_or(host);
    if !(is_hostname(bare) && is_hostname(pattern.strip_prefix("*.").unwrap_or(pattern))) {
        return !matches!(host, "" | ".") && pattern.eq_ignore_ascii_case(host);
    }
    match pattern.strip_prefix("*.") {
        Some(parent) => {
            bare.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent))
        }
        None => pattern.eq_ignore_ascii_case(bare),
    }
}

fn is_hostname(name: &str) -> bool {
    let is_label = |label: &str| {
        let mut bytes = label.bytes();
        !label.is_empty()
            && !label.starts_with('-')
            && bytes.all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    name.split('.').all(is_label)
}

impl AlternativeNames {
    /// None if one of them is malformed. Those of other kinds are skipped.
    pub(super) fn read(value: &[u8]) -> Option<Self> {
        let mut names = Elements(Elements(value).expect_tag(SEQUENCE)?);
        let mut read = Self::default();
        while !names.is_at_end() {
            let (tag, name) = names.next()?;
            match tag {
                MAILBOX => read.mailboxes.push(ascii(name)?),
                HOST => read.hosts.push(ascii(name)?),
                URI => read.uris.push(ascii(name).filter(|uri| host_and_port(uri).is_some())?),
                ADDRESS => read.addresses.push(address(name)?),
                _ => {}
            }
        }
        Some(read)
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

pub(super) fn ascii(text: &[u8]) -> Option<String> {
    text.is_ascii().then(|| String::from_utf8_lossy(text).into_owned())
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(bytes) = <[u8; 4]>::try_from(bytes) {
        return Some(Ipv4Addr::from(bytes).into());
    }
    <[u8; 16]>::try_from(bytes).ok().map(|bytes| Ipv6Addr::from(bytes).into())
}

/// A text in one of the encodings that names have.
fn text((tag, bytes): (u8, &[u8])) -> Option<String> {
    let is_printable = |byte: &u8| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte);
    let is_valid = match tag {
        UTF8 => true,
        ASCII => bytes.is_ascii(),
        PRINTABLE => bytes.iter().all(is_printable),
        DIGITS => bytes.iter().all(|byte| byte.is_ascii_digit() || *byte == b' '),
        LATIN1 => return Some(bytes.iter().copied().map(char::from).collect()),
        UTF16 => return utf16(bytes),
        _ => false,
    };
    String::from_utf8(bytes.to_vec()).ok().filter(|_| is_valid)
}

/// Only characters of one unit, and without the zero that may stand at the end.
fn utf16(bytes: &[u8]) -> Option<String> {
    let units = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).chunks(2);
    let characters = units.map(|unit| {
        let code = u32::from(u16::from_be_bytes(unit.try_into().ok()?));
        let is_character = !matches!(code, 0xfdd0..=0xfdef | 0xfffe | 0xffff);
        char::from_u32(code).filter(|_| is_character)
    });
    characters.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_hosts_as_in_go() {
        let names = Names {
            common_name: "root".to_owned(),
            dns_names: ["localhost", "*.Example.com", "odd name"].map(str::to_owned).to_vec(),
            ip_addresses: vec!["10.1.2.3".parse().unwrap(), "fd00::1".parse().unwrap()],
        };
        for host in [
            "localhost",
            "LOCALHOST.",
            "a.example.com",
            "10.1.2.3",
            "::ffff:10.1.2.3",
            "[fd00::1]",
            "fd00::1",
            "Odd name",
        ] {
            assert!(names.include(host), "{host}");
        }
        for host in [
            "root",
            "example.com",
            "a.b.example.com",
            ".example.com",
            "*.example.com.",
            "10.1.2.4",
            "odd name.",
            "",
            ".",
        ] {
            assert!(!names.include(host), "{host}");
        }
    }

    #[test]
    fn texts_have_several_encodings() {
        let euro = "\u{20ac}";
        assert_eq!(text((UTF8, euro.as_bytes())).as_deref(), Some(euro));
        assert_eq!(text((UTF16, &[0x20, 0xac, 0, 0])).as_deref(), Some(euro));
        assert_eq!(text((LATIN1, &[0xe4])).as_deref(), Some("\u{e4}"));
        assert_eq!(text((PRINTABLE, b"a (b)")).as_deref(), Some("a (b)"));
        assert_eq!(text((DIGITS, b"12 3")).as_deref(), Some("12 3"));
        let wrong: [(u8, &[u8]); 7] = [
            (UTF8, &[0xff]),
            (ASCII, &[0xe4]),
            (PRINTABLE, b"a_b"),
            (DIGITS, b"a"),
            (UTF16, &[0x20]),
            (UTF16, &[0xd8, 0x00]),
            (0x1c, b"1234"),
        ];
        for text_of in wrong {
            assert_eq!(text(text_of), None, "{text_of:?}");
        }
    }
}
