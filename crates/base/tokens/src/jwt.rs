//! Signed auth tokens: JSON Web Tokens.
//!
//! A token has three parts in base64, separated by dots: a header with the signing method, claims (user, auth revision,
//! expiry), and the signature of both. Anyone with the private key can create tokens, also outside of the cluster. A
//! member with the public key alone only verifies them.

use std::collections::HashMap;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use aws_lc_rs::{error::KeyRejected, hmac};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use parking_lot::RwLock;
use retcd_api::certificates::{Certificate, PublicKey, load_error, pem, provider};
use retcd_api::error::RpcError;
use serde_json::{Value, json};
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, alg_id};
use tokio_rustls::rustls::{SignatureScheme, sign};

/// The most verified tokens that are remembered, and the longest. A full cache is emptied.
const VERIFIED_TOKENS_MAX: usize = 4096;
const VERIFIED_BYTES_MAX: usize = 2048;

/// Why the keys cannot be used, or a token cannot be signed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("auth: invalid auth options")]
    Options,
    #[error("auth: invalid auth signature method")]
    Method,
    #[error("auth: missing key data")]
    NoKey,
    #[error("auth: public and private keys don't match")]
    KeysDiffer,
    #[error("{}: {source}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{}: no key that can be used: {reason}", path.display())]
    Key { path: PathBuf, reason: String },
    #[error("{}", RpcError::VerifyOnlyKey)]
    VerifyOnly,
    #[error("a token could not be signed")]
    Sign,
}

/// The options after `jwt` in `--auth-token`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    pub method: Method,
    pub public_key: Option<PathBuf>,
    pub private_key: Option<PathBuf>,
    /// Lifetime of a token.
    pub ttl: Duration,
}

/// A signing method of JWT.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    Hs256,
    Hs384,
    Hs512,
    Rs256,
    Rs384,
    Rs512,
    Ps256,
    Ps384,
    Ps512,
    Es256,
    Es384,
    Es512,
    EdDsa,
}

impl Method {
    const ALL: [Method; 13] = [
        Method::Hs256,
        Method::Hs384,
        Method::Hs512,
        Method::Rs256,
        Method::Rs384,
        Method::Rs512,
        Method::Ps256,
        Method::Ps384,
        Method::Ps512,
        Method::Es256,
        Method::Es384,
        Method::Es512,
        Method::EdDsa,
    ];

    fn name(self) -> &'static str {
        match self {
            Method::Hs256 => "HS256",
            Method::Hs384 => "HS384",
            Method::Hs512 => "HS512",
            Method::Rs256 => "RS256",
            Method::Rs384 => "RS384",
            Method::Rs512 => "RS512",
            Method::Ps256 => "PS256",
            Method::Ps384 => "PS384",
            Method::Ps512 => "PS512",
            Method::Es256 => "ES256",
            Method::Es384 => "ES384",
            Method::Es512 => "ES512",
            Method::EdDsa => "EdDSA",
        }
    }

    /// The method with this name.
    pub fn parse(name: &str) -> Option<Self> {
        Method::ALL.into_iter().find(|method| method.name() == name)
    }
}

/// Signs and verifies tokens.
pub struct Signer {
    method: Method,
    ttl: Duration,
    key: Key,
    random: SystemRandom,
    /// Clients send one token with many calls, and a signature costs more than a get.
    verified: RwLock<HashMap<Box<str>, Claims>>,
}

/// The content of a token. The times are seconds since 1970, and optional.
struct Claims {
    user: String,
    revision: u64,
    not_before: Option<f64>,
    expires: Option<f64>,
}

enum Key {
    Secret(hmac::Key),
    Pair { family: Family, public: Vec<u8>, private: Option<PrivateKey> },
}

enum PrivateKey {
    /// With the public key.
    Rsa(Box<dyn sign::Signer>, Vec<u8>),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signer").field("method", &self.method).finish_non_exhaustive()
    }
}

