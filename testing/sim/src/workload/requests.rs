//! What clients ask for, in etcd's words, and what they understand of the answers.

use prost::Message as _;
use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use retcd_api::etcdserverpb::request_op::Request;
use retcd_api::etcdserverpb::response_op;
use retcd_checkers::Rng;
use retcd_checkers::history::{Answer, Op, Version};
use retcd_state_machine::{Reader, Response};

use super::{Action, KEYS, Workload};
use crate::disk::Disk;
use crate::environment::{Environment, Reply};
use crate::member::Process;

/// The result of a call.
#[derive(Debug)]
pub(super) enum CallResult {
    Answer(Answer),
    /// Success of an action that is not part of the history.
    Done,
    /// The request was rejected when it was applied: it had no effect.
    Refused(String),
    /// The request did not reach a member.
    Failed(String),
    Unknown,
}

impl Workload {
    pub(super) fn next_request(&mut self, client: usize, rng: &mut Rng) -> Action {
        let key = KEYS[rng.index(KEYS.len())].to_owned();
        let lease = (!self.leases.is_empty()).then(|| rng.index(self.leases.len()));
        let lease = lease.map(|index| self.leases[index]);
        let op = match (rng.below(40), lease) {
            (0..3, _) => {
                self.last_lease += 1;
                return Action::Grant { lease: self.last_lease, ttl: ttl(self.last_lease) };
            }
            (3..6, Some(lease)) => return Action::KeepAlive { lease, ttl: ttl(lease) },
            (6..10, Some(lease)) => Op::PutLeased { key, value: self.value(), lease },
            (10, Some(lease)) => Op::Revoke { lease },
            (11, _) => return Action::Compact((self.newest - rng.below(8).cast_signed()).max(1)),
            (12..14, _) => {
                return Action::ReadAt((self.newest - rng.below(12).cast_signed()).max(1));
            }
            (14..17, _) => {
                let keys = [KEYS[0].to_owned(), KEYS[1].to_owned()];
                Op::PutBoth { keys, value: self.value() }
            }
            (17, _) => Op::PutThenDelete { key, value: self.value() },
            (18, _) => return Action::Users(users_request(rng).into()),
            (19, _) => Op::Delete { key },
            (20..25, _) => match self.clients[client].seen.take() {
                Some((key, expected)) => Op::Swap { key, expected, value: self.value() },
                None => Op::Get { key },
            },
            (25..31, _) => Op::Get { key },
            (31..33, _) => Op::GetLocal { key },
            _ => Op::Put { key, value: self.value() },
        };
        Action::Op(op)
    }

    fn value(&mut self) -> String {
        self.last_value += 1;
        self.last_value.to_string()
    }
}

/// A change of users and roles, which may be refused.
fn users_request(rng: &mut Rng) -> pb::InternalRaftRequest {
    let (user, role) = (format!("u{}", rng.below(2)), format!("r{}", rng.below(2)));
    let mut request = pb::InternalRaftRequest::default();
    match rng.below(8) {
        0 => {
            let options = Some(retcd_api::authpb::UserAddOptions { no_password: true });
            request.auth_user_add =
                Some(pb::AuthUserAddRequest { name: user, options, ..Default::default() });
        }
        1 => request.auth_role_add = Some(pb::AuthRoleAddRequest { name: role }),
        2 => request.auth_role_delete = Some(pb::AuthRoleDeleteRequest { role }),
        3..5 => {
            request.auth_user_revoke_role =
                Some(pb::AuthUserRevokeRoleRequest { name: user, role });
        }
        _ => request.auth_user_grant_role = Some(pb::AuthUserGrantRoleRequest { user, role }),
    }
    request
}

/// Limits under which some versions of a key fit, and others do not; or none.
fn limits_request(based_on: u64, rng: &mut Rng) -> pb::LimitsSetRequest {
    use prost::Message;
    use retcd_api::retcdpb::{Amounts, Limit, StoredLimits};

    let key = KEYS[rng.index(KEYS.len())];
    let allowed = Some(Amounts { bytes: 10 + rng.below(12).cast_signed(), ..Amounts::default() });
    let limit =
        (!rng.one_in(4)).then(|| Limit { user: String::new(), prefix: key.into(), allowed });
    let limits = StoredLimits { version: 0, limits: limit.into_iter().collect() };
    pb::LimitsSetRequest { based_on, limits: limits.encode_to_vec().into() }
}

/// Seconds to live: from one to five.
fn ttl(lease: i64) -> i64 {
    1 + lease % 5
}

