//! Tests of the PEM forms that Go accepts.

use tokio_rustls::rustls::SignatureScheme;

use super::*;
use crate::certificates::{certified_key, provider};

const CERTIFICATE: &str = include_str!("../test_files/p521.pem");
const KEY: &str = include_str!("../test_files/p521.key");

fn block(label: &str, headers: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{headers}{}\n-----END {label}-----\n", BASE64.encode(der))
}

/// A key as it is, and for PKCS #8 also the key inside.
fn encodings(pem: &str) -> Vec<Vec<u8>> {
    let der = private_key(pem.as_bytes()).unwrap().secret_der().to_vec();
    let third = Elements(Elements(&der).expect_tag(SEQUENCE).unwrap()).nth(2);
    let inner = third.filter(|(tag, _)| *tag == OCTET_STRING).map(|(_, inner)| inner.to_vec());
    [der].into_iter().chain(inner).collect()
}

#[test]
fn a_key_loads_under_any_label() {
    let small =
        (include_str!("../test_files/rsa1024.pem"), include_str!("../test_files/rsa1024.key"));
    for (certificate, key) in [(CERTIFICATE, KEY), small] {
        for der in encodings(key) {
            for kind in ["", "ENCRYPTED ", "RSA ", "EC ", "ECDSA "] {
                let text = block(&format!("{kind}PRIVATE KEY"), "", &der);
                let key = private_key(text.as_bytes()).unwrap();
                certified_key(certificates(certificate.as_bytes()), key, &provider()).unwrap();
            }
        }
    }
}

/// Loads a key, and returns true if its signature is valid.
fn signs(der: &[u8], scheme: SignatureScheme) -> bool {
    let key = private_key(block("PRIVATE KEY", "", der).as_bytes()).unwrap();
    let Ok(key) = provider().key_provider.load_private_key(key) else { return false };
    let signature = key.choose_scheme(&[scheme]).unwrap().sign(b"message").unwrap();
    let info = key.public_key().unwrap();
    let (_, public) = Elements(Elements(&info).expect_tag(SEQUENCE).unwrap()).nth(1).unwrap();
    let mapping = provider().signature_verification_algorithms.mapping;
    let (_, algorithms) = mapping.iter().find(|(known, _)| *known == scheme).unwrap();
    algorithms[0].verify_signature(&public[1..], b"message", &signature).is_ok()
}

/// The encoded fields of a sequence.
fn fields(der: &[u8]) -> Vec<Vec<u8>> {
    let fields = Elements(Elements(der).expect_tag(SEQUENCE).unwrap());
    fields.map(|(tag, content)| element(tag, content)).collect()
}

#[test]
fn rsa_keys_load_with_three_primes_and_without_optional_parts() {
    let scheme = SignatureScheme::RSA_PSS_SHA512;
    let [wrapped, bare] =
        encodings(include_str!("../test_files/rsa_three_primes.key")).try_into().unwrap();
    assert!(signs(&wrapped, scheme) && signs(&bare, scheme));

    let mut without_null = fields(&wrapped);
    without_null[1] = element(SEQUENCE, &fields(&without_null[1])[0]);
    assert!(signs(&element(SEQUENCE, &without_null.concat()), scheme));

    let mut without_crt = fields(&bare)[..6].to_vec();
    assert!(signs(&element(SEQUENCE, &without_crt.concat()), scheme));
    without_crt[3][100] ^= 2;
    assert!(!signs(&element(SEQUENCE, &without_crt.concat()), scheme), "a wrong exponent");
}

#[test]
fn the_public_key_in_a_pkcs8_key_is_ignored() {
    const ED25519: &[u8] = b"\x06\x03\x2b\x65\x70";
    let fields = [
        element(INTEGER, &[1]),
        element(SEQUENCE, ED25519),
        element(OCTET_STRING, &element(OCTET_STRING, &[7; 32])),
        // Older releases of *ring* write this tag instead of 0x81.
        element(0xa1, &element(0x03, &[0; 33])),
    ];
    assert!(signs(&element(SEQUENCE, &fields.concat()), SignatureScheme::ED25519));
}

#[test]
fn text_headers_and_other_blocks_are_skipped() {
    let der = encodings(KEY).remove(0);
    let text = [
        "Bag Attributes\n    name: \u{e9}\n-----BEGIN CERTIFICATE-----\n?\n-----END CERTIFICATE-----\n",
        &block("EC PARAMETERS", "", b"\x06\x05\x2b\x81\x04\x00\x23"),
        &CERTIFICATE.replace("CERTIFICATE", "X509 CERTIFICATE"),
        &block("PRIVATE KEY", "Comment: renewed\n\n", &[&der[..], b"\0"].concat()),
    ];
    let text = text.concat().replace('\n', " \r\n");
    assert_eq!(private_key(text.trim_end().as_bytes()).unwrap().secret_der(), der);
    assert_eq!(certificates(text.as_bytes()), certificates(CERTIFICATE.as_bytes()));
    assert!(!is_truncated(text.as_bytes()) && is_truncated(&CERTIFICATE.as_bytes()[..100]));
}

#[test]
fn an_unusable_key_file_is_explained() {
    for (text, error) in [
        ("text".to_owned(), KeyError::NoBlock),
        (CERTIFICATE.to_owned(), KeyError::NoKey),
        (block("ENCRYPTED PRIVATE KEY", "", b"secret"), KeyError::Encrypted),
        (block("RSA PRIVATE KEY", "Proc-Type: 4,ENCRYPTED\n\n", b"secret"), KeyError::Encrypted),
        (block("OPENSSH PRIVATE KEY", "", b"secret"), KeyError::Encoding),
    ] {
        assert_eq!(private_key(text.as_bytes()).err(), Some(error));
    }
}