impl Signer {
    /// Reads the keys.
    pub fn load(options: &Options) -> Result<Self, Error> {
        let key = match hmac_algorithm(options.method) {
            Some(algorithm) => {
                let path = options.private_key.as_ref().ok_or(Error::NoKey)?;
                let secret = read(path)?;
                // Everybody knows the empty secret, and could sign a token for root.
                if secret.trim_ascii().is_empty() {
                    return Err(Error::NoKey);
                }
                Key::Secret(hmac::Key::new(algorithm, &secret))
            }
            None => key_pair(options)?,
        };
        let Options { method, ttl, .. } = *options;
        Ok(Signer { method, ttl, key, random: SystemRandom::new(), verified: RwLock::default() })
    }

    /// Creates a token for a user at an auth revision.
    pub fn sign(&self, user: &str, revision: u64) -> Result<String, Error> {
        let header = json!({ "alg": self.method.name(), "typ": "JWT" });
        let end = SystemTime::now() + self.ttl;
        let exp = end.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let claims = json!({ "username": user, "revision": revision, "exp": exp });
        let mut token = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
        let signature = self.signature(token.as_bytes())?;
        token.push('.');
        BASE64.encode_string(signature, &mut token);
        Ok(token)
    }

    fn signature(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let pair = match &self.key {
            Key::Secret(key) => return Ok(hmac::sign(key, message).as_ref().to_vec()),
            Key::Pair { private, .. } => private.as_ref().ok_or(Error::VerifyOnly)?,
        };
        match pair {
            PrivateKey::Rsa(signer, _) => signer.sign(message).map_err(|_| Error::Sign),
            PrivateKey::Ecdsa(pair) => {
                let signature = pair.sign(&self.random, message).map_err(|_| Error::Sign)?;
                Ok(signature.as_ref().to_vec())
            }
            PrivateKey::Ed25519(pair) => Ok(pair.sign(message).as_ref().to_vec()),
        }
    }

    /// The user and the auth revision of a token; `None` if its signature is invalid or it has expired.
    pub fn verify(&self, token: &str, now: SystemTime) -> Option<(String, u64)> {
        if let Some(claims) = self.verified.read().get(token) {
            return claims.user_at(now);
        }
        let claims = self.signed_claims(token)?;
        let user = claims.user_at(now)?;
        if token.len() <= VERIFIED_BYTES_MAX {
            let mut verified = self.verified.write();
            if verified.len() >= VERIFIED_TOKENS_MAX {
                verified.clear();
            }
            verified.insert(token.into(), claims);
        }
        Some(user)
    }

    fn signed_claims(&self, token: &str) -> Option<Claims> {
        let (message, signature) = token.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        let parse = |part: &str| serde_json::from_slice::<Value>(&BASE64.decode(part).ok()?).ok();
        // A token must not choose the method: an attacker could pick a weaker one.
        if parse(header)?.get("alg")? != self.method.name() {
            return None;
        }
        let signature = BASE64.decode(signature).ok()?;
        match &self.key {
            Key::Secret(key) => hmac::verify(key, message.as_bytes(), &signature).ok()?,
            Key::Pair { family, public, .. } => {
                family.verify(public, message.as_bytes(), &signature)?;
            }
        }
        let claims = parse(claims)?;
        let user = claims.get("username")?.as_str()?.to_owned();
        let revision = claims.get("revision")?;
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "JSON may write an integer as 3.0 or 3e0; other numbers do not match the current revision"
        )]
        let revision =
            revision.as_u64().or_else(|| revision.as_f64().map(|number| number as u64))?;
        let time = |name| claims.get(name).map_or(Some(None), |time| time.as_f64().map(Some));
        Some(Claims { user, revision, not_before: time("nbf")?, expires: time("exp")? })
    }
}

impl Claims {
    /// The user and the auth revision, if the token is valid at this time.
    fn user_at(&self, now: SystemTime) -> Option<(String, u64)> {
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        let is_valid = self.not_before.is_none_or(|begin| begin <= now)
            && self.expires.is_none_or(|end| now < end);
        is_valid.then(|| (self.user.clone(), self.revision))
    }
}

/// The algorithm of a method with a shared secret; `None` for methods with a key pair.
fn hmac_algorithm(method: Method) -> Option<hmac::Algorithm> {
    match method {
        Method::Hs256 => Some(hmac::HMAC_SHA256),
        Method::Hs384 => Some(hmac::HMAC_SHA384),
        Method::Hs512 => Some(hmac::HMAC_SHA512),
        Method::Rs256
        | Method::Rs384
        | Method::Rs512
        | Method::Ps256
        | Method::Ps384
        | Method::Ps512
        | Method::Es256
        | Method::Es384
        | Method::Es512
        | Method::EdDsa => None,
    }
}

