//! [`Keys`]: the keys of a member, of which one is current.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use aws_lc_rs::aead::{AES_256_GCM, LessSafeKey, UnboundKey};
use aws_lc_rs::hmac;
use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use parking_lot::{Mutex, RwLock};
use sha2::{Digest, Sha256};

pub const KEY_BYTES: usize = 32;
pub(super) const SALT_BYTES: usize = 12;
/// The most cached derived keys, about 600 bytes each. A database uses one for each process run that has written to it.
const DERIVED_MAX: usize = 4096;

/// Identifies an encryption key, and is derived from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct KeyId(pub u32);

impl KeyId {
    /// Stands for data that is not encrypted.
    pub const NONE: KeyId = KeyId(0);

    fn of(key: &[u8; KEY_BYTES]) -> Self {
        let hash = derive(key, b"id", &[]);
        KeyId(u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]).max(1))
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == KeyId::NONE { f.write_str("none") } else { write!(f, "{:08x}", self.0) }
    }
}

/// Data is encrypted with a key that was not given.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct MissingKey {
    pub id: KeyId,
    pub given: Vec<KeyId>,
}

impl fmt::Display for MissingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "is encrypted with key {}", self.id)?;
        if self.given.is_empty() {
            return f.write_str(": give it with --encryption-key-file or --encryption-key-command");
        }
        let given: Vec<String> = self.given.iter().map(ToString::to_string).collect();
        write!(f, ", which is not among the given keys ({})", given.join(", "))
    }
}

/// Keys as an operator gives them.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct KeyList {
    pub keys: Vec<[u8; KEY_BYTES]>,
    /// Whether the first key encrypts. Otherwise all only decrypt.
    pub encrypts: bool,
}

impl KeyList {
    pub fn current(&self) -> KeyId {
        self.keys.first().filter(|_| self.encrypts).map_or(KeyId::NONE, KeyId::of)
    }

    pub fn has(&self, id: KeyId) -> bool {
        id == KeyId::NONE || self.keys.iter().any(|key| KeyId::of(key) == id)
    }
}

impl fmt::Debug for KeyList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys, current: {}", self.keys.len(), self.current())
    }
}

/// A member's key ring, shared by all clones. The default is empty and encrypts nothing.
#[derive(Clone, Default)]
pub struct Keys(Arc<Ring>);

/// The id of a key, and a salt.
pub(super) type Derivation = (KeyId, [u8; SALT_BYTES]);

#[derive(Default)]
struct Ring {
    current: AtomicU32,
    is_all_encrypted: AtomicBool,
    /// Keys are never removed, since a reader may still need them.
    all: RwLock<BTreeMap<KeyId, [u8; KEY_BYTES]>>,
    derived: RwLock<BTreeMap<Derivation, Arc<LessSafeKey>>>,
    /// See [`Keys::seeded`].
    seed: Option<Mutex<[u8; 32]>>,
}

impl Keys {
    pub fn new(list: &KeyList) -> Self {
        let keys = Keys::default();
        keys.set(list);
        keys
    }

    /// For simulations, which must be repeatable: the salts follow from the seed, so no seed may be used twice.
    pub fn seeded(seed: u64) -> Self {
        let seed = Some(Mutex::new(Sha256::digest(seed.to_be_bytes()).into()));
        Keys(Arc::new(Ring { seed, ..Ring::default() }))
    }

    /// One key that exists only in this process.
    pub fn random() -> Self {
        Keys::new(&KeyList { keys: vec![random()], encrypts: true })
    }

    /// Adds the keys of `list`, and switches to its current key.
    pub fn set(&self, list: &KeyList) {
        self.0.all.write().extend(list.keys.iter().map(|key| (KeyId::of(key), *key)));
        self.0.is_all_encrypted.fetch_and(list.current() != KeyId::NONE, Ordering::AcqRel);
        self.0.current.store(list.current().0, Ordering::Release);
    }

    /// Sets whether the member's log and database are fully encrypted. New envelopes [record](super::Opener::excludes_plain) that.
    pub fn set_all_encrypted(&self, is_all_encrypted: bool) {
        self.0.is_all_encrypted.store(is_all_encrypted, Ordering::Release);
    }

    pub(crate) fn is_all_encrypted(&self) -> bool {
        self.0.is_all_encrypted.load(Ordering::Acquire)
    }

    /// The key for new data.
    pub fn current(&self) -> KeyId {
        KeyId(self.0.current.load(Ordering::Acquire))
    }

    /// # Errors
    /// Key `id` is not in the ring.
    pub fn require(&self, id: KeyId) -> Result<(), MissingKey> {
        if id == KeyId::NONE { Ok(()) } else { self.key(id).map(drop) }
    }

    pub(super) fn key(&self, id: KeyId) -> Result<[u8; KEY_BYTES], MissingKey> {
        let all = self.0.all.read();
        all.get(&id).copied().ok_or_else(|| MissingKey { id, given: all.keys().copied().collect() })
    }

    pub(super) fn new_salt(&self) -> [u8; SALT_BYTES] {
        let Some(seed) = &self.0.seed else { return random() };
        let mut seed = seed.lock();
        *seed = Sha256::digest(*seed).into();
        std::array::from_fn(|at| seed[at])
    }

    /// Returns the data key for a key ID and a salt, from the cache if possible.
    pub(super) fn derived(&self, derivation: Derivation) -> Result<Arc<LessSafeKey>, MissingKey> {
        if let Some(known) = self.0.derived.read().get(&derivation) {
            return Ok(known.clone());
        }
        let key = Arc::new(cipher(&self.key(derivation.0)?, &derivation.1));
        let mut derived = self.0.derived.write();
        if derived.len() >= DERIVED_MAX {
            derived.clear();
        }
        derived.insert(derivation, key.clone());
        Ok(key)
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("current", &self.current()).finish_non_exhaustive()
    }
}

pub(super) fn cipher(key: &[u8; KEY_BYTES], salt: &[u8; SALT_BYTES]) -> LessSafeKey {
    let key = UnboundKey::new(&AES_256_GCM, &derive(key, b"data", salt));
    LessSafeKey::new(key.expect("it has the length of a key"))
}

/// HMAC-SHA-256 of a purpose and an input.
pub(super) fn derive(key: &[u8; KEY_BYTES], purpose: &[u8], input: &[u8]) -> [u8; 32] {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    for part in [b"retcd ", purpose, b"\0", input] {
        context.update(part);
    }
    context.sign().as_ref().try_into().expect("that is the length of SHA-256")
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the system waits until it has random numbers");
    bytes
}
