//! Writes of the log past the page cache: the files are the same as without.

use std::path::Path;
use std::sync::Arc;

use proptest::prelude::*;
use retcd_api::raftpb::EntryType;
use retcd_api::walpb;
use retcd_simulated_disk::{DirectWrites, SimFs};
use retcd_storage::fs::{Access, Fs, RealFs};
use retcd_storage::wal::{EntryRef, Options, Wal};

#[derive(Debug, Clone)]
enum Step {
    Flush { entry_bytes: usize, sync: bool },
    Reopen,
}

fn step(bytes_max: usize) -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..bytes_max, prop::bool::weighted(0.8))
            .prop_map(|(entry_bytes, sync)| Step::Flush { entry_bytes, sync }),
        1 => Just(Step::Reopen),
    ]
}

/// A log, its disk, and the index of its last entry.
struct Log {
    fs: Arc<dyn Fs>,
    dir: std::path::PathBuf,
    options: Options,
    wal: Option<Wal>,
    last: u64,
}

impl Log {
    fn new(fs: Arc<dyn Fs>, dir: &Path, segment_bytes: u64) -> Self {
        let options =
            Options { segment_bytes, prepares_in_background: false, ..Options::default() };
        let wal = Wal::create(Arc::clone(&fs), dir, b"metadata", options.clone()).unwrap();
        Log { fs, dir: dir.to_path_buf(), options, wal: Some(wal), last: 0 }
    }

    fn on_simulated_disk(direct_writes: DirectWrites, segment_bytes: u64) -> (Self, SimFs) {
        let fs = SimFs::new(1);
        fs.set_direct_writes(direct_writes);
        (Log::new(Arc::new(fs.clone()), Path::new("/wal"), segment_bytes), fs)
    }

    fn run(&mut self, step: &Step) {
        match *step {
            Step::Flush { entry_bytes, sync } => {
                self.last += 1;
                let data = vec![u8::try_from(self.last % 255).unwrap() + 1; entry_bytes];
                let (index, entry_type) = (self.last, EntryType::EntryNormal);
                let entry = EntryRef { term: 1, index, entry_type, data: &data };
                let wal = self.wal.as_mut().unwrap();
                wal.append(None, std::iter::once(entry)).unwrap();
                wal.flush(sync).unwrap();
            }
            Step::Reopen => {
                self.wal = None;
                let (fs, from) = (Arc::clone(&self.fs), walpb::Snapshot::default());
                let (wal, replayed) =
                    Wal::open(fs, &self.dir, &from, self.options.clone()).unwrap();
                assert_eq!((wal.last_index(), &replayed.torn_tail), (self.last, &None));
                self.wal = Some(wal);
            }
        }
    }

    fn files(&self) -> Vec<(String, Vec<u8>)> {
        let read = |name: String| {
            let file = self.fs.open(&self.dir.join(&name), Access::Read).unwrap();
            let mut bytes = vec![0; usize::try_from(file.size().unwrap()).unwrap()];
            assert_eq!(file.read_at(&mut bytes, 0).unwrap(), bytes.len());
            (name, bytes)
        };
        self.fs.list(&self.dir).unwrap().into_iter().map(read).collect()
    }
}

/// Runs steps with direct writes and without, and compares the files after each one.
fn check_same(log: &mut Log, segment_bytes: u64, steps: &[Step]) {
    let (mut plain, _) = Log::on_simulated_disk(DirectWrites::Unsupported, segment_bytes);
    for (number, step) in steps.iter().enumerate() {
        log.run(step);
        plain.run(step);
        assert!(log.files() == plain.files(), "the files differ after step {number}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn direct_writes_change_no_byte_of_the_files(
        segment_bytes in 700..9000_u64,
        steps in prop::collection::vec(step(1500), 1..40),
    ) {
        for direct_writes in [DirectWrites::Supported, DirectWrites::Refused] {
            let (mut log, _) = Log::on_simulated_disk(direct_writes, segment_bytes);
            check_same(&mut log, segment_bytes, &steps);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 10, ..ProptestConfig::default() })]

    /// Whatever the file system of the temporary directory supports.
    #[test]
    fn neither_do_those_of_this_machine(
        segment_bytes in 20_000..2_000_000_u64,
        steps in prop::collection::vec(step(20_000), 1..30),
        large in 200_000..900_000_usize,
    ) {
        let dir = tempfile::tempdir().unwrap();
        let mut log = Log::new(Arc::new(RealFs), &dir.path().join("wal"), segment_bytes);
        let large = Step::Flush { entry_bytes: large, sync: true };
        let steps = [&steps[..], &[large], &steps].concat();
        check_same(&mut log, segment_bytes, &steps);
    }
}

#[test]
fn a_synced_batch_is_written_directly_where_that_is_possible() {
    let flush = |entry_bytes, sync| Step::Flush { entry_bytes, sync };
    let (mut log, fs) = Log::on_simulated_disk(DirectWrites::Supported, 2 << 20);
    let mut direct_after = |step| {
        let before = fs.direct_write_count();
        log.run(&step);
        fs.direct_write_count() - before
    };
    assert_eq!(direct_after(flush(300, true)), 1);
    assert_eq!(direct_after(flush(300, false)), 0, "needs no sync");
    assert_eq!(direct_after(flush(300, true)), 0, "is synced together with the one before");
    assert_eq!(direct_after(flush(300, true)), 1);
    assert_eq!(direct_after(flush(500_000, true)), 0, "has a medium size");
    assert_eq!(direct_after(flush(600_000, true)), 1);
    assert_eq!(direct_after(flush(300, true)), 1);
    assert_eq!(direct_after(Step::Reopen), 0);
    assert_eq!(direct_after(flush(300, true)), 1);
}
