//! The cryptography of TLS: that of aws-lc-rs, plus more RSA keys and key exchange over P-521.

use std::sync::{Arc, LazyLock};

use tokio_rustls::rustls::Error;
use tokio_rustls::rustls::crypto::{
    CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms, aws_lc_rs,
};
use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm, alg_id,
};
use tokio_rustls::rustls::sign::SigningKey;

use crate::certificates::p521::P521;
use crate::certificates::rsa_fallback::{self, PrivateKey, Scheme};

/// What rustls is to encrypt, sign and verify with.
pub fn provider() -> CryptoProvider {
    static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(algorithms);
    let mut provider = aws_lc_rs::default_provider();
    provider.kx_groups.push(&P521);
    provider.signature_verification_algorithms = *ALGORITHMS;
    provider.key_provider = &Keys;
    provider
}

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// Those of aws-lc, in which RSA takes smaller keys, too. Made once and never freed: rustls wants them to be static.
fn algorithms() -> WebPkiSupportedAlgorithms {
    let theirs = aws_lc_rs::default_provider().signature_verification_algorithms;
    let with_small_keys = |large: &Algorithm| -> Algorithm {
        let scheme = Scheme::of_algorithm(large.signature_alg_id().as_ref());
        match scheme.filter(|_| large.public_key_alg_id() == alg_id::RSA_ENCRYPTION) {
            Some(scheme) => Box::leak(Box::new(AnyRsa { large: *large, scheme })),
            None => *large,
        }
    };
    let all = |algorithms: &[Algorithm]| -> &'static [Algorithm] {
        algorithms.iter().map(with_small_keys).collect::<Vec<_>>().leak()
    };
    let mapping = theirs.mapping.iter().map(|(scheme, algorithms)| (*scheme, all(algorithms)));
    WebPkiSupportedAlgorithms { all: all(theirs.all), mapping: mapping.collect::<Vec<_>>().leak() }
}

/// RSA signatures of keys of any size.
#[derive(Debug)]
struct AnyRsa {
    large: Algorithm,
    scheme: Scheme,
}

impl SignatureVerificationAlgorithm for AnyRsa {
    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.large.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.large.signature_alg_id()
    }

    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        self.large.verify_signature(public_key, message, signature).or_else(|invalid| {
            let is_valid = rsa_fallback::verify(self.scheme, public_key, message, signature);
            if is_valid { Ok(()) } else { Err(invalid) }
        })
    }
}

#[derive(Debug)]
struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        let loaded = aws_lc_rs::default_provider().key_provider.load_private_key(key.clone_key());
        loaded.or_else(|error| Ok(Arc::new(PrivateKey::read(&key).ok_or(error)?)))
    }
}
