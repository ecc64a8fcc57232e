//! Registers: a few keys that several clients read and write, with a history for `retcd_checkers`.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use retcd_checkers::history::{Answer, Op, Outcome as CallOutcome, Record, Version};
use retcd_checkers::{Event, Rng, Timeline, check_operations};
use retcd_client::{Client, Delete, Error, Get, Put, Watch, cancellation};

use super::revision_of;
use crate::run::PATIENCE;
use crate::run::stop::{Answer as _, Outcome, unmet, violated};

const KEYS: u64 = 2;

#[derive(Debug, Clone)]
pub(super) struct Registers {
    prefix: String,
    /// A revision before the first operation.
    revision: i64,
    begun: Instant,
    records: Arc<Mutex<Vec<Record>>>,
}

impl Registers {
    pub(super) fn new(prefix: String, revision: i64) -> Self {
        Registers { prefix, revision, begun: Instant::now(), records: Arc::default() }
    }

    /// Makes one random call. It is recorded first, so that a call that is cancelled counts as one without a response.
    pub(super) async fn call(&self, client: usize, target: &Client, rng: &mut Rng) {
        let key = format!("{}{}", self.prefix, rng.below(KEYS));
        let op = match rng.below(5) {
            0 | 1 => Op::Put { key, value: format!("{:x}", rng.number()) },
            2 => Op::Delete { key },
            _ => Op::Get { key },
        };
        let outcome = CallOutcome::Unknown("cancelled".to_owned());
        let record =
            Record { client, op: op.clone(), called: self.now(), returned: u64::MAX, outcome };
        let position = {
            let mut records = self.lock();
            records.push(record);
            records.len() - 1
        };
        let result = send(target, &op).await;
        let record = &mut self.lock()[position];
        (record.returned, record.outcome) = match result {
            Ok(answer) => (self.now(), CallOutcome::Ok(answer)),
            Err(error) if error.may_have_happened() => {
                (u64::MAX, CallOutcome::Unknown(error.to_string()))
            }
            Err(error) => (self.now(), CallOutcome::Failed(error.to_string())),
        };
    }

    /// Checks the calls against the events that a watch delivers.
    pub(super) async fn check(&self, client: &Client) -> Outcome {
        let events = tokio::time::timeout(PATIENCE, self.events(client)).await;
        let mut events = events.map_err(|_| unmet("a watch does not deliver", &self.prefix))??;
        let mut records = self.lock().clone();
        renumber(&mut events, &mut records);
        let violation = match Timeline::new(events) {
            Ok(timeline) => check_operations(&records, &timeline).into_iter().next(),
            Err(violation) => Some(violation),
        };
        violation.map_or(Ok(()), |it| Err(violated("operations are not linearizable", it)))
    }

    /// All events so far. A last put marks their end.
    async fn events(&self, client: &Client) -> Outcome<Vec<Event>> {
        let end_key = format!("{}end", self.prefix);
        let end = client.put(Put::new(&*end_key, "")).await.or_unmet("a put")?;
        let end = revision_of(end.header);
        let mut watcher = client.watcher();
        watcher.create(Watch::prefix(&*self.prefix).from_revision(self.revision + 1)).await;
        let mut events: Vec<Event> = Vec::new();
        while events.last().is_none_or(|event| event.revision < end) {
            let response = watcher.next().await.or_unmet("a watch")?;
            cancellation(&response).map_or(Ok(()), Err).or_unmet("a watch")?;
            events.extend(response.events.iter().map(Event::from));
        }
        events.retain(|event| event.key != end_key);
        Ok(events)
    }

    fn now(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_nanos()).expect("a story lasts minutes")
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Record>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn send(client: &Client, op: &Op) -> Result<Answer, Error> {
    Ok(match op {
        Op::Put { key, value } => {
            let put = client.put(Put::new(&**key, &**value)).await?;
            Answer::Written { revision: revision_of(put.header) }
        }
        Op::Delete { key } => {
            let delete = client.delete_range(Delete::key(&**key)).await?;
            let revision = revision_of(delete.header);
            if delete.deleted > 0 {
                Answer::Written { revision }
            } else {
                Answer::Read { revision, found: None }
            }
        }
        _ => {
            let get = client.range(Get::key(op.key())).await?;
            Answer::Read {
                revision: revision_of(get.header),
                found: get.kvs.first().map(Version::from),
            }
        }
    })
}

/// The checkers expect a store that has only these keys. So each revision becomes the one that such a store would have.
fn renumber(events: &mut [Event], records: &mut [Record]) {
    let revisions: Vec<i64> = events.iter().map(|event| event.revision).collect();
    let renumber = |revision: &mut i64| {
        let before = revisions.partition_point(|other| other <= revision);
        *revision = 1 + i64::try_from(before).expect("there are few events");
    };
    let renumber_version = |version: &mut Option<Version>| {
        if let Some(version) = version {
            renumber(&mut version.create_revision);
            renumber(&mut version.mod_revision);
        }
    };
    for event in events {
        renumber(&mut event.revision);
        renumber_version(&mut event.now);
    }
    for record in records {
        match &mut record.outcome {
            CallOutcome::Ok(Answer::Written { revision } | Answer::Revoked { revision }) => {
                renumber(revision);
            }
            CallOutcome::Ok(Answer::Read { revision, found }) => {
                renumber(revision);
                renumber_version(found);
            }
            CallOutcome::Failed(_) | CallOutcome::Unknown(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A put at revision 70, and then a read that reports this revision and finds the key or not.
    fn is_linearizable(revision: i64, is_found: bool) -> bool {
        let (key, value) = ("k".to_owned(), "v".to_owned());
        let version = Version {
            value: value.clone(),
            create_revision: 70,
            mod_revision: 70,
            version: 1,
            lease: 0,
        };
        let mut events = vec![Event { revision: 70, key: key.clone(), now: Some(version.clone()) }];
        let record = |op, called, answer| Record {
            client: 0,
            op,
            called,
            returned: called + 1,
            outcome: CallOutcome::Ok(answer),
        };
        let mut records = [
            record(Op::Put { key: key.clone(), value }, 0, Answer::Written { revision: 70 }),
            record(
                Op::Get { key },
                5,
                Answer::Read { revision, found: is_found.then_some(version) },
            ),
        ];
        renumber(&mut events, &mut records);
        check_operations(&records, &Timeline::new(events).unwrap()).is_empty()
    }

    #[test]
    fn a_stale_read_is_found_among_the_revisions_of_other_keys() {
        assert!(is_linearizable(95, true));
        assert!(!is_linearizable(69, false));
        assert!(!is_linearizable(95, false));
    }
}
