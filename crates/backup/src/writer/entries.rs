//! Writes applied entries to the backup's log.

use std::sync::atomic::Ordering;

use prost::Message;

use super::tail::Next;
use super::{CONFIRMATION_TIMEOUT, Member, Settings, Writer};
use crate::log::last_of;
use crate::log::{Check, LogContent, LogReader};
use crate::names::LogName;
use crate::section::{self, SectionType};
use crate::{Batch, Error};

/// The most bytes of entries in one object.
const LOG_BYTES: usize = 4 << 20;

impl<M: Member> Writer<M> {
    /// Stores all entries that are new now. What is applied meanwhile waits for the next time, when there is more of it.
    pub(super) async fn store_log(&mut self) -> Result<(), Error> {
        if self.stored.is_some_and(|stored| stored.index < self.tail.last().index) {
            let _ = tokio::time::timeout(CONFIRMATION_TIMEOUT, self.clock.confirm()).await;
        }
        let newest = self.tail.last();
        while let Some((history, before)) = self.history.zip(self.stored) {
            let Some(store) = &self.store else { break };
            let batches = match self.tail.after(before, LOG_BYTES.min(self.tail.object_bytes())) {
                Next::Batches(batches) => batches,
                Next::Lost(first) => {
                    if self.gap.is_none() {
                        tracing::warn!(
                            from = before.index + 1,
                            to = first.index,
                            "entries are missing from the backup; a new copy of the database follows"
                        );
                    }
                    self.gap = Some(first.index);
                    self.needs_copy = true;
                    self.stored = Some(first);
                    continue;
                }
            };
            let Some(last) = batches.last().map(last_of) else { break };
            let sealed = self.seal(LogName { before, last }, batches)?;
            let bytes = sealed.len() as u64;
            let name = LogName { before, last };
            if let Err(error) = store.put(&name.path(history), sealed).await {
                // A write-once store may have it from another member, or from an earlier attempt.
                let (keys, record) =
                    (self.settings.keys.as_deref(), self.member.manifest().history);
                let reader = LogReader { store, keys, history, record: Some(&record) };
                if !error.is_refusal()
                    || !matches!(reader.read(&name, Check::All).await, Ok(Some(_)))
                {
                    return Err(error);
                }
            }
            if let Some(sight) = self.sight {
                self.note_seen(sight);
            }
            self.status.written_bytes.fetch_add(bytes, Ordering::Relaxed);
            self.stored = Some(last);
            if self.gap.is_none() {
                self.tail.note_stored(last);
            }
            if last.index >= newest.index {
                break;
            }
        }
        Ok(())
    }

    fn seal(&self, name: LogName, batches: Vec<Batch>) -> Result<Vec<u8>, Error> {
        let LogName { before, last } = name;
        assert_eq!(
            batches[0].entries[0].index,
            before.index + 1,
            "the name is that of the entries"
        );
        let Settings { cluster_id, keys, .. } = &self.settings;
        let head = section::Head {
            kind: SectionType::Log,
            cluster_id: *cluster_id,
            index: before.index,
            part: 0,
        };
        let history = self.member.manifest().history.abridged().to_json();
        let key_count = Some(self.member.key_count());
        let times = self.tail.confirmed(before.index, last.index);
        let file_bytes = Some(self.member.database_size().total_bytes);
        let content =
            LogContent { batches, history, key_count, times, confirms_times: true, file_bytes };
        let content = content.encode_to_vec();
        let mut sealed = Vec::new();
        section::seal(head, &content, keys.as_deref(), &mut sealed)?;
        Ok(sealed)
    }
}
