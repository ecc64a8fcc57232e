//! Key files: the keys under a prefix as JSON lines, for `kv export` and `kv import`.
//!
//! ```text
//! {"prefix":"app/","cluster":"cdf818194e3a8c32","revision":8411}
//! {"key":"app/a","value":"1"}
//! {"key":"app/b","value_base64":"AP8="}
//! {"key":"app/web/1","value":"10.0.1.1:80","lease":"694d7a1c22e0f305","ttl":9}
//! {"count":3}
//! ```
//!
//! The header and the count together state that the file has every key under the prefix. The
//! count comes last, so a file that was cut is recognized. IDs are hexadecimal strings, because
//! many JSON tools round large numbers.

mod read;
mod write;

#[cfg(test)]
mod tests;

use bytes::Bytes;

pub use self::read::{Error, Origin, read};
pub use self::write::{Encoder, push_field};

/// The first line of an export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    pub prefix: Bytes,
    /// A snapshot does not record its cluster.
    pub cluster: Option<u64>,
    pub revision: i64,
}

impl Header {
    /// The error for a source without keys, which is usually a mistyped prefix.
    pub fn no_keys(&self) -> String {
        let prefix = String::from_utf8_lossy(&self.prefix);
        format!("there are no keys under '{}' at revision {}", prefix.escape_debug(), self.revision)
    }
}

/// A key with its value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Record {
    pub key: Bytes,
    pub value: Bytes,
    /// 0 for none.
    pub lease: i64,
    /// The seconds that the lease had left; 0 if it had ended, or if that is unknown.
    pub ttl: i64,
}

/// Whether a key is in the queue of a lock or an election: its last segment is the ID of its lease.
///
/// Read-write locks and double barriers need several keys per lease. The last segment of these is
/// `RANDOM-LEASE` in the Rust client, and the time in nanoseconds in Go's.
pub fn is_queued(key: &[u8], lease: i64) -> bool {
    const NANOSECOND_DIGITS: usize = 19;
    let mut segments = key.rsplit(|&byte| byte == b'/');
    let (Some(last), Some(parent), true) = (segments.next(), segments.next(), lease != 0) else {
        return false;
    };
    let id = lease_text(lease);
    let is_time = last.len() == NANOSECOND_DIGITS && last.iter().all(u8::is_ascii_digit);
    last == id.as_bytes()
        || matches!(parent, b"read" | b"write" | b"waiters")
            && (is_time || last.ends_with(format!("-{id}").as_bytes()))
}

/// A lease ID as Go writes it into a key, and as `lease revoke` reads it.
pub fn lease_text(lease: i64) -> String {
    format!("{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs())
}