/// Reads the keys of a method with a key pair. The private key is optional, the public key may be derived from it.
fn key_pair(options: &Options) -> Result<Key, Error> {
    use signature as s;
    let rsa = |scheme| (Family::Rsa(scheme), alg_id::RSA_ENCRYPTION);
    let (family, algorithm) = match options.method {
        Method::Rs256 => rsa(SignatureScheme::RSA_PKCS1_SHA256),
        Method::Rs384 => rsa(SignatureScheme::RSA_PKCS1_SHA384),
        Method::Rs512 => rsa(SignatureScheme::RSA_PKCS1_SHA512),
        Method::Ps256 => rsa(SignatureScheme::RSA_PSS_SHA256),
        Method::Ps384 => rsa(SignatureScheme::RSA_PSS_SHA384),
        Method::Ps512 => rsa(SignatureScheme::RSA_PSS_SHA512),
        Method::Es256 => (
            Family::Ecdsa(&s::ECDSA_P256_SHA256_FIXED_SIGNING, &s::ECDSA_P256_SHA256_FIXED),
            alg_id::ECDSA_P256,
        ),
        Method::Es384 => (
            Family::Ecdsa(&s::ECDSA_P384_SHA384_FIXED_SIGNING, &s::ECDSA_P384_SHA384_FIXED),
            alg_id::ECDSA_P384,
        ),
        Method::Es512 => (
            Family::Ecdsa(&s::ECDSA_P521_SHA512_FIXED_SIGNING, &s::ECDSA_P521_SHA512_FIXED),
            alg_id::ECDSA_P521,
        ),
        Method::EdDsa | Method::Hs256 | Method::Hs384 | Method::Hs512 => {
            (Family::Ed25519, alg_id::ED25519)
        }
    };
    let private = |path| family.private(&read(path)?).map_err(|reason| unusable(path, &reason));
    let private = options.private_key.as_deref().map(private).transpose()?;
    let public = |path| {
        let key = public_key(&read(path)?).ok_or_else(|| unusable(path, "no public key"))?;
        (key.algorithm == *algorithm)
            .then_some(key.bits)
            .ok_or_else(|| unusable(path, "its type does not fit the sign method"))
    };
    let public = options.public_key.as_deref().map(public).transpose()?;
    let of_private = private.as_ref().map(PrivateKey::public);
    let public = match (public, of_private) {
        (None, None) => return Err(Error::NoKey),
        (Some(public), Some(own)) if public != own => return Err(Error::KeysDiffer),
        (Some(bytes), _) | (None, Some(bytes)) => bytes,
    };
    Ok(Key::Pair { family, public, private })
}

fn unusable(path: &Path, reason: &str) -> Error {
    Error::Key { path: path.to_owned(), reason: reason.to_owned() }
}

/// The type of a key pair, with the algorithms of its method.
enum Family {
    /// Uses the cryptography of TLS, which has keys below 2048 bits.
    Rsa(SignatureScheme),
    Ecdsa(
        &'static signature::EcdsaSigningAlgorithm,
        &'static signature::EcdsaVerificationAlgorithm,
    ),
    Ed25519,
}

impl Family {
    /// Returns `None` unless the signature is valid.
    fn verify(&self, key: &[u8], message: &[u8], signed: &[u8]) -> Option<()> {
        let algorithm: &dyn signature::VerificationAlgorithm = match self {
            Family::Rsa(scheme) => {
                let mapping = provider().signature_verification_algorithms.mapping;
                let (_, algorithms) = mapping.iter().find(|(known, _)| known == scheme)?;
                return algorithms.first()?.verify_signature(key, message, signed).ok();
            }
            Family::Ecdsa(_, algorithm) => *algorithm,
            Family::Ed25519 => &signature::ED25519,
        };
        UnparsedPublicKey::new(algorithm, key).verify(message, signed).ok()
    }

