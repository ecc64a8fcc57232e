//! Certificates as X.509 writes them, with all fields that decide whom to trust.
//!
//! Whatever Go's parser refuses is refused here, too: a certificate that is read differently by two members would let a
//! client into one of them.

use std::ops::RangeInclusive;

use tokio_rustls::rustls::pki_types::alg_id;

use crate::certificates::algorithms::{canonical_signature_algorithm, is_valid_key};
use crate::certificates::constraints::Constraints;
use crate::certificates::der::{
    BIT_STRING, BOOLEAN, Elements, INTEGER, OCTET_STRING, SEQUENCE, VERSION, bits, element,
};
use crate::certificates::names::{AlternativeNames, Names, URI};
use crate::certificates::other_host;
use crate::certificates::policies::PolicyRules;
use crate::certificates::time::time;

/// A certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// Without leading zeros.
    pub serial: Vec<u8>,
    /// Whose it is.
    pub names: Names,
    /// In seconds since 1970, both included.
    pub valid: RangeInclusive<i64>,
    /// From 1 to 3.
    pub(super) version: u8,
    /// Names are compared as they are written, byte by byte.
    pub(super) issuer: Vec<u8>,
    pub(super) subject: Vec<u8>,
    /// The subject's key.
    pub key: PublicKey,
    pub(super) signature: Signature,
    pub(super) extensions: Extensions,
}

/// The key that a certificate belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublicKey {
    /// The content of its algorithm identifier, which includes the curve.
    pub algorithm: Vec<u8>,
    /// The key in the encoding of its algorithm.
    pub bits: Vec<u8>,
    /// Both, as they stand in the certificate.
    pub(super) info: Vec<u8>,
}

/// What the issuer has signed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Signature {
    pub(super) algorithm: Vec<u8>,
    pub(super) message: Vec<u8>,
    pub(super) value: Vec<u8>,
}

/// What a certificate proves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Who a server is.
    Server,
    /// Who a client is.
    Client,
}

/// Whether a certificate may sign others ("basic constraints").
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Authority {
    pub(super) is_authority: bool,
    /// How many authorities may follow; none: any number.
    pub(super) max_followers: Option<u64>,
}

/// Those that count. Empty in versions 1 and 2.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Extensions {
    pub(super) authority: Option<Authority>,
    /// The key usage is limited, and signing certificates is not part of it.
    pub(super) may_not_sign: bool,
    /// None: for any purpose.
    purposes: Option<Vec<Purpose>>,
    pub(super) alternative_names: Option<AlternativeNames>,
    pub(super) constraints: Option<Constraints>,
    pub(super) policies: PolicyRules,
    /// Empty if absent, as is the next.
    pub(super) own_key_id: Vec<u8>,
    pub(super) issuer_key_id: Vec<u8>,
    /// It has rules that are unknown here, and whoever does not know them must not trust it.
    pub(super) has_unknown_rules: bool,
}

// Extensions: 2.5.29 and this number.
const OWN_KEY_ID: u8 = 14;
const KEY_USAGE: u8 = 15;
const ALTERNATIVE_NAMES: u8 = 17;
const BASIC_CONSTRAINTS: u8 = 19;
const NAME_CONSTRAINTS: u8 = 30;
const REVOCATION_LISTS: u8 = 31;
const POLICIES: u8 = 32;
const POLICY_MAPPINGS: u8 = 33;
const ISSUER_KEY_ID: u8 = 35;
const POLICY_CONSTRAINTS: u8 = 36;
const EXTENDED_KEY_USAGE: u8 = 37;
const INHIBIT_ANY_POLICY: u8 = 54;
/// 1.3.6.1.5.5.7.1.1: where more is to be found about the issuer.
const ISSUER_INFORMATION: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x01, 0x01];

