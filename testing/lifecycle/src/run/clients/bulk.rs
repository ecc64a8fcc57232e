//! Bulk writes, with values of several kinds, and the manual's remedy for a full database.

use std::time::Duration;

use retcd_checkers::Rng;
use retcd_client::{Error, Put, RpcError, Txn};
use tokio::task::JoinSet;

use super::revision_of;
use crate::run::stop::{Answer, Outcome};
use crate::run::{PATIENCE, Run};
use crate::story::{Choice, Values};

const PREFIX: &str = "kept/data/";
/// Below `--max-request-bytes`, and with the smallest values below `--max-txn-ops`.
const BATCH_BYTES: usize = 500_000;
const RANDOM_VALUE_BYTES: usize = 50_000;
const OBJECT_BYTES: usize = 4_000;
/// A member writes its database every second.
const FLUSH_TIME: Duration = Duration::from_millis(1200);

impl Run {
    /// Writes so much data, or as much as the quota allows.
    pub(in crate::run) async fn write(&mut self, values: Values, megabytes: u32) -> Outcome {
        self.cover(if values == Values::Random {
            Choice::RandomValues
        } else {
            Choice::CompressibleValues
        });
        let batches = megabytes as usize * 1_000_000 / BATCH_BYTES;
        let mut template = object_template(&mut self.rng);
        for number in 0..batches {
            if values == Values::Mixed && number == batches * 3 / 4 {
                template = object_template(&mut self.rng);
            }
            let batch = batch(values, &template, &mut self.rng);
            let prefix = format!("{PREFIX}{}/{number:04}", self.steps_begun);
            self.expected.written_bytes += BATCH_BYTES as u64;
            self.expected.total_bytes += BATCH_BYTES as u64;
            for host in self.hosts.iter_mut().filter(|host| !host.is_working()) {
                host.missed_bytes += BATCH_BYTES as u64;
            }
            if !self.until(PATIENCE, async |run| run.write_batch(&prefix, &batch).await).await? {
                break;
            }
        }
        self.dwell(FLUSH_TIME).await
    }

    /// Returns false if the cluster takes no more.
    async fn write_batch(&mut self, prefix: &str, values: &[Vec<u8>]) -> Outcome<bool> {
        if !self.must_serve() {
            return Ok(false);
        }
        let writes = || {
            values.iter().enumerate().map(|(index, value)| (format!("{prefix}/{index:03}"), value))
        };
        let txn =
            writes().fold(Txn::new(), |txn, (key, value)| txn.put(Put::new(key, value.clone())));
        let slot = self.any_voter()?;
        let written = match self.hosts[slot].client.txn(txn).await {
            Err(Error::Rpc(RpcError::NoSpace)) => return Ok(false),
            result => result.or_unmet(format_args!("a write at {}", self.hosts[slot].name))?,
        };
        let revision = revision_of(written.header);
        writes().for_each(|(key, value)| self.ledger.add(key, value, revision));
        Ok(true)
    }

    /// Adds so many entries to the log, or fewer if a small quota is used up. They are not in the
    /// ledger.
    pub(in crate::run) async fn write_entries(&mut self, count: usize) -> Outcome {
        const WRITERS: usize = 50;
        let slot = self.any_voter()?;
        let mut writers = JoinSet::new();
        for _ in 0..WRITERS {
            let client = self.hosts[slot].client.with_timeout(PATIENCE);
            writers.spawn(async move {
                for _ in 0..count.div_ceil(WRITERS) {
                    client.put(Put::new("filler", "")).await?;
                }
                Ok(())
            });
        }
        match writers.join_all().await.into_iter().collect() {
            Err(Error::Rpc(RpcError::NoSpace)) if self.settings.has(Choice::SmallQuota) => Ok(()),
            written => written.or_unmet("a put"),
        }
    }

    /// "Database full" in `docs/operate/disk-space.md`.
    pub(in crate::run) async fn free_space(&mut self) -> Outcome {
        self.ledger.forget_prefix(PREFIX);
        self.etcdctl(&["del", "--prefix", PREFIX]).await?.expect()?;
        self.compact().await?;
        let members = self.slots(|host| host.is_working() && host.serves_keys());
        for &slot in &members {
            let size = self.hosts[slot].client.status().await.or_unmet("status")?.db_size;
            let full = &mut self.expected.full_database_bytes;
            *full = size.unsigned_abs().max(*full);
        }
        self.etcdctl_at(&members, &["defrag", "--command-timeout=60s"]).await?.expect()?;
        self.disarm().await
    }
}

fn batch(values: Values, template: &[u8], rng: &mut Rng) -> Vec<Vec<u8>> {
    let random = |rng: &mut Rng| -> Vec<u8> {
        (0..RANDOM_VALUE_BYTES / 8).flat_map(|_| rng.number().to_le_bytes()).collect()
    };
    let object = |rng: &mut Rng| {
        [format!("{{\"uid\":\"{:016x}\",", rng.number()).as_bytes(), template].concat()
    };
    match values {
        Values::Random => (0..BATCH_BYTES / RANDOM_VALUE_BYTES).map(|_| random(rng)).collect(),
        Values::Objects | Values::Mixed => {
            (0..BATCH_BYTES / OBJECT_BYTES).map(|_| object(rng)).collect()
        }
    }
}

/// The fields that all objects of one kind share, as JSON with made-up words.
fn object_template(rng: &mut Rng) -> Vec<u8> {
    const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyz";
    let mut text = Vec::new();
    while text.len() < OBJECT_BYTES - 50 {
        for end in *b":," {
            text.push(b'"');
            text.extend((0..3 + rng.below(9)).map(|_| LETTERS[rng.index(LETTERS.len())]));
            text.extend([b'"', end]);
        }
    }
    text.pop();
    text.push(b'}');
    text
}
