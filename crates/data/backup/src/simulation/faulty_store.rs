//! [`FaultyStore`]: an object store in memory that refuses, loses, changes or delays requests.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result as StoreResult,
};
use parking_lot::Mutex;
use retcd_testkit::fixture::Numbers;
use tokio_stream::{Stream, StreamExt};

use super::now_ms;
use crate::Store;

type BoxStream<T> = std::pin::Pin<Box<dyn Stream<Item = T> + Send>>;

/// What the store does wrong.
#[derive(Debug, Default, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "any of them may be true")]
pub(super) struct Faults {
    /// Parts of names that it refuses to write.
    pub(super) refuses: Vec<&'static str>,
    /// A part of the names that it refuses to remove.
    pub(super) protects: Option<String>,
    /// A part of the names that it fails to read, and its answer.
    pub(super) fails_reads: Option<(String, &'static str)>,
    pub(super) keeps_nothing: bool,
    pub(super) deletes_nothing: bool,
    pub(super) is_away: bool,
    pub(super) never_answers: bool,
    /// How long a write takes. As in a file system, the object's directory can be seen meanwhile.
    pub(super) write_time: Duration,
    /// How long the upload of a part of a copy takes.
    pub(super) part_time: Duration,
    /// How long any request takes.
    pub(super) latency: Duration,
    /// No object can be replaced or removed.
    pub(super) is_write_once: bool,
    /// In bytes.
    pub(super) capacity: Option<usize>,
    /// Every seventh new object is stored with a flipped bit.
    pub(super) flips_writes: bool,
}

/// An object was written, or removed if it has no content.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) name: String,
    pub(super) content: Option<Bytes>,
    pub(super) time_ms: i64,
    /// The store has done it by itself.
    pub(super) is_fault: bool,
    /// When the former content was last read.
    pub(super) read_ms: Option<i64>,
}

#[derive(Debug, Default)]
pub(super) struct Disk {
    pub(super) objects: InMemory,
    pub(super) faults: Faults,
    pub(super) refused_puts: usize,
    pub(super) refused_deletes: usize,
    pub(super) changes: Vec<Change>,
    /// Requests by their kind: `PUT`, `GET`, `LIST` or `DELETE`.
    pub(super) requests: BTreeMap<&'static str, u64>,
    /// The objects that have come through this store.
    contents: BTreeMap<String, Bytes>,
    reads_ms: BTreeMap<String, i64>,
    pub(super) archived: BTreeSet<String>,
}

impl Disk {
    fn note(&mut self, name: &str, content: Option<Bytes>, is_fault: bool) {
        match &content {
            Some(content) => self.contents.insert(name.to_owned(), content.clone()),
            None => self.contents.remove(name),
        };
        self.archived.remove(name);
        let (name, time_ms, read_ms) = (name.to_owned(), now_ms(), self.reads_ms.remove(name));
        self.changes.push(Change { name, content, time_ms, is_fault, read_ms });
    }

    fn bytes(&self) -> usize {
        self.contents.values().map(Bytes::len).sum()
    }
}

/// What one process may do.
#[derive(Debug, Default)]
struct Access {
    /// After so many requests the process is dead.
    requests_left: Option<u64>,
    is_denied: bool,
}

/// A store of a test. Clones share it.
#[derive(Debug, Default, Clone)]
pub(super) struct FaultyStore(pub(super) Arc<Mutex<Disk>>, Arc<Mutex<Access>>);

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a store of a test")
    }
}

fn refusal() -> object_store::Error {
    object_store::Error::Generic { store: "test", source: "403 AccessDenied".into() }
}

impl FaultyStore {
    /// What is in it, unless this process cannot reach it.
    async fn objects(&self, kind: &'static str) -> StoreResult<InMemory> {
        let latency = self.0.lock().faults.latency;
        if !latency.is_zero() {
            tokio::time::sleep(latency).await;
        }
        let requests_left = self.1.lock().requests_left;
        if requests_left == Some(0) {
            std::future::pending::<()>().await;
        }
        self.1.lock().requests_left = requests_left.map(|left| left - 1);
        let mut disk = self.0.lock();
        *disk.requests.entry(kind).or_default() += 1;
        let is_away = disk.faults.is_away || self.1.lock().is_denied;
        if is_away { Err(refusal()) } else { Ok(disk.objects.clone()) }
    }

    pub(super) fn open(&self) -> Store {
        Store::over(Arc::new(self.clone()))
    }

    /// The same store for a process that can be killed or denied by itself.
    pub(super) fn for_process(&self) -> Self {
        FaultyStore(self.0.clone(), Arc::default())
    }

    pub(super) fn die_after(&self, requests: u64) {
        self.1.lock().requests_left = Some(requests);
    }

    pub(super) fn deny(&self, is_denied: bool) {
        self.1.lock().is_denied = is_denied;
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.lock().bytes()
    }

    /// Damages a part of a copy, or any object.
    pub(super) async fn flip_a_bit(&self, numbers: &mut Numbers) {
        let part = ["", "/copies/"][numbers.index(2)];
        let (objects, name, content) = {
            let mut disk = self.0.lock();
            let names =
                disk.contents.keys().filter(|it| it.contains(part) && !disk.archived.contains(*it));
            let names: Vec<String> = names.cloned().collect();
            let Some(name) = names.get(numbers.index(names.len().max(1))) else { return };
            let content = flipped(&disk.contents[name], numbers);
            disk.note(name, Some(content.clone()), true);
            (disk.objects.clone(), name.clone(), content)
        };
        objects.put(&Path::from(name), content.into()).await.unwrap();
    }

