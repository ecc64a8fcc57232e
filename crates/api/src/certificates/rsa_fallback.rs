//! RSA keys that Go accepts and aws-lc-rs refuses.
//!
//! These are keys of 1024 to 2047 bits, which old CAs and clients have, and private keys with more
//! than two primes or without CRT values. aws-lc can use them, so this module calls it directly.

#![allow(unsafe_code, reason = "aws-lc-rs has no safe function for these keys")]

use std::ops::Range;
use std::ptr::NonNull;
use std::sync::Arc;

use aws_lc_rs::digest;
use aws_lc_sys as sys;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use tokio_rustls::rustls::sign::{Signer, SigningKey, public_key_to_spki};
use tokio_rustls::rustls::{Error, SignatureAlgorithm, SignatureScheme};

use crate::certificates::der::{Elements, INTEGER, OCTET_STRING, SEQUENCE};

const PUBLIC_KEY_BITS: Range<u32> = 1024..2048;
const PRIVATE_KEY_BITS: Range<u32> = 1024..u32::MAX;

/// The salt is as long as the hash.
const SALT: i32 = -1;

/// What is signed with: a hash, and how it is padded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Scheme {
    bits: u16,
    is_pss: bool,
}

/// In the order of preference.
const SCHEMES: [(SignatureScheme, Scheme); 6] = [
    (SignatureScheme::RSA_PSS_SHA256, Scheme { bits: 256, is_pss: true }),
    (SignatureScheme::RSA_PSS_SHA384, Scheme { bits: 384, is_pss: true }),
    (SignatureScheme::RSA_PSS_SHA512, Scheme { bits: 512, is_pss: true }),
    (SignatureScheme::RSA_PKCS1_SHA256, Scheme { bits: 256, is_pss: false }),
    (SignatureScheme::RSA_PKCS1_SHA384, Scheme { bits: 384, is_pss: false }),
    (SignatureScheme::RSA_PKCS1_SHA512, Scheme { bits: 512, is_pss: false }),
];

impl Scheme {
    /// None for what is no RSA signature.
    pub(crate) fn of_algorithm(algorithm: &[u8]) -> Option<Self> {
        let with = |bits, is_pss| Some(Self { bits, is_pss });
        match algorithm {
            id if id == alg_id::RSA_PSS_SHA256.as_ref() => with(256, true),
            id if id == alg_id::RSA_PSS_SHA384.as_ref() => with(384, true),
            id if id == alg_id::RSA_PSS_SHA512.as_ref() => with(512, true),
            id if id == alg_id::RSA_PKCS1_SHA256.as_ref() => with(256, false),
            id if id == alg_id::RSA_PKCS1_SHA384.as_ref() => with(384, false),
            id if id == alg_id::RSA_PKCS1_SHA512.as_ref() => with(512, false),
            _ => None,
        }
    }

    fn digest(self, message: &[u8]) -> digest::Digest {
        let algorithm = match self.bits {
            256 => &digest::SHA256,
            384 => &digest::SHA384,
            _ => &digest::SHA512,
        };
        digest::digest(algorithm, message)
    }

    /// The library's number and table for the hash.
    fn hash(self) -> (i32, *const sys::EVP_MD) {
        // SAFETY: they return pointers to constants.
        unsafe {
            match self.bits {
                256 => (sys::NID_sha256, sys::EVP_sha256()),
                384 => (sys::NID_sha384, sys::EVP_sha384()),
                _ => (sys::NID_sha512, sys::EVP_sha512()),
            }
        }
    }
}

/// Whether a small key has signed this. `key` is an `RSAPublicKey` in DER.
pub(crate) fn verify(scheme: Scheme, key: &[u8], message: &[u8], signature: &[u8]) -> bool {
    // SAFETY: the library reads no more than the given length, and returns a key that we own or null.
    let key = unsafe { sys::RSA_public_key_from_bytes(key.as_ptr(), key.len()) };
    let Some(key) = Key::of_size(key, PUBLIC_KEY_BITS) else { return false };
    let (digest, (number, table)) = (scheme.digest(message), scheme.hash());
    let digest = digest.as_ref();
    // SAFETY: the key lives until the end of this function, and the lengths are those of the slices.
    let verified = unsafe {
        if scheme.is_pss {
            sys::RSA_verify_pss_mgf1(
                key.0.as_ptr(),
                digest.as_ptr(),
                digest.len(),
                table,
                table,
                SALT,
                signature.as_ptr(),
                signature.len(),
            )
        } else {
            sys::RSA_verify(
                number,
                digest.as_ptr(),
                digest.len(),
                signature.as_ptr(),
                signature.len(),
                key.0.as_ptr(),
            )
        }
    };
    forget_errors();
    verified == 1
}

