//! Copies of the database: a record stream in parts. The object `complete` comes last.
//!
//! Releases up to 0.2.1 wrote etcd's database file instead, which is still read.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use retcd_conversion::{BboltFile, RecordReceiver, Replay};
use retcd_state_machine::history::HistoryRecord;
use retcd_storage::backend::Options;
use retcd_storage::backend::stream::is_stream;
use retcd_storage::encryption::{self, ScratchFile};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio_stream::{Stream, StreamExt};

use crate::catalog::Copy;
use crate::history_dir::HistoryDir;
use crate::names::{COMPLETE, CopyName, PROBE, part_name};
use crate::section::{self, Head, SectionType};
use crate::times::ConfirmedTime;
use crate::{Error, Manifest, Store};

/// How long a copy waits for the log. If the log cannot be written, the copy is needed all the more.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// A database on its way to the backup.
pub struct Snapshot {
    /// The last entry in it.
    pub index: u64,
    pub term: u64,
    pub revision: i64,
    /// The record stream.
    pub file: Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>,
}

/// The content of the last object of a copy, which is empty before 0.2.3.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct CopyEnd {
    #[serde(flatten)]
    pub(crate) manifest: Option<Manifest>,
    /// `None` for releases up to 0.2.3.
    #[serde(default)]
    pub(crate) times: Option<CopyTimes>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct CopyTimes {
    /// From right after the copy was begun.
    pub(crate) confirmed: Option<ConfirmedTime>,
    /// The highest time that was confirmed. It is ahead if the clock has been set back.
    pub(crate) latest_ms: i64,
}

/// Finds out whether the store takes copies now, and keeps them.
pub(crate) async fn probe(dir: HistoryDir<'_>, time_ms: i64) -> Result<(), Error> {
    let HistoryDir { store, keys, history } = dir;
    let mut sealed = Vec::new();
    let head = Head { kind: SectionType::Copy, cluster_id: history.cluster_id, index: 0, part: 0 };
    section::seal(head, &[], keys, &mut sealed)?;
    // A store may refuse to overwrite the last probe.
    let copy = CopyName { index: 0, term: 0, revision: 0, time_ms };
    let name = format!("{history}/copies/{copy}/{PROBE}");
    store.put(&name, sealed).await?;
    if store.get(&name).await?.is_none() {
        let reason = "the store does not have it, right after it was written";
        return Err(Error::Damaged { name, reason });
    }
    if let Err(error) = store.remove(&name).await {
        tracing::debug!(%error, "upkeep removes the probe later");
    }
    Ok(())
}

/// Writes a copy, and removes its parts if it fails. `logged_index` is the last entry in the
/// backup's log. Dropping its sender cancels the copy. `source` has the database, and the size of a
/// part before it is compressed.
pub(crate) async fn write(
    dir: HistoryDir<'_>,
    source: (Snapshot, usize),
    time_ms: i64,
    end: &CopyEnd,
    logged_index: &watch::Receiver<u64>,
) -> Result<CopyName, Error> {
    let Snapshot { index, term, revision, .. } = source.0;
    let name = CopyName { index, term, revision, time_ms };
    let path = format!("{}/copies/{name}", dir.history);
    if is_complete(dir, &name).await? {
        // The same state at the same time. What is removed below must not be this one.
        return Ok(name);
    }
    let written = write_parts(dir, &path, source, end, logged_index).await;
    if written.is_err()
        && let Err(error) = remove(dir.store, &path).await
    {
        tracing::debug!(%error, "could not remove the parts of a failed copy");
    }
    written.map(|()| name)
}

/// Removes what is left of a copy. Without its end it counts no more, however far the removal comes.
pub(crate) async fn remove(store: &Store, dir: &str) -> Result<(), Error> {
    store.remove(&format!("{dir}/{COMPLETE}")).await?;
    store.remove_below(dir).await
}

