//! The log on a disk that is full or small.

use super::*;

#[test]
fn a_write_without_space_leaves_no_trace_and_is_repeated() {
    for seed in 0..50 {
        let fs = SimFs::new(seed);
        let mut wal = create(&fs, 1024);
        append(&mut wal, None, &entries(1..4, 1));
        let before = file_bytes(&fs, &path_of(&segments(&fs)[0]));
        fs.set_free_bytes(Some(100));
        let large = entry(4, 1, vec![7; 2000]);
        wal.append(None, [EntryRef::from(&large)].into_iter()).unwrap();
        for _ in 0..2 {
            assert!(wal.flush(true).unwrap_err().is_shortage());
            assert_eq!(file_bytes(&fs, &path_of(&segments(&fs)[0])), before);
            assert_eq!(fs.free_bytes(Path::new(DIR)).unwrap(), 100);
        }
        if seed % 2 == 0 {
            fs.set_free_bytes(None);
            wal.flush(true).unwrap();
            append(&mut wal, None, &entries(5..9, 1));
        }
        drop(wal);
        fs.set_free_bytes(None);
        fs.crash();
        let read = open(&fs, 0, 1024).unwrap().1.entries;
        let written = [entries(1..4, 1), vec![large], entries(5..9, 1)].concat();
        assert_eq!(read, written[..if seed % 2 == 0 { 8 } else { 3 }]);
    }
}

#[test]
fn a_log_without_space_for_the_next_segment_goes_on_in_the_last_one() {
    let fs = SimFs::new(1);
    let mut wal = create(&fs, 1024);
    fs.set_free_bytes(Some(120));
    let mut written = 0;
    while written < 1000 {
        let next = entries(written + 1..written + 2, 1);
        wal.append(None, next.iter().map(EntryRef::from)).unwrap();
        if wal.flush(true).is_err() {
            break;
        }
        written += 1;
    }
    assert!(wal.shortage().is_on());
    assert_eq!(segments(&fs).len(), 1);
    assert!(file_bytes(&fs, &path_of(&segments(&fs)[0])).len() > 1060, "all room is used");
    fs.set_free_bytes(Some(10_000));
    wal.flush(true).unwrap();
    assert!(!wal.shortage().is_on());
    append(&mut wal, None, &entries(written + 2..written + 9, 1));
    assert_eq!(segments(&fs).len(), 2);
    drop(wal);
    assert_eq!(open(&fs, 0, 1024).unwrap().1.entries, entries(1..written + 9, 1));
}

#[test]
fn on_a_small_disk_segments_are_smaller_and_old_ones_make_space() {
    let fs = SimFs::new(1);
    let mut wal = create(&fs, 4096);
    fs.set_free_bytes(Some(2000));
    for index in 1..=500 {
        append(&mut wal, Some(&HardState { term: 1, vote: 1, commit: index - 1 }), &[]);
        append(&mut wal, None, &entries(index..index + 1, 1));
        if index % 10 == 0 {
            wal.save_snapshot(&snapshot(index, 1)).unwrap();
            wal.release_to(index);
            purge(&fs, Path::new(DIR), 1).unwrap();
        }
    }
    assert!(segments(&fs).last().unwrap().sequence > 5, "{:?}", segments(&fs));
    drop(wal);
    let (_, replayed) = open_at(&fs, &snapshot(490, 1)).unwrap();
    assert_eq!(replayed.entries, entries(491..501, 1));
}

#[test]
fn a_full_disk_is_noticed_while_half_of_the_segment_is_free() {
    let fs = SimFs::new(1);
    let options =
        Options { segment_bytes: 1 << 16, prepares_in_background: true, ..Options::default() };
    let mut wal = Wal::create(Arc::new(fs.clone()), Path::new(DIR), METADATA, options).unwrap();
    fs.set_free_bytes(Some(0));
    let shortage = wal.shortage();
    append(&mut wal, None, &[entry(1, 1, vec![7; 1 << 15])]);
    wait_until(|| shortage.is_on());
    append(&mut wal, None, &[entry(2, 1, vec![7; 1 << 14])]);
    fs.set_free_bytes(None);
    wait_until(|| !shortage.is_on());
}

#[test]
fn a_log_opens_on_a_full_disk() {
    let (fs, path, start, _) = log_of_three();
    // Its last record is torn, and the file has no room to grow.
    let image = file_bytes(&fs, &path);
    replace(&fs, &path, &image[..start + 20]);
    fs.set_free_bytes(Some(0));
    let (mut wal, replayed) = open(&fs, 0, 4096).unwrap();
    assert_eq!(replayed.entries, entries(1..3, 1));
    assert_eq!(segments(&fs).len(), fs.list(Path::new(DIR)).unwrap().len(), "no half of a copy");
    wal.append(None, [EntryRef::from(&entry(3, 1, vec![7; 500]))].into_iter()).unwrap();
    assert!(wal.flush(true).unwrap_err().is_shortage());
    fs.set_free_bytes(None);
    wal.flush(true).unwrap();
}

#[test]
fn a_crash_while_a_partial_write_is_undone_leaves_no_damage() {
    for seed in 0..500 {
        let fs = SimFs::new(seed);
        // The segment ends within a sector.
        let mut wal = create(&fs, 400 + seed % 50 * 16);
        append(&mut wal, None, &entries(1..3, 1));
        fs.set_free_bytes(Some(0));
        let batch = entries(3..100, 1);
        wal.append(None, batch.iter().map(EntryRef::from)).unwrap();
        assert!(wal.flush(true).unwrap_err().is_shortage());
        drop(wal);
        fs.crash();
        let read = open(&fs, 0, 4096).unwrap().1.entries;
        assert_eq!(read, entries(1..read.len().max(2) as u64 + 1, 1), "seed {seed}");
    }
}