/// 2.5.29.37.0
const ANY_PURPOSE: &[u8] = &[0x55, 0x1d, 0x25, 0x00];
/// 1.3.6.1.5.5.7.3.1
const SERVER_AUTHENTICATION: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x01];
/// 1.3.6.1.5.5.7.3.2
const CLIENT_AUTHENTICATION: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x02];

// Optional fields of a certificate and of its extensions.
const ISSUER_ID: u8 = 0x81;
const SUBJECT_ID: u8 = 0x82;
const EXTENSIONS: u8 = 0xa3;
const KEY_ID: u8 = 0x80;
const DISTRIBUTION_POINT: u8 = 0xa0;
const FULL_NAME: u8 = 0xa0;

/// In the first byte of a key usage.
const SIGNS_CERTIFICATES: u8 = 0x04;

impl Certificate {
    /// None if it is no certificate.
    pub fn read(der: &[u8]) -> Option<Self> {
        let mut parts = Elements(Elements(der).only(SEQUENCE)?);
        let body = parts.expect_tag(SEQUENCE)?;
        let algorithm = parts.expect_tag(SEQUENCE)?;
        let value = bits(parts.expect_tag(BIT_STRING)?)?.to_vec();

        let mut fields = Elements(body);
        let version = match fields.optional(VERSION)? {
            None => 1,
            Some(number) => match Elements(number).only(INTEGER)? {
                [number @ 0..=2] => number + 1,
                _ => return None,
            },
        };
        let serial = natural(fields.expect_tag(INTEGER)?)?;
        // It stands there twice.
        fields.expect_tag(SEQUENCE).filter(|inner| *inner == algorithm)?;
        let issuer = fields.expect_tag(SEQUENCE)?;
        let mut validity = Elements(fields.expect_tag(SEQUENCE)?);
        let valid = time(validity.next()?)?..=time(validity.next()?)?;
        let subject = fields.expect_tag(SEQUENCE)?;
        let key = PublicKey::read(fields.expect_tag(SEQUENCE)?)?;
        Names::common_name(issuer)?;
        let mut certificate = Self {
            serial: serial.to_vec(),
            names: Names { common_name: Names::common_name(subject)?, ..Names::default() },
            valid,
            version,
            issuer: issuer.to_vec(),
            subject: subject.to_vec(),
            key,
            signature: Signature {
                algorithm: canonical_signature_algorithm(algorithm)?,
                message: element(SEQUENCE, body),
                value,
            },
            extensions: Extensions::default(),
        };
        if version > 1 {
            fields.optional(ISSUER_ID)?;
            fields.optional(SUBJECT_ID)?;
        }
        if version == 3
            && let Some(extensions) = fields.optional(EXTENSIONS)?
        {
            certificate.extensions =
                Extensions::read(Elements(Elements(extensions).expect_tag(SEQUENCE)?))?;
        }
        if let Some(names) = &certificate.extensions.alternative_names {
            certificate.names.dns_names.clone_from(&names.hosts);
            certificate.names.ip_addresses.clone_from(&names.addresses);
        }
        Some(certificate)
    }

    /// Checks that it names this host.
    ///
    /// # Errors
    /// The names that it has instead, in Go's words.
    pub(super) fn check_host(&self, host: &str) -> Result<(), String> {
        if self.names.include(host) {
            return Ok(());
        }
        // Certificates of long ago name their host there.
        let legacy = Names { dns_names: vec![self.names.common_name.clone()], ..Names::default() };
        if self.extensions.alternative_names.is_none() && legacy.include(host) {
            return Err(
                "x509: certificate relies on legacy Common Name field, use SANs instead".to_owned()
            );
        }
        Err(other_host(host, &self.names.comparable(host)))
    }

    /// Whether its extended key usage, if it has one, permits this.
    pub fn is_for(&self, purpose: Purpose) -> bool {
        self.extensions.purposes.as_ref().is_none_or(|purposes| purposes.contains(&purpose))
    }
}

