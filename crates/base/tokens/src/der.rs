//! Reads public keys from DER structures.
//!
//! | usual PEM label | DER contents |
//! |---|---|
//! | `PUBLIC KEY` | sequence { algorithm, bit string }: the [bit string](public_key) |
//! | `CERTIFICATE` | contains the same structure: see [`certified_key`] |
//! | `RSA PUBLIC KEY` | sequence { modulus, exponent }: the [whole](rsa_public_key) |

use retcd_api::certificates::der::{BIT_STRING, Elements, INTEGER, SEQUENCE, bits};

/// The version of a certificate.
const FIELD_0: u8 = 0xa0;

/// The key in a `PUBLIC KEY`.
pub(super) fn public_key(der: &[u8]) -> Option<&[u8]> {
    let mut key = Elements(Elements(der).expect_tag(SEQUENCE)?);
    key.expect_tag(SEQUENCE)?;
    bits(key.expect_tag(BIT_STRING)?)
}

/// The public key in a `CERTIFICATE`.
pub(super) fn certified_key(der: &[u8]) -> Option<&[u8]> {
    let mut certificate = Elements(Elements(der).expect_tag(SEQUENCE)?);
    let mut body = Elements(certificate.expect_tag(SEQUENCE)?);
    body.skip_tag(FIELD_0);
    body.expect_tag(INTEGER)?;
    // Signature algorithm, issuer, validity, subject.
    for _ in 0..4 {
        body.expect_tag(SEQUENCE)?;
    }
    let mut key = Elements(body.expect_tag(SEQUENCE)?);
    key.expect_tag(SEQUENCE)?;
    bits(key.expect_tag(BIT_STRING)?)
}

/// The key in an `RSA PUBLIC KEY`.
pub(super) fn rsa_public_key(der: &[u8]) -> Option<&[u8]> {
    let tags = Elements(Elements(der).expect_tag(SEQUENCE)?).map(|(tag, _)| tag);
    tags.eq([INTEGER, INTEGER]).then_some(der)
}
