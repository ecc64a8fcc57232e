//! [`ScratchFile`]: an append-only temporary file with random reads.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::envelope::OVERHEAD_BYTES;
use super::{KeyId, Keys, Opener, Sealer};

/// The content of one envelope: a page of a database.
const BLOCK_BYTES: usize = 4096;
const STORED_BYTES: usize = BLOCK_BYTES + OVERHEAD_BYTES;

/// A temporary file whose encryption key, if any, exists only in memory, so that a file left by a crash cannot be decrypted.
#[derive(Debug)]
pub struct ScratchFile {
    file: File,
    encryption: Option<(Keys, Sealer)>,
    /// The plaintext length of the data written to the file.
    written: u64,
    /// The last, partial block, which is not written yet.
    rest: Vec<u8>,
}

impl ScratchFile {
    /// `file` must be empty, and open for reading and writing. If `keys` has a current key, the file is encrypted with a random one.
    pub fn new(file: File, keys: &Keys) -> Self {
        let own = (keys.current() != KeyId::NONE).then(Keys::random);
        let encryption = own.and_then(|own| Sealer::current(&own).map(|sealer| (own, sealer)));
        ScratchFile { file, encryption, written: 0, rest: Vec::new() }
    }

    /// # Errors
    /// I/O.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some((_, sealer)) = &mut self.encryption else {
            self.file.write_all_at(bytes, self.written)?;
            self.written += bytes.len() as u64;
            return Ok(());
        };
        self.rest.extend_from_slice(bytes);
        let first = self.written / BLOCK_BYTES as u64;
        let (blocks, _) = self.rest.as_chunks::<BLOCK_BYTES>();
        let mut stored = Vec::with_capacity(blocks.len() * STORED_BYTES);
        for (block, number) in blocks.iter().zip(first..) {
            sealer.seal(&number.to_be_bytes(), block, &mut stored);
        }
        self.file.write_all_at(&stored, first * STORED_BYTES as u64)?;
        let sealed = blocks.len() * BLOCK_BYTES;
        self.rest.drain(..sealed);
        self.written += sealed as u64;
        Ok(())
    }

    /// The length of the content.
    pub fn bytes(&self) -> u64 {
        self.written + self.rest.len() as u64
    }

    /// # Errors
    /// The range exceeds the content; the file was altered; I/O.
    pub fn read_exact_at(&self, mut out: &mut [u8], mut offset: u64) -> io::Result<()> {
        let Some((keys, _)) = &self.encryption else { return self.file.read_exact_at(out, offset) };
        if offset.saturating_add(out.len() as u64) > self.bytes() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (mut opener, mut stored, mut opened) =
            (Opener::default(), [0; STORED_BYTES], Vec::new());
        while !out.is_empty() {
            let number = offset / BLOCK_BYTES as u64;
            let block = if offset < self.written {
                self.file.read_exact_at(&mut stored, number * STORED_BYTES as u64)?;
                let result = opener.open(keys, &number.to_be_bytes(), &stored, &mut opened);
                result.map_err(|_| io::ErrorKind::InvalidData)?;
                &opened
            } else {
                &self.rest
            };
            let part = &block[usize::try_from(offset % BLOCK_BYTES as u64).unwrap_or(0)..];
            let len = part.len().min(out.len());
            out[..len].copy_from_slice(&part[..len]);
            (out, offset) = (&mut out[len..], offset + len as u64);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_part_is_read_back_and_only_a_plain_file_shows_it() {
        let content: Vec<u8> =
            (0..2000).flat_map(|number| format!("secret{number}").into_bytes()).collect();
        for keys in [Keys::default(), Keys::random()] {
            let named = tempfile::NamedTempFile::new().unwrap();
            let mut file = ScratchFile::new(named.reopen().unwrap(), &keys);
            content.chunks(3000).for_each(|piece| file.append(piece).unwrap());
            assert_eq!(file.bytes(), content.len() as u64);
            for (offset, len) in [(0, content.len()), (4096, 4096), (4000, 9000), (17_000, 10)] {
                let mut part = vec![0; len];
                file.read_exact_at(&mut part, offset as u64).unwrap();
                assert_eq!(part, content[offset..offset + len]);
            }
            assert!(file.read_exact_at(&mut [0; 2], file.bytes() - 1).is_err());
            let shows = std::fs::read(named.path()).unwrap().windows(6).any(|at| at == b"secret");
            assert_eq!(shows, keys.current() == KeyId::NONE);
        }
    }
}
