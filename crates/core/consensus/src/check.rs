//! Validation of peer messages and stored state. Rejects input that no correct member produces, which the library would trust
//! or panic on.

use std::collections::BTreeSet;

use prost::Message as _;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use retcd_api::raftpb::{ConfChange, ConfChangeType, ConfState};

use crate::{Error, convert};

/// Terms and indexes grow by one at a time, so a correct member never reaches this. Larger values could overflow in the
/// library.
const NUMBER_MAX: u64 = i64::MAX as u64;

/// Checks a message, except for what depends on the receiver's log.
pub(crate) fn message(message: &Message, receiver: u64) -> Result<(), Error> {
    if message.from == 0 {
        return Err(Error::Malformed("no sender"));
    }
    let numbers =
        [message.term, message.log_term, message.index, message.commit, message.reject_hint];
    if numbers.into_iter().any(|number| number > NUMBER_MAX) {
        return Err(Error::Malformed("an impossible term or index"));
    }
    match message.msg_type {
        // Forwarded messages have no term, and may have originated at this member.
        MessageType::MsgPropose | MessageType::MsgReadIndex => forwarded(message),
        // In a transfer, `from` is the transferee, which may be this leader itself.
        _ if message.from == receiver && message.msg_type != MessageType::MsgTransferLeader => {
            Err(Error::Malformed("sent by this member"))
        }
        // The library uses term 0 for local messages, which it does not check.
        _ if message.term == 0 => Err(Error::Malformed("no term")),
        MessageType::MsgAppend => append(message),
        MessageType::MsgSnapshot => snapshot(message),
        _ => Ok(()),
    }
}

fn forwarded(message: &Message) -> Result<(), Error> {
    if message.entries.is_empty() {
        return Err(Error::Malformed("no entries"));
    }
    if message.term != 0 {
        return Err(Error::Malformed("a forwarded request with a term"));
    }
    // A proposed membership change has its bytes in `context`: see `convert`.
    message.entries.iter().try_for_each(|entry| payload(entry, &entry.context))
}

/// Checks that the entries continue `message.index` without a gap. The library trusts their indexes.
fn append(message: &Message) -> Result<(), Error> {
    // The library reports term 0 for a missing entry, so this append would match past the end of the log.
    if message.index != 0 && message.log_term == 0 {
        return Err(Error::Malformed("no term of the entry before"));
    }
    let (mut index, mut term) = (message.index, message.log_term);
    for entry in &message.entries {
        if entry.index != index + 1 {
            return Err(Error::Malformed("a gap between entries"));
        }
        if entry.term == 0 || entry.term < term || entry.term > message.term {
            return Err(Error::Malformed("entries of contradictory terms"));
        }
        payload(entry, &entry.data)?;
        (index, term) = (entry.index, entry.term);
    }
    Ok(())
}

/// Refuses membership changes that could not be applied: once committed, they would stop every member.
fn payload(entry: &Entry, change: &[u8]) -> Result<(), Error> {
    match entry.entry_type {
        EntryType::EntryNormal => Ok(()),
        EntryType::EntryConfChange => {
            let change = ConfChange::decode(change).ok().filter(|_| !change.is_empty());
            let is_known =
                change.is_some_and(|change| ConfChangeType::try_from(change.r#type).is_ok());
            if is_known { Ok(()) } else { Err(Error::Malformed("an unreadable membership change")) }
        }
        EntryType::EntryConfChangeV2 => {
            Err(Error::Malformed("a joint membership change, which etcd never proposes"))
        }
    }
}

fn snapshot(message: &Message) -> Result<(), Error> {
    let mut metadata = message.get_snapshot().get_metadata().clone();
    if metadata.index == 0 || metadata.index > NUMBER_MAX {
        return Err(Error::Malformed("a snapshot of an impossible index"));
    }
    if metadata.term == 0 || metadata.term > message.term {
        return Err(Error::Malformed("a snapshot of an impossible term"));
    }
    let members = convert::conf_state_from_raft(metadata.take_conf_state());
    if members.voters.is_empty() || !is_possible(&members) {
        return Err(Error::Malformed("a snapshot with impossible members"));
    }
    Ok(())
}

/// Whether a configuration is valid: it is not joint, its IDs are unique and non-zero, and it has a voter unless it is empty.
pub(crate) fn is_possible(members: &ConfState) -> bool {
    let ids: Vec<_> = members.voters.iter().chain(&members.learners).collect();
    let distinct: BTreeSet<_> = ids.iter().copied().filter(|&&id| id != 0).collect();
    let is_joint = members.auto_leave
        || !members.voters_outgoing.is_empty()
        || !members.learners_next.is_empty();
    !is_joint && distinct.len() == ids.len() && (ids.is_empty() || !members.voters.is_empty())
}
