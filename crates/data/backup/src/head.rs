//! [`Head`]: the writer's last statement about a history, which it replaces every few seconds.
//!
//! The log cannot show that its last objects are missing, or that a cluster was idle rather than
//! cut off from its backup. The head can. Releases up to 0.2.2 neither write nor read it.
//!
//! A write-once store keeps the first `latest`. Later heads then get *numbered* names.

use retcd_state_machine::history::{Conflict, HistoryRecord};
use serde::{Deserialize, Serialize};

use crate::history_dir::HistoryDir;
use crate::names::{HistoryName, Position};
use crate::pace::{NUMBERED_HEAD_INTERVAL, Pace};
use crate::section::{self, SectionType};
use crate::times::ConfirmedTime;
use crate::{Error, Keys, Store};

/// What a member knows about its cluster. It is stored in the head and with each copy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Manifest {
    pub history: HistoryRecord,
    /// The writer's peer URLs, by which an operator can tell a clone from its original.
    pub writer: String,
    /// Those of all members. Releases up to 0.2.4 do not record them.
    pub peer_urls: Vec<String>,
    /// The members that have never run.
    pub unstarted: Vec<u64>,
}

/// The [hash](retcd_state_machine::state_hash) of a running member's state after an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    pub position: Position,
    pub revision: i64,
    pub hash: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Head {
    pub(crate) manifest: Manifest,
    /// The manifest's applied index includes every write that was acknowledged before this time.
    pub(crate) time_ms: i64,
    /// The last entry that was stored.
    pub(crate) last: Position,
    /// The newest complete copy.
    pub(crate) copy: Option<Position>,
    pub(crate) proof: Option<Proof>,
    /// The pairs of the last entry. `None` for releases up to 0.2.3.
    pub(crate) confirmed: Option<Vec<ConfirmedTime>>,
    /// The highest time that was confirmed. It is ahead if the clock has been set back.
    pub(crate) latest_ms: i64,
    /// The writer is uploading a copy, of which one part may take long.
    pub(crate) is_copying: bool,
    #[serde(skip)]
    pub(crate) is_numbered: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Slot<'a> {
    Latest,
    /// Written by a cluster that has found another cluster's head in `Latest`. Both then continue
    /// in new directories.
    Rival,
    /// See [`Head::number`].
    Numbered(&'a str),
}

impl Slot<'_> {
    pub(crate) fn name(self, history: HistoryName) -> String {
        match self {
            Slot::Latest => format!("{history}/head/latest"),
            Slot::Rival => format!("{history}/head/rival"),
            Slot::Numbered(number) => format!("{history}/head/{number}"),
        }
    }
}

impl Head {
    pub(crate) async fn read(dir: HistoryDir<'_>, slot: Slot<'_>) -> Result<Option<Head>, Error> {
        let HistoryDir { store, keys, history } = dir;
        let name = slot.name(history);
        let Some(bytes) = store.get(&name).await? else { return Ok(None) };
        let (section, json) = section::open(&mut &bytes[..], keys, &name)?;
        let head = serde_json::from_slice(&json).ok().filter(|_| section == section_of(history));
        let head = head.map(|head| Head { is_numbered: matches!(slot, Slot::Numbered(_)), ..head });
        head.map(Some).ok_or(Error::Damaged { name, reason: "it belongs elsewhere" })
    }

    /// As [`read`](Self::read), but a head that is damaged or has another key counts as missing.
    pub(crate) async fn read_if_usable(
        dir: HistoryDir<'_>,
        slot: Slot<'_>,
    ) -> Result<Option<Head>, Error> {
        if_usable(Head::read(dir, slot).await)
    }

    /// The newer one of `latest` and the last numbered head.
    pub(crate) async fn read_newest(dir: HistoryDir<'_>) -> Result<Option<Head>, Error> {
        let latest = Head::read(dir, Slot::Latest).await;
        let mut missing = None;
        // Upkeep removes a head once there is a newer one.
        while let Some(number) = numbers(dir.store, dir.history, "").await?.pop()
            && missing.as_ref() != Some(&number)
        {
            match Head::read(dir, Slot::Numbered(&number)).await {
                Ok(None) => missing = Some(number),
                _ if matches!(&latest, Ok(Some(it)) if it.number() > number) => break,
                numbered => return numbered,
            }
        }
        latest
    }