/// Executes an action on a member.
pub(super) fn submit(
    call: u64,
    action: &Action,
    process: &mut Process,
    disk: &mut Disk,
    environment: &mut Environment,
) {
    let mut request = pb::InternalRaftRequest::default();
    match action {
        Action::Op(Op::Get { .. }) => return process.read_barrier(call, disk, environment),
        Action::Op(Op::GetLocal { .. }) | Action::ReadAt(_) => {
            return environment.reply(call, Reply::ReadReady);
        }
        Action::KeepAlive { .. } => unreachable!("keep-alives go to the leader"),
        Action::Change(change) => {
            return process.propose_change(call, change.clone(), environment.now);
        }
        Action::Grant { lease, ttl } => {
            request.lease_grant = Some(pb::LeaseGrantRequest { id: *lease, ttl: *ttl });
        }
        Action::Compact(revision) => {
            request.compaction =
                Some(pb::CompactionRequest { revision: *revision, physical: false });
        }
        Action::Op(Op::Put { key, value }) => request.put = Some(put(key, value, 0)),
        Action::Op(Op::PutLeased { key, value, lease }) => {
            request.put = Some(put(key, value, *lease));
        }
        Action::Op(Op::PutBoth { keys, value }) => {
            let success = keys.iter().map(|key| step(Request::RequestPut(put(key, value, 0))));
            let success = success.collect();
            request.txn = Some(pb::TxnRequest { success, ..Default::default() });
        }
        Action::Users(_) if environment.plan.protects && environment.rng.one_in(2) => {
            request.limits_set =
                Some(limits_request(process.reader.limits().version(), &mut environment.rng));
        }
        Action::Users(change) => request.clone_from(change),
        Action::Op(Op::PutThenDelete { key, value }) => {
            let delete = pb::DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
            let steps =
                [Request::RequestPut(put(key, value, 0)), Request::RequestDeleteRange(delete)];
            let success = steps.map(step).into();
            request.txn = Some(pb::TxnRequest { success, ..Default::default() });
        }
        Action::Op(Op::Delete { key }) => {
            let key = key.clone().into();
            request.delete_range = Some(pb::DeleteRangeRequest { key, ..Default::default() });
        }
        Action::Op(Op::Swap { key, expected, value }) => {
            request.txn = Some(swap(key, *expected, value));
        }
        Action::Op(Op::Revoke { lease }) => {
            request.lease_revoke = Some(pb::LeaseRevokeRequest { id: *lease });
        }
    }
    process.propose(call, request, environment.now);
}

/// The result of a call from the member's reply. Reads take the member's current state.
pub(super) fn result(
    action: &Action,
    reply: Reply,
    process: &Process,
    environment: &mut Environment,
) -> CallResult {
    let response = match (reply, action) {
        (Reply::Unknown, _) => return CallResult::Unknown,
        (Reply::Refused(reason), _) => return CallResult::Refused(reason),
        (Reply::Failed(reason), _) => return CallResult::Failed(reason),
        (Reply::Renewed, _) => return CallResult::Done,
        (Reply::ReadReady, Action::ReadAt(revision)) => {
            // A member that lags may not know it yet.
            if *revision <= process.reader.revision() {
                environment.checkers.read_at(process.id, &process.reader, *revision);
            }
            return CallResult::Done;
        }
        (Reply::ReadReady, Action::Op(op)) => {
            return CallResult::Answer(read(&process.reader, op.key()));
        }
        (Reply::ReadReady, _) => unreachable!("only reads wait for a state"),
        (Reply::Applied(response), _) => response,
    };
    match action {
        Action::Op(op) => CallResult::Answer(answer(op, &response)),
        _ => CallResult::Done,
    }
}

fn read(reader: &Reader, key: &str) -> Answer {
    let response = reader.range(&range(key)).expect("the present revision can be read");
    let found = pb::RangeResponse::decode(&*response.body).expect("an answer of our own");
    found_at(response.revision, &found)
}

fn found_at(revision: i64, response: &pb::RangeResponse) -> Answer {
    Answer::Read { revision, found: response.kvs.first().map(Version::from) }
}

fn answer(op: &Op, Response { revision, body }: &Response) -> Answer {
    let revision = *revision;
    match op {
        Op::Put { .. } | Op::PutLeased { .. } | Op::PutBoth { .. } | Op::PutThenDelete { .. } => {
            Answer::Written { revision }
        }
        Op::Revoke { .. } => Answer::Revoked { revision },
        Op::Delete { .. } => {
            let response = pb::DeleteRangeResponse::decode(&**body).expect("an answer of our own");
            match response.deleted {
                0 => Answer::Read { revision, found: None },
                _ => Answer::Written { revision },
            }
        }
        Op::Swap { .. } => {
            let response = pb::TxnResponse::decode(&**body).expect("an answer of our own");
            if response.succeeded {
                return Answer::Written { revision };
            }
            match response.responses.into_iter().next().and_then(|op| op.response) {
                Some(response_op::Response::ResponseRange(found)) => found_at(revision, &found),
                other => panic!("the reply to a range is {other:?}"),
            }
        }
        Op::Get { .. } | Op::GetLocal { .. } => unreachable!("reads do not go through the log"),
    }
}

fn swap(key: &str, expected: i64, value: &str) -> pb::TxnRequest {
    let unchanged = pb::Compare {
        key: key.to_owned().into(),
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(expected)),
        ..Default::default()
    };
    pb::TxnRequest {
        compare: vec![unchanged],
        success: vec![step(Request::RequestPut(put(key, value, 0)))],
        failure: vec![step(Request::RequestRange(range(key)))],
    }
}

fn step(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn put(key: &str, value: &str, lease: i64) -> pb::PutRequest {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    pb::PutRequest { key, value, lease, ..Default::default() }
}

fn range(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), ..Default::default() }
}
