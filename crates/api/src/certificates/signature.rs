//! Signatures of certificates and of handshakes.

use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer};
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved};

use crate::certificates::Certificate;
use crate::certificates::certificate::{PublicKey, Signature};
use crate::certificates::refusal::Refusal;

impl Certificate {
    /// Checks that the other one may sign certificates and has signed this one.
    pub(super) fn check_signed_by(
        &self,
        signer: &Certificate,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<(), Refusal> {
        if !self.signature.is_by(&signer.key, algorithms) {
            return Err(match self.refused_signature(algorithms) {
                Some(algorithm) => Refusal::Algorithm(self.names.common_name.clone(), algorithm),
                None => Refusal::of_key(signer).unwrap_or(Refusal::UnknownAuthority),
            });
        }
        let extensions = &signer.extensions;
        let is_authority = match extensions.authority {
            Some(authority) => authority.is_authority,
            // Older versions have nothing that could say so.
            None => signer.version < 3,
        };
        if is_authority && !extensions.may_not_sign {
            Ok(())
        } else {
            Err(Refusal::IssuerMayNotSign(signer.names.common_name.clone()))
        }
    }
}

impl Signature {
    /// Whether it was made with the key that belongs to this one.
    pub(super) fn is_by(&self, key: &PublicKey, algorithms: &WebPkiSupportedAlgorithms) -> bool {
        algorithms.all.iter().any(|algorithm| {
            algorithm.signature_alg_id().as_ref() == self.algorithm
                && algorithm.public_key_alg_id().as_ref() == key.algorithm
                && algorithm.verify_signature(&key.bits, &self.message, &self.value).is_ok()
        })
    }
}

/// Whether the other side has the key of its certificate, by TLS 1.2.
pub fn verify_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let key = usable_key(certificate)?;
    let (_, offered) = algorithms
        .mapping
        .iter()
        .find(|(scheme, _)| *scheme == signed.scheme)
        .ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    let is_valid = offered.iter().any(|algorithm| {
        algorithm.public_key_alg_id().as_ref() == key.algorithm
            && algorithm.verify_signature(&key.bits, message, signed.signature()).is_ok()
    });
    if is_valid {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

/// The same by TLS 1.3.
pub fn verify_tls13(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let key = usable_key(certificate)?;
    let info = SubjectPublicKeyInfoDer::from(key.info);
    verify_tls13_signature_with_raw_key(message, &info, signed, algorithms)
}

/// The key of a certificate, unless its type or size is refused.
pub(super) fn usable_key(certificate: &CertificateDer<'_>) -> Result<PublicKey, Refusal> {
    let certificate = Refusal::read(certificate)?;
    Refusal::of_key(&certificate).map_or(Ok(certificate.key), Err)
}
