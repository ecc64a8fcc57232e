//! Errors of files, sockets and handshakes in Go's words: operators search the log for them.

use std::io;

use retcd_api::certificates::handshake_error;
use retcd_go_format::os_error;
use tokio_rustls::rustls::Error;

/// The text of an error that a handshake has ended with.
pub(super) fn handshake(error: &io::Error) -> String {
    if let Some(error) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        return handshake_error(error);
    }
    io(error)
}

/// The text of an error of a file or a socket.
pub(super) fn io(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
        io::ErrorKind::TimedOut => "i/o timeout".to_owned(),
        _ => os_error(error),
    }
}

#[cfg(test)]
mod tests {
    use tokio_rustls::rustls::{AlertDescription, CertificateError, InvalidMessage};

    use super::*;

    #[test]
    fn errors_have_gos_words() {
        let of = |error: Error| handshake(&io::Error::new(io::ErrorKind::InvalidData, error));
        for (error, words) in [
            (
                Error::InvalidCertificate(CertificateError::UnknownIssuer),
                "tls: failed to verify certificate: x509: certificate signed by unknown authority",
            ),
            (Error::NoCertificatesPresented, "tls: client didn't provide a certificate"),
            (
                Error::AlertReceived(AlertDescription::BadCertificate),
                "remote error: tls: bad certificate",
            ),
            (
                Error::InvalidMessage(InvalidMessage::InvalidContentType),
                "tls: first record does not look like a TLS handshake",
            ),
        ] {
            assert_eq!(of(error), words);
        }
        assert_eq!(handshake(&io::ErrorKind::UnexpectedEof.into()), "EOF");
    }
}