    pub(crate) async fn read_newest_usable(dir: HistoryDir<'_>) -> Result<Option<Head>, Error> {
        if_usable(Head::read_newest(dir).await)
    }

    /// A name that sorts by the progress of the log.
    pub(crate) fn number(&self) -> String {
        format!("{:020}-{:020}-{:020}", self.applied(), self.last.index, self.time_ms)
    }

    /// Its pairs, and whether they are confirmed by a quorum of clocks.
    pub(crate) fn times(&self) -> impl Iterator<Item = (ConfirmedTime, bool)> {
        let older = ConfirmedTime::at(self.applied(), self.time_ms);
        let older = (self.confirmed.is_none() && self.time_ms > 0).then_some((older, false));
        self.confirmed.iter().flatten().map(|time| (*time, true)).chain(older)
    }

    pub(crate) async fn write(&self, dir: HistoryDir<'_>, slot: Slot<'_>) -> Result<(), Error> {
        let json = serde_json::to_vec(self).expect("numbers have a JSON form");
        let mut sealed = Vec::new();
        section::seal(section_of(dir.history), &json, dir.keys, &mut sealed)?;
        dir.store.put(&slot.name(dir.history), sealed).await
    }

    pub(crate) fn applied(&self) -> u64 {
        self.manifest.history.applied()
    }

    /// The first entry that is not known to be the same for the writers of two rival heads.
    pub(crate) fn fork_index(&self, other: &Head) -> u64 {
        match self.manifest.history.conflict(&other.manifest.history) {
            Some(Conflict::Origin) => 0,
            Some(Conflict::Log { index }) => index,
            None => self.applied().min(other.applied()) + 1,
        }
    }
}

/// Whether a cluster is writing a history now. Waits for a few heads instead of comparing clocks.
///
/// # Errors
/// The store does not answer.
pub async fn is_running(
    store: &Store,
    keys: Option<&Keys>,
    history: HistoryName,
) -> Result<bool, Error> {
    let read = async || Head::read_newest_usable(HistoryDir { store, keys, history }).await;
    let (before, start) = (read().await?, tokio::time::Instant::now());
    let is_numbered = before.as_ref().is_some_and(|head| head.is_numbered);
    let interval = if is_numbered { NUMBERED_HEAD_INTERVAL } else { Pace::of(store).head };
    while start.elapsed() < interval * 3 {
        tokio::time::sleep(interval / 10).await;
        if read().await?.map(|head| head.time_ms) != before.as_ref().map(|head| head.time_ms) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The names of the numbered heads after one, in order.
pub(crate) async fn numbers(
    store: &Store,
    history: HistoryName,
    after: &str,
) -> Result<Vec<String>, Error> {
    let names = store.list_after(&format!("{history}/head"), after).await?.into_iter();
    let is_number = |name: &String| name.bytes().all(|it| it.is_ascii_digit() || it == b'-');
    Ok(names.map(|object| object.name).filter(is_number).collect())
}

/// Removes the numbered heads before the last two, of which one may be damaged.
pub(crate) async fn remove_outdated(store: &Store, history: HistoryName) -> Result<(), Error> {
    let mut numbers = numbers(store, history, "").await?;
    numbers.truncate(numbers.len().saturating_sub(2));
    store.remove_all(numbers.iter().map(|it| Slot::Numbered(it).name(history)).collect()).await
}

fn if_usable(read: Result<Option<Head>, Error>) -> Result<Option<Head>, Error> {
    match read {
        Err(error @ Error::Store { .. }) if !error.is_archived() => Err(error),
        read => Ok(read.unwrap_or_default()),
    }
}

fn section_of(history: HistoryName) -> section::Head {
    section::Head { kind: SectionType::Head, cluster_id: history.cluster_id, index: 0, part: 0 }
}
