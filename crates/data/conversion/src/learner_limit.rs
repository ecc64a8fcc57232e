//! [`LearnerLimit`]: which additions of learners the members refused, for a replay without them.
//!
//! The outcome depends on the members' `--max-learners`, and changes the feature level, and with it
//! the outcome of later writes. Members publish the flag in the log. For a log of etcd or an older
//! release, a replay tries [`LEARNER_LIMIT_GUESSES`] until nothing contradicts the guess.

use std::collections::BTreeSet;

use prost::Message;
use retcd_api::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::Member;
use retcd_state_machine::entry::decode_request;

/// The flag's default comes first. The last guess refuses nothing.
pub const LEARNER_LIMIT_GUESSES: [usize; 5] = [1, 2, 3, 4, usize::MAX];

#[derive(Debug)]
pub struct LearnerLimit {
    guess: usize,
    /// The learners that were refused because of the guess, and not added later.
    refused: BTreeSet<u64>,
    has_guessed: bool,
    is_refuted: bool,
}

impl LearnerLimit {
    pub fn guessing(guess: usize) -> Self {
        LearnerLimit { guess, refused: BTreeSet::new(), has_guessed: false, is_refuted: false }
    }

    /// Whether a higher guess could give another result.
    pub fn has_guessed(&self) -> bool {
        self.has_guessed
    }

    /// Whether the log shows that a learner which the guess has refused was a member.
    pub fn is_refuted(&self) -> bool {
        self.is_refuted
    }

    /// Whether the members refused this entry. `reader` has applied all earlier membership changes.
    pub(crate) fn refuses(&mut self, entry: &Entry, reader: &Reader) -> bool {
        if entry.r#type() == EntryType::EntryNormal {
            let publisher = || decode_request(&entry.data).ok()??.cluster_member_attr_set;
            self.is_refuted |= !self.refused.is_empty()
                && publisher().is_some_and(|it| self.refused.contains(&it.member_id));
            return false;
        }
        let Ok(change) = ConfChange::decode(entry.data.clone()) else { return false };
        let was_refused = self.refused.remove(&change.node_id);
        if change.r#type() != ConfChangeType::ConfChangeAddLearnerNode {
            self.is_refuted |= was_refused;
            return false;
        }
        let published = reader.history_record().learners_max();
        let learners = reader.members().iter().filter(|it| it.is_promotable()).count();
        let is_refused = learners >= published.unwrap_or(self.guess)
            && reader.check_conf_change(&change).is_ok()
            && serde_json::from_slice(&change.context).is_ok_and(|it: Member| it.is_promotable());
        if is_refused && published.is_none() {
            self.has_guessed = true;
            self.refused.insert(change.node_id);
        }
        is_refused
    }
}
