//! [`ProposalWindow`]: limits the bytes of this member's proposals that wait for their apply.
//!
//! The leader holds them in its log and in its write buffer, and may have far less memory than the
//! member that accepted them. Proposals beyond the window wait in their order.

use std::collections::VecDeque;

use crate::requests::{Proposal, data_bytes};

#[derive(Default)]
pub(super) struct ProposalWindow {
    /// The ID of the last awaited request and the size of each proposed batch.
    batches: VecDeque<(u64, usize)>,
    bytes: usize,
}

impl ProposalWindow {
    pub(super) fn add<R>(&mut self, batch: &[Proposal<R>]) {
        if let Some(last) = batch.iter().rfind(|proposal| proposal.waiter.is_some()) {
            let bytes = data_bytes(batch);
            self.batches.push_back((last.id, bytes));
            self.bytes += bytes;
        }
    }

    /// How many of the proposals begin within the window. `is_pending` tells whether a caller still
    /// waits for the request with this ID.
    pub(super) fn fitting<R>(
        &mut self,
        proposals: &[Proposal<R>],
        window_bytes: usize,
        is_pending: impl Fn(u64) -> bool,
    ) -> usize {
        while let Some(&(_, bytes)) = self.batches.front().filter(|(id, _)| !is_pending(*id)) {
            self.batches.pop_front();
            self.bytes -= bytes;
        }
        if self.bytes >= window_bytes {
            // A batch that was lost on its way to the leader stays in front of answered ones.
            self.batches.retain(|(id, _)| is_pending(*id));
            self.bytes = self.batches.iter().map(|(_, bytes)| bytes).sum();
        }
        let mut bytes = self.bytes;
        let begins_within = |proposal: &&Proposal<R>| {
            bytes += proposal.data.len();
            bytes - proposal.data.len() < window_bytes
        };
        proposals.iter().take_while(begins_within).count()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::requests::Waiter;

    fn proposals(ids: std::ops::Range<u64>) -> Vec<Proposal<()>> {
        let waiter = Some(Waiter { reply_to: (), deadline: Duration::MAX });
        ids.map(|id| Proposal { id, data: vec![0; 40].into(), waiter, leaders_term: None })
            .collect()
    }

    #[test]
    fn proposals_wait_until_earlier_ones_are_answered() {
        let mut window = ProposalWindow::default();
        assert_eq!(window.fitting(&proposals(0..9), 100, |_| true), 3);
        window.add(&proposals(0..1));
        window.add(&proposals(1..3));
        assert_eq!(window.fitting(&proposals(3..9), 100, |_| true), 0);
        assert_eq!(window.fitting(&proposals(3..9), 100, |id| id == 0), 2, "the first was lost");
        assert_eq!(window.fitting(&proposals(3..9), 1, |_| false), 1, "a large one goes alone");
        assert_eq!(window.fitting(&proposals(3..9), 0, |_| false), 0);
    }
}
