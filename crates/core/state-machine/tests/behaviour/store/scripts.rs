//! Runs the scripts of `tests/scripts`: requests in the words of etcdctl, and their responses.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;

use prost::Message;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use retcd_api::etcdserverpb::response_op::Response as OpResponse;
use retcd_api::membershippb;
use retcd_api::mvccpb::KeyValue;
use retcd_api::raftpb::{ConfChange, ConfChangeType};
use retcd_api::retcdpb::{
    ChildrenRequest, HistoryRequest, LocksRequest, SearchRequest, Usage, UsageRequest,
};
use retcd_state_machine::auth::Action;
use retcd_state_machine::backend::{Backend, Batch, Change};
use retcd_state_machine::cluster::Member as ClusterMember;
use retcd_state_machine::mvcc::KeyValue as Stored;
use retcd_state_machine::schema::{Bucket, meta};
use retcd_state_machine::watch::History;
use retcd_state_machine::{Config, ReadError, Rejection, Response, check};

use super::member::{Member, request};
use super::txn_text;

#[test]
fn scripts() {
    for area in ["alarm", "auth", "cluster", "mvcc", "txn"] {
        crate::run_scripts(area, 1, Runner::new);
    }
}

/// The commands of a script. `END` stands for the end of the key space.
#[derive(Debug, goldenscript::Command)]
pub(crate) enum Command {
    /// Puts keys, each as its own request.
    Put {
        #[arg(pos, many, optional)]
        flags: Vec<String>,
        #[arg(key, many)]
        pairs: Vec<(String, String)>,
    },
    /// Gets keys. Flags: prefix, from, keys, count, quiet.
    Get {
        key: String,
        end: Option<String>,
        #[arg(key, optional)]
        rev: i64,
        #[arg(key, optional)]
        limit: i64,
        #[arg(key, optional)]
        order: String,
        #[arg(key, optional)]
        sort: String,
        #[arg(key, optional)]
        show: String,
        #[arg(key, optional)]
        min_mod: i64,
        #[arg(key, optional)]
        max_mod: i64,
        #[arg(key, optional)]
        min_create: i64,
        #[arg(key, optional)]
        max_create: i64,
    },
    /// Streams a range in chunks of about that many bytes.
    Stream {
        key: String,
        end: Option<String>,
        #[arg(key, optional)]
        rev: i64,
        #[arg(key, optional)]
        limit: i64,
        #[arg(key, optional)]
        order: String,
        #[arg(key, optional)]
        show: String,
        #[arg(key, optional)]
        min_mod: i64,
        #[arg(key)]
        chunk: usize,
    },
    Del {
        key: String,
        end: Option<String>,
        #[arg(key, optional)]
        prev: bool,
    },
    /// A transaction: `if=[compares] then=[ops] else=[ops]`, see [`parse`].
    Txn {
        #[arg(key = "if", optional)]
        compares: String,
        #[arg(key = "then", optional)]
        success: String,
        #[arg(key = "else", optional)]
        failure: String,
        /// Answer it without the log, as a server does with a read-only one.
        #[arg(key, optional)]
        read: bool,
        #[arg(key)]
        ops_max: Option<usize>,
        /// It is in the log already, from a member of etcd: nobody refuses it.
        #[arg(key, optional)]
        unchecked: bool,
    },
    Compact(i64),
    /// All changes from a revision on.
    History(i64),
    /// The names right below a prefix.
    Children {
        #[arg(optional)]
        prefix: String,
        #[arg(key, optional)]
        separator: String,
        #[arg(key, optional)]
        after: String,
        #[arg(key, optional)]
        limit: i64,
    },
    /// What the keys below a prefix take.
    Usage {
        #[arg(optional)]
        prefix: String,
        #[arg(key, optional)]
        depth: i64,
        #[arg(key, optional)]
        limit: i64,
        #[arg(key, optional)]
        since: i64,
    },
    /// The versions of a key, the newest first.
    Versions {
        key: String,
        #[arg(key, optional)]
        before: i64,
        #[arg(key, optional)]
        limit: i64,
    },
    /// Locks and elections, with those who wait.
    Locks {
        #[arg(optional)]
        prefix: String,
        #[arg(key, optional)]
        limit: i64,
    },
    /// Keys whose names contain a text.
    Search {
        text: String,
        #[arg(key, optional)]
        prefix: String,
        #[arg(key, optional)]
        after: String,
        #[arg(key, optional)]
        limit: i64,
        #[arg(key, optional)]
        deleted: bool,
    },
    Grant {
        id: i64,
        ttl: i64,
    },
    Revoke(i64),
    /// The keys of a lease.
    Lease(i64),
    Leases,
    Alarm {
        action: String,
        kind: String,
        #[arg(optional)]
        member: u64,
    },
    /// Starts a new member with a quota.
    Quota(u64),
    /// Whether the last request took the backend over the quota.
    ExceedsQuota,
    /// Writes everything to the backend, finishes all compactions.
    Flush,
    /// Restarts from what was flushed and replays the rest of the log.
    Restart,
    /// Restarts another member from this one's snapshot and continues with it.
    Install,
    MemberAdd {
        id: u64,
        url: String,
        #[arg(key, optional)]
        learner: bool,
    },
    MemberAddObserver {
        id: u64,
        url: String,
    },
    MemberPromote(u64),
    MemberUpdate {
        id: u64,
        url: String,
    },
    MemberRemove(u64),
    MemberPublish {
        id: u64,
        name: String,
        url: String,
        /// The highest rules level that the member knows; none for a member of etcd.
        #[arg(key, optional)]
        rules: u32,
        #[arg(key, optional)]
        arbiter: bool,
    },
    MemberList,
    /// By which rules the cluster computes, and what a member still has to publish.
    Rules(u64),
    /// Restarts after a member of etcd has written the database.
    RestartAfterEtcd,
    ClusterVersion(String),
    Downgrade(String),
    /// The records of the backend.
    Records,
    Hash(i64),
    Status,
    /// Sets the caller of the following requests: `anonymous`, or a user, with the current auth revision or an older
    /// one.
    As {
        user: String,
        #[arg(key, optional)]
        revision: u64,
    },
    AuthEnable,
    AuthDisable,
    AuthStatus,
    /// A user; the hash of its password is the password itself, in base64. Without one it has no password.
    UserAdd {
        name: String,
        #[arg(key)]
        password: Option<String>,
    },
    UserDelete(String),
    UserGet(String),
    UserList,
    UserPasswd {
        name: String,
        #[arg(key, optional)]
        password: String,
    },
    UserGrantRole {
        user: String,
        role: String,
    },
    UserRevokeRole {
        user: String,
        role: String,
    },
    RoleAdd(String),
    RoleDelete(String),
    RoleGet(String),
    RoleList,
    RoleGrant {
        role: String,
        kind: String,
        key: String,
        #[arg(optional)]
        end: Option<String>,
    },
    RoleRevoke {
        role: String,
        key: String,
        #[arg(optional)]
        end: Option<String>,
    },
    /// Logs a user in, with these letters for the token.
    Login {
        user: String,
        letters: String,
    },
    /// Prints the user of a token, after some seconds.
    Token {
        token: String,
        #[arg(key, optional)]
        after: u64,
    },
    /// Checks a permission as the server does for requests that do not go through the log.
    May {
        what: String,
        #[arg(optional)]
        lease: i64,
    },
    /// The buckets of users and roles.
    AuthRecords,
}

