//! Encryption at rest: AES-256-GCM for each entry of the log and of the database.
//!
//! ```text
//! envelope   key id: 4 | salt: 12 | count: 4 | ciphertext | tag: 16
//! ```
//!
//! An operator's key never encrypts data itself. Each [`Sealer`] draws a random salt, derives its own key from both, and counts its
//! envelopes: the count is the nonce. No counter is stored, so neither a crash nor a copy of the disk can repeat a nonce. The tag
//! also covers the data's location (`place`, the associated data), so an envelope cannot be moved elsewhere.
//!
//! Checksums are computed over envelopes. So damage is found without a key, and a wrong key is never taken for damage.

mod envelope;
mod keys;
mod scratch;
mod source;

pub(crate) use envelope::OVERHEAD_BYTES;
pub use envelope::{OpenError, Opener, Sealer};
pub use keys::{KEY_BYTES, KeyId, KeyList, Keys, MissingKey};
pub use scratch::ScratchFile;
pub use source::{Source, SourceError, parse_keys};