impl PublicKey {
    /// Reads a `SubjectPublicKeyInfo`. None if it or its key is malformed.
    pub fn from_der(der: &[u8]) -> Option<Self> {
        Self::read(Elements(der).expect_tag(SEQUENCE)?)
    }

    /// Reads an RSA key in PKCS #1, which has no algorithm identifier.
    pub fn from_pkcs1(der: &[u8]) -> Option<Self> {
        let algorithm = element(SEQUENCE, &alg_id::RSA_ENCRYPTION);
        Self::read(&[algorithm, element(BIT_STRING, &[&[0], der].concat())].concat())
    }

    pub(super) fn read(info: &[u8]) -> Option<Self> {
        let mut parts = Elements(info);
        let algorithm = parts.expect_tag(SEQUENCE)?.to_vec();
        let key = bits(parts.expect_tag(BIT_STRING)?)?.to_vec();
        is_valid_key(&algorithm, &key).then(|| Self {
            algorithm,
            bits: key,
            info: element(SEQUENCE, info),
        })
    }
}

impl Extensions {
    fn read(mut all: Elements<'_>) -> Option<Self> {
        let mut read = Self::default();
        let mut seen = Vec::new();
        while !all.is_at_end() {
            let mut parts = Elements(all.expect_tag(SEQUENCE)?);
            let id = parts.oid()?;
            if seen.contains(&id) {
                return None;
            }
            seen.push(id);
            let is_critical = parts.optional(BOOLEAN)?.map_or(Some(false), boolean)?;
            let value = parts.expect_tag(OCTET_STRING)?;
            let is_known = match id {
                [0x55, 0x1d, number] => read.add(*number, value, is_critical)?,
                // These two must not be critical.
                ISSUER_INFORMATION if is_critical => return None,
                ISSUER_INFORMATION => check_issuer_information(value).map(|()| true)?,
                _ => false,
            };
            read.has_unknown_rules |= is_critical && !is_known;
        }
        Some(read)
    }

    /// Returns whether the extension is known, with all that stands in it.
    fn add(&mut self, number: u8, value: &[u8], is_critical: bool) -> Option<bool> {
        match number {
            OWN_KEY_ID | ISSUER_KEY_ID if is_critical => return None,
            OWN_KEY_ID => self.own_key_id = Elements(value).expect_tag(OCTET_STRING)?.to_vec(),
            ISSUER_KEY_ID => {
                let mut parts = Elements(Elements(value).expect_tag(SEQUENCE)?);
                self.issuer_key_id = parts.optional(KEY_ID)?.unwrap_or_default().to_vec();
            }
            KEY_USAGE => self.may_not_sign = forbids_signing(value)?,
            ALTERNATIVE_NAMES => {
                let names = AlternativeNames::read(value)?;
                let is_known = !names.is_empty();
                self.alternative_names = Some(names);
                return Some(is_known);
            }
            BASIC_CONSTRAINTS => {
                let mut parts = Elements(Elements(value).expect_tag(SEQUENCE)?);
                let is_authority = parts.optional(BOOLEAN)?.map_or(Some(false), boolean)?;
                let max_followers = match parts.optional(INTEGER)? {
                    Some(number) => Some(small_number(number)?),
                    None => None,
                };
                self.authority = Some(Authority { is_authority, max_followers });
            }
            NAME_CONSTRAINTS => {
                let (constraints, is_whole) = Constraints::read(value)?;
                self.constraints = Some(constraints);
                return Some(is_whole);
            }
            REVOCATION_LISTS => check_distribution_points(value)?,
            POLICIES => self.policies.add_policies(value)?,
            POLICY_MAPPINGS => self.policies.add_mappings(value)?,
            POLICY_CONSTRAINTS => self.policies.add_constraints(value)?,
            INHIBIT_ANY_POLICY => self.policies.inhibit_any(value)?,
            EXTENDED_KEY_USAGE => self.purposes = purposes(value)?,
            _ => return Some(false),
        }
        Some(true)
    }
}

