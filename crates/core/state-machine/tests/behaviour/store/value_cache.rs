//! The value cache: over its limit it keeps what is read.

use retcd_api::etcdserverpb as pb;
use retcd_state_machine::backend::{Backend, Batch};
use retcd_state_machine::mvcc::{RecordKey, Revision};
use retcd_state_machine::{Config, ReadError};

use super::member::Member;

const KEYS: i64 = 100;

fn member() -> Member {
    let mut member =
        Member::new(Config { cache_bytes: 2_000, history_bytes: 0, ..Config::default() });
    for key in 0..KEYS {
        member.put(format!("k{key:02}"), vec![b'v'; 80]);
    }
    member.flush_all();
    member
}

fn read(member: &Member, key: i64) -> Result<(), ReadError> {
    let range = pb::RangeRequest { key: format!("k{key:02}").into(), ..Default::default() };
    member.reader().range(&range).map(|response| assert!(response.body.len() > 80))
}

/// Makes room in the cache, as the storage thread does.
fn tidy(member: &Member) {
    member.reader().cache_offered();
    while member.reader().evict(1000) {}
    assert!(member.reader().cached_bytes() <= 2_000);
}

/// Removes all records from the disk: from now on only values in memory can be read.
fn lose_disk(member: &Member) {
    let keys = (0..KEYS).map(|key| RecordKey::new(Revision::new(key + 2, 0), false));
    member.backend.commit(&Batch { dropped: keys.collect(), ..Batch::default() }).unwrap();
}

#[test]
fn values_that_are_read_stay_in_memory() {
    let member = member();
    tidy(&member);
    // Some of these are in memory, and some come back from disk.
    let read_often = [5, 50, 95];
    for _ in 0..3 {
        for key in read_often {
            read(&member, key).unwrap();
        }
        tidy(&member);
    }
    for key in read_often {
        read(&member, key).unwrap();
    }
    lose_disk(&member);
    for key in read_often {
        read(&member, key).unwrap();
    }
    let lost = (0..KEYS).filter(|key| read(&member, *key).is_err()).count();
    assert!(lost > 50, "the cache has room for 20 keys, and only {lost} are on disk alone");
}
