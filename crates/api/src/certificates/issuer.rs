//! Which certificate has issued another, regardless of validity and trust.

use tokio_rustls::rustls::crypto::WebPkiSupportedAlgorithms;

use crate::certificates::Certificate;

impl Certificate {
    /// Whether `other` names this certificate as its issuer, and has its signature.
    #[doc(hidden)]
    pub fn has_issued(&self, other: &Self, algorithms: &WebPkiSupportedAlgorithms) -> bool {
        other.issuer == self.subject && other.check_signed_by(self, algorithms).is_ok()
    }
}