/// A key of the library, freed with this value.
struct Key(NonNull<sys::RSA>);

// SAFETY: the library allows several threads to use a key at once, as long as none changes it; none does.
unsafe impl Send for Key {}
// SAFETY: as above.
unsafe impl Sync for Key {}

impl Key {
    /// None for null, and for keys of other sizes.
    fn of_size(key: *mut sys::RSA, bits: Range<u32>) -> Option<Self> {
        let Some(key) = NonNull::new(key).map(Key) else {
            forget_errors();
            return None;
        };
        bits.contains(&key.bits()).then_some(key)
    }

    /// Reads an `RSAPrivateKey` in DER.
    fn private(der: &[u8]) -> Option<Self> {
        // SAFETY: as for a public key.
        let whole = unsafe { sys::RSA_private_key_from_bytes(der.as_ptr(), der.len()) };
        Key::of_size(whole, PRIVATE_KEY_BITS).or_else(|| Key::without_primes(der))
    }

    /// Uses only the modulus and the exponents, which makes signing slower.
    fn without_primes(der: &[u8]) -> Option<Self> {
        let mut fields = Elements(Elements(der).expect_tag(SEQUENCE)?);
        let mut next = || fields.expect_tag(INTEGER);
        let (_version, numbers) = (next()?, [next()?, next()?, next()?]);
        // SAFETY: the lengths are those of the slices. The library copies the numbers, and reports
        // a null one as an error.
        let key = unsafe {
            let numbers =
                numbers.map(|it| sys::BN_bin2bn(it.as_ptr(), it.len(), std::ptr::null_mut()));
            let key = sys::RSA_new_private_key_no_crt(numbers[0], numbers[1], numbers[2]);
            for number in numbers {
                sys::BN_clear_free(number);
            }
            key
        };
        // The library verifies each signature that it makes, so this finds a wrong exponent.
        Key::of_size(key, PRIVATE_KEY_BITS).filter(|key| key.sign(SCHEMES[0].1, b"").is_some())
    }

    fn bits(&self) -> u32 {
        // SAFETY: the key is alive.
        unsafe { sys::RSA_bits(self.0.as_ptr()) }
    }

    /// PSS needs space for the hash, the salt, and two more bytes.
    fn is_large_enough(&self, scheme: Scheme) -> bool {
        !scheme.is_pss || self.bits() > 2 * u32::from(scheme.bits) + 16
    }

    fn sign(&self, scheme: Scheme, message: &[u8]) -> Option<Vec<u8>> {
        let (digest, (number, table)) = (scheme.digest(message), scheme.hash());
        let digest = digest.as_ref();
        // SAFETY: the key is alive.
        let mut signature = vec![0; unsafe { sys::RSA_size(self.0.as_ptr()) } as usize];
        let mut length = signature.len();
        let mut short_length = 0;
        // SAFETY: the library writes at most `RSA_size` bytes, and the other lengths are those of the slices.
        let signed = unsafe {
            if scheme.is_pss {
                sys::RSA_sign_pss_mgf1(
                    self.0.as_ptr(),
                    &raw mut length,
                    signature.as_mut_ptr(),
                    signature.len(),
                    digest.as_ptr(),
                    digest.len(),
                    table,
                    table,
                    SALT,
                )
            } else {
                sys::RSA_sign(
                    number,
                    digest.as_ptr(),
                    digest.len(),
                    signature.as_mut_ptr(),
                    &raw mut short_length,
                    self.0.as_ptr(),
                )
            }
        };
        forget_errors();
        signature.truncate(if scheme.is_pss { length } else { short_length as usize });
        (signed == 1).then_some(signature)
    }

