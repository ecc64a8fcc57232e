//! Raft's snapshot message for a lagging member, matched to the database that is sent with it.

use retcd_api::raftpb::{Message, Snapshot};
use retcd_mutants::{Mutant, is_on};

/// Why a database does not match Raft's message. Nothing is sent; a leader tries again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// The database is too old: Raft would wait for the receiver to reach the index in the message.
    #[error("the database is at index {found}, Raft sends a snapshot of index {wanted}")]
    Behind { found: u64, wanted: u64 },
    #[error("the database is of term {found}, this member has led in term {led}")]
    NewerTerm { found: u64, led: u64 },
    #[error(
        "the database is of term {found}, and cannot stand for that of the leader of term {led}"
    )]
    OlderTerm { found: u64, led: u64 },
}

/// Puts the snapshot of the database that will be sent into Raft's message, which is older. `source`: the member that has the
/// database, which may be a follower of the message's sender.
///
/// # Errors
/// [`Mismatch`].
pub fn with_snapshot(
    mut message: Message,
    source: u64,
    snapshot: Snapshot,
) -> Result<Message, Mismatch> {
    let state = |snapshot: &Snapshot| {
        snapshot.metadata.as_ref().map_or((0, 0), |state| (state.index, state.term))
    };
    let (wanted, _) = message.snapshot.as_ref().map_or((0, 0), state);
    let (found, term) = state(&snapshot);
    if found < wanted {
        return Err(Mismatch::Behind { found, wanted });
    }
    // A later leader has written entries, which a message of this older term must not carry.
    if term > message.term {
        return Err(Mismatch::NewerTerm { found: term, led: message.term });
    }
    // The receiver acknowledges the snapshot's last entry to the sender, whose log must have it. That is certain only for the
    // sender's own database, or for an entry of the sender's term.
    if term < message.term && source != message.from {
        return Err(Mismatch::OlderTerm { found: term, led: message.term });
    }
    if !is_on(Mutant::DatabaseAheadOfSnapshot) {
        message.snapshot = Some(snapshot);
    }
    Ok(message)
}

#[cfg(test)]
mod tests {
    use retcd_api::raftpb::SnapshotMetadata;

    use super::*;

    #[test]
    fn the_database_is_neither_older_than_the_message_nor_of_a_later_term() {
        let snapshot = |index, term| Snapshot {
            metadata: Some(SnapshotMetadata { index, term, ..Default::default() }),
            ..Default::default()
        };
        let message = Message { term: 3, snapshot: Some(snapshot(10, 2)), ..Default::default() };
        let merged = |index, term| with_snapshot(message.clone(), 0, snapshot(index, term));
        assert_eq!(merged(12, 3).unwrap().snapshot, Some(snapshot(12, 3)));
        assert_eq!(merged(9, 2), Err(Mismatch::Behind { found: 9, wanted: 10 }));
        assert_eq!(merged(12, 4), Err(Mismatch::NewerTerm { found: 4, led: 3 }));
        assert!(merged(12, 2).is_ok());
        let of_follower = |term| with_snapshot(message.clone(), 7, snapshot(12, term));
        assert!(of_follower(3).is_ok());
        assert_eq!(of_follower(2), Err(Mismatch::OlderTerm { found: 2, led: 3 }));
    }
}
