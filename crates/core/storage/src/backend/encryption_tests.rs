//! Tests of encrypted databases, and of changes of their keys.

use std::path::Path;

use retcd_state_machine::backend::{Backend, Batch, Change};
use retcd_state_machine::schema::{Bucket, meta};

use super::compression_tests::{MANY, Records, entries, objects, write};
use super::tests::{all, options};
use super::{Error, Format, LmdbBackend, Options, Rekeyed};
use crate::encryption::{KEY_BYTES, KeyId, KeyList, Keys};

const USERS: [&[u8]; 3] = [b"secret-a", b"secret-b", &[b'z'; 600]];

/// The first one is current; 0 stands for `none`.
fn list(numbers: &[u8]) -> KeyList {
    let keys = numbers.iter().filter(|number| **number > 0).map(|number| [*number; KEY_BYTES]);
    KeyList { keys: keys.collect(), encrypts: numbers.first().is_some_and(|first| *first > 0) }
}

fn open(path: &Path, keys: &Keys) -> Result<LmdbBackend, Error> {
    LmdbBackend::open(path, Options { keys: keys.clone(), ..options() })
}

fn change(backend: &LmdbBackend, bucket: Bucket, key: &[u8], value: Option<&[u8]>) {
    let changes = vec![Change { bucket, key: key.to_vec(), value: value.map(<[u8]>::to_vec) }];
    backend.commit(&Batch { changes, ..Batch::default() }).unwrap();
}

/// Enough to have a dictionary.
fn fill(backend: &LmdbBackend) -> Records {
    let records = objects("pod", 1..MANY);
    write(backend, &records);
    for user in USERS.into_iter().chain([&b"secret-gone"[..]]) {
        change(backend, Bucket::AuthUsers, user, Some(b"secret-hash"));
    }
    records
}

fn assert_whole(backend: &LmdbBackend, records: &Records) {
    change(backend, Bucket::AuthUsers, b"secret-gone", None);
    assert_eq!(all(backend, Bucket::Key, &[]), entries(records));
    assert_eq!(
        all(backend, Bucket::AuthUsers, b"secret-b"),
        USERS[1..].iter().map(|user| (user.to_vec(), b"secret-hash".to_vec())).collect::<Vec<_>>()
    );
    assert!(backend.get(Bucket::AuthUsers, USERS[0]).unwrap().is_some());
    assert_eq!(backend.get(Bucket::AuthUsers, b"secret").unwrap(), None);
}

fn is_readable(path: &Path, records: &Records) -> bool {
    let (file, value) = (std::fs::read(path).unwrap(), &records[0].1[1000..1008]);
    file.windows(8).any(|part| part.starts_with(b"secret") || part == b"/registr" || part == value)
}

fn rekey(backend: &LmdbBackend) -> Rekeyed {
    std::iter::repeat_with(|| backend.rekey_step().unwrap())
        .find(|step| *step != Rekeyed::Partly)
        .unwrap()
}

#[test]
fn encryption_is_switched_on_and_off() {
    let dir = tempfile::tempdir().unwrap();
    let (path, keys) = (dir.path().join("db"), Keys::default());
    let backend = open(&path, &keys).unwrap();
    let records = fill(&backend);
    assert!(is_readable(&path, &records));
    keys.set(&list(&[1]));
    assert_eq!(rekey(&backend), Rekeyed::NeedsDefragmentation);
    assert_whole(&backend, &records);
    backend.defragment().unwrap();
    assert_eq!((rekey(&backend), backend.format()), (Rekeyed::All, Format::Protected));
    assert!(!is_readable(&path, &records));
    assert_whole(&backend, &records);

    keys.set(&list(&[0, 1]));
    assert_eq!((rekey(&backend), backend.format()), (Rekeyed::All, Format::Compressed));
    drop(backend);
    assert_whole(&open(&path, &Keys::default()).unwrap(), &records);
}