async fn write_parts(
    HistoryDir { store, keys, history }: HistoryDir<'_>,
    dir: &str,
    (mut snapshot, part_bytes): (Snapshot, usize),
    end: &CopyEnd,
    logged_index: &watch::Receiver<u64>,
) -> Result<(), Error> {
    let (cluster_id, index) = (history.cluster_id, snapshot.index);
    let confirmed = end.times.and_then(|times| times.confirmed);
    let needed = confirmed.map_or(index, |time| time.index.max(index));
    let put = async |part: u32, object: &str, content: &[u8]| {
        if logged_index.has_changed().is_err() {
            return Err(Error::GivenUp);
        }
        let mut sealed = Vec::new();
        let head = Head { kind: SectionType::Copy, cluster_id, index, part };
        section::seal(head, content, keys, &mut sealed)?;
        store.put(&format!("{dir}/{object}"), sealed).await
    };
    let mut parts = 0;
    let mut content = Vec::with_capacity(part_bytes + (1 << 20));
    while let Some(chunk) = snapshot.file.next().await {
        content.extend(chunk.map_err(|error| Error::Source(error.to_string()))?);
        if content.len() >= part_bytes {
            put(parts, &part_name(parts), &content).await?;
            parts += 1;
            content.clear();
        }
    }
    if !content.is_empty() {
        put(parts, &part_name(parts), &content).await?;
        parts += 1;
    }
    // The next writer continues after the newest copy, so a copy ahead of the log would leave a
    // gap if this member crashed.
    let _ =
        tokio::time::timeout(LOG_TIMEOUT, logged_index.clone().wait_for(|it| *it >= needed)).await;
    // Another file system may have been mounted over the first parts.
    if store.list(dir).await?.len() < parts as usize {
        let reason = "parts of it have vanished while it was written";
        return Err(Error::Damaged { name: dir.to_owned(), reason });
    }
    put(parts, COMPLETE, &serde_json::to_vec(end).expect("numbers have a JSON form")).await
}

pub(crate) async fn is_complete(dir: HistoryDir<'_>, copy: &CopyName) -> Result<bool, Error> {
    Ok(dir.store.get(&format!("{}/copies/{copy}/{COMPLETE}", dir.history)).await?.is_some())
}

/// Makes the database of a copy at `path`.
pub(crate) async fn load(
    dir: HistoryDir<'_>,
    copy: &Copy,
    path: &Path,
    disk_keys: &encryption::Keys,
) -> Result<Replay, Error> {
    if is_stream(&read_part(dir, copy, &part_name(0)).await?.1) {
        let mut receiver = RecordReceiver::create(path, &Options::with_keys(disk_keys))?;
        read_parts(dir, copy, &mut |part| Ok(receiver.push(&part)?)).await?;
        return Ok(Replay::of_loaded(receiver.end()?.1, path, disk_keys)?);
    }
    let to = &path.with_file_name("copy");
    let file =
        File::options().read(true).write(true).create(true).truncate(true).mode(0o600).open(to);
    let mut file = ScratchFile::new(file.map_err(Error::io("create", to))?, disk_keys);
    // It needs no name, and so is not left behind.
    std::fs::remove_file(to).map_err(Error::io("remove", to))?;
    let mut append = |content: Vec<u8>| file.append(&content).map_err(Error::io("write", to));
    read_parts(dir, copy, &mut append).await?;
    Ok(Replay::of(&BboltFile::of(file)?, path, disk_keys)?)
}

/// Reads a copy, part by part, and checks it.
pub(crate) async fn read_parts(
    dir: HistoryDir<'_>,
    copy: &Copy,
    take: &mut (dyn FnMut(Vec<u8>) -> Result<(), Error> + Send),
) -> Result<(), Error> {
    let (parts, _) = read_part(dir, copy, COMPLETE).await?;
    for part in 0..parts {
        take(read_part(dir, copy, &part_name(part)).await?.1)?;
    }
    Ok(())
}

/// Reads only the end of a copy, and checks its key, its history, and that all parts are listed.
pub(crate) async fn check(
    dir: HistoryDir<'_>,
    copy: &Copy,
    record: Option<&HistoryRecord>,
) -> Result<CopyEnd, Error> {
    let (parts, content) = read_part(dir, copy, COMPLETE).await?;
    // A listing may have missed the last parts of a copy that was completed meanwhile.
    for part in copy.parts..parts {
        read_part(dir, copy, &part_name(part)).await?;
    }
    let end: CopyEnd = serde_json::from_slice(&content).unwrap_or_default();
    let records = end.manifest.as_ref().zip(record);
    if records.is_some_and(|(found, own)| own.contradiction(&found.history).is_some()) {
        let name = format!("{}/copies/{}", dir.history, copy.name);
        return Err(Error::Damaged { name, reason: "it belongs to another history" });
    }
    Ok(end)
}

/// The number of a part, and its content.
async fn read_part(
    HistoryDir { store, keys, history }: HistoryDir<'_>,
    copy: &Copy,
    object: &str,
) -> Result<(u32, Vec<u8>), Error> {
    let name = format!("{history}/copies/{}/{object}", copy.name);
    let damaged = |reason| Error::Damaged { name: name.clone(), reason };
    let bytes = store.get(&name).await?.ok_or_else(|| damaged("it is missing"))?;
    let (head, content) = section::open(&mut &bytes[..], keys, &name)?;
    let expected = Head {
        kind: SectionType::Copy,
        cluster_id: history.cluster_id,
        index: copy.name.index,
        part: head.part,
    };
    if head != expected || object != COMPLETE && object != part_name(head.part) {
        return Err(damaged("it belongs elsewhere"));
    }
    Ok((head.part, content))
}
