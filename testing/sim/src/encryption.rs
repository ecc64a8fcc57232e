//! The keys of a simulated member. Its operator changes them at any moment, and gives up former ones as soon as the log allows it.

use std::path::Path;

use retcd_checkers::Rng;
use retcd_storage::encryption::{KEY_BYTES, KeyList, Keys};
use retcd_storage::fs::{Access, Fs};
use retcd_storage::wal::{self, FormerKeys};

/// It is in every proposal, as its author.
pub(crate) const SECRET: &[u8] = b"a secret name";

#[derive(Clone)]
pub(crate) struct Encryption {
    pub(crate) keys: Keys,
    /// What the operator has; empty in runs without encryption.
    list: KeyList,
    rng: Rng,
    may_switch_off: bool,
}

impl Encryption {
    pub(crate) fn new(seed: u64, is_on: bool) -> Self {
        let mut rng = Rng::from_seed(seed);
        let (keys, may_switch_off) = (Keys::seeded(rng.number()), rng.one_in(3));
        let mut encryption = Encryption { keys, list: KeyList::default(), rng, may_switch_off };
        if is_on {
            encryption.change_key();
        }
        encryption
    }

    pub(crate) fn change_key(&mut self) {
        let number = self.rng.number().to_be_bytes();
        self.list.keys.insert(0, std::array::from_fn::<_, KEY_BYTES, _>(|at| number[at % 8]));
        self.list.encrypts = !(self.may_switch_off && self.rng.one_in(3));
        self.keys.set(&self.list);
    }

    /// What the storage thread does about former keys in the log.
    pub(crate) fn purge(&mut self, fs: &dyn Fs, dir: &Path) {
        if let Ok(FormerKeys::None(_)) =
            wal::purge_former_keys(fs, dir, self.keys.current(), u64::MAX)
        {
            self.list.keys.truncate(1);
        }
    }

    /// A new process has only the operator's keys.
    pub(crate) fn restart(&mut self) {
        self.keys = Keys::seeded(self.rng.number());
        self.keys.set(&self.list);
    }

    /// A file in which the secret can be read, though the member has always had a key.
    pub(crate) fn readable_file(&self, fs: &dyn Fs, dir: &Path) -> Option<String> {
        let is_readable = |name: &String| {
            let mut bytes = vec![0; 64 << 10];
            let read =
                fs.open(&dir.join(name), Access::Read).and_then(|file| file.read_at(&mut bytes, 0));
            read.is_ok_and(|len| bytes[..len].windows(SECRET.len()).any(|part| part == SECRET))
        };
        let is_always_on = !self.list.keys.is_empty() && !self.may_switch_off;
        is_always_on.then(|| fs.list(dir).ok()?.into_iter().find(is_readable))?
    }
}
