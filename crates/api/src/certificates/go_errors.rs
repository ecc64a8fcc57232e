//! TLS errors in Go's words: operators search the log for them.

use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible,
};

use crate::certificates::{refusal, time};

/// The text of an error that a handshake has ended with.
pub fn handshake_error(error: &Error) -> String {
    let words = match error {
        Error::InvalidCertificate(error) => return certificate(error),
        Error::NoCertificatesPresented => "client didn't provide a certificate",
        Error::AlertReceived(alert) => return format!("remote error: tls: {}", alert_text(*alert)),
        _ if is_not_tls(error) => "first record does not look like a TLS handshake",
        Error::PeerIncompatible(
            PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::Tls13RequiredForQuic
            // TLS 1.2 brought this extension.
            | PeerIncompatible::SignatureAlgorithmsExtensionRequired
            | PeerIncompatible::SupportedVersionsExtensionRequired,
        ) => "client offered only unsupported versions",
        Error::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => {
            "no cipher suite supported by both client and server"
        }
        Error::NoApplicationProtocol => "client requested unsupported application protocols",
        other => return format!("tls: {other}"),
    };
    format!("tls: {words}")
}

/// Whether the other side has sent something else than a TLS record.
pub fn is_not_tls(error: &Error) -> bool {
    matches!(
        error,
        Error::InvalidMessage(
            InvalidMessage::InvalidContentType
                | InvalidMessage::UnknownProtocolVersion
                | InvalidMessage::MessageTooLarge
                | InvalidMessage::InvalidEmptyPayload,
        )
    )
}

/// Why one's own certificate or key, or a CA's certificate, cannot be loaded.
pub fn load_error(error: &Error) -> String {
    match error {
        Error::General(reason) => reason.clone(),
        Error::InconsistentKeys(_) => "private key does not match public key".to_owned(),
        other => {
            let text = handshake_error(other);
            text.split_once("x509: ").map_or(&*text, |(_, words)| words).to_owned()
        }
    }
}

fn certificate(error: &CertificateError) -> String {
    let words = match error {
        CertificateError::UnknownIssuer => "certificate signed by unknown authority".to_owned(),
        CertificateError::ExpiredContext { time, not_after } => {
            out_of_time(*time, "after", *not_after)
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            out_of_time(*time, "before", *not_before)
        }
        CertificateError::BadEncoding => "malformed certificate".to_owned(),
        CertificateError::UnhandledCriticalExtension => "unhandled critical extension".to_owned(),
        // The certificate has no allowed name.
        CertificateError::NotValidForName => {
            return "client certificate authentication failed".to_owned();
        }
        CertificateError::NotValidForNameContext { presented, .. } => {
            return format!("tls: failed to verify certificate: {}", refusal::words(presented));
        }
        CertificateError::Other(other) => other.0.to_string(),
        other => other.to_string(),
    };
    format!("tls: failed to verify certificate: x509: {words}")
}

fn out_of_time(now: UnixTime, side: &str, limit: UnixTime) -> String {
    let [now, limit] =
        [now, limit].map(|time| time::in_words(i64::try_from(time.as_secs()).unwrap_or(i64::MAX)));
    format!("certificate has expired or is not yet valid: current time {now} is {side} {limit}")
}

/// The text for a certificate that names these hosts, or addresses for an address, but not the expected one.
pub fn other_host(expected: &str, presented: &[String]) -> String {
    if !presented.is_empty() {
        let valid = presented.join(", ");
        return format!("x509: certificate is valid for {valid}, not {expected}");
    }
    if expected.parse::<std::net::IpAddr>().is_ok() {
        return format!(
            "x509: cannot validate certificate for {expected} because it doesn't contain any IP SANs"
        );
    }
    format!("x509: certificate is not valid for any names, but wanted to match {expected}")
}

fn alert_text(alert: AlertDescription) -> String {
    let words = match alert {
        AlertDescription::CloseNotify => "close notify",
        AlertDescription::UnexpectedMessage => "unexpected message",
        AlertDescription::BadRecordMac => "bad record MAC",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::IllegalParameter => "illegal parameter",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::DecodeError => "error decoding message",
        AlertDescription::DecryptError => "error decrypting message",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::InsufficientSecurity => "insufficient security level",
        AlertDescription::InternalError => "internal error",
        AlertDescription::UserCanceled => "user canceled",
        AlertDescription::UnrecognisedName => "unrecognized name",
        AlertDescription::CertificateRequired => "certificate required",
        AlertDescription::NoApplicationProtocol => "no application protocol",
        other => return format!("alert({})", u8::from(other)),
    };
    words.to_owned()
}
