//! [`Node`]: builds the handles of a node, and holds one of each.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::{Mutex, RwLock};
use retcd_backup::Tail;
use retcd_commit_scheduler::Scheduler;
use retcd_peer::{Ids, Network};
use retcd_replica::Replica;
use retcd_startup::lifeline::Lifeline;
use retcd_state_machine::Reader;
use retcd_state_machine::watch::Router;
use retcd_storage_thread::{StorageHandle, damage};
use retcd_telemetry::metrics::Metrics;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::channels::{Channels, commit_policy, first_request_id};
use super::clients::Clients;
use super::database::Database;
use super::disk_reads::DiskReads;
use super::failure::Failures;
use super::leader_requests::LeaderRequests;
use super::leadership::Leadership;
use super::local_member::{LocalMember, NodeSettings};
use super::mailbox::{Mailboxes, ReplyTo};
use super::membership::Membership;
use super::proposer::Proposer;
use super::reads::Reads;
use super::renewals::Renewals;
use super::short_timer::ShortTimer;
use super::status::Status;

/// All handles of a node. Code that needs only a few takes those instead.
///
/// A handle depends only on those above it. Cloning this clones them all, so a request never does.
#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) replica: Arc<Replica<ReplyTo>>,
    pub(crate) local: Arc<LocalMember>,
    pub(crate) channels: Arc<Channels>,
    pub(crate) failures: Arc<Failures>,
    pub(crate) database: Arc<Database>,
    pub(crate) disk_reads: Arc<DiskReads>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) status: Arc<Status>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) reads: Arc<Reads>,
    pub(crate) renewals: Arc<Renewals>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) leader_requests: Arc<LeaderRequests>,
    pub(crate) clients: Arc<Clients>,
    pub(super) reader: Reader,
    /// Applied entries for the backup.
    pub(super) backup: Option<Arc<Tail>>,
}

impl Node {
    #[allow(
        clippy::too_many_arguments,
        reason = "called once, at start, with what the start has put together"
    )]
    pub(crate) fn new(
        ids: Ids,
        settings: NodeSettings,
        reader: Reader,
        raft: retcd_consensus::Node,
        mailboxes: Mailboxes,
        storage: StorageHandle,
        damage: damage::Reporter,
        lifeline: Lifeline,
        network: Network,
        metrics: Arc<Metrics>,
        backup: Option<Arc<Tail>>,
    ) -> Self {
        let watch_counters = mailboxes.iter().map(|_| Mutex::default()).collect();
        let replica = Arc::new(Replica::new(raft, reader.clone(), settings.election_timeout));
        let scheduler = Scheduler::new(commit_policy(), settings.heartbeat_interval / 2);
        scheduler.set_sole_voter(replica.is_sole_voter());
        let local = Arc::new(LocalMember {
            ids,
            settings,
            metrics,
            started: Instant::now(),
            started_since_boot: super::coarse_clock::since_boot(),
        });
        let channels = Arc::new(Channels {
            local: local.clone(),
            network: network.clone(),
            scheduler,
            read_timer: ShortTimer::new(),
            router: Arc::new(Router::new(mailboxes.len(), reader.revision())),
            mailboxes,
            request_ids: AtomicU64::new(first_request_id()),
        });
        let failures = Arc::new(Failures {
            storage: storage.clone(),
            damage,
            lifeline,
            failed: OnceLock::new(),
        });
        let database = Arc::new(Database {
            local: local.clone(),
            failures: failures.clone(),
            storage,
            last_hash_took: Mutex::default(),
            base_revision: Mutex::new(Some(reader.revision())),
        });
        let disk_reads = Arc::new(DiskReads::new(
            reader.clone(),
            failures.clone(),
            local.settings.request_timeout,
        ));
        let membership = Arc::new(Membership {
            local: local.clone(),
            replica: replica.clone(),
            reader: reader.clone(),
            network: network.clone(),
            peers: Mutex::default(),
            members: Mutex::default(),
            removed: RwLock::default(),
            is_removed: CancellationToken::new(),
            publications_changed: Notify::new(),
        });
        let status = Arc::new(Status {
            local: local.clone(),
            membership: membership.clone(),
            replica: replica.clone(),
            leader_checks: channels.mailboxes.iter().map(|_| Notify::new()).collect(),
            term_began: Notify::new(),
            database_installed: Notify::new(),
            outrun: Mutex::default(),
        });
        let proposer = Arc::new(Proposer {
            local: local.clone(),
            channels: channels.clone(),
            replica: replica.clone(),
            reader: reader.clone(),
        });
        let reads = Arc::new(Reads {
            local: local.clone(),
            channels: channels.clone(),
            replica: replica.clone(),
            network,
        });
        let renewals = Arc::new(Renewals {
            local: local.clone(),
            channels: channels.clone(),
            membership: membership.clone(),
            reads: reads.clone(),
            replica: replica.clone(),
        });
        let leadership = Arc::new(Leadership {
            local: local.clone(),
            channels: channels.clone(),
            database: database.clone(),
            membership: membership.clone(),
            status: status.clone(),
            replica: replica.clone(),
            heartbeats_sent_at: AtomicU64::new(0),
        });
        let leader_requests = Arc::new(LeaderRequests {
            local: local.clone(),
            channels: channels.clone(),
            membership: membership.clone(),
            status: status.clone(),
            replica: replica.clone(),
        });
        let clients = Arc::new(Clients {
            local: local.clone(),
            channels: channels.clone(),
            status: status.clone(),
            replica: replica.clone(),
            watch_counters,
        });
        Node {
            replica,
            local,
            channels,
            failures,
            database,
            disk_reads,
            membership,
            status,
            proposer,
            reads,
            renewals,
            leadership,
            leader_requests,
            clients,
            reader,
            backup,
        }
    }
}
