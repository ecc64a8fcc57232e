//! After a failed sync, the page cache shows records that the disk does not have.

use super::*;

#[test]
fn a_restart_after_a_failed_sync_makes_the_cached_records_durable() {
    const SEGMENT_BYTES: u64 = 1 << 20;
    for seed in 0..30 {
        let fs = SimFs::new(seed);
        let mut wal = create(&fs, SEGMENT_BYTES);
        for index in 1..=seed {
            append(&mut wal, None, &entries(index..index + 1, 1));
            wal.separate();
        }
        fs.set_faults(Faults { sync_error_per_million: 1_000_000, ..Faults::default() });
        let unlucky = entry(seed + 1, 1, vec![7; 20_000]);
        wal.append(None, [EntryRef::from(&unlucky)].into_iter()).unwrap();
        assert!(!wal.flush(true).unwrap_err().is_shortage());
        drop(wal);
        fs.set_faults(Faults::default());
        fs.restart_process();

        let (mut wal, replayed) = open(&fs, 0, SEGMENT_BYTES).unwrap();
        assert_eq!(replayed.entries.last(), Some(&unlucky));
        append(&mut wal, None, &entries(seed + 2..seed + 3, 1));
        drop(wal);
        fs.crash();
        assert_eq!(open(&fs, 0, SEGMENT_BYTES).unwrap().0.last_index(), seed + 2);
    }
}
