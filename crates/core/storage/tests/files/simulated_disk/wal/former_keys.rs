//! Key rotation: once the log reports that it has no former key, a start needs none.

use retcd_storage::encryption::KeyList;
use retcd_storage::wal::{FormerKeys, check_keys, purge_former_keys};

use super::*;

fn key(byte: u8) -> KeyList {
    KeyList { keys: vec![[byte; 32]], encrypts: true }
}

#[test]
fn neither_a_pending_batch_nor_a_crash_brings_a_former_key_back() {
    for seed in 0..20 {
        let (fs, dir, keys) = (SimFs::new(seed), Path::new(DIR), Keys::new(&key(1)));
        let options = Options { keys: keys.clone(), ..options(4096) };
        let mut wal = Wal::create(Arc::new(fs.clone()), dir, METADATA, options).unwrap();
        let purge = || purge_former_keys(&fs, dir, keys.current(), u64::MAX).unwrap();
        wal.append(None, entries(1..3, 1).iter().map(EntryRef::from)).unwrap();
        keys.set(&key(2));
        assert_eq!(purge(), FormerKeys::Kept);

        wal.flush(true).unwrap();
        append(&mut wal, None, &entries(3..5, 1));
        wal.release_to(4);
        assert_eq!([purge(), purge()], [FormerKeys::BeforeSnapshot(4), FormerKeys::None(3)]);
        fs.crash();
        check_keys(&fs, dir, &Keys::new(&key(2))).unwrap();
    }
}
