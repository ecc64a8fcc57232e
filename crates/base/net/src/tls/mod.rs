//! TLS: encryption of connections, and authentication of both sides by certificates.
//!
//! [`Settings`] hold the flags for client URLs or for peer URLs. An [`Acceptor`] encrypts accepted connections by them, a
//! [`Connector`] dialled ones; both turn a plain [`Stream`](crate::Stream) into an encrypted one. The rules are etcd's:
//!
//! - Certificate, key and revocation list are read for every new connection and parsed when they have changed, so that
//!   they can be renewed while the member runs. What cannot be read refuses that connection and no other.
//! - So is the file of authorities. While it cannot be read, those that it had before stay trusted.
//! - Client certificates are required, and verified, as soon as authorities are given.
//! - A revocation list counts by serial numbers alone, whoever has signed it. Unlike in etcd, it
//!   also applies to dialled connections, and ends open ones.
//! - On URLs for members, a certificate that names hosts must name the one that the connection comes from.
//! - With allowed names, one of them must stand in the other side's certificate, on both sides.
//!
//! Sessions are not resumed: every connection presents its certificate. A handshake may take [`HANDSHAKE_LIMIT`] and
//! runs in its connection's own task, in turns with the others. Errors have Go's words, as etcd's
//! users know them, and are for the caller to log.

mod acceptor;
mod alerts;
mod connector;
mod go_errors;
mod identity;
mod in_use;
mod peer_address;
mod revocation;
mod self_signed;
mod settings;
mod trusted;
mod turns;
mod verify;

use std::path::PathBuf;
use std::time::Duration;

use retcd_go_format::quote::quote_list;

pub use acceptor::{Acceptor, Reason, Rejected};
pub use alerts::Records;
pub use connector::Connector;
pub use identity::names;
pub use in_use::{CertificateFile, CertificatesInUse};
pub use retcd_api::certificates::Names;
pub use revocation::check_revocation_list;
pub use self_signed::{Error as SelfSignedError, SelfSigned, create_self_signed};
pub use settings::{ProtocolError, Settings, Version, VersionError, check_protocol};

/// How long a handshake may take, as in etcd.
pub const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);

/// Why TLS cannot be used with these settings.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("open {}: {}", path.display(), go_errors::io(source))]
    Open { path: PathBuf, source: std::io::Error },
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]")]
    HalfIdentity { key: String, cert: String },
    #[error(
        "ClientKeyFile and ClientCertFile must both be present or both absent: key: {key}, cert: {cert}]"
    )]
    HalfClientIdentity { key: String, cert: String },
    #[error(
        "AllowedCNs and AllowedHostnames are mutually exclusive (cns={}, hostnames={})",
        quote_list(cns),
        quote_list(hostnames)
    )]
    AllowedTwice { cns: Vec<String>, hostnames: Vec<String> },
    #[error("tls: failed to find any PEM data in {0} input")]
    NoPem(&'static str),
    #[error("tls: failed to parse {what} in {}: {reason}", path.display())]
    Unreadable { what: &'static str, path: PathBuf, reason: String },
    #[error("tls: private key does not match public key")]
    Mismatch,
    #[error("no certificate in {}", .0.display())]
    NoAuthority(PathBuf),
    #[error("tls: {0}")]
    Unusable(String),
    #[error("{} is not a certificate revocation list", .0.display())]
    NoRevocationList(PathBuf),
    #[error("transport: certificate serial {0} revoked")]
    Revoked(String),
}

impl Error {
    /// Whether a file is not there.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Open { source, .. } if source.kind() == std::io::ErrorKind::NotFound)
    }
}

/// Puts an error of an encrypted connection, such as an alert of the other side, into Go's words.
pub(crate) fn go_error(error: std::io::Error) -> std::io::Error {
    match error.get_ref() {
        Some(inner) if inner.is::<tokio_rustls::rustls::Error>() => {
            std::io::Error::new(error.kind(), go_errors::handshake(&error))
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests;
