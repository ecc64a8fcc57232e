//! [`Store`]: a directory or a bucket, with the objects of a backup.

mod bucket;
mod checksum;
mod connection;
mod environment;
mod privacy;
pub(crate) mod profile;

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, ObjectStoreScheme};
use tokio_stream::StreamExt;
use url::Url;

use crate::Error;
use crate::cause::cause;
use crate::names::HistoryName;
use connection::Connection;
use environment::Environment;

const OTHER_KIND: &str = "a directory, s3://, gs:// or az:// is expected";
/// More names than this come again only from a store that begins its list again and again.
const REPEATED_MAX: usize = 10_000;
/// The most objects that one request to Azure removes.
const REMOVAL_BATCH: usize = 256;

/// Where a backup lies. Names are relative to it. Clones share connections.
#[derive(Debug, Clone)]
pub struct Store {
    connection: Arc<Connection>,
    root: Path,
    /// Where version 0.2 has put the objects of this location, if that is elsewhere: it wrote `%7E` for `~` and the like, and cut URLs at
    /// `?` and `#`. A backup that is there stays there.
    earlier_root: Option<Path>,
    /// That of both which has the backup, once there is one.
    found_root: Arc<OnceLock<Path>>,
    location: String,
    reads: Arc<Reads>,
}

/// The progress of a verification or a replay.
#[derive(Debug, Default)]
struct Reads {
    done_bytes: AtomicU64,
    expected_bytes: AtomicU64,
}

#[derive(Debug, Clone)]
pub(crate) struct Object {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) changed_ms: i64,
}

impl Store {
    /// Opens a directory, or a URL such as `s3://bucket/path`, `gs://…`, `az://…`. Credentials and endpoints come from the environment,
    /// by the names that the tools of these services use. `create`: a missing directory is made, for its owner alone.
    ///
    /// # Errors
    /// No such directory; a URL of another kind; credentials are missing.
    pub fn open(location: &str, create: bool) -> Result<Self, Error> {
        let invalid = |reason: String| Error::Location { location: location.to_owned(), reason };
        match directory(location).map_err(invalid)? {
            Some(dir) => Store::open_directory(location, dir, create),
            None => Store::open_bucket(location, &Environment::of_process()),
        }
    }

    fn open_directory(location: &str, dir: String, create: bool) -> Result<Self, Error> {
        if create {
            let made = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
            made.map_err(Error::io("create", std::path::Path::new(&dir)))?;
        }
        let objects = LocalFileSystem::new_with_prefix(&dir).map_err(|error| Error::Location {
            location: location.to_owned(),
            reason: cause(&error),
        })?;
        let objects = Arc::new(objects.with_fsync(true).with_automatic_cleanup(true));
        Ok(Store::new(Connection::fixed(objects), Path::default(), None, dir))
    }

    fn open_bucket(location: &str, environment: &Environment) -> Result<Self, Error> {
        let invalid = |reason: String| Error::Location { location: location.to_owned(), reason };
        let parse = |text: &str| {
            let url = Url::parse(text).map_err(|error| error.to_string())?;
            match (ObjectStoreScheme::parse(&url), Path::from_url_path(url.path())) {
                (Ok((scheme, root)), _) => Ok((url, scheme, root)),
                (Err(_), Err(error)) => Err(error.to_string()),
                (Err(_), Ok(_)) => Err(OTHER_KIND.to_owned()),
            }
        };
        let (url, scheme, root) = parse(&with_plain_marks(location)).map_err(invalid)?;
        let earlier_root = parse(location).ok().map(|(_, _, root)| Path::from(root.as_ref()));
        let objects = bucket::open(&scheme, &url, environment).map_err(invalid)?;
        let objects = objects.ok_or_else(|| invalid(OTHER_KIND.to_owned()))?;
        let earlier_root = earlier_root.filter(|earlier| *earlier != root);
        let environment = environment.clone();
        let reopen = Box::new(move || bucket::open(&scheme, &url, &environment).ok()?);
        Ok(Store::new(Connection::new(objects, reopen), root, earlier_root, location.to_owned()))
    }

    fn new(
        connection: Connection,
        root: Path,
        earlier_root: Option<Path>,
        location: String,
    ) -> Self {
        let connection = Arc::new(connection);
        let (found_root, reads) = Default::default();
        Store { connection, root, earlier_root, found_root, location, reads }
    }

    pub fn location(&self) -> &str {
        &self.location
    }

