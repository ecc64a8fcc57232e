//! [`Head`]: the writer's last statement about a history, which it replaces every few seconds.
//!
//! The log cannot show that its last objects are missing, or that a cluster was idle rather than
//! cut off from its backup. The head can. Releases up to 0.2.2 neither write nor read it.

use std::time::Duration;

use retcd_state_machine::history::{Conflict, HistoryRecord};
use serde::{Deserialize, Serialize};

use crate::names::{HistoryName, Position};
use crate::section::{self, SectionType};
use crate::{Error, Keys, Store};

pub(crate) const HEAD_INTERVAL: Duration = Duration::from_secs(5);

/// What a member knows about its cluster. It is stored in the head and with each copy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Manifest {
    pub history: HistoryRecord,
    /// The writer's peer URLs, by which an operator can tell a clone from its original.
    pub writer: String,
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
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Slot {
    Latest,
    /// Written by a cluster that has found another cluster's head in `Latest`. Both then continue
    /// in new directories.
    Rival,
}

impl Slot {
    pub(crate) const BOTH: [Slot; 2] = [Slot::Latest, Slot::Rival];

    pub(crate) fn name(self, history: HistoryName) -> String {
        match self {
            Slot::Latest => format!("{history}/head/latest"),
            Slot::Rival => format!("{history}/head/rival"),
        }
    }
}

impl Head {
    pub(crate) async fn read(
        store: &Store,
        keys: Option<&Keys>,
        history: HistoryName,
        slot: Slot,
    ) -> Result<Option<Head>, Error> {
        let name = slot.name(history);
        let Some(bytes) = store.get(&name).await? else { return Ok(None) };
        let (section, json) = section::open(&mut &bytes[..], keys, &name)?;
        let head = serde_json::from_slice(&json).ok().filter(|_| section == section_of(history));
        head.map(Some).ok_or(Error::Damaged { name, reason: "it belongs elsewhere" })
    }

    /// As [`read`](Self::read), but a head that is damaged or has another key counts as missing.
    pub(crate) async fn read_if_usable(
        store: &Store,
        keys: Option<&Keys>,
        history: HistoryName,
        slot: Slot,
    ) -> Result<Option<Head>, Error> {
        match Head::read(store, keys, history, slot).await {
            Err(error @ Error::Store { .. }) => Err(error),
            read => Ok(read.unwrap_or_default()),
        }
    }

    pub(crate) async fn write(
        &self,
        store: &Store,
        keys: Option<&Keys>,
        history: HistoryName,
        slot: Slot,
    ) -> Result<(), Error> {
        let json = serde_json::to_vec(self).expect("numbers have a JSON form");
        let mut sealed = Vec::new();
        section::seal(section_of(history), &json, keys, &mut sealed)?;
        store.put(&slot.name(history), sealed).await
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
    let time_ms = async || {
        let head = Head::read_if_usable(store, keys, history, Slot::Latest).await;
        head.map(|head| head.map(|head| head.time_ms))
    };
    let (before, start) = (time_ms().await?, tokio::time::Instant::now());
    while start.elapsed() < HEAD_INTERVAL * 3 {
        tokio::time::sleep(HEAD_INTERVAL / 10).await;
        if time_ms().await? != before {
            return Ok(true);
        }
    }
    Ok(false)
}

fn section_of(history: HistoryName) -> section::Head {
    section::Head { kind: SectionType::Head, cluster_id: history.cluster_id, index: 0, part: 0 }
}
