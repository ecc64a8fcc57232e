//! What other members send, and what every member applies.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use retcd_api::etcdserverpb::request_op::Request;
use retcd_api::raftpb::{ConfChange, ConfState, Entry, EntryType, HardState, Message, MessageType};
use retcd_api::{authpb, etcdserverpb as pb};
use retcd_consensus::{InitialState, Node};
use retcd_peer::wire::append::Decoder;
use retcd_peer::wire::frame::{self, Error, Item};
use retcd_state_machine::backend::{Backend as _, MemoryBackend};
use retcd_state_machine::cluster::Member;
use retcd_state_machine::{Config, Reader, StateMachine};

use crate::network::put;
use crate::{joined, parts};

/// The member that receives; 1 and 3 are the others.
const ID: u64 = 2;

/// Both streams between members. Whether one of them is valid up to its end.
pub(crate) fn streams(input: &[u8]) -> bool {
    let read_all = |decode: &mut dyn FnMut(&mut BytesMut) -> Result<Option<Item>, Error>| {
        let mut buffer = BytesMut::from(input);
        while let Ok(item) = decode(&mut buffer) {
            if item.is_none() {
                return buffer.is_empty();
            }
        }
        false
    };
    let mut decoder = Decoder::new(1, 2);
    let is_append_stream = read_all(&mut |buffer| decoder.decode(buffer));
    read_all(&mut |buffer| frame::decode(buffer, frame::MESSAGE_BYTES_MAX))
        || is_append_stream
        || retcd_peer::fuzz_stream_response(input)
}

pub(crate) fn stream_examples() -> Vec<Vec<u8>> {
    let frame = |message: &[u8]| [&(message.len() as u64).to_be_bytes(), message].concat();
    let whole = frame(&append(1, 1, b"a").encode_to_vec());
    let entry = frame(&entry(2, b"b").encode_to_vec());
    let (one, commit) = (1_u64.to_be_bytes(), 1_u64.to_be_bytes());
    vec![
        [&whole[..], &frame(b"\x08\x08")].concat(),
        [&[2], &whole[..], &[0, 1], &one, &entry, &commit].concat(),
        b"HTTP/1.1 200 OK\r\nX-Server-Version: 3.5.1\r\nX-Retcd-History: {}\r\n\
          Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n"
            .to_vec(),
    ]
}

/// Messages that a member of three receives. An empty part lets time pass; a part of a zero lets it write and apply.
pub(crate) fn raft(input: &[u8]) -> bool {
    let initial = InitialState {
        hard_state: HardState { term: 1, vote: 0, commit: 1 },
        conf_state: ConfState { voters: vec![1, ID, 3], ..ConfState::default() },
        entries: vec![entry(1, b"a")],
        applied: 1,
        ..InitialState::default()
    };
    let config = retcd_consensus::Config::new(ID, 1);
    let mut node = Node::new(&config, initial).expect("the state is consistent");
    let mut is_accepted = false;
    for part in parts(input) {
        match part {
            [] => (0..25).for_each(|_| node.tick()),
            [0] => work(&mut node),
            message => {
                let message = Message::decode(message).ok();
                is_accepted |= message.is_some_and(|message| node.step(message).is_ok());
            }
        }
    }
    work(&mut node);
    is_accepted
}

fn work(node: &mut Node) {
    while node.has_output() {
        let output = node.take_output();
        node.persisted(output.number);
        if let Some(metadata) = output.persist.snapshot.and_then(|snapshot| snapshot.metadata) {
            node.applied(metadata.index);
        }
        for entry in output.committed {
            if entry.r#type() == EntryType::EntryConfChange {
                let change = ConfChange::decode(entry.data).expect("Raft has checked it");
                // The state machine refuses the removal of the last voter.
                let _ = node.apply_conf_change(&change);
            }
            node.applied(entry.index);
        }
    }
}

pub(crate) fn raft_examples() -> Vec<Vec<u8>> {
    let message = |r#type: MessageType, from, term| Message {
        r#type: r#type.into(),
        to: ID,
        from,
        term,
        ..Message::default()
    };
    let vote = Message { index: 1, log_term: 1, ..message(MessageType::MsgVoteResp, 1, 2) };
    let pre_vote = message(MessageType::MsgPreVoteResp, 1, 2);
    let heartbeat = Message { commit: 1, ..message(MessageType::MsgHeartbeat, 1, 1) };
    let acknowledged = Message { index: 2, ..message(MessageType::MsgAppResp, 3, 2) };
    let proposal = Message {
        entries: vec![Entry { data: Bytes::from_static(b"c"), ..Entry::default() }],
        ..message(MessageType::MsgProp, 3, 0)
    };
    let encoded = |messages: &[Message]| {
        let each = messages.iter().flat_map(|message| [message.encode_to_vec(), vec![0]]);
        each.collect::<Vec<_>>()
    };
    vec![
        joined(&encoded(&[heartbeat, append(1, 1, b"b")])),
        joined(&[vec![vec![]], encoded(&[pre_vote, vote, acknowledged, proposal])].concat()),
    ]
}

