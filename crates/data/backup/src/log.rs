//! Objects of the log: their content, and how they are read and checked.
//!
//! A joined object may decompress to gigabytes, so only one section is decoded at a time.

use bytes::Bytes;
use prost::Message;
use retcd_api::raftpb::{Entry, EntryType};
use retcd_state_machine::entry::decode_request;
use retcd_state_machine::history::HistoryRecord;

use crate::history_dir::HistoryDir;
use crate::names::{LogName, Position};
use crate::section::{self, SectionType};
use crate::times::ConfirmedTime;
use crate::{Error, Keys};

/// Entries that were applied together.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Batch {
    /// In milliseconds since 1970.
    #[prost(int64, tag = "1")]
    pub time_ms: i64,
    /// The store's revision after them.
    #[prost(int64, tag = "2")]
    pub revision: i64,
    #[prost(message, repeated, tag = "3")]
    pub entries: Vec<Entry>,
    /// The entries are from before a restart, and may have been acknowledged long before `time_ms`.
    #[prost(bool, tag = "4")]
    pub is_late: bool,
    /// The entries were read from the WAL, and the revision and the time are those of a later one.
    #[prost(bool, tag = "5")]
    pub is_partial: bool,
}

/// The last entry of a batch; batches are never empty.
pub(crate) fn last_of(batch: &Batch) -> Position {
    let last = batch.entries.last();
    last.map_or_else(Position::default, |entry| Position { term: entry.term, index: entry.index })
}

/// The content of a section. Releases up to 0.2.2 wrote only the batches.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct LogContent {
    #[prost(message, repeated, tag = "1")]
    pub(crate) batches: Vec<Batch>,
    /// The writer's abridged history record, as JSON.
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) history: Vec<u8>,
    /// The number of keys when the section was written.
    #[prost(uint64, optional, tag = "3")]
    pub(crate) key_count: Option<u64>,
    /// The pairs of these entries and of the one before, in the order of the log.
    #[prost(message, repeated, tag = "4")]
    pub(crate) times: Vec<ConfirmedTime>,
    /// False for releases up to 0.2.3, which wrote no pairs.
    #[prost(bool, tag = "5")]
    pub(crate) confirms_times: bool,
    /// The size of the writer's database file when the section was written.
    #[prost(uint64, optional, tag = "6")]
    pub(crate) file_bytes: Option<u64>,
}

impl LogContent {
    pub(crate) fn entries(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.batches.iter().flat_map(|batch| &batch.entries)
    }

    pub(crate) fn is_partial(&self) -> bool {
        self.batches.last().is_some_and(|batch| batch.is_partial)
    }

    /// The part after a position; `None` if this log has another entry there.
    pub(crate) fn after(mut self, at: Position) -> Option<Self> {
        if self.entries().any(|entry| entry.index == at.index && entry.term != at.term) {
            return None;
        }
        for batch in &mut self.batches {
            batch.entries.retain(|entry| entry.index > at.index);
        }
        self.batches.retain(|batch| !batch.entries.is_empty());
        self.times.retain(|time| time.index >= at.index);
        Some(self)
    }
}

/// Whether an entry changes at most the members, which a restore replaces.
pub(crate) fn is_about_members(entry: &Entry) -> bool {
    let request = || decode_request(&entry.data).ok().flatten();
    entry.data.is_empty()
        || entry.r#type() != EntryType::EntryNormal
        || request().is_some_and(|request| request.cluster_member_attr_set.is_some())
}

/// Which sections of an object are decoded to check it. All checksums are always compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Check {
    All,
    Last,
}

/// Reads the log of one history.
#[derive(Clone, Copy)]
pub(crate) struct LogReader<'a, 'r> {
    pub(crate) dir: HistoryDir<'a>,
    /// Sections that contradict it are refused.
    pub(crate) record: Option<&'r HistoryRecord>,
}

/// An object that has passed its check.
pub(crate) struct LogFile<'a> {
    pub(crate) sections: Sections<'a>,
    pub(crate) last: LogContent,
}

impl<'a> LogReader<'a, '_> {
    /// `None` if the object has vanished, as when a member joins it with others.
    pub(crate) async fn read(
        &self,
        object: &LogName,
        check: Check,
    ) -> Result<Option<LogFile<'a>>, Error> {
        let name = object.path(self.dir.history);
        let Some(rest) = self.dir.store.get(&name).await? else { return Ok(None) };
        let (keys, cluster_id) = (self.dir.keys, self.dir.history.cluster_id);
        let sections = Sections { keys, cluster_id, name, rest, index: Some(object.before.index) };
        let mut checked = sections.clone();
        if check == Check::Last {
            let last = section::last_checked(&sections.rest, &sections.name)?;
            (checked.rest, checked.index) = (sections.rest.slice_ref(last), None);
        }
        let mut last = LogContent::default();
        while let Some(section) = checked.next()? {
            let records = HistoryRecord::from_json(&section.history).zip(self.record);
            if records.is_some_and(|(found, own)| own.contradiction(&found).is_some()) {
                return Err(sections.damaged("it belongs to another history"));
            }
            last = section;
            // In a member, the uploads share this thread.
            tokio::task::yield_now().await;
        }
        if last.batches.last().map(last_of) != Some(object.last) {
            return Err(sections.damaged("its end is missing"));
        }
        Ok(Some(LogFile { sections, last }))
    }
}

/// The sections of an object that have not been decoded yet.
#[derive(Clone)]
pub(crate) struct Sections<'a> {
    keys: Option<&'a Keys>,
    cluster_id: u64,
    name: String,
    rest: Bytes,
    /// The last entry before them, if it is known.
    index: Option<u64>,
}

impl Sections<'_> {
    /// As they are stored.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.rest
    }

    pub(crate) fn next(&mut self) -> Result<Option<LogContent>, Error> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let mut rest = &self.rest[..];
        let (head, content) = section::open(&mut rest, self.keys, &self.name)?;
        self.rest = self.rest.slice(self.rest.len() - rest.len()..);
        let mut index = self.index.unwrap_or(head.index);
        if (head.kind, head.cluster_id, head.index) != (SectionType::Log, self.cluster_id, index) {
            return Err(self.damaged("a section of it belongs elsewhere"));
        }
        let mut section = LogContent::decode(Bytes::from(content))
            .map_err(|_| self.damaged("its entries cannot be decoded"))?;
        for entry in section.entries() {
            if Some(entry.index) != index.checked_add(1) {
                return Err(self.damaged("entries are missing in it"));
            }
            index = entry.index;
        }
        self.index = Some(index);
        section.batches.retain(|batch| !batch.entries.is_empty());
        Ok(Some(section))
    }

    fn damaged(&self, reason: &'static str) -> Error {
        Error::Damaged { name: self.name.clone(), reason }
    }
}