/// Whether a key usage names some of the nine defined usages, but not signing certificates.
fn forbids_signing(value: &[u8]) -> Option<bool> {
    let (&unused, usage) = Elements(value).expect_tag(BIT_STRING)?.split_first()?;
    if u32::from(unused) > usage.last().map_or(0, |last| last.trailing_zeros().min(7)) {
        return None;
    }
    let [first, second] = [0, 1].map(|index| usage.get(index).copied().unwrap_or(0));
    Some((first != 0 || second >= 0x80) && first & SIGNS_CERTIFICATES == 0)
}

/// The content is unused, but Go refuses a certificate in which it is malformed.
fn check_issuer_information(value: &[u8]) -> Option<()> {
    let mut entries = Elements(Elements(value).expect_tag(SEQUENCE)?);
    while !entries.is_at_end() {
        let mut entry = Elements(entries.expect_tag(SEQUENCE)?);
        entry.oid()?;
        entry.optional(URI)?;
    }
    Some(())
}

/// As [`check_issuer_information`], for the locations of revocation lists.
fn check_distribution_points(value: &[u8]) -> Option<()> {
    let mut points = Elements(Elements(value).expect_tag(SEQUENCE)?);
    while !points.is_at_end() {
        if let Some(point) = Elements(points.expect_tag(SEQUENCE)?).optional(DISTRIBUTION_POINT)? {
            let mut names = Elements(Elements(point).expect_tag(FULL_NAME)?);
            while names.optional(URI)?.is_some() {}
        }
    }
    Some(())
}

/// The purposes that an extended key usage lists; none for any.
#[allow(clippy::option_option, reason = "the outer one tells whether it could be read")]
fn purposes(value: &[u8]) -> Option<Option<Vec<Purpose>>> {
    let mut usages = Elements(Elements(value).expect_tag(SEQUENCE)?);
    let mut purposes = Vec::new();
    let mut is_any = usages.is_at_end();
    while !usages.is_at_end() {
        match usages.oid()? {
            ANY_PURPOSE => is_any = true,
            SERVER_AUTHENTICATION => purposes.push(Purpose::Server),
            CLIENT_AUTHENTICATION => purposes.push(Purpose::Client),
            _ => {}
        }
    }
    Some((!is_any).then_some(purposes))
}

fn boolean(content: &[u8]) -> Option<bool> {
    match content {
        [0] => Some(false),
        [0xff] => Some(true),
        _ => None,
    }
}

/// The digits of a number that is not negative, without leading zeros.
pub(super) fn natural(content: &[u8]) -> Option<&[u8]> {
    match content {
        [0] => Some(&[]),
        [0, digits @ ..] => Some(digits).filter(|digits| digits[0] >= 0x80),
        [1..0x80, ..] => Some(content),
        _ => None,
    }
}

