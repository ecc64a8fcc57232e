//! SHA-256 digest at the end of a saved snapshot.
//!
//! `etcdctl snapshot save` writes the database file and after it the SHA-256 of its bytes. Database files are multiples
//! of 512 bytes, so the additional 32 bytes show that there is a digest. The server computes it, so it also covers the
//! transfer.
//!
//! As in etcd's `etcdutl/snapshot/v3_snapshot.go`.

use std::io::{self, Read};
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256};

/// Bytes of the digest.
pub const TRAILER_BYTES: u64 = 32;
/// Every page size is a multiple of this.
const SECTOR_BYTES: u64 = 512;
const BUFFER_BYTES: usize = 128 << 10;

/// Why the digest of a file is not valid.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("snapshot file: {0}")]
    Io(#[from] io::Error),

    #[error("snapshot file has no hash: {size_bytes} bytes are not a database and 32 bytes")]
    Missing { size_bytes: u64 },

    #[error("snapshot file: expected sha256 {}, got {}", hex(expected), hex(found))]
    Mismatch { expected: [u8; 32], found: [u8; 32] },
}

/// Whether a file of that size ends with a digest.
pub const fn is_present(size_bytes: u64) -> bool {
    size_bytes % SECTOR_BYTES == TRAILER_BYTES
}

/// Reads a saved snapshot once and compares it with the digest at its end. Returns the size of the database before it.
/// `on_read` gets the number of bytes that were read so far.
///
/// # Errors
/// [`Error::Missing`] by size, as [`is_present`]; [`Error::Mismatch`]; I/O.
pub fn verify(path: &Path, on_read: &mut dyn FnMut(u64)) -> Result<u64, Error> {
    let mut file = std::fs::File::open(path)?;
    let size_bytes = file.metadata()?.len();
    if !is_present(size_bytes) {
        return Err(Error::Missing { size_bytes });
    }
    let database_bytes = size_bytes - TRAILER_BYTES;
    let found = digest_of(&mut file, database_bytes, on_read)?;
    let mut expected = [0; 32];
    file.read_exact(&mut expected)?;
    if expected != found {
        return Err(Error::Mismatch { expected, found });
    }
    Ok(database_bytes)
}

fn digest_of(file: &mut impl Read, len: u64, on_read: &mut dyn FnMut(u64)) -> io::Result<[u8; 32]> {
    let mut hash = Context::new(&SHA256);
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut left = len;
    while left > 0 {
        let part = buffer.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        file.read_exact(&mut buffer[..part])?;
        hash.update(&buffer[..part]);
        left -= part as u64;
        on_read(len - left);
    }
    Ok(hash.finish().as_ref().try_into().expect("a SHA-256 digest has 32 bytes"))
}

fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write as _;
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("a string takes everything");
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved(content: &[u8]) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        let digest = aws_lc_rs::digest::digest(&SHA256, content);
        std::fs::write(file.path(), [content, digest.as_ref()].concat()).unwrap();
        file
    }

    #[test]
    fn a_trailer_covers_every_byte() {
        let content: Vec<u8> = (0..=250).cycle().take(BUFFER_BYTES + 1024).collect();
        let file = saved(&content);
        assert_eq!(verify(file.path(), &mut drop).unwrap(), content.len() as u64);

        let whole = std::fs::read(file.path()).unwrap();
        for at in [0, 1000, content.len() - 1, content.len(), whole.len() - 1] {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            std::fs::write(file.path(), damaged).unwrap();
            let error = verify(file.path(), &mut drop).unwrap_err();
            assert!(matches!(error, Error::Mismatch { .. }), "{error}");
        }
    }

    #[test]
    fn the_digest_is_the_known_one() {
        let file = saved(b"");
        let error = {
            let mut bytes = std::fs::read(file.path()).unwrap();
            bytes[31] = 0;
            std::fs::write(file.path(), bytes).unwrap();
            verify(file.path(), &mut drop).unwrap_err().to_string()
        };
        let empty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        assert!(error.ends_with(&format!("got {empty}")), "{error}");
    }

    #[test]
    fn a_file_without_a_trailer_is_recognised_by_its_size() {
        for size in [0, 31, 512, 4096, 4097] {
            let file = tempfile::NamedTempFile::new().unwrap();
            file.as_file().set_len(size).unwrap();
            let error = verify(file.path(), &mut drop).unwrap_err();
            assert!(matches!(error, Error::Missing { size_bytes } if size_bytes == size));
        }
    }
}