    /// The bytes that the current verification or replay has read, and about how many it needs.
    /// The second is 0 before the first of them begins.
    pub fn read_progress(&self) -> (u64, u64) {
        let Reads { done_bytes, expected_bytes } = &*self.reads;
        (done_bytes.load(Ordering::Relaxed), expected_bytes.load(Ordering::Relaxed))
    }

    /// Restarts [`Store::read_progress`].
    pub(crate) fn expect_reads(&self, bytes: u64) {
        self.reads.done_bytes.store(0, Ordering::Relaxed);
        self.reads.expected_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn is_directory(&self) -> bool {
        !self.location.contains("://")
    }

    async fn root(&self) -> Result<&Path, Error> {
        let Some(earlier) = &self.earlier_root else { return Ok(&self.root) };
        if let Some(found) = self.found_root.get() {
            return Ok(found);
        }
        for root in [&self.root, earlier] {
            let names = self.names_below(root).await?;
            if names.iter().any(|name| name.parse::<HistoryName>().is_ok()) {
                return Ok(self.found_root.get_or_init(|| root.clone()));
            }
        }
        Ok(&self.root)
    }

    async fn path(&self, name: &str) -> Result<Path, Error> {
        Ok(below(self.root().await?, name))
    }

    fn error(
        &self,
        operation: &'static str,
        name: &str,
    ) -> impl FnOnce(object_store::Error) -> Error {
        let name = format!("{}/{name}", self.location.trim_end_matches('/'));
        move |source| Error::Store { operation, name, source }
    }

    /// Writes an object, durably.
    pub(crate) async fn put(&self, name: &str, content: impl Into<Bytes>) -> Result<(), Error> {
        let (path, content) = (&self.path(name).await?, &content.into());
        self.in_directory(privacy::prepare, name).await?;
        let put = self
            .connection
            .request(|objects| async move { objects.put(path, content.clone().into()).await });
        put.await.map_err(self.error("write", name))?;
        self.in_directory(privacy::finish, name).await
    }

    /// Runs a step of a write that only a directory needs.
    async fn in_directory(
        &self,
        step: fn(&std::path::Path, &str) -> std::io::Result<()>,
        name: &str,
    ) -> Result<(), Error> {
        if !self.is_directory() {
            return Ok(());
        }
        let (location, object) = (self.location.clone(), name.to_owned());
        let done = tokio::task::spawn_blocking(move || step(location.as_ref(), &object)).await;
        let done = done.unwrap_or_else(|error| Err(error.into()));
        done.map_err(Error::io("write", &std::path::Path::new(&self.location).join(name)))
    }

    /// Reads an object; `None` if it is not there any more.
    pub(crate) async fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let path = &self.path(name).await?;
        let read = self
            .connection
            .request(|objects| async move { objects.get(path).await?.bytes().await });
        match read.await {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.error("read", name)(error)),
            Ok(content) => {
                self.reads.done_bytes.fetch_add(content.len() as u64, Ordering::Relaxed);
                Ok(Some(content))
            }
        }
    }

    pub(crate) async fn remove(&self, name: &str) -> Result<(), Error> {
        self.remove_all(vec![name.to_owned()]).await
    }

    pub(crate) async fn remove_below(&self, dir: &str) -> Result<(), Error> {
        let objects = self.list(dir).await?.into_iter();
        self.remove_all(objects.map(|object| format!("{dir}/{}", object.name)).collect()).await
    }

    /// Removes objects in batches. It goes on after an error, unless a whole batch has failed.
    pub(crate) async fn remove_all(&self, names: Vec<String>) -> Result<(), Error> {
        let (root, mut outcome) = (self.root().await?, Ok(()));
        for batch in names.chunks(REMOVAL_BATCH) {
            let removed = self.connection.request(|objects| async move {
                let paths: Vec<_> = batch.iter().map(|name| Ok(below(root, name))).collect();
                let results = objects.delete_stream(Box::pin(tokio_stream::iter(paths)));
                let is_failure = |result: &object_store::Result<Path>| {
                    !matches!(result, Ok(_) | Err(object_store::Error::NotFound { .. }))
                };
                let (failed, done): (Vec<_>, Vec<_>) =
                    results.collect::<Vec<_>>().await.into_iter().partition(is_failure);
                let error = failed.into_iter().try_for_each(|result| result.map(drop));
                if done.is_empty() { error.map(Ok) } else { Ok(error) }
            });
            let removed = removed.await.map_err(self.error("remove", &batch[0]))?;
            let removed = removed.map_err(self.error("remove", &batch[0]));
            outcome = outcome.and(removed);
        }
        outcome
    }

    /// The objects below a name, in the order of their names.
    pub(crate) async fn list(&self, below: &str) -> Result<Vec<Object>, Error> {
        self.list_after(below, "").await
    }

    /// The same, but only those whose names come behind `after`.
    ///
    /// Stores differ: some ignore where the list shall begin, some have another order, and some name an object again on the next page.
    pub(crate) async fn list_after(&self, dir: &str, after: &str) -> Result<Vec<Object>, Error> {
        let prefix = &self.path(dir).await?;
        let listed = self.connection.request(|objects| async move {
            let mut listed = match after {
                "" => objects.list(Some(prefix)),
                after => objects.list_with_offset(Some(prefix), &below(prefix, after)),
            };
            let mut found = BTreeMap::new();
            let mut repeated = 0;
            while let Some(object) = listed.next().await.transpose()? {
                let name = relative(&object.location, prefix).filter(|name| *name > after);
                let Some(name) = name.map(str::to_owned) else { continue };
                let (bytes, changed_ms) = (object.size, object.last_modified.timestamp_millis());
                let known = found.insert(name.clone(), Object { name, bytes, changed_ms });
                repeated += usize::from(known.is_some());
                if repeated > REPEATED_MAX + found.len() {
                    let source = "it names the same objects again and again".into();
                    return Err(object_store::Error::Generic { store: "list", source });
                }
            }
            Ok(found.into_values().collect())
        });
        listed.await.map_err(self.error("list", dir))
    }

    /// The first parts of all names.
    pub(crate) async fn top(&self) -> Result<Vec<String>, Error> {
        self.names_below(self.root().await?).await
    }

    async fn names_below(&self, root: &Path) -> Result<Vec<String>, Error> {
        let prefix = Some(root).filter(|root| !root.as_ref().is_empty());
        let listed = self
            .connection
            .request(|objects| async move { objects.list_with_delimiter(prefix).await })
            .await;
        let listed = listed.map_err(self.error("list", ""))?;
        let last = |path: &Path| path.filename().map(str::to_owned);
        Ok(listed.common_prefixes.iter().filter_map(last).collect())
    }
}

