//! Authentication of users: auth tokens (`--auth-token`), password hashes, and the [file](auth_file) that declares users.
//!
//! | token | stored |
//! |---|---|
//! | simple | on every member, by the log entry of the login: see the state machine's `auth` |
//! | signed (JWT) | nowhere: the token contains the user, and its signature is verified |

pub mod auth_file;
mod auth_token;
mod jwt;
mod password_hasher;

use aws_lc_rs::rand::{SecureRandom, SystemRandom};

pub use self::auth_token::AuthToken;
pub use self::jwt::{Error, Signer};
pub use self::password_hasher::PasswordHasher;

/// The kind of auth tokens, with the keys of signed ones.
pub enum Tokens {
    /// There are no tokens: clients authenticate with certificates only.
    None,
    Simple,
    Signed(Box<Signer>),
}

impl Tokens {
    /// Reads the keys of signed tokens.
    pub fn load(auth_token: &AuthToken) -> Result<Self, Error> {
        match auth_token {
            AuthToken::None => Ok(Tokens::None),
            AuthToken::Simple => {
                tracing::warn!("simple token is not cryptographically signed");
                Ok(Tokens::Simple)
            }
            AuthToken::Signed(options) => Ok(Tokens::Signed(Box::new(Signer::load(options)?))),
        }
    }
}

const LETTERS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
const TOKEN_LETTERS: usize = 16;

/// An ID that cannot be guessed.
pub fn random_id() -> u64 {
    let mut bytes = [0; 8];
    SystemRandom::new().fill(&mut bytes).expect("the system has random numbers");
    u64::from_le_bytes(bytes)
}

/// The random part of a simple token.
pub fn random_letters() -> String {
    let random = SystemRandom::new();
    let mut letters = String::with_capacity(TOKEN_LETTERS);
    let mut bytes = [0; 2 * TOKEN_LETTERS];
    while letters.len() < TOKEN_LETTERS {
        random.fill(&mut bytes).expect("the system has random numbers");
        // Bytes from the last multiple of the number of letters on would make some letters more likely than others.
        let unbiased = bytes
            .iter()
            .map(|byte| usize::from(*byte))
            .filter(|number| *number < 4 * LETTERS.len());
        let missing = TOKEN_LETTERS - letters.len();
        letters.extend(
            unbiased.take(missing).map(|number| char::from(LETTERS[number % LETTERS.len()])),
        );
    }
    letters
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use rcgen::{
        CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384,
        PKCS_ECDSA_P521_SHA512, PKCS_ED25519,
    };

    use super::*;

    /// Key pairs in files: private keys as `NAME.key`, public keys as `NAME.pub` and in certificates as `NAME.crt`.
    pub(super) struct TestKeys(tempfile::TempDir);

    impl TestKeys {
        pub(super) fn new() -> Self {
            let keys = TestKeys(tempfile::tempdir().unwrap());
            keys.add("p256", &KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap());
            keys.add("p384", &KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384).unwrap());
            keys.add("p521", &KeyPair::generate_for(&PKCS_ECDSA_P521_SHA512).unwrap());
            keys.add("ed25519", &KeyPair::generate_for(&PKCS_ED25519).unwrap());
            keys.add("other", &KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap());
            // rcgen cannot generate RSA keys.
            keys.add("rsa", &KeyPair::from_pem(include_str!("test_keys/rsa.pem")).unwrap());
            keys
        }

        fn add(&self, name: &str, pair: &KeyPair) {
            std::fs::write(self.path(name, "key"), pair.serialize_pem()).unwrap();
            std::fs::write(self.path(name, "pub"), pair.public_key_pem()).unwrap();
            let certificate = CertificateParams::default().self_signed(pair).unwrap();
            std::fs::write(self.path(name, "crt"), certificate.pem()).unwrap();
        }

        pub(super) fn path(&self, name: &str, kind: &str) -> PathBuf {
            self.0.path().join(format!("{name}.{kind}"))
        }
    }

    #[test]
    fn random_letters_differ() {
        let (one, other) = (random_letters(), random_letters());
        assert!(one.len() == TOKEN_LETTERS && one.bytes().all(|byte| LETTERS.contains(&byte)));
        assert_ne!(one, other);
    }
}
