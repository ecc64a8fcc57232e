//! One's own certificate with its key.

use std::sync::Arc;

use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{Error, InconsistentKeys};

use crate::certificates::signature::usable_key;

/// One's own certificates, the first of which belongs to the key.
///
/// # Errors
/// It does not, or the key cannot be used.
pub fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<Arc<CertifiedKey>, Error> {
    let own = chain.first().ok_or(Error::NoCertificatesPresented)?;
    let certified = usable_key(own)?;
    let key = provider.key_provider.load_private_key(key)?;
    if key.public_key().is_some_and(|public| public.as_ref() != certified.info) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}
