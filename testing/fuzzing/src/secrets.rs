//! Keys, encrypted data and signed tokens. Nothing that was altered may be accepted.

use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use retcd_storage::encryption::{Keys, Opener, Sealer, parse_keys};
use retcd_tokens::{AuthToken, Signer};

use crate::{SEPARATOR, long_parts, scratch_file};

const SECRET: &[u8] = b"secret";
const HEADER: &[u8] = br#"{"alg":"HS256","typ":"JWT"}"#;
const CLAIMS: &[u8] = br#"{"username":"u","revision":3,"nbf":1e1,"exp":2000.5}"#;
const PEM_LABELS: [&str; 4] = ["PRIVATE KEY", "PUBLIC KEY", "CERTIFICATE", "EC PRIVATE KEY"];

/// A key file, and the bits to flip in an envelope that is cut to their length.
pub(crate) fn encryption(input: &[u8]) -> bool {
    let mut parts = long_parts(input);
    let (file, flips) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let (_dir, path) = scratch_file(file);
    let _ = retcd_backup::Keys::read(&path);
    let Some(keys) = parse_keys(file).as_ref().map(Keys::new) else { return false };
    let Some(mut sealer) = Sealer::current(&keys) else { return true };
    let (mut opener, mut envelope) = (Opener::default(), Vec::new());
    sealer.seal(b"place", b"data", &mut envelope);
    let mut open = |place: &[u8], envelope: &[u8]| {
        let _ = (Opener::key_of(envelope), Opener::excludes_plain(envelope));
        let mut content = Vec::new();
        opener.open(&keys, place, envelope, &mut content).ok().map(|()| content)
    };
    assert_eq!(open(b"place", &envelope), Some(b"data".to_vec()));
    assert_eq!(open(flips, &envelope).is_some(), flips == b"place");
    let altered: Vec<u8> = flips.iter().zip(envelope.iter().cycle()).map(|(a, b)| a ^ b).collect();
    assert_eq!(open(b"place", &altered).is_some(), altered == envelope);
    true
}

pub(crate) fn encryption_examples() -> Vec<Vec<u8>> {
    let lines = format!("{}\n{}\n", "1f".repeat(32), STANDARD.encode([2; 32]));
    [lines.into_bytes(), (100..132).collect()]
        .map(|file| [file, vec![0; 40]].join(&SEPARATOR))
        .to_vec()
}

/// After the number of a PEM label, a key. Otherwise a token, or the header and the claims of a
/// token that is then signed.
pub(crate) fn jwt(input: &[u8]) -> bool {
    static SIGNER: LazyLock<Signer> =
        LazyLock::new(|| signer("HS256", "priv-key", SECRET).expect("the secret is valid"));
    if let Some((label, der)) = input.split_first()
        && let Some(label) = PEM_LABELS.get(usize::from(*label))
    {
        let pem =
            format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der));
        let option = if label.contains("PRIVATE") { "priv-key" } else { "pub-key" };
        return signer("ES256", option, pem.as_bytes()).is_some();
    }
    let verify = |token: &str| SIGNER.verify(token, UNIX_EPOCH + Duration::from_secs(1000));
    let mut parts = long_parts(input);
    let (Some(header), Some(claims)) = (parts.next(), parts.next()) else {
        let text = String::from_utf8_lossy(input);
        let _ = AuthToken::parse(&text);
        let is_accepted = verify(&text).is_some();
        let is_signed =
            text.rsplit_once('.').is_some_and(|(message, _)| signed(message, SECRET) == text);
        assert!(is_signed || !is_accepted, "a forged token: {text}");
        return is_accepted;
    };
    let message = message(header, claims);
    let user = verify(&signed(&message, SECRET));
    assert_eq!(verify(&signed(&message, SECRET)), user, "the cache differs");
    for forged in [signed(&message, b""), format!("{message}."), message] {
        assert_eq!(verify(&forged), None, "{forged}");
    }
    user.is_some()
}

fn signer(method: &str, option: &str, key: &[u8]) -> Option<Signer> {
    let (_dir, path) = scratch_file(key);
    let flag = format!("jwt,sign-method={method},{option}={}", path.display());
    let Ok(AuthToken::Signed(options)) = AuthToken::parse(&flag) else { return None };
    Signer::load(&options).ok()
}

fn message(header: &[u8], claims: &[u8]) -> String {
    [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".")
}

fn signed(message: &str, secret: &[u8]) -> String {
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), message.as_bytes());
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
}

pub(crate) fn jwt_examples() -> Vec<Vec<u8>> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a known curve");
    let certificate = rcgen::CertificateParams::default().self_signed(&key).expect("a valid key");
    vec![
        signed(&message(HEADER, CLAIMS), SECRET).into_bytes(),
        [HEADER, CLAIMS].join(&SEPARATOR),
        [vec![0], key.serialize_der()].concat(),
        [vec![1], rcgen::PublicKeyData::subject_public_key_info(&key)].concat(),
        [vec![2], certificate.der().to_vec()].concat(),
    ]
}
