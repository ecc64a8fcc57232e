//! Envelopes: [`Sealer`] writes them, [`Opener`] reads them.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::aead::{Aad, LessSafeKey, NONCE_LEN, Nonce};

use super::keys::{Derivation, KEY_BYTES, KeyId, Keys, MissingKey, SALT_BYTES, cipher, derive};

const HEAD_BYTES: usize = 4 + SALT_BYTES + 4;
const TAG_BYTES: usize = 16;
/// How much longer an envelope is than its content.
pub(crate) const OVERHEAD_BYTES: usize = HEAD_BYTES + TAG_BYTES;
/// A new salt is drawn after this many bytes of envelopes: well within AES-GCM's limit per key, and before the count can overflow.
const BYTES_PER_SALT: u64 = 64 << 30;
/// A flag in the unused top bit of the count, authenticated as part of the nonce. See [`Opener::excludes_plain`].
const EXCLUDES_PLAIN: u32 = 1 << 31;
const _: () = assert!(BYTES_PER_SALT / (OVERHEAD_BYTES as u64) < EXCLUDES_PLAIN as u64);

/// Encrypts with one key.
pub struct Sealer {
    keys: Keys,
    id: KeyId,
    key: [u8; KEY_BYTES],
    salt: [u8; SALT_BYTES],
    cipher: LessSafeKey,
    count: u32,
    bytes: u64,
    /// See [`Opener::excludes_plain`].
    pub(crate) excludes_plain: bool,
}

impl Sealer {
    /// `None` for [`KeyId::NONE`].
    ///
    /// # Errors
    /// There is no such key.
    pub fn new(keys: &Keys, id: KeyId) -> Result<Option<Self>, MissingKey> {
        if id == KeyId::NONE {
            return Ok(None);
        }
        let (key, salt) = (keys.key(id)?, keys.new_salt());
        let cipher = cipher(&key, &salt);
        Ok(Some(Sealer {
            keys: keys.clone(),
            id,
            key,
            salt,
            cipher,
            count: 0,
            bytes: 0,
            excludes_plain: false,
        }))
    }

    /// Returns a sealer for the current key; `None` if encryption is off.
    pub fn current(keys: &Keys) -> Option<Self> {
        Sealer::new(keys, keys.current()).expect("the current key is one of the keys")
    }

    /// Returns the sealer's key ID, or [`KeyId::NONE`] without a sealer.
    pub fn id_of(sealer: Option<&Sealer>) -> KeyId {
        sealer.map_or(KeyId::NONE, |sealer| sealer.id)
    }

    /// Appends the envelope of `content`. `place` is the associated data (AAD): opening the envelope requires the same bytes.
    pub fn seal(&mut self, place: &[u8], content: &[u8], out: &mut Vec<u8>) {
        if self.bytes >= BYTES_PER_SALT {
            self.salt = self.keys.new_salt();
            (self.cipher, self.count, self.bytes) = (cipher(&self.key, &self.salt), 0, 0);
        }
        let count =
            (self.count | if self.excludes_plain { EXCLUDES_PLAIN } else { 0 }).to_be_bytes();
        self.count += 1;
        self.bytes += (OVERHEAD_BYTES + content.len()) as u64;
        out.reserve(OVERHEAD_BYTES + content.len());
        out.extend_from_slice(&self.id.0.to_be_bytes());
        out.extend_from_slice(&self.salt);
        out.extend_from_slice(&count);
        let start = out.len();
        out.extend_from_slice(content);
        let body = &mut out[start..];
        let tag = self.cipher.seal_in_place_separate_tag(nonce(count), Aad::from(place), body);
        out.extend_from_slice(tag.expect("no entry comes near the limit of 64 GiB").as_ref());
    }

    /// A keyed hash of a name, under which the name can be looked up without being stored in plaintext.
    pub fn pseudonym(&self, name: &[u8]) -> [u8; 32] {
        derive(&self.key, b"name", name)
    }
}

impl fmt::Debug for Sealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sealer").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Why an envelope cannot be opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpenError {
    MissingKey(MissingKey),
    /// The envelope was modified, or moved from another position.
    Altered,
}