#[test]
fn the_key_changes_in_place_across_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let (path, keys) = (dir.path().join("db"), Keys::new(&list(&[1])));
    let options = Options { keys: keys.clone(), compresses: false, ..options() };
    let backend = LmdbBackend::open(&path, options.clone()).unwrap();
    let records = fill(&backend);
    let (before, pinned) = (backend.size().unwrap().total_bytes, backend.pin().unwrap());
    keys.set(&list(&[2, 1]));
    assert_eq!(rekey(&backend), Rekeyed::Pinned);
    assert!(pinned.get(Bucket::AuthUsers, USERS[0]).unwrap().is_some());
    drop(pinned);
    (0..9).for_each(|_| assert_eq!(backend.rekey_step().unwrap(), Rekeyed::Partly));
    drop(backend);

    let bytes = std::fs::read(&path).unwrap();
    for given in [&[][..], &[1], &[2], &[3]] {
        let error = open(&path, &Keys::new(&list(given))).unwrap_err();
        assert!(matches!(error, Error::MissingKey { .. }) && !error.is_damage(), "{error}");
    }
    assert!(std::fs::read(&path).unwrap() == bytes);

    keys.set(&list(&[3, 2, 1]));
    let backend = LmdbBackend::open(&path, options).unwrap();
    assert_whole(&backend, &records);
    assert_eq!(rekey(&backend), Rekeyed::All);
    let after = backend.size().unwrap().total_bytes;
    assert!(after < before + (12 << 20), "from {before} to {after} bytes");
    drop(backend);
    assert!(!is_readable(&path, &records));
    assert_whole(&open(&path, &Keys::new(&list(&[3]))).unwrap(), &records);
}

#[test]
fn an_entry_that_is_put_in_without_the_key_is_damage() {
    let dir = tempfile::tempdir().unwrap();
    let (path, keys) = (dir.path().join("db"), Keys::new(&list(&[0, 1])));
    let backend = open(&path, &keys).unwrap();
    change(&backend, Bucket::Cluster, b"k", Some(b"forged"));
    drop(backend);
    let env =
        super::env::Env::open(&path, &Options { keys: keys.clone(), ..options() }, Format::Sums)
            .unwrap();
    let mut writer = super::write::Writer::begin(&env).unwrap();
    writer.description.key_ids = vec![list(&[1]).current()];
    writer.commit().unwrap();
    drop(env);
    assert!(open(&path, &keys).unwrap().get(Bucket::Cluster, b"k").unwrap_err().is_damage);
}

#[test]
fn older_releases_refuse_a_file_only_while_it_has_limits() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let backend = open(&path, &Keys::default()).unwrap();
    write(&backend, &objects("pod", 1..1200));
    change(&backend, Bucket::Meta, meta::LIMITS, Some(b""));
    backend.defragment().unwrap();
    drop(backend);
    let backend = open(&path, &Keys::default()).unwrap();
    assert_eq!((backend.format(), backend.key_ids()), (Format::Protected, vec![KeyId::NONE]));
    change(&backend, Bucket::Meta, meta::LIMITS, None);
    drop(backend);
    assert_eq!(open(&path, &Keys::default()).unwrap().format(), Format::Sums);
}

#[test]
fn only_the_owner_of_the_key_can_allow_plain_entries_again() {
    for is_owner in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let (path, keys) = (dir.path().join("db"), Keys::new(&list(&[1])));
        keys.set_all_encrypted(true);
        change(&open(&path, &keys).unwrap(), Bucket::Meta, meta::CONSISTENT_INDEX, Some(b"7"));
        assert!(open(&path, &keys).unwrap().excludes_plain().unwrap());
        if is_owner {
            open(&path, &Keys::new(&list(&[0, 1]))).unwrap().use_current_key().unwrap();
        } else {
            let options = Options { keys: keys.clone(), ..options() };
            let env = super::env::Env::open(&path, &options, Format::Protected).unwrap();
            let mut writer = super::write::Writer::begin(&env).unwrap();
            writer.description.key_ids.push(KeyId::NONE);
            writer.commit().unwrap();
        }
        let read = open(&path, &keys).unwrap().get(Bucket::Meta, meta::CONSISTENT_INDEX);
        assert_eq!(read.err().map(|error| error.is_damage), (!is_owner).then_some(true));
    }
}
