//! [`QuotaCheck`]: sends no database to an etcd member that would raise NOSPACE for it.
//!
//! etcd does not compress values, so a database that takes a small part of the quota here can
//! exceed it there. The alarm of any etcd member, even a learner, stops the writes of the cluster.
//!
//! An etcd member tells its quota only in its metrics, and serves them only once it has caught up
//! after its start. Until then it is assumed to have the quota of this member.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use retcd_api::etcdserverpb::AlarmType;
use retcd_api::raftpb::Message;
use retcd_config::Config;
use retcd_conversion::{database_bytes_max, needed_quota};
use retcd_peer::{BoxFuture, Encoding, OutgoingSnapshot, SnapshotSource};
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::Member;

use crate::node::Node;
use crate::shadow::usage::fetch_metric;

/// The election timeouts for which a refusal delays Raft's next attempt.
const PAUSE_TIMEOUTS: u32 = 2;
/// The request timeouts for which a refusal is reported. Raft stops trying when the member stops.
const REPORT_TIMEOUTS: u32 = 2;

/// The source of the databases that this member sends. Clones share the refusals.
#[derive(Clone)]
pub(crate) struct QuotaCheck {
    config: Arc<Config>,
    node: Node,
    reader: Reader,
    /// By the ID of the receiver.
    refusals: Arc<Mutex<BTreeMap<u64, Refusal>>>,
    /// By the ID of the receiver: the size of its last snapshot, and [`wal_bytes`] before that.
    sent: Arc<Mutex<BTreeMap<u64, (u64, u64)>>>,
}

struct Refusal {
    size: Size,
    reason: String,
    at: Instant,
}

/// The size of the converted database. Measuring it reads all data.
#[derive(Clone, Copy)]
struct Size {
    measured_bytes: u64,
    /// [`database_bytes_max`] at the time of the measurement.
    estimated_bytes: u64,
}

impl Size {
    /// The expected result of a measurement, now that the estimate is `estimated_bytes`.
    fn expected_bytes(self, estimated_bytes: u64) -> u64 {
        let product = u128::from(self.measured_bytes) * u128::from(estimated_bytes);
        u64::try_from(product / u128::from(self.estimated_bytes)).unwrap_or(estimated_bytes)
    }
}

#[derive(Clone, Copy)]
struct Quota {
    bytes: u64,
    /// The receiver has not told its quota, so this is the local one.
    is_assumed: bool,
}

impl QuotaCheck {
    pub(crate) fn new(config: Arc<Config>, node: Node, reader: Reader) -> Self {
        QuotaCheck { config, node, reader, refusals: Arc::default(), sent: Arc::default() }
    }

    /// Each quota that is exceeded without an alarm.
    pub(crate) fn problems(&self) -> Vec<String> {
        let Self { config, node, reader, .. } = self;
        let mut problems = Vec::new();
        let age_max = REPORT_TIMEOUTS * config.request_timeout();
        for (id, refusal) in &*self.refusals.lock() {
            let is_current = node.status.is_leader() && refusal.at.elapsed() < age_max;
            if is_current && reader.member(*id).is_some() {
                problems.push(refusal.reason.clone());
            }
        }
        if config.quota_backend_bytes.is_some_and(|quota| reader.size().total_bytes >= quota)
            && node.status.is_full_voter()
            && reader.may_have_etcd_members()
            && !reader.has_alarm(AlarmType::Nospace)
        {
            problems.push(
                "this member's database exceeds its quota, so it will raise NOSPACE at the latest \
                 when no etcd member and no --hold-cluster-version is left; compact and defragment, \
                 or raise --quota-backend-bytes"
                    .to_owned(),
            );
        }
        problems
    }

    /// Whether member `id` may run etcd, and reach its quota while it replays the log. If it lacks
    /// a compaction, its file and the log may hold any amount of data that this member has dropped.
    /// After a snapshot, that amount is at most the snapshot and the log since then.
    pub(crate) async fn may_exceed(&self, id: u64, lacks_compaction: bool) -> bool {
        let Some(member) = self.reader.member(id).filter(|_| !self.reader.is_retcd(id)) else {
            return false;
        };
        let quota = self.quota_of(&member).await;
        let has_snapshot =
            self.node.replica.raft().catch_up_of(id).is_some_and(|it| it.has_snapshot);
        let bytes = match self.sent.lock().get(&id).filter(|_| has_snapshot) {
            _ if !lacks_compaction => Some(0),
            // Pages may be half empty.
            Some((bytes, logged)) => Some(bytes + 2 * (wal_bytes(&self.node) - logged)),
            None => None,
        };
        let bytes = bytes.map(|bytes| bytes.max(database_bytes_max(&self.reader)));
        quota.is_some_and(|quota| !bytes.is_some_and(|bytes| self.fits(bytes, quota)))
    }