    /// As `RSAPublicKey` in DER.
    fn public(&self) -> Option<Vec<u8>> {
        let (mut bytes, mut length) = (std::ptr::null_mut(), 0);
        // SAFETY: the library allocates the bytes, which are copied and freed here.
        unsafe {
            if sys::RSA_public_key_to_bytes(&raw mut bytes, &raw mut length, self.0.as_ptr()) != 1 {
                return None;
            }
            let copy = std::slice::from_raw_parts(bytes, length).to_vec();
            sys::OPENSSL_free(bytes.cast());
            Some(copy)
        }
    }
}

impl Drop for Key {
    fn drop(&mut self) {
        // SAFETY: this was the only pointer to the key.
        unsafe { sys::RSA_free(self.0.as_ptr()) }
    }
}

/// The library queues errors per thread until they are read.
fn forget_errors() {
    // SAFETY: it touches the thread's own list only.
    unsafe { sys::ERR_clear_error() }
}

/// A private key that signs handshakes and tokens.
pub(crate) struct PrivateKey {
    key: Arc<Key>,
    public: SubjectPublicKeyInfoDer<'static>,
}

impl PrivateKey {
    /// `None` unless this is a valid RSA key.
    pub(crate) fn read(key: &PrivateKeyDer<'_>) -> Option<Self> {
        let der = match key {
            PrivateKeyDer::Pkcs1(key) => key.secret_pkcs1_der(),
            PrivateKeyDer::Pkcs8(key) => {
                let mut fields = Elements(Elements(key.secret_pkcs8_der()).expect_tag(SEQUENCE)?);
                fields.expect_tag(INTEGER)?;
                fields.expect_tag(SEQUENCE)?;
                fields.expect_tag(OCTET_STRING)?
            }
            _ => return None,
        };
        let key = Key::private(der)?;
        let public = public_key_to_spki(&alg_id::RSA_ENCRYPTION, key.public()?);
        Some(Self { key: Arc::new(key), public })
    }
}

/// Without the key.
impl std::fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PrivateKey").finish_non_exhaustive()
    }
}

impl SigningKey for PrivateKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let mut schemes = SCHEMES.into_iter().filter(|(name, _)| offered.contains(name));
        let (name, scheme) = schemes.find(|(_, scheme)| self.key.is_large_enough(*scheme))?;
        Some(Box::new(PreparedKey { key: self.key.clone(), name, scheme }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.public.clone())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

/// A private key with the scheme that the other side wants.
struct PreparedKey {
    key: Arc<Key>,
    name: SignatureScheme,
    scheme: Scheme,
}

/// Without the key.
impl std::fmt::Debug for PreparedKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PreparedKey").field("scheme", &self.name).finish_non_exhaustive()
    }
}

impl Signer for PreparedKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature = self.key.sign(self.scheme, message);
        signature.ok_or_else(|| Error::General("the RSA key could not sign".to_owned()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.name
    }
}

#[cfg(test)]
mod tests {
    use tokio_rustls::rustls::pki_types::pem::PemObject;

    use super::*;

    #[test]
    fn what_a_small_key_signs_is_verified() {
        let pem = include_bytes!("test_files/rsa1024.key");
        let key = PrivateKey::read(&PrivateKeyDer::from_pem_slice(pem).unwrap()).unwrap();
        let public = key.key.public().unwrap();
        for (name, scheme) in SCHEMES.into_iter().filter(|it| key.key.is_large_enough(it.1)) {
            let signature = key.choose_scheme(&[name]).unwrap().sign(b"message").unwrap();
            assert_eq!(signature.len(), 128);
            assert!(verify(scheme, &public, b"message", &signature), "{name:?}");
            assert!(!verify(scheme, &public, b"massage", &signature), "{name:?}");
            assert!(!verify(scheme, &public, b"message", &signature[1..]), "{name:?}");
            assert!(!verify(scheme, b"no key", b"message", &signature), "{name:?}");
        }
        assert!(key.choose_scheme(&[SignatureScheme::RSA_PSS_SHA512]).is_none());
    }

    #[test]
    fn other_keys_are_left_to_others() {
        for pem in
            [&include_bytes!("test_files/authority.key")[..], include_bytes!("test_files/p521.key")]
        {
            let key = PrivateKeyDer::from_pem_slice(pem).unwrap();
            assert!(PrivateKey::read(&key).is_none());
        }
    }
}
