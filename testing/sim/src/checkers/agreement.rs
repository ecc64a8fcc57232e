//! Checks the safety of Raft: one leader per term, committed entries durable on a quorum, matching logs, and read
//! indexes that include everything committed before.

use std::collections::BTreeMap;

use bytes::Bytes;
use retcd_api::raftpb::{ConfState, Entry};

use super::Violations;
use crate::disk::Log;

#[derive(Default)]
pub(crate) struct Agreement {
    leaders: BTreeMap<u64, u64>,
    /// The one committed log.
    agreed: Vec<Entry>,
    /// Number of agreed entries that were checked in the durable logs.
    checked: usize,
    /// Every configuration that was ever in force.
    configurations: Vec<ConfState>,
    /// The one with the highest index.
    newest: Option<(u64, ConfState)>,
    /// The index from which on the new cluster has all its first members.
    founded: u64,
    /// The agreed length when a read index was requested.
    reads: BTreeMap<Bytes, u64>,
    pub(crate) reads_answered: u64,
}

impl Agreement {
    /// The first entries of a new cluster.
    pub(crate) fn bootstrap(&mut self, entries: &[Entry], conf_state: ConfState) {
        self.agreed = entries.to_vec();
        self.checked = entries.len();
        self.founded = self.len();
        self.configurations.push(conf_state);
    }

    pub(crate) fn len(&self) -> u64 {
        self.agreed.len() as u64
    }

    pub(super) fn leads(&mut self, id: u64, term: u64, violations: &mut Violations) {
        let leader = *self.leaders.entry(term).or_insert(id);
        if leader != id {
            violations.push(format!("term {term} has two leaders: {leader} and {id}"));
        }
    }

    pub(super) fn committed(&mut self, id: u64, entry: &Entry, violations: &mut Violations) {
        let position = usize::try_from(entry.index - 1).expect("a short log");
        match self.agreed.get(position) {
            Some(agreed) if agreed != entry => violations
                .push(format!("member {id} commits {entry:?}, where others have {agreed:?}")),
            Some(_) => {}
            None if position == self.agreed.len() => self.agreed.push(entry.clone()),
            None => violations.push(format!("member {id} leaves a gap before {}", entry.index)),
        }
    }

    /// Whether there are committed entries that [`durable`](Self::durable) has not seen.
    pub(super) fn has_new_entries(&self) -> bool {
        self.checked < self.agreed.len()
    }

    /// Checks that new committed entries are durable on a quorum: from now on they may be acknowledged.
    pub(super) fn durable(&mut self, logs: &[(u64, &Log)], violations: &mut Violations) {
        for entry in &self.agreed[self.checked..] {
            let holds = |id: u64| logs.iter().any(|(other, log)| *other == id && log.holds(entry));
            let is_quorum = self.configurations.iter().any(|ConfState { voters, .. }| {
                voters.iter().filter(|&&voter| holds(voter)).count() > voters.len() / 2
            });
            if !is_quorum {
                violations.push(format!("entry {} is committed without a quorum", entry.index));
            }
        }
        self.checked = self.agreed.len();
    }

    /// Every configuration that was ever in force, by its first time.
    pub(crate) fn configurations(&self) -> &[ConfState] {
        &self.configurations
    }

    pub(crate) fn newest_configuration(&self) -> Option<&ConfState> {
        self.newest.as_ref().map(|(_, conf_state)| conf_state)
    }

    /// What is in force from the entry at `index` on.
    pub(super) fn members(&mut self, index: u64, conf_state: &ConfState) {
        if self.newest.as_ref().is_none_or(|(newest, _)| *newest < index) {
            self.newest = Some((index, conf_state.clone()));
        }
        if index >= self.founded && !self.configurations.contains(conf_state) {
            self.configurations.push(conf_state.clone());
        }
    }

    pub(super) fn read_began(&mut self, context: &Bytes) {
        self.reads.insert(context.clone(), self.len());
    }

    pub(super) fn read_answered(
        &mut self,
        context: &Bytes,
        index: u64,
        violations: &mut Violations,
    ) {
        // Responses may be duplicated; the first one counts.
        let Some(known) = self.reads.remove(context) else { return };
        self.reads_answered += 1;
        if index < known {
            violations.push(format!("a read at {index} misses entry {known}"));
        }
    }
}