    /// Parses a private key file. As in Go's JWT library, the PEM label does not count.
    fn private(&self, text: &[u8]) -> Result<PrivateKey, String> {
        let key = pem::blocks(text).iter().find_map(pem::Block::private_key);
        let key = key.map_or_else(|| pem::private_key(text), Ok).map_err(|it| it.to_string())?;
        let rejected = |error: KeyRejected| format!("it does not fit the sign method: {error}");
        match self {
            Family::Rsa(scheme) => rsa_key(key, *scheme),
            Family::Ecdsa(algorithm, _) => {
                let pair = EcdsaKeyPair::from_private_key_der(algorithm, key.secret_der());
                pair.map(PrivateKey::Ecdsa).map_err(rejected)
            }
            Family::Ed25519 => {
                let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(key.secret_der());
                pair.map(PrivateKey::Ed25519).map_err(rejected)
            }
        }
    }
}

fn rsa_key(key: PrivateKeyDer<'static>, scheme: SignatureScheme) -> Result<PrivateKey, String> {
    let key = provider()
        .key_provider
        .load_private_key(key)
        .map_err(|error| format!("{}; an RSA key needs at least 1024 bits", load_error(&error)))?;
    let public = key.public_key().and_then(|info| PublicKey::from_der(&info));
    let pair = key.choose_scheme(&[scheme]).zip(public);
    let (signer, public) = pair.ok_or("its type or size does not fit the sign method")?;
    Ok(PrivateKey::Rsa(signer, public.bits))
}

impl PrivateKey {
    fn public(&self) -> Vec<u8> {
        match self {
            PrivateKey::Rsa(_, public) => public.clone(),
            PrivateKey::Ecdsa(pair) => pair.public_key().as_ref().to_vec(),
            PrivateKey::Ed25519(pair) => pair.public_key().as_ref().to_vec(),
        }
    }
}