/// Our own names need no escapes, and those of the location are as they shall be.
fn below(path: &Path, name: &str) -> Path {
    name.split('/').fold(path.clone(), Path::join)
}

fn relative<'a>(path: &'a Path, dir: &Path) -> Option<&'a str> {
    path.as_ref().strip_prefix(dir.as_ref())?.strip_prefix('/')
}

/// A URL in which `?` and `#` belong to the path: they are ordinary characters in the names of buckets' objects. In those of the web they
/// are none.
fn with_plain_marks(location: &str) -> String {
    let Some((scheme, rest)) = location.split_once("://") else { return location.to_owned() };
    if scheme.to_ascii_lowercase().starts_with("http") {
        return location.to_owned();
    }
    let (host, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let path = path.strip_prefix('/').unwrap_or(path);
    format!("{scheme}://{host}/{}", path.replace('?', "%3F").replace('#', "%23"))
}

/// The directory that a location names, if it names one.
pub(crate) fn directory(location: &str) -> Result<Option<String>, String> {
    if location.is_empty() {
        return Err("it is empty".to_owned());
    }
    if !location.contains("://") {
        return Ok(Some(location.to_owned()));
    }
    if !location.to_ascii_lowercase().starts_with("file://") {
        return Ok(None);
    }
    let path = |location: &str| {
        let url = Url::parse(location).map_err(|error| error.to_string())?;
        let path =
            url.to_file_path().map_err(|()| "a file:// URL needs an absolute path".to_owned())?;
        path.into_os_string().into_string().map_err(|_| "its path is not UTF-8".to_owned())
    };
    let (dir, earlier) = (path(&with_plain_marks(location))?, path(location)?);
    // Version 0.2 cut the path at `?` and `#`.
    let has_backup = |dir: &str| {
        let names = std::fs::read_dir(dir).into_iter().flatten().flatten();
        names.into_iter().any(|entry| {
            entry.file_name().to_str().is_some_and(|name| name.parse::<HistoryName>().is_ok())
        })
    };
    Ok(Some(if dir != earlier && !has_backup(&dir) && has_backup(&earlier) {
        earlier
    } else {
        dir
    }))
}

impl Store {
    /// A store of a test or a fuzz target.
    pub(crate) fn over(objects: Arc<dyn ObjectStore>) -> Self {
        Store::new(Connection::fixed(objects), Path::default(), None, "test://".to_owned())
    }
}

#[cfg(test)]
mod tests;
