//! The observer's part in a relay: chooses a source, and appends the relayed entries.

use raft::eraftpb;
use retcd_api::raftpb;
use retcd_mutants::{Mutant, is_on};

use crate::extensions::{self, Subscribe};
use crate::node::Node;
use crate::{Error, check, convert};

#[derive(Debug, Default)]
pub(super) struct Subscription {
    /// The follower to which the observer subscribes; 0 for none.
    source: u64,
    /// Ticks since the source was chosen.
    age: usize,
    /// Ticks since the source's last response; `None` before its first response and after a refusal.
    silence: Option<usize>,
    is_refused: bool,
    /// The source's commit index.
    commit: u64,
    /// A commit index of the leader that no source has reached, and for how many ticks.
    unreached: Option<(u64, usize)>,
    has_gap: bool,
}

impl Node {
    pub fn is_observer(&self) -> bool {
        self.observers.contains(&self.id())
    }

    /// The follower from which this observer gets the log.
    pub fn source(&self) -> Option<u64> {
        let Subscription { source, silence, unreached, .. } = self.relay.subscription;
        let lags = unreached.is_some_and(|(_, ticks)| ticks > self.relay.timeout_ticks);
        let answers = silence.is_some_and(|ticks| ticks <= self.relay.timeout_ticks);
        (answers && !lags || is_on(Mutant::KeepRefusingSource)).then_some(source)
    }

    /// The source's position among the voters.
    pub(crate) fn source_position(&self) -> Option<usize> {
        let source = self.source()?;
        self.conf_state.voters.iter().position(|voter| *voter == source)
    }

    /// Records the leader's commit index, which this observer's source must reach.
    pub(crate) fn note_leaders_commit(&mut self, heartbeat: &eraftpb::Message) {
        let is_current = heartbeat.term >= self.term();
        if let Some(commit) = extensions::commit_for_observer(heartbeat).filter(|_| is_current) {
            self.relay.subscription.unreached.get_or_insert((commit, 0));
            // An observer with a source gets no appends from which to learn this.
            self.note_strict_term(heartbeat.term);
        }
    }

    pub(super) fn tick_observer(&mut self) {
        // In the library a learner never forgets a silent leader.
        if self.is_leader_silent() {
            self.forget_leader();
        }
        let subscription = &mut self.relay.subscription;
        subscription.age += 1;
        subscription.silence = subscription.silence.map(|ticks| ticks + 1);
        let unreached = subscription.unreached.filter(|(index, _)| *index > subscription.commit);
        subscription.unreached = unreached.map(|(index, ticks)| (index, ticks + 1));
        self.choose_source();
        let has_gap = std::mem::take(&mut self.relay.subscription.has_gap);
        self.subscribe(true, has_gap);
    }

    /// Switches to the next follower if the current source does not serve this observer.
    fn choose_source(&mut self) {
        let Subscription { source, age, is_refused, unreached, .. } = self.relay.subscription;
        let followers: Vec<u64> =
            self.other_full_voters().filter(|id| *id != self.leader()).collect();
        let may_serve = self.source().is_some() || !is_refused && age <= self.relay.timeout_ticks;
        let position = followers.iter().position(|id| *id == source);
        if position.is_some() && may_serve {
            return;
        }
        // Spreads observers over the followers.
        let first = usize::try_from(self.id() % 1021).unwrap_or_default();
        let next = position.map_or(first, |position| position + 1) % followers.len().max(1);
        let source = followers.get(next).copied().unwrap_or_default();
        self.relay.subscription =
            Subscription { source, unreached, has_gap: true, ..Subscription::default() };
    }

    fn subscribe(&mut self, wants_answer: bool, has_gap: bool) {
        let source = self.relay.subscription.source;
        if source != 0 {
            let (after, credit) = (self.commit_index(), self.credit_after(u64::MAX));
            let request = Subscribe { after, wants_answer, has_gap, credit };
            self.relay.outbox.push(request.message(self.header(source)));
        }
    }

    /// Checks that relayed entries, and the one before them, match this observer's committed
    /// entries. They differ if the voters' disks were rolled back.
    fn check_continuity(&self, relayed: &eraftpb::Message) -> Result<(), Error> {
        let commit = self.commit_index();
        let differs = |(index, term): &(u64, u64)| match self.term_of(*index) {
            Some(own) => own != *term,
            // The entry is compacted, but terms never decrease along a log.
            None => self.term_of(commit).is_some_and(|last| *term > last),
        };
        let entries = relayed.entries.iter().map(|entry| (entry.index, entry.term));
        let positions = std::iter::once((relayed.index, relayed.log_term)).chain(entries);
        match positions.take_while(|(index, _)| *index <= commit).find(differs) {
            Some((index, _)) => Err(Error::Diverged { source_id: relayed.from, index }),
            None => Ok(()),
        }
    }

    pub(crate) fn step_relayed(&mut self, mut message: raftpb::Message) -> Result<(), Error> {
        if !self.is_observer() || message.from != self.relay.subscription.source {
            return Ok(());
        }
        let (id, commit) = (self.id(), self.commit_index());
        let subscription = &mut self.relay.subscription;
        subscription.is_refused = message.reject;
        if message.reject {
            subscription.silence = None;
            return Ok(());
        }
        message.set_type(raftpb::MessageType::MsgApp);
        let message = convert::message_to_raft(message)?;
        check::message(&message, id)?;
        self.check_continuity(&message)?;
        let subscription = &mut self.relay.subscription;
        subscription.silence = Some(0);
        subscription.commit = subscription.commit.max(message.commit);
        if message.index > commit {
            // The gap is reported on the next tick, not once per in-flight message.
            subscription.has_gap = true;
            return Ok(());
        }
        let entries = message.entries.as_slice();
        let new = &entries[entries.partition_point(|entry| entry.index <= commit)..];
        if !new.is_empty() {
            // A member's term must not be lower than the term of its last entry.
            if message.term > self.term() {
                self.library.step_down(message.term);
            }
            self.library.append_committed(new);
            self.update();
        }
        if !message.entries.is_empty() {
            self.subscribe(false, false);
        }
        Ok(())
    }
}
