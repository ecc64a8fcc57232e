//! A failed connection, in words that say what to change.

use retcd_client::{ConnectFailure, ConnectFailureKind, Error};

const PEER_PORT_HINT: &str =
    "this may be a peer port: --endpoints needs the client port, usually 2379";

/// Why no connection was made, if that is the error.
pub(crate) fn of(error: &Error) -> Option<String> {
    let ConnectFailure { address, kind, reason, .. } = error.connect_failure()?;
    let detail = reason.rsplit_once("x509: ").map_or(reason.as_str(), |(_, detail)| detail);
    let cause = match kind {
        ConnectFailureKind::NobodyListens => {
            format!("nobody listens at {address} ({})", reason.trim_start_matches("connect: "))
        }
        ConnectFailureKind::ServerWantsTls => {
            format!("{address} speaks TLS: use https:// in --endpoints, and --cacert")
        }
        ConnectFailureKind::ServerHasNoTls => {
            format!("{address} does not speak TLS: use http:// in --endpoints")
        }
        ConnectFailureKind::UnknownAuthority => {
            format!("{address} has a {detail}: give that authority with --cacert")
        }
        ConnectFailureKind::WrongName => {
            format!("{address} has a certificate for another name ({detail}): check --endpoints")
        }
        ConnectFailureKind::BadServerCertificate => {
            format!("{address} has a certificate that is not valid ({detail})")
        }
        ConnectFailureKind::NoClientCertificate => {
            format!("{address} wants a client certificate: give --cert and --key")
        }
        ConnectFailureKind::BadClientCertificate => {
            format!("{address} refuses the client certificate ({reason}): check --cert and --key")
        }
        ConnectFailureKind::HandshakeRefused => {
            format!("{address} refuses the handshake ({reason}): it may want --cert and --key")
        }
        ConnectFailureKind::ClosedAfterHandshake => format!(
            "{address} closes the connection after the TLS handshake: its CRL file is unusable, or the client certificate may be revoked"
        ),
        _ => format!("cannot connect to {address} ({reason})"),
    };
    // A peer listener closes the connection of a gRPC client, or answers in HTTP/1. With TLS only the port number tells.
    let is_rejected = kind == ConnectFailureKind::Other
        && (reason == "EOF"
            || ["speaks HTTP/1", "connection reset", "broken pipe"]
                .iter()
                .any(|it| reason.contains(it)));
    if is_rejected || reason.contains("no application protocol") || address.ends_with(":2380") {
        return Some(format!("{cause}; {PEER_PORT_HINT}"));
    }
    Some(cause)
}

/// Why a call to an endpoint has failed.
pub(crate) fn at(endpoint: &str, error: &Error) -> String {
    of(error).unwrap_or_else(|| match error {
        Error::DeadlineExceeded { .. } => format!("{endpoint} does not answer in time"),
        error => format!("{endpoint} fails ({error})"),
    })
}

/// etcd's words for an error, and after them the cause if it is known.
pub(crate) fn after_message(error: &Error) -> String {
    match of(error) {
        Some(cause) => format!("{}: {cause}", error.message()),
        None => error.message().into_owned(),
    }
}