pub(crate) struct Runner {
    pub(crate) member: Member,
}

impl Runner {
    fn new() -> Self {
        Runner { member: Member::new(Config::default()) }
    }

    pub(crate) fn propose(
        &mut self,
        set: impl FnOnce(&mut pb::InternalRaftRequest),
    ) -> Result<Response, Box<dyn Error>> {
        self.member.propose(request(set)).map_err(|rejection| refusal(&rejection))
    }

    /// Proposes a request whose response has only a header.
    pub(crate) fn run_simple(
        &mut self,
        set: impl FnOnce(&mut pb::InternalRaftRequest),
    ) -> Result<String, Box<dyn Error>> {
        let response = self.propose(set)?;
        assert!(response.body.is_empty());
        Ok(format!("revision {}\n", response.revision))
    }

    /// The permission check that the server makes before a read.
    fn permit(&self, action: Action<'_>) -> Result<(), Box<dyn Error>> {
        let permitted = self.member.reader().permit(self.member.caller.as_ref(), action);
        permitted.map_err(|rejection| refusal(&rejection))
    }

    fn change_members(
        &mut self,
        kind: ConfChangeType,
        id: u64,
        context: Vec<u8>,
    ) -> Result<String, Box<dyn Error>> {
        let change =
            ConfChange { r#type: kind.into(), node_id: id, context: context.into(), id: 1 };
        let applied = self.member.change_members(&change);
        let node = applied.conf_change.expect("a membership entry").node_id;
        match applied.outcome {
            Ok(_) => Ok(format!("raft: {kind:?} {node}\n")),
            Err(rejection) => Err(format!("{} (raft: node {node})", refusal(&rejection)).into()),
        }
    }
}

/// The error that a client gets for a rejection.
pub(crate) fn refusal(rejection: &Rejection) -> Box<dyn Error> {
    RpcError::from(rejection).to_string().into()
}

fn read_refusal(error: ReadError) -> Box<dyn Error> {
    match error {
        ReadError::Rejection(rejection) => refusal(&rejection),
        error => error.into(),
    }
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(
        &mut self,
        command: &Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let mut out = String::new();
        match command {
            Command::Put { flags, pairs } => {
                for (key, value) in pairs.iter().filter(|(key, _)| key != "lease") {
                    let put = put_request(flags, pairs, key, value)?;
                    check::put(&put).map_err(|rejection| refusal(&rejection))?;
                    let response = self.propose(|request| request.put = Some(put))?;
                    let answer = pb::PutResponse::decode(&response.body[..])?;
                    writeln!(out, "revision {}", response.revision)?;
                    if let Some(kv) = answer.prev_kv {
                        writeln!(out, "prev {}", show_kv(&kv))?;
                    }
                }
            }
            Command::Get {
                key,
                end,
                rev,
                limit,
                order,
                sort,
                show,
                min_mod,
                max_mod,
                min_create,
                max_create,
            } => {
                let mut get = pb::RangeRequest {
                    limit: *limit,
                    min_mod_revision: *min_mod,
                    max_mod_revision: *max_mod,
                    min_create_revision: *min_create,
                    max_create_revision: *max_create,
                    ..range_request(key, end.as_deref(), *rev, show)
                };
                (get.sort_order, get.sort_target) = (sort_order(order)?, sort_target(sort)?);
                check::range(&get).map_err(|rejection| refusal(&rejection))?;
                self.permit(Action::Read { key: &get.key, range_end: &get.range_end })?;
                let response = self.member.reader().range(&get).map_err(read_refusal)?;
                let answer = pb::RangeResponse::decode(&response.body[..])?;
                write!(out, "{}", show_range(&answer))?;
                writeln!(out, "revision {}", response.revision)?;
            }
            Command::Stream { key, end, rev, limit, order, show, min_mod, chunk } => {
                let mut get = pb::RangeRequest {
                    limit: *limit,
                    min_mod_revision: *min_mod,
                    ..range_request(key, end.as_deref(), *rev, show)
                };
                get.sort_order = sort_order(order)?;
                check::range_stream(&get).map_err(|rejection| refusal(&rejection))?;
                let stream = self
                    .member
                    .reader()
                    .range_stream(&get, *chunk, 32 << 20)
                    .map_err(read_refusal)?;
                for chunk in stream {
                    let chunk = chunk.map_err(read_refusal)?;
                    let part = pb::RangeResponse::decode(&chunk.response.body[..])?;
                    let keys: Vec<_> = part.kvs.iter().map(|kv| text(&kv.key)).collect();
                    write!(out, "chunk {}", keys.join(" "))?;
                    if chunk.is_last {
                        write!(
                            out,
                            " last count={} more={} revision={}",
                            part.count, part.more, chunk.response.revision
                        )?;
                    }
                    writeln!(out)?;
                }
            }
            Command::Del { key, end, prev } => {
                let delete = pb::DeleteRangeRequest {
                    prev_kv: *prev,
                    ..delete_request(key, end.as_deref())
                };
                check::delete_range(&delete).map_err(|rejection| refusal(&rejection))?;
                let response = self.propose(|request| request.delete_range = Some(delete))?;
                let answer = pb::DeleteRangeResponse::decode(&response.body[..])?;
                write!(out, "{}", show_delete(&answer))?;
                writeln!(out, "revision {}", response.revision)?;
            }
            Command::Txn { compares, success, failure, read, ops_max, unchecked } => {
                let txn = txn_text::parse(compares, success, failure)?;
                let checked = check::txn(&txn, ops_max.unwrap_or(128));
                if !unchecked {
                    checked.map_err(|rejection| refusal(&rejection))?;
                }
                let response = if *read {
                    assert!(check::is_read_only(&txn), "the transaction writes");
                    self.permit(Action::Txn(&txn))?;
                    self.member.reader().txn_read_only(&txn).map_err(read_refusal)?
                } else {
                    self.propose(|request| request.txn = Some(txn))?
                };
                show_txn(&pb::TxnResponse::decode(&response.body[..])?, 0, &mut out)?;
                writeln!(out, "revision {}", response.revision)?;
            }
            Command::Compact(revision) => {
                let compaction = pb::CompactionRequest { revision: *revision, physical: false };
                return self.run_simple(|request| request.compaction = Some(compaction));
            }
            Command::History(from) => {
                let mut records = Vec::new();
                self.member.reader().records(*from, usize::MAX, &mut records)?;
                for record in records {
                    let kv = KeyValue::decode(&record.kv[..])?;
                    let verb = if record.is_tombstone { "DELETE" } else { "PUT" };
                    let revision = record.revision;
                    writeln!(out, "{}.{} {verb} {}", revision.main, revision.sub, show_kv(&kv))?;
                }
            }
            Command::Children { prefix, separator, after, limit } => {
                let bytes = |text: &String| text.clone().into_bytes().into();
                let answer = self.member.reader().children(&ChildrenRequest {
                    prefix: bytes(prefix),
                    separator: bytes(separator),
                    after: bytes(after),
                    limit: *limit,
                });
                for child in answer.children {
                    let name = text(&child.name);
                    match child.keys {
                        0 => writeln!(
                            out,
                            "{name} mod={} lease={}",
                            child.mod_revision, child.lease
                        )?,
                        keys => writeln!(out, "{name} keys={keys}")?,
                    }
                }
                writeln!(out, "keys {} more={}", answer.keys, answer.more)?;
            }
            Command::Usage { prefix, depth, limit, since } => {
                let answer = self.member.reader().usage(&UsageRequest {
                    prefix: prefix.clone().into_bytes().into(),
                    depth: *depth,
                    limit: *limit,
                    since_revision: *since,
                    ..UsageRequest::default()
                });
                let show = |name: &str, usage: &Usage| {
                    let Usage { keys, bytes, old_versions, old_bytes, changes } = usage;
                    format!(
                        "{name} keys={keys}/{bytes} old={old_versions}/{old_bytes} changes={changes}"
                    )
                };
                for name in &answer.names {
                    writeln!(out, "{}", show(&text(&name.name), &name.usage.unwrap()))?;
                }
                writeln!(out, "{} names={}", show("total", &answer.total.unwrap()), answer.count)?;
            }
            Command::Versions { key, before, limit } => {
                let answer = self.member.reader().history(&HistoryRequest {
                    key: key.clone().into_bytes().into(),
                    before_revision: *before,
                    limit: *limit,
                    keys_only: false,
                });
                let answer = answer.map_err(read_refusal)?;
                for event in answer.versions {
                    writeln!(out, "{:?} {}", event.r#type(), show_kv(&event.kv.unwrap()))?;
                }
                writeln!(out, "more={} compacted={}", answer.more, answer.compact_revision)?;
            }
            Command::Locks { prefix, limit } => {
                let prefix = prefix.clone().into_bytes().into();
                let request = LocksRequest { prefix, limit: *limit };
                let answer = self.member.reader().locks(&request).map_err(read_refusal)?;
                for lock in answer.locks {
                    let claim = |kv: &KeyValue| {
                        format!("{} {}", text(&kv.key[lock.name.len() + 1..]), text(&kv.value))
                    };
                    let claims: Vec<_> = lock.claims.iter().map(claim).collect();
                    let [asked, since] =
                        [lock.holder, lock.since].map(|it| it.map(|it| it.revision));
                    writeln!(
                        out,
                        "{} asked={asked:?} since={since:?}: {}",
                        text(&lock.name),
                        claims.join(", ")
                    )?;
                }
                writeln!(out, "more={}", answer.more)?;
            }
            Command::Search { text: part, prefix, after, limit, deleted } => {
                let [prefix, part, after] =
                    [prefix, part, after].map(|it| it.clone().into_bytes().into());
                let request = SearchRequest {
                    prefix,
                    text: part,
                    after,
                    limit: *limit,
                    only_deleted: *deleted,
                };
                let answer = self.member.reader().search(&request);
                for found in answer.keys {
                    let state = if found.deleted { "deleted" } else { "put" };
                    writeln!(out, "{} {state} at {}", text(&found.key), found.mod_revision)?;
                }
                writeln!(out, "next={:?}", text(&answer.next))?;
            }
            Command::Grant { id, ttl } => {
                let grant = pb::LeaseGrantRequest { id: *id, ttl: *ttl };
                let response = self.propose(|request| request.lease_grant = Some(grant))?;
                let answer = pb::LeaseGrantResponse::decode(&response.body[..])?;
                writeln!(
                    out,
                    "lease {} ttl={} revision {}",
                    answer.id, answer.ttl, response.revision
                )?;
            }
            Command::Revoke(id) => {
                return self.run_simple(|request| {
                    request.lease_revoke = Some(pb::LeaseRevokeRequest { id: *id });
                });
            }
            Command::Lease(id) => {
                let reader = self.member.reader();
                let lessor = reader.lessor();
                match lessor.keys(*id) {
                    Some(keys) => {
                        writeln!(out, "keys: {}", keys.map(text).collect::<Vec<_>>().join(" "))?;
                    }
                    None => writeln!(out, "no such lease")?,
                }
            }
            Command::Leases => {
                let leases = self.member.reader().lessor().leases();
                writeln!(out, "{leases:?}")?;
            }
            Command::Alarm { action, kind, member } => {
                let alarm = pb::AlarmRequest {
                    action: match &action[..] {
                        "list" => 0,
                        "activate" => 1,
                        "deactivate" => 2,
                        other => return Err(format!("unknown action {other}").into()),
                    },
                    member_id: *member,
                    alarm: alarm_type(kind)?,
                };
                let response = self.propose(|request| request.alarm = Some(alarm))?;
                for alarm in pb::AlarmResponse::decode(&response.body[..])?.alarms {
                    writeln!(out, "{:?} member {}", alarm.alarm(), alarm.member_id)?;
                }
                writeln!(out, "revision {}", response.revision)?;
            }
            Command::ExceedsQuota => writeln!(out, "{}", self.member.exceeds_quota)?,
            Command::Quota(bytes) => {
                self.member =
                    Member::new(Config { quota_bytes: Some(*bytes), ..Config::default() });
            }
            Command::Flush => {
                self.member.flush_all();
                self.member.compact(2, usize::MAX);
            }
            Command::Restart => self.member.restart(),
            Command::Install => {
                self.member.flush_all();
                let mut other = Member::new(self.member.config.clone());
                other.install_from(&self.member);
                self.member = other;
            }
            Command::MemberAdd { id, url, learner } => {
                let member = member(*id, url, *learner);
                let kind = if *learner {
                    ConfChangeType::ConfChangeAddLearnerNode
                } else {
                    ConfChangeType::ConfChangeAddNode
                };
                return self.change_members(kind, *id, member.to_addition_context(false));
            }
            Command::MemberAddObserver { id, url } => {
                let mut observer = member(*id, url, true);
                observer.kind = retcd_state_machine::cluster::MemberKind::Observer;
                let context = observer.to_addition_context(false);
                return self.change_members(ConfChangeType::ConfChangeAddLearnerNode, *id, context);
            }
            Command::MemberPromote(id) => {
                let context = member(*id, "", true).to_addition_context(true);
                return self.change_members(ConfChangeType::ConfChangeAddNode, *id, context);
            }
            Command::MemberUpdate { id, url } => {
                let context = member(*id, url, false).to_json();
                return self.change_members(ConfChangeType::ConfChangeUpdateNode, *id, context);
            }
            Command::MemberRemove(id) => {
                return self.change_members(ConfChangeType::ConfChangeRemoveNode, *id, Vec::new());
            }
            Command::MemberPublish { id, name, url, rules, arbiter } => {
                let attributes =
                    membershippb::Attributes { name: name.clone(), client_urls: vec![url.clone()] };
                let set = membershippb::ClusterMemberAttrSetRequest {
                    member_id: *id,
                    member_attributes: Some(attributes),
                    rules_level: *rules,
                    backup: None,
                    is_arbiter: *arbiter,
                };
                return self.run_simple(|request| request.cluster_member_attr_set = Some(set));
            }
            Command::Rules(id) => {
                let reader = self.member.reader();
                let missing =
                    reader.missing_rules_levels(*id, retcd_state_machine::rules::NEWEST_LEVEL);
                writeln!(out, "level {}, to be published {missing:?}", reader.rules_level())?;
            }
            Command::RestartAfterEtcd => {
                // etcd keeps the entries that it does not know, as they are.
                let index = meta::RULES_INDEX;
                let stale = self.member.backend.get(Bucket::Meta, index)?;
                self.member.flush_all();
                let change = Change { bucket: Bucket::Meta, key: index.to_vec(), value: stale };
                self.member.backend.commit(&Batch { changes: vec![change], ..Batch::default() })?;
                self.member.restart();
            }
            Command::MemberList => {
                for member in self.member.reader().members() {
                    writeln!(out, "{}", String::from_utf8(member.to_json())?)?;
                }
                writeln!(out, "removed {:?}", self.member.reader().removed_members())?;
                if let Some(state) = self.member.conf_state() {
                    writeln!(out, "voters {:?} learners {:?}", state.voters, state.learners)?;
                }
            }
            Command::ClusterVersion(version) => {
                let set = membershippb::ClusterVersionSetRequest { ver: version.clone() };
                return self.run_simple(|request| request.cluster_version_set = Some(set));
            }
            Command::Downgrade(version) => {
                let set = membershippb::DowngradeInfoSetRequest {
                    enabled: version != "cancel",
                    ver: version.clone(),
                };
                return self.run_simple(|request| request.downgrade_info_set = Some(set));
            }
            Command::Records => {
                for (bucket, key, value) in self.member.backend.contents() {
                    if let Some((revision, is_tombstone)) =
                        retcd_state_machine::mvcc::RecordKey::decode(&key)
                        && bucket == Bucket::Key
                    {
                        let verb = if is_tombstone { "DELETE" } else { "PUT" };
                        let key = text(Stored::decode(&value).ok_or("no key-value")?.key);
                        writeln!(out, "{}.{} {verb} {key}", revision.main, revision.sub)?;
                    }
                }
            }
            Command::Hash(revision) => {
                let hash = self.member.reader().hash_kv(*revision).map_err(read_refusal)?;
                writeln!(
                    out,
                    "hash {} compact_revision {} hash_revision {} revision {}",
                    hash.hash, hash.compact_revision, hash.hash_revision, hash.current_revision
                )?;
            }
            Command::Status => {
                let reader = self.member.reader();
                writeln!(
                    out,
                    "revision {} compacted {}",
                    reader.revision(),
                    reader.compacted_revision()
                )?;
                writeln!(out, "finished compaction {}", reader.finished_compaction_revision())?;
                writeln!(out, "keys {}", reader.census().live_versions)?;
                writeln!(out, "cluster version {:?}", reader.cluster_version())?;
                writeln!(out, "{:?}", reader.downgrade())?;
            }
            auth_command => return super::auth::run(self, auth_command),
        }
        Ok(out)
    }
}

fn put_request(
    flags: &[String],
    pairs: &[(String, String)],
    key: &str,
    value: &str,
) -> Result<pb::PutRequest, Box<dyn Error>> {
    let options: BTreeMap<_, _> = pairs.iter().cloned().collect();
    let has = |flag: &str| flags.iter().any(|given| given == flag);
    Ok(pb::PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        lease: options.get("lease").map_or(Ok(0), |lease| lease.parse())?,
        prev_kv: has("prev"),
        ignore_value: has("ignore_value"),
        ignore_lease: has("ignore_lease"),
    })
}

pub(crate) fn range_request(
    key: &str,
    end: Option<&str>,
    revision: i64,
    show: &str,
) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.to_owned().into(),
        range_end: range_end(end),
        revision,
        keys_only: show == "keys",
        count_only: show == "count",
        ..Default::default()
    }
}