fn entry(index: u64, data: &'static [u8]) -> Entry {
    Entry { term: 1, index, data: Bytes::from_static(data), ..Entry::default() }
}

/// An append after the entry `index`.
fn append(index: u64, log_term: u64, data: &'static [u8]) -> Message {
    Message {
        r#type: MessageType::MsgApp.into(),
        to: ID,
        from: 1,
        term: 1,
        log_term,
        index,
        entries: vec![entry(index + 1, data)],
        commit: index,
        ..Message::default()
    }
}

/// Entries of the log, which are applied, written and read again. A membership change is behind a zero.
pub(crate) fn requests(input: &[u8]) -> bool {
    apply(input, &Arc::new(MemoryBackend::new()))
}

pub(crate) fn apply(input: &[u8], backend: &Arc<MemoryBackend>) -> bool {
    let open = || StateMachine::open(backend.clone(), Config::default());
    let mut machine = open().expect("an empty database is valid");
    let reader = machine.reader();
    let mut is_accepted = false;
    for (part, index) in parts(input).zip(1..) {
        let (r#type, data) = match part {
            [0, change @ ..] if ConfChange::decode(change).is_err() => continue,
            [0, change @ ..] => (EntryType::EntryConfChange, change),
            request => (EntryType::EntryNormal, request),
        };
        let data = Bytes::copy_from_slice(data);
        let entry = Entry { term: 1, index, r#type: r#type.into(), data };
        let mut applied = Vec::new();
        if machine.apply(&[entry], |_| true, Duration::from_secs(index), &mut applied).is_err() {
            break;
        }
        is_accepted |= applied.iter().any(|applied| applied.outcome.is_ok());
        if r#type == EntryType::EntryConfChange {
            machine.set_conf_state(&conf_state(&reader));
        }
    }
    while let Some(flush) = reader.take_flush(usize::MAX).expect("memory does not fail") {
        backend.commit(&flush.batch).expect("memory does not fail");
        reader.flushed(flush).expect("memory does not fail");
    }
    open().expect("what was written can be read");
    is_accepted
}

fn conf_state(reader: &Reader) -> ConfState {
    let members = reader.members();
    let ids = |is_learner| {
        let some = members.iter().filter(|member| member.is_learner == is_learner);
        some.map(|member| member.id).collect()
    };
    ConfState { voters: ids(false), learners: ids(true), ..ConfState::default() }
}

pub(crate) fn request_examples() -> Vec<Vec<u8>> {
    let request = |fill: &dyn Fn(&mut pb::InternalRaftRequest)| {
        let header = Some(pb::RequestHeader { id: 1, ..Default::default() });
        let mut request = pb::InternalRaftRequest { header, ..Default::default() };
        fill(&mut request);
        request.encode_to_vec()
    };
    let grant = request(&|request| {
        request.lease_grant = Some(pb::LeaseGrantRequest { id: 7, ttl: 60 });
    });
    let revoke = request(&|request| request.lease_revoke = Some(pb::LeaseRevokeRequest { id: 7 }));
    let write = request(&|request| request.put = Some(put()));
    let delete = request(&|request| {
        request.delete_range =
            Some(pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true });
    });
    let txn = request(&|request| {
        let operation = |request| pb::RequestOp { request: Some(request) };
        let range = pb::RangeRequest { key: "key".into(), limit: 3, ..Default::default() };
        request.txn = Some(pb::TxnRequest {
            compare: vec![pb::Compare { key: "key".into(), ..Default::default() }],
            success: vec![operation(Request::RequestRange(range))],
            failure: vec![operation(Request::RequestPut(pb::PutRequest { lease: 0, ..put() }))],
        });
    });
    let compact = request(&|request| {
        request.compaction = Some(pb::CompactionRequest { revision: 2, physical: false });
    });
    let user = request(&|request| {
        let options = Some(authpb::UserAddOptions { no_password: true });
        let name = "root".into();
        request.auth_user_add =
            Some(pb::AuthUserAddRequest { name, options, ..Default::default() });
    });
    let member = Member { id: 1, peer_urls: vec!["http://a:1".into()], ..Member::default() };
    let add = ConfChange {
        node_id: 1,
        context: member.to_addition_context(false).into(),
        ..ConfChange::default()
    };
    let add = [vec![0], add.encode_to_vec()].concat();
    vec![
        joined(&[add, grant, write.clone(), txn.clone(), revoke]),
        joined(&[txn, delete, user, compact]),
    ]
}