/// Entries of equal index and term are equal, and so is everything before them.
pub(super) fn match_logs(logs: &[(u64, &Log)], violations: &mut Violations) {
    for (position, (one, left)) in logs.iter().enumerate() {
        for (other, right) in &logs[position + 1..] {
            let mut must_match = false;
            for (index, left) in left.tail().iter().rev() {
                let Some(right) = right.tail().get(index) else { continue };
                must_match |= left.term == right.term;
                if must_match && left != right {
                    violations.push(format!(
                        "the logs of {one} and {other} differ at {index}, below an entry they share"
                    ));
                    break;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index, term, ..Entry::default() }
    }

    fn log(entries: &[Entry]) -> Log {
        let mut log = Log::default();
        log.add(entries);
        log
    }

    fn violations(check: impl FnOnce(&mut Agreement, &mut Violations)) -> Violations {
        let mut agreement = Agreement::default();
        let members = ConfState { voters: vec![1, 2, 3], ..ConfState::default() };
        agreement.bootstrap(&[entry(1, 1)], members);
        let mut violations = Violations::new();
        check(&mut agreement, &mut violations);
        violations
    }

    #[test]
    fn a_second_leader_of_a_term_is_found() {
        let check = |second: u64, term: u64| {
            violations(|agreement, violations| {
                agreement.leads(1, 2, violations);
                agreement.leads(second, term, violations);
            })
        };
        assert!(check(1, 2).is_empty() && check(2, 3).is_empty());
        assert_eq!(check(2, 2), ["term 2 has two leaders: 1 and 2"]);
    }

    #[test]
    fn another_committed_log_is_found() {
        let check = |entries: &[Entry]| {
            violations(|agreement, violations| {
                for entry in entries {
                    agreement.committed(1, entry, violations);
                }
            })
        };
        assert!(check(&[entry(1, 1), entry(2, 1), entry(2, 1), entry(3, 4)]).is_empty());
        assert_eq!(check(&[entry(2, 1), entry(2, 2)]).len(), 1);
        assert_eq!(check(&[entry(3, 1)]), ["member 1 leaves a gap before 3"]);
    }

    #[test]
    fn an_entry_that_is_not_on_a_quorum_is_found() {
        let (long, short) = (log(&[entry(1, 1), entry(2, 1)]), log(&[entry(1, 1)]));
        let check = |logs: [&Log; 3]| {
            violations(|agreement, violations| {
                agreement.committed(1, &entry(2, 1), violations);
                let logs: Vec<_> = (1..).zip(logs).collect();
                agreement.durable(&logs, violations);
            })
        };
        assert!(check([&long, &short, &long]).is_empty());
        assert_eq!(check([&long, &short, &short]), ["entry 2 is committed without a quorum"]);
    }

    #[test]
    fn a_new_cluster_that_has_not_all_its_members_yet_counts_for_nothing() {
        let log = log(&[entry(1, 1), entry(2, 1), entry(3, 1)]);
        let check = |index| {
            violations(|agreement, violations| {
                let first_entries = [entry(1, 1), entry(2, 1)];
                let members = ConfState { voters: vec![1, 2], ..ConfState::default() };
                agreement.bootstrap(&first_entries, members);
                agreement.members(index, &ConfState { voters: vec![1], ..ConfState::default() });
                agreement.committed(1, &entry(3, 1), violations);
                agreement.durable(&[(1, &log)], violations);
            })
        };
        assert_eq!(check(1), ["entry 3 is committed without a quorum"]);
        assert!(check(3).is_empty(), "the other one was removed");
    }

    #[test]
    fn a_read_that_misses_something_is_found() {
        let check = |index| {
            violations(|agreement, violations| {
                let context = Bytes::from_static(b"read");
                agreement.committed(1, &entry(2, 1), violations);
                agreement.read_began(&context);
                agreement.read_answered(&context, index, violations);
            })
        };
        assert!(check(2).is_empty());
        assert_eq!(check(1), ["a read at 1 misses entry 2"]);
    }

    #[test]
    fn logs_that_do_not_match_are_found() {
        let check = |left: &[Entry], right: &[Entry]| {
            let (left, right) = (log(left), log(right));
            let mut violations = Violations::new();
            match_logs(&[(1, &left), (2, &right)], &mut violations);
            violations
        };
        let common = [entry(1, 1), entry(2, 2), entry(3, 2)];
        assert!(check(&common, &common[..2]).is_empty());
        assert!(check(&common, &[entry(1, 1), entry(2, 3)]).is_empty(), "not committed yet");
        assert_eq!(check(&common, &[entry(1, 1), entry(2, 1), entry(3, 2)]).len(), 1);
    }
}