/// Parses a public key file, which may have a certificate. The PEM label does not count.
fn public_key(text: &[u8]) -> Option<PublicKey> {
    pem::blocks(text).iter().find_map(|pem::Block { der, .. }| {
        let certified = || Some(Certificate::read(der)?.key);
        PublicKey::from_der(der).or_else(certified).or_else(|| PublicKey::from_pkcs1(der))
    })
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    fs::read(path).map_err(|source| Error::Read { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::TestKeys;

    fn signer(
        method: &str,
        public: Option<&Path>,
        private: Option<&Path>,
    ) -> Result<Signer, Error> {
        Signer::load(&Options {
            method: Method::parse(method).unwrap(),
            public_key: public.map(Path::to_owned),
            private_key: private.map(Path::to_owned),
            ttl: Duration::from_secs(300),
        })
    }

    #[test]
    fn a_token_is_verified_with_the_public_key_alone() {
        let keys = TestKeys::new();
        for (method, name) in [
            ("ES256", "p256"),
            ("ES384", "p384"),
            ("ES512", "p521"),
            ("EdDSA", "ed25519"),
            ("RS256", "rsa"),
            ("PS512", "rsa"),
        ] {
            let (public, private) = (keys.path(name, "pub"), keys.path(name, "key"));
            let both = signer(method, Some(&public), Some(&private)).unwrap();
            let token = both.sign("alice", 7).unwrap();
            let now = SystemTime::now();
            let alice = Some(("alice".into(), 7));
            for verifier in [
                &both,
                &signer(method, Some(&public), None).unwrap(),
                &signer(method, Some(&keys.path(name, "crt")), None).unwrap(),
                &signer(method, None, Some(&private)).unwrap(),
            ] {
                assert_eq!(verifier.verify(&token, now), alice, "{method}");
                assert_eq!(verifier.verify(&token, now + Duration::from_secs(301)), None);
                let mut other = token.clone();
                other.insert(token.rfind('.').unwrap() + 1, 'A');
                assert_eq!(verifier.verify(&other, now), None);
                assert_eq!(verifier.verify("a.b.c", now), None);
                assert_eq!(verifier.verify("abc.7", now), None);
            }
            let verifier = signer(method, Some(&public), None).unwrap();
            assert!(matches!(verifier.sign("alice", 7), Err(Error::VerifyOnly)));
        }
        let (a, b) = (keys.path("p256", "pub"), keys.path("other", "key"));
        assert!(matches!(signer("ES256", Some(&a), Some(&b)), Err(Error::KeysDiffer)));
        assert!(matches!(signer("ES256", None, None), Err(Error::NoKey)));
        assert!(matches!(signer("RS256", None, Some(&b)), Err(Error::Key { .. })));
        assert!(matches!(signer("ES256", None, Some(Path::new("/none"))), Err(Error::Read { .. })));
    }

    #[test]
    fn a_public_key_must_have_the_algorithm_and_curve_of_the_method() {
        let keys = TestKeys::new();
        for (method, name) in
            [("ES256", "p384"), ("ES256", "rsa"), ("RS256", "p256"), ("EdDSA", "p256")]
        {
            let error = signer(method, Some(&keys.path(name, "crt")), None).unwrap_err();
            assert!(error.to_string().ends_with("does not fit the sign method"), "{error}");
        }
    }

    #[test]
    fn an_rsa_public_key_may_be_in_pkcs1() {
        let keys = TestKeys::new();
        let [public, private] = ["pub", "key"].map(|kind| keys.path("rsa", kind));
        assert_eq!(public_key(&read(&private).unwrap()), None);
        let pkcs1 = base64::prelude::BASE64_STANDARD
            .encode(public_key(&read(&public).unwrap()).unwrap().bits);
        let text = format!("-----BEGIN RSA PUBLIC KEY-----\n{pkcs1}\n-----END RSA PUBLIC KEY-----");
        fs::write(&public, text).unwrap();
        signer("RS256", Some(&public), Some(&private)).unwrap();
    }

    #[test]
    fn the_labels_of_key_files_do_not_count() {
        let keys = TestKeys::new();
        for (method, name) in [("ES256", "p256"), ("EdDSA", "ed25519"), ("PS256", "rsa")] {
            let [public, private] = ["pub", "key"].map(|kind| keys.path(name, kind));
            for path in [&public, &private] {
                let text = fs::read_to_string(path).unwrap();
                let text = text.replace("PUBLIC KEY", "KEY").replace("PRIVATE KEY", "KEY");
                fs::write(path, format!("a comment\r\n{text}")).unwrap();
            }
            let signer = signer(method, Some(&public), Some(&private)).unwrap();
            assert!(signer.verify(&signer.sign("u", 1).unwrap(), SystemTime::now()).is_some());
        }
    }

    #[test]
    fn an_empty_file_is_no_secret() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        for known in ["", "\n"] {
            fs::write(&path, known).unwrap();
            assert!(matches!(signer("HS256", None, Some(&path)), Err(Error::NoKey)), "{known:?}");
        }
    }

    #[test]
    fn a_secret_signs_and_verifies() {
        let keys = TestKeys::new();
        let secret = keys.path("p256", "key");
        let signer = |method| signer(method, None, Some(&secret)).unwrap();
        let token = signer("HS256").sign("bob", 3).unwrap();
        let now = SystemTime::now();
        assert_eq!(signer("HS256").verify(&token, now).unwrap().0, "bob");
        assert_eq!(signer("HS512").verify(&token, now), None, "another method");
        assert!(Method::parse("none").is_none());
    }

    #[test]
    fn tokens_with_invalid_claims_are_refused() {
        let keys = TestKeys::new();
        let signer = signer("HS256", None, Some(&keys.path("p256", "key"))).unwrap();
        let verify = |claims: &str| {
            let header = BASE64.encode(r#"{"alg":"HS256"}"#);
            let message = format!("{header}.{}", BASE64.encode(claims));
            let signature = BASE64.encode(signer.signature(message.as_bytes()).unwrap());
            signer.verify(&format!("{message}.{signature}"), UNIX_EPOCH + Duration::from_secs(100))
        };
        let found = Some(("u".into(), 2));
        assert_eq!(verify(r#"{"username":"u","revision":2.0}"#), found);
        assert_eq!(verify(r#"{"username":"u","revision":2,"exp":101,"nbf":100}"#), found);
        for bad in [
            r#"{"username":"u","revision":2,"exp":100}"#,
            r#"{"username":"u","revision":2,"nbf":101}"#,
            r#"{"username":"u","revision":2,"exp":"101"}"#,
            r#"{"username":"u","revision":"2"}"#,
            r#"{"username":7,"revision":2}"#,
            r#"{"revision":2}"#,
            "[]",
        ] {
            assert_eq!(verify(bad), None, "{bad}");
        }
    }
}
