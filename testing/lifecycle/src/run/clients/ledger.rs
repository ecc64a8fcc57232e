//! The ledger: all acknowledged writes under `kept/`, in the order of their acknowledgement.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use retcd_client::bytes::Bytes;
use retcd_client::{Client, Get, Put, prefix_end};

use super::revision_of;
use crate::run::stop::{Answer, Outcome, violated};

const PREFIX: &str = "kept/";
/// The first key of a cluster. A store without it is empty or foreign.
pub(in crate::run) const MARKER: &str = "kept/marker";

/// Keys per range request, without and with their values.
const PAGE_KEYS: i64 = 20_000;
const PAGE_VALUES: i64 = 200;

#[derive(Debug, Clone, Default)]
pub(in crate::run) struct Ledger(Arc<Mutex<Vec<Write>>>);

#[derive(Debug)]
struct Write {
    key: String,
    value_hash: u64,
    revision: i64,
    /// The operator has deleted it, to free space.
    is_deleted: bool,
}

/// The keys of a store, with the hashes of their values if those were read.
type Contents = HashMap<Bytes, Option<u64>>;

impl Ledger {
    /// The number of writes so far. It serves as a position in the ledger.
    pub(in crate::run) fn len(&self) -> usize {
        self.lock().len()
    }

    /// The highest revision of any write; 0 without one.
    pub(in crate::run) fn newest_revision(&self) -> i64 {
        self.lock().iter().map(|write| write.revision).max().unwrap_or(0)
    }

    pub(super) fn add(&self, key: String, value: &[u8], revision: i64) {
        self.lock().push(Write { key, value_hash: hash(value), revision, is_deleted: false });
    }

    /// Writes a key whose value is its name.
    pub(in crate::run) async fn put(
        &self,
        client: &Client,
        key: &str,
    ) -> Result<(), retcd_client::Error> {
        let written = client.put(Put::new(key, key)).await?;
        self.add(key.to_owned(), key.as_bytes(), revision_of(written.header));
        Ok(())
    }

    pub(super) fn forget_prefix(&self, prefix: &str) {
        let mut writes = self.lock();
        writes
            .iter_mut()
            .filter(|it| it.key.starts_with(prefix))
            .for_each(|it| it.is_deleted = true);
    }

    /// Checks that a member has all writes so far. Returns their number.
    pub(in crate::run) async fn verify(
        &self,
        client: &Client,
        name: &str,
        with_values: bool,
    ) -> Outcome<usize> {
        let count = self.len();
        let contents = read(client, name, with_values).await?;
        check_present(&self.lock()[..count], &contents, name)?;
        Ok(count)
    }

    /// Checks a restored store, which must have the first `required` writes, and forgets the later ones that it lacks.
    pub(in crate::run) async fn accept_loss(
        &self,
        client: &Client,
        name: &str,
        required: usize,
    ) -> Outcome {
        let contents = read(client, name, true).await?;
        drop_lost(&mut self.lock(), required, &contents, name)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Write>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn read(client: &Client, name: &str, with_values: bool) -> Outcome<Contents> {
    let (mut contents, mut from) = (Contents::new(), PREFIX.as_bytes().to_vec());
    loop {
        let get = Get::range(from, prefix_end(PREFIX.as_bytes()));
        let get =
            if with_values { get.limit(PAGE_VALUES) } else { get.keys_only().limit(PAGE_KEYS) };
        let page = client.range(get).await.or_unmet(format_args!("a range at {name}"))?;
        // A copy of the key lets the page be freed.
        let entry = |kv: &retcd_client::KeyValue| {
            (Bytes::copy_from_slice(&kv.key), with_values.then(|| hash(&kv.value)))
        };
        contents.extend(page.kvs.iter().map(entry));
        match page.kvs.last().filter(|_| page.more) {
            Some(last) => from = [&last.key[..], b"\0"].concat(),
            None => return Ok(contents),
        }
    }
}

fn check_present(writes: &[Write], contents: &Contents, name: &str) -> Outcome {
    let kept = || writes.iter().filter(|write| !write.is_deleted);
    let mut missing = kept().filter(|write| !contents.contains_key(write.key.as_bytes()));
    if let Some(Write { key, revision, .. }) = missing.next() {
        let (count, all) = (1 + missing.count(), kept().count());
        let detail = format!("{name} lacks {count} of {all}, first {key} of revision {revision}");
        return Err(violated("acknowledged writes are missing", detail));
    }
    let differs =
        |write: &&Write| contents[write.key.as_bytes()].is_some_and(|it| it != write.value_hash);
    match kept().find(differs) {
        Some(write) => Err(violated(
            "a value differs from the written one",
            format_args!("{} at {name}", write.key),
        )),
        None => Ok(()),
    }
}

/// What may be lost is the end of the history. So a write must also exist if a later one does.
fn drop_lost(writes: &mut Vec<Write>, required: usize, contents: &Contents, name: &str) -> Outcome {
    let is_needed = |(position, write): &(usize, &Write)| {
        !write.is_deleted && (*position < required || contents.contains_key(write.key.as_bytes()))
    };
    let end = writes.iter().enumerate().filter(is_needed).map(|(_, write)| write.revision).max();
    writes.retain(|write| Some(write.revision) <= end);
    check_present(writes, contents, name)
}

fn hash(value: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The writes a, b and c, of which a store has some. Returns how many are left in the ledger.
    fn after_loss(stored: &[(&'static str, &str)], required: usize) -> Option<usize> {
        let ledger = Ledger::default();
        (2..)
            .zip(["a", "b", "c"])
            .for_each(|(revision, key)| ledger.add(key.to_owned(), b"v", revision));
        let entry =
            |(key, value): &(&'static str, &str)| (Bytes::from(*key), Some(hash(value.as_bytes())));
        let result =
            drop_lost(&mut ledger.lock(), required, &stored.iter().map(entry).collect(), "m0");
        result.ok().map(|()| ledger.len())
    }

    #[test]
    fn only_the_end_of_the_history_may_be_lost() {
        assert_eq!(after_loss(&[("a", "v"), ("b", "v")], 1), Some(2));
        assert_eq!(after_loss(&[], 0), Some(0));
        assert_eq!(after_loss(&[("a", "v"), ("c", "v")], 1), None, "a gap");
        assert_eq!(after_loss(&[("a", "v")], 2), None, "a required write");
        assert_eq!(after_loss(&[("a", "other")], 0), None, "another value");
    }
}
