//! Generator of correct histories for the tests of the checkers, with overlapping calls.

use std::collections::BTreeMap;

use crate::Event;
use crate::Rng;
use crate::history::{Answer, Op, Outcome, Record, Version};

pub(crate) fn put(revision: i64, key: &str, value: &str, created: i64, version: i64) -> Event {
    let value = value.to_owned();
    let now =
        Version { value, create_revision: created, mod_revision: revision, version, lease: 0 };
    Event { revision, key: key.to_owned(), now: Some(now) }
}

pub(crate) fn delete(revision: i64, key: &str) -> Event {
    Event { revision, key: key.to_owned(), now: None }
}

/// Naive model of a store: the state at every revision.
#[derive(Debug, Clone)]
pub(crate) struct Model {
    pub(crate) events: Vec<Event>,
    states: Vec<BTreeMap<String, Version>>,
}

impl Model {
    pub(crate) fn new() -> Self {
        Model { events: Vec::new(), states: vec![BTreeMap::new()] }
    }

    pub(crate) fn revision(&self) -> i64 {
        i64::try_from(self.states.len()).unwrap()
    }

    fn state(&self, revision: i64) -> &BTreeMap<String, Version> {
        &self.states[usize::try_from(revision - 1).unwrap()]
    }

    /// Executes an operation; `lag` is the number of revisions by which a serializable read is outdated.
    pub(crate) fn apply(&mut self, op: &Op, lag: i64) -> Answer {
        let lag = if matches!(op, Op::GetLocal { .. }) { lag } else { 0 };
        let revision = (self.revision() - lag).max(1);
        let found = self.state(revision).get(op.key()).cloned();
        let takes_effect = match op {
            Op::Put { .. }
            | Op::PutLeased { .. }
            | Op::PutBoth { .. }
            | Op::PutThenDelete { .. } => true,
            Op::Delete { .. } => found.is_some(),
            Op::Swap { expected, .. } => {
                *expected == found.as_ref().map_or(0, |found| found.mod_revision)
            }
            Op::Revoke { .. } | Op::Get { .. } | Op::GetLocal { .. } => false,
        };
        if !takes_effect {
            return Answer::Read { revision, found };
        }
        let revision = self.revision() + 1;
        let mut state = self.state(revision - 1).clone();
        for (key, value) in op.writes() {
            let before = state.remove(key);
            let now = value.map(|(value, lease)| Version {
                value: value.to_owned(),
                create_revision: before.as_ref().map_or(revision, |old| old.create_revision),
                mod_revision: revision,
                version: before.as_ref().map_or(1, |old| old.version + 1),
                lease,
            });
            if let Some(now) = &now {
                state.insert(key.to_owned(), now.clone());
            }
            self.events.push(Event { revision, key: key.to_owned(), now });
        }
        self.states.push(state);
        Answer::Written { revision }
    }
}

const KEYS: [&str; 3] = ["a", "b", "c"];

/// An operation like those of the real workload. `seen` are revisions that a swap may expect.
fn operation(rng: &mut Rng, number: usize, model: &Model) -> Op {
    let key = || KEYS[number % KEYS.len()].to_owned();
    let value = format!("v{number}");
    match rng.below(9) {
        0 | 1 => Op::Put { key: key(), value },
        2 => Op::PutBoth { keys: ["a".to_owned(), "b".to_owned()], value },
        3 => Op::Delete { key: key() },
        4 | 5 => {
            let current = model.state(model.revision()).get(&key());
            let current = current.map_or(0, |found| found.mod_revision);
            let expected = if rng.chance(60) { current } else { model.revision() };
            Op::Swap { key: key(), expected, value }
        }
        6 => Op::Get { key: key() },
        7 => Op::PutThenDelete { key: key(), value },
        _ => Op::GetLocal { key: key() },
    }
}

/// A correct history of `len` operations with overlapping calls. Some writes have no response; half of those take
/// effect.
pub(crate) fn history(rng: &mut Rng, len: usize) -> (Vec<Record>, Vec<Event>) {
    let mut model = Model::new();
    let mut records = Vec::new();
    for number in 0..len {
        let effect = 1_000 + 100 * u64::try_from(number).unwrap();
        let (called, returned) = (effect - rng.below(400), effect + rng.below(400));
        let op = operation(rng, number, &model);
        let is_unanswered = op.is_write() && rng.chance(15);
        let lost = is_unanswered && rng.chance(50);
        let lag = i64::try_from(rng.below(4)).unwrap();
        let outcome = if lost {
            Outcome::Unknown("lost".to_owned())
        } else {
            let answer = model.apply(&op, lag);
            if is_unanswered {
                Outcome::Unknown("answer lost".to_owned())
            } else {
                Outcome::Ok(answer)
            }
        };
        let returned = if is_unanswered { u64::MAX } else { returned };
        records.push(Record { client: number, op, called, returned, outcome });
    }
    (records, model.events)
}