    async fn open_for(&self, member: &Member, message: Message) -> io::Result<OutgoingSnapshot> {
        let exporter = self.node.database.exporter();
        let Some(quota) = self.quota_of(member).await else {
            return exporter.open(message, Encoding::Bbolt).await;
        };
        // Without a quorum, the operator could neither compact nor remove the member.
        let is_needed = !member.is_learner
            && self.node.leader_requests.own_redundancy().is_some_and(|it| !it.commits());
        let estimated_bytes = database_bytes_max(&self.reader);
        let earlier = self.refusals.lock().get(&member.id).map(|refusal| refusal.size);
        let size = match earlier {
            Some(size) if !is_needed && !self.fits(size.expected_bytes(estimated_bytes), quota) => {
                size
            }
            _ => {
                let snapshot = exporter.open(message, Encoding::Bbolt).await?;
                if self.fits(snapshot.bytes, quota) {
                    return Ok(snapshot);
                }
                if is_needed {
                    tracing::warn!(
                        remote_peer_id = %format!("{:x}", member.id),
                        snapshot_bytes = snapshot.bytes,
                        quota_bytes = quota.bytes,
                        "the database may exceed the quota of an etcd member and cause a NOSPACE \
                         alarm; sending it, because the quorum needs that member"
                    );
                    return Ok(snapshot);
                }
                Size { measured_bytes: snapshot.bytes, estimated_bytes }
            }
        };
        let reason = reason(member.id, size, quota);
        let refusal = Refusal { size, reason: reason.clone(), at: Instant::now() };
        self.refusals.lock().insert(member.id, refusal);
        tokio::time::sleep(PAUSE_TIMEOUTS * self.config.election_timeout).await;
        Err(io::Error::other(reason))
    }

    /// `None` if `member` has no quota, or runs retcd.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a positive size")]
    async fn quota_of(&self, member: &Member) -> Option<Quota> {
        let limit = self.config.election_timeout;
        if let Ok(Some(_)) = self.node.membership.state_of(member, limit).await {
            return None;
        }
        match fetch_metric(&self.config, member, "etcd_server_quota_backend_bytes", limit).await {
            Some(bytes) => {
                (bytes > 0.0).then_some(Quota { bytes: bytes as u64, is_assumed: false })
            }
            None => self.config.quota_backend_bytes.map(|bytes| Quota { bytes, is_assumed: true }),
        }
    }

    /// A database that has raised NOSPACE here, and does not expand, is sent as etcd would send it.
    fn fits(&self, bytes: u64, quota: Quota) -> bool {
        needed_quota(bytes) <= quota.bytes
            || self.reader.has_alarm(AlarmType::Nospace) && bytes <= self.reader.size().total_bytes
    }
}

/// The bytes that this process has written to the WAL.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a positive size")]
fn wal_bytes(node: &Node) -> u64 {
    node.local.metrics().disk_wal_write_bytes_total.get() as u64
}

fn reason(member: u64, size: Size, quota: Quota) -> String {
    let (owner, hosts) = if quota.is_assumed {
        ("is assumed to have this member's", "that member and on the retcd voters")
    } else {
        ("has a", "that member")
    };
    format!(
        "the database is not sent to etcd member {member:x}, which would stop all writes with \
         NOSPACE: etcd does not compress values, so it needs about {} bytes, but {owner} quota of \
         {}; compact the history, remove that member, or raise --quota-backend-bytes on {hosts}",
        needed_quota(size.measured_bytes),
        quota.bytes,
    )
}

impl SnapshotSource for QuotaCheck {
    fn open(
        &self,
        message: Message,
        encoding: Encoding,
    ) -> BoxFuture<io::Result<OutgoingSnapshot>> {
        let (check, receiver) = (self.clone(), message.to);
        Box::pin(async move {
            let logged = wal_bytes(&check.node);
            let snapshot = match (encoding, check.reader.member(receiver)) {
                (Encoding::Bbolt, Some(member)) => check.open_for(&member, message).await?,
                _ => check.node.database.exporter().open(message, encoding).await?,
            };
            check.refusals.lock().remove(&receiver);
            let mut sent = check.sent.lock();
            sent.retain(|id, _| check.reader.member(*id).is_some());
            sent.insert(receiver, (snapshot.bytes, logged));
            Ok(snapshot)
        })
    }
}
