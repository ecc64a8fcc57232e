//! Writes applied entries to the backup's log.

use std::pin::pin;
use std::sync::atomic::Ordering;

use prost::Message;
use tokio_stream::StreamExt;

use super::tail::Next;
use super::{CONFIRMATION_TIMEOUT, Member, Settings, Writer};
use crate::history_dir::HistoryDir;
use crate::log::last_of;
use crate::log::{Check, LogContent, LogReader};
use crate::names::{LogName, Position};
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
        while let Some(before) = self.stored.filter(|it| *it < newest) {
            match self.tail.after(before, self.object_bytes()) {
                Next::Batches(batches) if batches.is_empty() => break,
                Next::Batches(batches) => self.store_batches(batches).await?,
                Next::Lost(first) => {
                    self.refill(before, first).await?;
                    if let Some(stored) = self.stored.filter(|it| *it != first) {
                        self.skip(stored, first);
                    }
                }
            }
        }
        Ok(())
    }

    fn object_bytes(&self) -> usize {
        LOG_BYTES.min(self.tail.object_bytes())
    }

    /// Stores the entries that are no longer in the tail, as far as the WAL has them.
    async fn refill(&mut self, mut read: Position, until: Position) -> Result<(), Error> {
        let (member, mut entries) = (self.member.clone(), Vec::new());
        let mut wal = pin!(member.read_wal(read.index, until, self.object_bytes()));
        while let Some(excerpt) = wal.next().await
            && excerpt.before.0 == read.index
            && [0, excerpt.before.1].contains(&read.term)
        {
            entries.extend(excerpt.entries);
            let Some(mut batches) = self.tail.to_batches(&entries, self.clock.now_ms()) else {
                break;
            };
            let Some(last) = batches.last().map(last_of) else { break };
            // If possible, an object ends at a known revision.
            let can_wait = batches.len() > 1 && last != until;
            entries = batches.pop_if(|it| it.is_partial && can_wait).unwrap_or_default().entries;
            self.store_batches(batches).await?;
            read = last;
        }
        Ok(())
    }

    fn skip(&mut self, stored: Position, first: Position) {
        if self.gap.is_none() {
            tracing::warn!(
                from = stored.index + 1,
                to = first.index,
                "entries are missing from the backup and the WAL; a new copy of the database follows"
            );
        }
        (self.gap, self.needs_copy, self.stored) = (Some(first.index), true, Some(first));
    }

    async fn store_batches(&mut self, batches: Vec<Batch>) -> Result<(), Error> {
        let (Some(history), Some(before), Some(store)) = (self.history, self.stored, &self.store)
        else {
            return Err(Error::Behind);
        };
        let name = LogName { before, last: batches.last().map_or(before, last_of) };
        let sealed = self.seal(name, batches)?;
        let bytes = sealed.len() as u64;
        if let Err(error) = store.put(&name.path(history), sealed).await {
            // A write-once store may have it from another member, or from an earlier attempt.
            let (keys, record) = (self.settings.keys.as_deref(), self.member.manifest().history);
            let reader =
                LogReader { dir: HistoryDir { store, keys, history }, record: Some(&record) };
            if !error.is_refusal() || !matches!(reader.read(&name, Check::All).await, Ok(Some(_))) {
                return Err(error);
            }
        }
        if let Some(sight) = self.sight {
            self.note_seen(sight);
        }
        self.note_success();
        self.status.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.stored = Some(name.last);
        if self.gap.is_none() {
            self.tail.note_stored(name.last);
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
        let Settings { identity, keys, .. } = &self.settings;
        let head = section::Head {
            kind: SectionType::Log,
            cluster_id: identity.cluster_id,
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