/// Decrypts envelopes. It caches the last derived key, which consecutive envelopes usually share.
#[derive(Default)]
pub struct Opener {
    last: Option<(Derivation, Arc<LessSafeKey>)>,
}

impl Opener {
    /// Returns the key ID in an envelope's header.
    pub fn key_of(envelope: &[u8]) -> Option<KeyId> {
        envelope.first_chunk().map(|id| KeyId(u32::from_be_bytes(*id)))
    }

    /// Whether all of the member's data was encrypted when the envelope was sealed. If this flag is altered, the envelope fails to open.
    pub fn excludes_plain(envelope: &[u8]) -> bool {
        split(envelope).is_some_and(|(_, count, _)| u32::from_be_bytes(count) & EXCLUDES_PLAIN != 0)
    }

    /// Decrypts an envelope into `out`, replacing its content.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(
        &mut self,
        keys: &Keys,
        place: &[u8],
        envelope: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), OpenError> {
        let (derivation, count, body) = split(envelope).ok_or(OpenError::Altered)?;
        let cipher = match &mut self.last {
            Some((last, cipher)) if *last == derivation => cipher,
            last => {
                let cipher = keys.derived(derivation).map_err(OpenError::MissingKey)?;
                &mut last.insert((derivation, cipher)).1
            }
        };
        out.clear();
        out.extend_from_slice(body);
        let content = cipher.open_in_place(nonce(count), Aad::from(place), out);
        let len = content.map_err(|_| OpenError::Altered)?.len();
        out.truncate(len);
        Ok(())
    }
}

fn split(envelope: &[u8]) -> Option<(Derivation, [u8; 4], &[u8])> {
    let (salt, rest) = envelope.get(4..)?.split_first_chunk()?;
    let (count, body) = rest.split_first_chunk()?;
    Some(((Opener::key_of(envelope)?, *salt), *count, body))
}

fn nonce(count: [u8; 4]) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[NONCE_LEN - count.len()..].copy_from_slice(&count);
    Nonce::assume_unique_for_key(nonce)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::encryption::KeyList;

    fn keys(byte: u8) -> Keys {
        Keys::new(&KeyList { keys: vec![[byte; KEY_BYTES]], encrypts: true })
    }

    fn sealed(sealer: &mut Sealer) -> Vec<u8> {
        let mut envelope = Vec::new();
        sealer.seal(b"here", b"secret", &mut envelope);
        envelope
    }

    fn open(keys: &Keys, place: &[u8], envelope: &[u8]) -> Result<Vec<u8>, OpenError> {
        let mut content = Vec::new();
        Opener::default().open(keys, place, envelope, &mut content).map(|()| content)
    }

    #[test]
    fn an_envelope_opens_only_unchanged_at_its_place_and_with_its_key() {
        let envelope = sealed(&mut Sealer::current(&keys(1)).unwrap());
        assert_eq!(envelope.len(), OVERHEAD_BYTES + 6);
        assert_eq!(open(&keys(1), b"here", &envelope).unwrap(), b"secret");
        assert_eq!(open(&keys(1), b"there", &envelope), Err(OpenError::Altered));
        let missing = MissingKey { id: keys(1).current(), given: vec![keys(2).current()] };
        assert_eq!(open(&keys(2), b"here", &envelope), Err(OpenError::MissingKey(missing)));
        for at in 0..envelope.len() {
            let mut changed = envelope.clone();
            changed[at] ^= 1;
            assert!(open(&keys(1), b"here", &changed).is_err(), "byte {at}");
            assert!(open(&keys(1), b"here", &envelope[..at]).is_err(), "{at} bytes");
        }
    }

    #[test]
    fn no_nonce_repeats_after_a_restart_or_a_new_salt() {
        let mut heads = BTreeSet::new();
        for _ in 0..3 {
            let mut sealer = Sealer::current(&keys(1)).unwrap();
            for number in 0..4 {
                sealer.bytes = if number == 2 { BYTES_PER_SALT } else { 0 };
                let envelope = sealed(&mut sealer);
                assert!(open(&keys(1), b"here", &envelope).is_ok());
                assert!(heads.insert(envelope[..HEAD_BYTES].to_vec()));
            }
        }
        assert!(BYTES_PER_SALT / (OVERHEAD_BYTES as u64) < u64::from(u32::MAX));
    }
}
