//! Tests of the PEM forms that Go accepts.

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
        (block("RSA PRIVATE KEY", "", b"\x30\x06\x02\x01\x01\x02\x01\x0f"), KeyError::ManyPrimes),
    ] {
        assert_eq!(private_key(text.as_bytes()).err(), Some(error));
    }
}