pub(crate) fn delete_request(key: &str, end: Option<&str>) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: key.to_owned().into(), range_end: range_end(end), prev_kv: false }
}

pub(crate) fn range_end(end: Option<&str>) -> bytes::Bytes {
    match end {
        None => bytes::Bytes::new(),
        Some("END") => bytes::Bytes::from_static(b"\0"),
        Some(end) => end.to_owned().into(),
    }
}

fn sort_order(name: &str) -> Result<i32, Box<dyn Error>> {
    Ok(match name {
        "" => SortOrder::None.into(),
        "ascend" => SortOrder::Ascend.into(),
        "descend" => SortOrder::Descend.into(),
        number => number.parse()?,
    })
}

fn sort_target(name: &str) -> Result<i32, Box<dyn Error>> {
    Ok(match name {
        "" | "key" => SortTarget::Key.into(),
        "version" => SortTarget::Version.into(),
        "create" => SortTarget::Create.into(),
        "mod" => SortTarget::Mod.into(),
        "value" => SortTarget::Value.into(),
        number => number.parse()?,
    })
}

fn alarm_type(name: &str) -> Result<i32, Box<dyn Error>> {
    Ok(pb::AlarmType::from_str_name(&name.to_uppercase()).ok_or("unknown alarm")?.into())
}

