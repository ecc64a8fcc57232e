//! Tests of the memory that an export and an import take.

use retcd_state_machine::backend::{Backend, Batch};
use retcd_state_machine::schema::Bucket;

use super::fixture::{Fixture, MemberDir, full_batch, incoming, record};

/// Exports and imports 200 MB within 32 MB of memory.
#[test]
#[ignore = "system tier: writes 600 MB, and measures the memory of its process"]
fn memory_does_not_grow_with_the_database() {
    const RECORDS: i64 = 200_000;
    const GROWTH_MAX_BYTES: u64 = 32 << 20;
    let mut member = Fixture::start(&full_batch(1));
    let value = vec![b'v'; 1000];
    for start in (3..RECORDS).step_by(10_000) {
        let records = (start..(start + 10_000).min(RECORDS)).map(|main| record(main, &value));
        let batch = Batch { records: records.collect(), ..Batch::default() };
        member.backend.commit(&batch).unwrap();
    }
    member.backend.trim_resident().unwrap();
    member.put("forces", "a flush");
    drop(member.run(member.storage.pin()));
    let member_dir = MemberDir::new();
    let before = reset_peak_bytes();
    let export = member.export();
    let bytes = export.bytes;
    member_dir.importer().receive_blocking(incoming(6, export.chunks)).unwrap();
    let peak = peak_bytes();
    println!("{bytes} bytes exported and imported, {before} bytes resident before, {peak} at most");
    assert!(bytes > 200_000_000);
    assert!(peak < before + GROWTH_MAX_BYTES, "{peak} after {before}");
    let taken = member_dir.importer().take(6).unwrap();
    assert_eq!(taken.count(Bucket::Key).unwrap(), member.backend.count(Bucket::Key).unwrap());
}

/// Resets the process's peak of resident memory, and returns the present value.
fn reset_peak_bytes() -> u64 {
    std::fs::write("/proc/self/clear_refs", "5").unwrap();
    peak_bytes()
}

fn peak_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
}