/// A number that is not negative and has at most 63 bits.
pub(super) fn small_number(content: &[u8]) -> Option<u64> {
    let digits = natural(content).filter(|_| content.len() <= 8)?;
    Some(digits.iter().fold(0, |number, digit| number << 8 | u64::from(*digit)))
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use rcgen::{
        CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, SerialNumber, date_time_ymd,
    };

    use super::*;

    fn params() -> CertificateParams {
        let names = ["localhost", "*.example.com", "10.1.2.3", "fd00::1"];
        let mut params = CertificateParams::new(names.map(str::to_owned)).unwrap();
        params.distinguished_name.push(DnType::OrganizationName, "etcd");
        params.distinguished_name.push(DnType::CommonName, "root");
        params.serial_number = Some(SerialNumber::from(vec![0x12, 0x34]));
        params.not_before = date_time_ymd(1970, 1, 2);
        params.not_after = date_time_ymd(2096, 3, 1);
        params
    }

    #[test]
    fn fields_of_a_certificate() {
        let certificate = params().self_signed(&KeyPair::generate().unwrap()).unwrap();
        let read = Certificate::read(certificate.der()).unwrap();
        assert_eq!(read.serial, [0x12, 0x34]);
        assert_eq!(read.names.common_name, "root");
        assert_eq!(read.names.dns_names, ["localhost", "*.example.com"]);
        let ips: Vec<IpAddr> = vec!["10.1.2.3".parse().unwrap(), "fd00::1".parse().unwrap()];
        assert_eq!(read.names.ip_addresses, ips);
        assert_eq!(read.valid, 86_400..=3_981_398_400);
        for cut in 0..certificate.der().len() {
            assert_eq!(Certificate::read(&certificate.der()[..cut]), None, "{cut} bytes");
        }
    }

    #[test]
    fn a_certificate_may_have_no_names() {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        assert_eq!(Certificate::read(certificate.der()).unwrap().names, Names::default());
    }

    #[test]
    fn purposes_are_any_unless_some_are_named() {
        use ExtendedKeyUsagePurpose::{Any, ClientAuth, CodeSigning, ServerAuth};
        let is_for = |usages: &[ExtendedKeyUsagePurpose]| {
            let mut params = params();
            params.extended_key_usages = usages.to_vec();
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            let read = Certificate::read(certificate.der()).unwrap();
            [read.is_for(Purpose::Server), read.is_for(Purpose::Client)]
        };
        assert_eq!(is_for(&[]), [true, true]);
        assert_eq!(is_for(&[ServerAuth]), [true, false]);
        assert_eq!(is_for(&[CodeSigning, ClientAuth]), [false, true]);
        assert_eq!(is_for(&[CodeSigning]), [false, false]);
        assert_eq!(is_for(&[CodeSigning, Any]), [true, true]);
    }

    #[test]
    fn extensions_with_a_wrong_length_are_not_ignored() {
        let mut der = params().self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec();
        let body = Elements(Elements(&der).only(SEQUENCE).unwrap()).expect_tag(SEQUENCE).unwrap();
        let (_, extensions) = Elements(body).last().unwrap();
        let start = der.windows(extensions.len()).position(|bytes| bytes == extensions).unwrap();
        der[start - 1] += 1;
        assert_eq!(Certificate::read(&der), None);
    }

    #[test]
    fn malformed_extensions_are_refused() {
        let extensions: [(u8, &[u8]); 9] = [
            (BASIC_CONSTRAINTS, b"\x30\x06\x01\x01\xff\x02\x02\x00"),
            (POLICY_CONSTRAINTS, b"\x30\x03\x80\x02\x00"),
            (ISSUER_KEY_ID, b"\x30\x02\x80\x01"),
            (KEY_USAGE, b"\x03\x02\x03\x04"),
            (EXTENDED_KEY_USAGE, b"\x30\x05\x06\x03\x2a\x80\x01"),
            (POLICIES, b"\x30\x05\x30\x03\x06\x01\x81"),
            (REVOCATION_LISTS, b"\x30\x06\x30\x04\xa0\x02\xa1\x00"),
            (ALTERNATIVE_NAMES, b"\x30\x03\x86\x01:"),
            (ALTERNATIVE_NAMES, b"\x30\x02\x1f\x00"),
        ];
        for (number, value) in extensions {
            assert_eq!(Extensions::default().add(number, value, false), None, "{value:?}");
        }
        assert_eq!(check_issuer_information(b"\x30\x02\x30\x00"), None);
    }

    #[test]
    fn undefined_usages_and_negative_counts_restrict_nothing() {
        let mut extensions = Extensions::default();
        extensions.add(KEY_USAGE, b"\x03\x03\x06\x00\x40", false).unwrap();
        assert!(!extensions.may_not_sign);
        extensions.add(INHIBIT_ANY_POLICY, b"\x02\x01\xff", false).unwrap();
    }
}
