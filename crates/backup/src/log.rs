//! Objects of the log: their content, and how they are read and checked.

use prost::Message;
use retcd_api::raftpb::Entry;
use retcd_state_machine::history::HistoryRecord;

use crate::names::{HistoryName, LogName, Position};
use crate::section::{self, SectionType};
use crate::tail::{Batch, last_of};
use crate::{Error, Keys, Store};

/// The content of a section, or of all sections of an object. Releases up to 0.2.2 wrote only the
/// batches.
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
}

impl LogContent {
    pub(crate) fn entries(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.batches.iter().flat_map(|batch| &batch.entries)
    }

    /// The batches after a position; none if this log has another entry there.
    pub(crate) fn after(mut self, at: Position) -> Vec<Batch> {
        if self.entries().any(|entry| entry.index == at.index && entry.term != at.term) {
            return Vec::new();
        }
        for batch in &mut self.batches {
            batch.entries.retain(|entry| entry.index > at.index);
        }
        self.batches.retain(|batch| !batch.entries.is_empty());
        self.batches
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sections {
    All,
    /// All sections of a joined object take much more memory than it has bytes.
    Last,
}

/// Reads the log of one history.
#[derive(Clone, Copy)]
pub(crate) struct LogReader<'a> {
    pub(crate) store: &'a Store,
    pub(crate) keys: Option<&'a Keys>,
    pub(crate) history: HistoryName,
    /// Sections that contradict it are refused.
    pub(crate) record: Option<&'a HistoryRecord>,
}

impl LogReader<'_> {
    pub(crate) fn name(&self, object: &LogName) -> String {
        format!("{}/log/{object}", self.history)
    }

    /// `None` if the object has vanished, as when a member joins it with others.
    pub(crate) async fn read(
        &self,
        object: &LogName,
        sections: Sections,
    ) -> Result<Option<LogContent>, Error> {
        let name = self.name(object);
        let Some(bytes) = self.store.get(&name).await? else { return Ok(None) };
        let damaged = |reason| Error::Damaged { name: name.clone(), reason };
        let (mut rest, mut last_index) = match sections {
            Sections::All => (&bytes[..], Some(object.before.index)),
            Sections::Last => (section::last(&bytes), None),
        };
        let mut all = LogContent::default();
        while !rest.is_empty() {
            let (head, content) = section::open(&mut rest, self.keys, &name)?;
            let index = last_index.get_or_insert(head.index);
            if (head.kind, head.cluster_id, head.index)
                != (SectionType::Log, self.history.cluster_id, *index)
            {
                return Err(damaged("a section of it belongs elsewhere"));
            }
            let section = LogContent::decode(&content[..])
                .map_err(|_| damaged("its entries cannot be decoded"))?;
            let records = HistoryRecord::from_json(&section.history).zip(self.record);
            if records.is_some_and(|(found, own)| own.contradiction(&found).is_some()) {
                return Err(damaged("it belongs to another history"));
            }
            for entry in section.entries() {
                if Some(entry.index) != index.checked_add(1) {
                    return Err(damaged("entries are missing in it"));
                }
                *index = entry.index;
            }
            (all.key_count, all.history) = (section.key_count, section.history);
            all.batches.extend(section.batches.into_iter().filter(|it| !it.entries.is_empty()));
        }
        if all.batches.last().map(last_of) != Some(object.last) {
            return Err(damaged("its end is missing"));
        }
        Ok(Some(all))
    }
}
