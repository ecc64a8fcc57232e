//! Algorithm identifiers and public keys, as Go's parser checks them.

use std::ops::RangeInclusive;

use aws_lc_rs::signature::{self, ParsedPublicKey};
use tokio_rustls::rustls::crypto::WebPkiSupportedAlgorithms;
use tokio_rustls::rustls::pki_types::alg_id;

use crate::certificates::Certificate;
use crate::certificates::certificate::{natural, small_number};
use crate::certificates::der::{Elements, INTEGER, OID, SEQUENCE, element};

const NULL: (u8, &[u8]) = (0x05, &[]);
/// 1.2.840.113549.1.1.1
const RSA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01";
/// 1.2.840.10045.2.1
const ELLIPTIC_CURVE: &[u8] = b"\x2a\x86\x48\xce\x3d\x02\x01";
/// 1.3.132.0.33
const P224: &[u8] = b"\x2b\x81\x04\x00\x21";
/// 1.3.101.112
const ED25519: &[u8] = b"\x2b\x65\x70";

/// The key sizes that are accepted. Go before 1.24 has no lower limit.
const RSA_BITS: RangeInclusive<usize> = 1024..=8192;
/// Refused signature algorithms, with their names in Go. Go before 1.18 accepts those with SHA-1.
const INSECURE: [(&[u8], &str); 6] = [
    (b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x02", "MD2-RSA"),
    (b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x04", "MD5-RSA"),
    (b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x05", "SHA1-RSA"),
    (b"\x2b\x0e\x03\x02\x1d", "SHA1-RSA"),
    (b"\x2a\x86\x48\xce\x3d\x04\x01", "ECDSA-SHA1"),
    (b"\x2a\x86\x48\xce\x38\x04\x03", "DSA-SHA1"),
];

#[doc(hidden)]
impl Certificate {
    /// Describes the algorithm of its signature, if that is refused whoever the issuer is.
    pub fn refused_signature(&self, algorithms: &WebPkiSupportedAlgorithms) -> Option<String> {
        let algorithm = &self.signature.algorithm;
        if algorithms.all.iter().any(|known| known.signature_alg_id().as_ref() == algorithm) {
            return None;
        }
        let oid = Identifier::read(algorithm)?.oid;
        Some(match INSECURE.iter().find(|(known, _)| *known == oid) {
            Some((_, name)) => format!("insecure algorithm {name}"),
            None => "unsupported algorithm (use SHA-256, SHA-384 or SHA-512 with RSA or ECDSA, or \
                     Ed25519; RSA-PSS needs a salt as long as the hash)"
                .to_owned(),
        })
    }

    /// Describes its key, if no signature of such a key is accepted.
    pub fn refused_key(&self) -> Option<String> {
        let Identifier { oid, parameters } = Identifier::read(&self.key.algorithm)?;
        match oid {
            RSA => {
                let mut numbers = Elements(Elements(&self.key.bits).expect_tag(SEQUENCE)?);
                let modulus = natural(numbers.expect_tag(INTEGER)?)?;
                let bits = 8 * modulus.len() - modulus.first()?.leading_zeros() as usize;
                let (min, max) = (RSA_BITS.start(), RSA_BITS.end());
                (!RSA_BITS.contains(&bits))
                    .then(|| format!("an RSA key of {bits} bits, outside of {min} to {max}"))
            }
            ELLIPTIC_CURVE if parameters == Some((OID, P224)) => {
                Some("a key on the unsupported curve P-224".to_owned())
            }
            ELLIPTIC_CURVE | ED25519 => None,
            _ => Some("a key of another type than RSA, ECDSA or Ed25519".to_owned()),
        }
    }

    /// Whether its issuer has its own name, as a root CA does.
    pub fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }
}

struct Identifier<'a> {
    oid: &'a [u8],
    parameters: Option<(u8, &'a [u8])>,
}

impl<'a> Identifier<'a> {
    fn read(algorithm: &'a [u8]) -> Option<Self> {
        let mut parts = Elements(algorithm);
        let oid = parts.oid()?;
        let parameters = if parts.is_at_end() { None } else { Some(parts.next()?) };
        Some(Self { oid, parameters })
    }
}

/// The identifier of a signature algorithm in the one encoding that rustls knows. Issuers differ in
/// whether they write NULL parameters. `None` if it is malformed.
pub(super) fn canonical_signature_algorithm(algorithm: &[u8]) -> Option<Vec<u8>> {
    let oid = element(OID, Identifier::read(algorithm)?.oid);
    let without_parameters = [
        alg_id::ECDSA_SHA256,
        alg_id::ECDSA_SHA384,
        alg_id::ECDSA_SHA512,
        alg_id::RSA_PKCS1_SHA256,
        alg_id::RSA_PKCS1_SHA384,
        alg_id::RSA_PKCS1_SHA512,
    ];
    let known =
        without_parameters.into_iter().find(|known| known.starts_with(&oid)).or_else(|| {
            let pss = [alg_id::RSA_PSS_SHA256, alg_id::RSA_PSS_SHA384, alg_id::RSA_PSS_SHA512];
            pss.into_iter().find(|known| without_nulls(known) == algorithm)
        });
    Some(known.as_deref().unwrap_or(algorithm).to_vec())
}

fn without_nulls(der: &[u8]) -> Vec<u8> {
    const CONSTRUCTED: u8 = 0x20;
    let rewrite = |(tag, content)| match tag & CONSTRUCTED {
        0 => element(tag, content),
        _ => element(tag, &without_nulls(content)),
    };
    Elements(der).filter(|element| *element != NULL).flat_map(rewrite).collect()
}

/// Whether a key is well-formed. A key of an unknown type is, but verifies no signature.
pub(super) fn is_valid_key(algorithm: &[u8], key: &[u8]) -> bool {
    let Some(Identifier { oid, parameters }) = Identifier::read(algorithm) else { return false };
    match oid {
        RSA => parameters == Some(NULL) && is_rsa_key(key).unwrap_or(false),
        // TLS cannot use this curve, but a CA file may contain it.
        ELLIPTIC_CURVE if parameters == Some((OID, P224)) => true,
        ELLIPTIC_CURVE => is_curve_point(algorithm, key),
        ED25519 => parameters.is_none() && key.len() == signature::ED25519_PUBLIC_KEY_LEN,
        _ => true,
    }
}

fn is_rsa_key(key: &[u8]) -> Option<bool> {
    let mut numbers = Elements(Elements(key).expect_tag(SEQUENCE)?);
    let modulus = natural(numbers.expect_tag(INTEGER)?)?;
    Some(!modulus.is_empty() && small_number(numbers.expect_tag(INTEGER)?)? > 0)
}

fn is_curve_point(algorithm: &[u8], key: &[u8]) -> bool {
    const UNCOMPRESSED: u8 = 4;
    let curves = [
        (alg_id::ECDSA_P256, &signature::ECDSA_P256_SHA256_ASN1),
        (alg_id::ECDSA_P384, &signature::ECDSA_P384_SHA384_ASN1),
        (alg_id::ECDSA_P521, &signature::ECDSA_P521_SHA512_ASN1),
    ];
    key.first() == Some(&UNCOMPRESSED)
        && curves
            .into_iter()
            .any(|(id, curve)| id.as_ref() == algorithm && ParsedPublicKey::new(curve, key).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_parameters_of_a_signature_are_optional() {
        for known in [alg_id::RSA_PKCS1_SHA256, alg_id::RSA_PSS_SHA512] {
            let short = without_nulls(&known);
            assert!(short.len() < known.len());
            assert_eq!(canonical_signature_algorithm(&short).unwrap(), known.as_ref());
        }
        let long = [alg_id::ECDSA_SHA256.as_ref(), &[5, 0]].concat();
        assert_eq!(canonical_signature_algorithm(&long).unwrap(), alg_id::ECDSA_SHA256.as_ref());
    }

    #[test]
    fn malformed_keys_are_refused() {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let point = pair.public_key_raw();
        assert!(is_valid_key(&alg_id::ECDSA_P256, point));
        let compressed = [&[2 + point[64] % 2], &point[1..33]].concat();
        assert!(!is_valid_key(&alg_id::ECDSA_P256, &compressed));
        assert!(!is_valid_key(&alg_id::ECDSA_P256, &[4; 65]));
        assert!(!is_valid_key(&alg_id::ED25519, point));
        assert!(!is_valid_key(&alg_id::RSA_ENCRYPTION, point));
    }
}