fn member(id: u64, url: &str, is_learner: bool) -> ClusterMember {
    ClusterMember { id, peer_urls: vec![url.to_owned()], is_learner, ..ClusterMember::default() }
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn show_kv(kv: &KeyValue) -> String {
    let mut out = format!("{}={}", text(&kv.key), text(&kv.value));
    for (name, number) in [
        ("create", kv.create_revision),
        ("mod", kv.mod_revision),
        ("version", kv.version),
        ("lease", kv.lease),
    ] {
        if number != 0 {
            let _ = write!(out, " {name}={number}");
        }
    }
    out
}

fn show_range(answer: &pb::RangeResponse) -> String {
    let mut out = String::new();
    for kv in &answer.kvs {
        let _ = writeln!(out, "{}", show_kv(kv));
    }
    let more = if answer.more { " more" } else { "" };
    let _ = writeln!(out, "count {}{more}", answer.count);
    out
}

fn show_delete(answer: &pb::DeleteRangeResponse) -> String {
    let mut out = format!("deleted {}\n", answer.deleted);
    for kv in &answer.prev_kvs {
        let _ = writeln!(out, "prev {}", show_kv(kv));
    }
    out
}

fn show_txn(
    answer: &pb::TxnResponse,
    depth: usize,
    out: &mut String,
) -> Result<(), Box<dyn Error>> {
    let indent = "  ".repeat(depth);
    writeln!(out, "{indent}{}", if answer.succeeded { "SUCCESS" } else { "FAILURE" })?;
    for response in &answer.responses {
        let (name, header, lines) = match response.response.as_ref().ok_or("an empty answer")? {
            OpResponse::ResponseRange(inner) => ("get", &inner.header, show_range(inner)),
            OpResponse::ResponsePut(inner) => {
                let prev = inner.prev_kv.as_ref().map(|kv| format!("prev {}\n", show_kv(kv)));
                ("put", &inner.header, prev.unwrap_or_default())
            }
            OpResponse::ResponseDeleteRange(inner) => ("del", &inner.header, show_delete(inner)),
            OpResponse::ResponseTxn(inner) => {
                let mut lines = String::new();
                show_txn(inner, depth + 1, &mut lines)?;
                ("txn", &inner.header, lines)
            }
        };
        let header = header.as_ref().ok_or("an operation without header")?;
        assert_eq!(*header, pb::ResponseHeader { revision: header.revision, ..Default::default() });
        writeln!(out, "{indent}{name} revision {}", header.revision)?;
        for line in lines.lines() {
            writeln!(out, "{indent}  {line}")?;
        }
    }
    Ok(())
}