    /// As a lifecycle rule does, if a newer copy exists.
    pub(super) fn archive_oldest_copy(&self) {
        let disk = &mut *self.0.lock();
        let readable = || disk.contents.keys().filter(|name| !disk.archived.contains(*name));
        let mut copies = readable().filter_map(|name| name.strip_suffix("complete"));
        let (Some(oldest), Some(_)) = (copies.next(), copies.next()) else { return };
        let names: Vec<String> = readable().filter(|it| it.starts_with(oldest)).cloned().collect();
        disk.archived.extend(names);
    }

    pub(super) fn has(&self, faults: Faults) {
        self.0.lock().faults = faults;
    }

    pub(super) fn copy_of_all(&self) -> InMemory {
        self.0.lock().objects.fork()
    }

    pub(super) fn replace_by(&self, objects: InMemory) {
        self.0.lock().objects = objects;
    }
}

fn flipped(content: &[u8], numbers: &mut Numbers) -> Bytes {
    let mut content = content.to_vec();
    let at = numbers.index(content.len());
    content[at] ^= 1 << numbers.below(8);
    content.into()
}

#[async_trait::async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> StoreResult<PutResult> {
        let (objects, name) = (self.objects("PUT").await?, location.as_ref());
        let mut content = Bytes::from(payload);
        if self.0.lock().faults.never_answers {
            std::future::pending::<()>().await;
        }
        let keeps_nothing = {
            let mut disk = self.0.lock();
            let Faults { refuses, is_write_once, capacity, .. } = &disk.faults;
            if refuses.iter().any(|part| name.contains(part))
                || *is_write_once && disk.contents.contains_key(name)
                || capacity.is_some_and(|capacity| disk.bytes() + content.len() > capacity)
            {
                disk.refused_puts += 1;
                return Err(refusal());
            }
            disk.faults.keeps_nothing
        };
        let objects = if keeps_nothing { InMemory::new() } else { objects };
        let Faults { write_time, part_time, .. } = self.0.lock().faults;
        let write_time =
            if name.ends_with("/000000") { write_time.max(part_time) } else { write_time };
        if !write_time.is_zero() {
            let history = location.parts().next().unwrap();
            let unfinished = Path::default().join(history).join("unfinished");
            objects.put(&unfinished, PutPayload::new()).await?;
            tokio::time::sleep(write_time).await;
            objects.delete(&unfinished).await?;
        }
        {
            let mut disk = self.0.lock();
            let puts = disk.requests["PUT"];
            let flips = disk.faults.flips_writes && puts.is_multiple_of(7);
            if flips {
                content = flipped(&content, &mut Numbers(puts));
            }
            disk.note(name, Some(content.clone()), flips);
        }
        objects.put_opts(location, content.into(), options).await
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> StoreResult<Box<dyn MultipartUpload>> {
        Err(refusal())
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> StoreResult<GetResult> {
        let objects = self.objects("GET").await?;
        if self.0.lock().archived.contains(location.as_ref()) {
            let source = "403 InvalidObjectState".into();
            return Err(object_store::Error::Generic { store: "test", source });
        }
        if let Some((part, answer)) = &self.0.lock().faults.fails_reads
            && location.as_ref().contains(part)
        {
            return Err(object_store::Error::Generic { store: "test", source: (*answer).into() });
        }
        self.0.lock().reads_ms.insert(location.to_string(), now_ms());
        objects.get_opts(location, options).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<StoreResult<Path>>,
    ) -> BoxStream<StoreResult<Path>> {
        let store = self.clone();
        let is_refused = {
            let mut disk = self.0.lock();
            let is_refused = disk.faults.deletes_nothing || disk.faults.is_write_once;
            disk.refused_deletes += usize::from(is_refused);
            is_refused
        };
        Box::pin(locations.then(move |location| {
            let store = store.clone();
            async move {
                let (location, protects) = (location?, store.0.lock().faults.protects.clone());
                if is_refused || protects.is_some_and(|part| location.as_ref().contains(&part)) {
                    return Err(refusal());
                }
                let objects = store.objects("DELETE").await?;
                objects.delete(&location).await?;
                store.0.lock().note(location.as_ref(), None, false);
                Ok(location)
            }
        }))
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<StoreResult<ObjectMeta>> {
        let (store, prefix) = (self.clone(), prefix.cloned());
        let (sender, listed) = tokio::sync::mpsc::unbounded_channel();
        tokio::spawn(async move {
            let all = match store.objects("LIST").await {
                Ok(objects) => objects.list(prefix.as_ref()).collect().await,
                Err(error) => vec![Err(error)],
            };
            all.into_iter().try_for_each(|object| sender.send(object)).ok()
        });
        Box::pin(tokio_stream::wrappers::UnboundedReceiverStream::new(listed))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> StoreResult<ListResult> {
        self.objects("LIST").await?.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> StoreResult<()> {
        Err(refusal())
    }
}
