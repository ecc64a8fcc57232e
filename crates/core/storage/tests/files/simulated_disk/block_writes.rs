//! Overlapping writes: what a start finds after a crash, and after the disk has lost a sector.

use std::path::Path;
use std::sync::Arc;

use retcd_api::raftpb::EntryType;
use retcd_api::walpb;
use retcd_simulated_disk::{DirectWrites, Faults, SimFs};
use retcd_storage::encryption::Keys;
use retcd_storage::wal::{self, BlockWrite, EntryRef, Options, Reader, WRITES_MAX, Wal};

const DIR: &str = "/wal";

fn options() -> Options {
    Options { segment_bytes: 128 << 10, prepares_in_background: false, ..Options::default() }
}

fn create(fs: &SimFs) -> Wal {
    Wal::create(Arc::new(fs.clone()), Path::new(DIR), b"metadata", options()).unwrap()
}

fn open(fs: &SimFs) -> Result<Wal, wal::Error> {
    let from = walpb::Snapshot::default();
    Wal::open(Arc::new(fs.clone()), Path::new(DIR), &from, options()).map(|(wal, _)| wal)
}

fn append(wal: &mut Wal, bytes: usize) {
    let (index, data) = (wal.last_index() + 1, vec![7; bytes]);
    let entry = EntryRef { term: 1, index, entry_type: EntryType::EntryNormal, data: &data };
    wal.append(None, std::iter::once(entry)).unwrap();
}

fn begin(wal: &mut Wal, bytes: usize) -> BlockWrite {
    append(wal, bytes);
    wal.begin_block_write().unwrap()
}

fn complete(wal: &mut Wal, mut write: BlockWrite) -> bool {
    write.run();
    wal.end_block_write(write).unwrap().is_some()
}

#[test]
fn a_start_keeps_the_writes_before_the_first_gap_and_erases_the_others() {
    for reached in 0..1_usize << WRITES_MAX {
        let (fs, bytes) = (SimFs::new(1), 5 * reached);
        let mut wal = create(&fs);
        wal.separate();
        for number in 0..WRITES_MAX {
            let mut write = begin(&mut wal, bytes);
            if reached >> number & 1 == 1 {
                write.run();
            }
        }
        fs.crash();
        let (mut wal, kept) = (open(&fs).unwrap(), u64::from(reached.trailing_ones()));
        assert_eq!(wal.last_index(), kept, "{reached:#b}");

        // The same entry fills the gap exactly, so the checksums of the discarded writes would be valid again.
        let write = begin(&mut wal, bytes);
        assert!(complete(&mut wal, write));
        fs.crash();
        assert_eq!(open(&fs).unwrap().last_index(), kept + 1, "{reached:#b}");
    }
}

#[test]
fn a_lost_sector_before_the_last_writes_is_damage() {
    for is_padded in [false, true] {
        let fs = SimFs::new(1);
        let mut wal = create(&fs);
        for number in 0..40 {
            if is_padded {
                let write = begin(&mut wal, 600 + number);
                assert!(complete(&mut wal, write));
            } else {
                append(&mut wal, 600 + number);
                wal.flush(true).unwrap();
                wal.separate();
            }
        }
        fs.crash();
        let mut reader = Reader::open(&fs, Path::new(DIR)).unwrap();
        let items: Vec<_> = std::iter::from_fn(|| reader.next_item().unwrap()).collect();
        let recent = &items[items.len() - WRITES_MAX - 3];
        for sector in 1..usize::try_from(recent.offset).unwrap() / 512 {
            let fs = fs.copy();
            assert!(fs.damage(&recent.file, |bytes| bytes[sector * 512..][..512].fill(0)));
            assert!(open(&fs).unwrap_err().is_damage(), "sector {sector}");
            let mut reader = Reader::open(&fs, Path::new(DIR)).unwrap();
            let mut items = std::iter::from_fn(|| reader.next_item().transpose());
            assert!(items.any(|item| item.is_err()), "an export would end at sector {sector}");
            let salvaged = wal::salvage(&fs, Path::new(DIR), 0, &Keys::default()).unwrap();
            assert!(salvaged.damage.is_some(), "sector {sector}");
        }
    }
}

#[test]
fn the_next_flush_repeats_a_refused_write() {
    let faults: [fn(&SimFs); 2] = [
        |fs| fs.set_direct_writes(DirectWrites::Refused),
        |fs| fs.set_faults(Faults { no_space_per_million: 1_000_000, ..Faults::default() }),
    ];
    for inject in faults {
        let fs = SimFs::new(1);
        let mut wal = create(&fs);
        let [first, second] = [begin(&mut wal, 900), begin(&mut wal, 900)];
        assert!(complete(&mut wal, second));
        inject(&fs);
        assert!(!complete(&mut wal, first));
        fs.set_faults(Faults::default());
        append(&mut wal, 900);
        assert!(wal.begin_block_write().is_none());
        wal.flush(true).unwrap();
        fs.crash();
        assert_eq!(open(&fs).unwrap().last_index(), 3);
    }
}

#[test]
fn padding_does_not_hide_a_damaged_last_entry_from_a_salvage() {
    let fs = SimFs::new(1);
    let mut wal = create(&fs);
    let write = begin(&mut wal, 900);
    assert!(complete(&mut wal, write));
    let salvage = || wal::salvage(&fs, Path::new(DIR), 0, &Keys::default()).unwrap();
    assert!(!salvage().is_end_lost);
    let segment = Path::new(DIR).join("0000000000000000-0000000000000000.wal");
    assert!(fs.flip(&segment, 500, 1));
    assert!(salvage().is_end_lost);
}
