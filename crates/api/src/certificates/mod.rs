//! X.509 certificates: reading them, and which of them are trusted.
//!
//! The client library and the member judge by the same rules, which are those of Go: [`Authorities::verify`] looks for a
//! chain (`chain.rs`). [`ServerVerifier`] is for servers that are dialled; how a member verifies its clients stands in the
//! crate `net`. All use the cryptography of [`provider()`]. The only IO here is reading certificate files,
//! so that the client library stays light.

mod algorithms;
mod authorities;
mod certificate;
mod chain;
mod constraints;
mod der;
mod files;
mod go_errors;
mod identity;
mod issuer;
mod names;
mod p521;
#[doc(hidden)]
pub mod pem;
mod policies;
mod provider;
mod refusal;
mod revocation;
mod rsa_fallback;
mod server;
pub mod signature;
mod time;
mod uri;

pub use authorities::Authorities;
pub use certificate::{Certificate, PublicKey, Purpose};
#[doc(hidden)]
pub use files::read_file;
#[doc(hidden)]
pub use go_errors::{handshake_error, is_not_tls, load_error, other_host};
pub use identity::certified_key;
pub use names::Names;
pub use provider::provider;
#[doc(hidden)]
pub use refusal::{is_other_host, is_unknown_authority};
pub use revocation::revoked_serials;
pub use server::ServerVerifier;
