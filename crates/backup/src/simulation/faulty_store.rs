//! [`FaultyStore`]: an object store in memory that refuses, loses or delays requests.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result as StoreResult,
};
use parking_lot::Mutex;
use tokio_stream::{Stream, StreamExt};

type BoxStream<T> = std::pin::Pin<Box<dyn Stream<Item = T> + Send>>;

/// What the store does wrong.
#[derive(Debug, Default, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "any of them may be true")]
pub(super) struct Faults {
    /// Parts of names that it refuses to write.
    pub(super) refuses: Vec<&'static str>,
    pub(super) keeps_nothing: bool,
    pub(super) deletes_nothing: bool,
    pub(super) is_away: bool,
    pub(super) never_answers: bool,
    /// How long a write takes. As in a file system, the object's directory can be seen meanwhile.
    pub(super) write_time: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Disk {
    pub(super) objects: InMemory,
    pub(super) faults: Faults,
    pub(super) refused_puts: usize,
    pub(super) refused_deletes: usize,
}

/// A store of a test. Clones share it.
#[derive(Debug, Default, Clone)]
pub(super) struct FaultyStore(pub(super) Arc<Mutex<Disk>>);

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a store of a test")
    }
}

fn refusal() -> object_store::Error {
    object_store::Error::Generic { store: "test", source: "403 AccessDenied".into() }
}

impl FaultyStore {
    /// What is in it, unless nobody can reach it.
    fn objects(&self) -> StoreResult<InMemory> {
        let disk = self.0.lock();
        if disk.faults.is_away { Err(refusal()) } else { Ok(disk.objects.clone()) }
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

#[async_trait::async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> StoreResult<PutResult> {
        let objects = self.objects()?;
        if self.0.lock().faults.never_answers {
            std::future::pending::<()>().await;
        }
        let keeps_nothing = {
            let mut disk = self.0.lock();
            if disk.faults.refuses.iter().any(|part| location.as_ref().contains(part)) {
                disk.refused_puts += 1;
                return Err(refusal());
            }
            disk.faults.keeps_nothing
        };
        let objects = if keeps_nothing { InMemory::new() } else { objects };
        let write_time = self.0.lock().faults.write_time;
        if !write_time.is_zero() {
            let history = location.parts().next().unwrap();
            let unfinished = Path::default().join(history).join("unfinished");
            objects.put(&unfinished, PutPayload::new()).await?;
            tokio::time::sleep(write_time).await;
            objects.delete(&unfinished).await?;
        }
        objects.put_opts(location, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> StoreResult<Box<dyn MultipartUpload>> {
        Err(refusal())
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> StoreResult<GetResult> {
        self.objects()?.get_opts(location, options).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<StoreResult<Path>>,
    ) -> BoxStream<StoreResult<Path>> {
        let mut disk = self.0.lock();
        if disk.faults.deletes_nothing || disk.faults.is_away {
            disk.refused_deletes += 1;
            return Box::pin(locations.map(|_| Err(refusal())));
        }
        disk.objects.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<StoreResult<ObjectMeta>> {
        match self.objects() {
            Ok(objects) => objects.list(prefix),
            Err(error) => Box::pin(tokio_stream::once(Err(error))),
        }
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> StoreResult<ListResult> {
        self.objects()?.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> StoreResult<()> {
        Err(refusal())
    }
}
