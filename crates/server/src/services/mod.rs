//! The gRPC services: one file each.
//!
//! A unary method is a function from the encoded request to an [`Answer`], whose body is the encoded response without
//! its header: the state machine encodes it from stored bytes, and it is not decoded again. A streaming method returns
//! a [`MessageStream`](retcd_http_server::grpc::MessageStream), which the connection polls. [`dispatch`] maps methods to functions.

pub(crate) mod admin;
pub(crate) mod admission;
mod auth;
mod cluster;
mod cluster_health;
pub(crate) mod conditions;
pub(crate) mod dispatch;
mod election;
mod health;
pub(crate) mod inspection;
mod kv;
mod lease;
mod legacy_access;
pub(crate) mod limits;
mod lock;
mod lock_queue;
mod maintenance;
mod member_states;
pub(crate) mod migration;
mod overview;
pub(crate) mod peer_requests;
pub(crate) mod required_auth;
mod snapshot;
mod values;
pub(crate) mod watch;
mod watch_counts;
mod watch_history;
mod watch_throttle;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use retcd_api::etcdserverpb::ResponseHeader;
use retcd_config::Config;
use retcd_startup::replacement::ReplacementHistory;
use retcd_state_machine::Reader;
use retcd_storage_thread::encryption::Encryption;
use retcd_telemetry::reminder::Reminder;
use retcd_tokens::{PasswordHasher, Tokens};
use tokio::sync::Semaphore;

use self::admission::JoinTokens;
use self::health::Health;
use crate::background::backup;
use crate::calls::header::{Headers, Leadership};
use crate::calls::large_answers::LargeAnswers;
use crate::calls::{Answer, CallContext, HeaderKind};
use crate::load::Load;
use crate::node::Node;

/// The state that all services share.
pub(crate) struct Services {
    pub(crate) config: Arc<Config>,
    pub(crate) node: Node,
    pub(crate) reader: Reader,
    pub(crate) headers: Headers,
    pub(crate) calls: Arc<CallContext>,
    pub(crate) encryption: Arc<Encryption>,
    /// What this member waits for before it has joined, or before it can be replaced.
    pub(crate) waiting: parking_lot::Mutex<Option<String>>,
    /// Set by [`conditions::probe_reads`].
    has_slow_reads: AtomicBool,
    /// Limits the warnings of [`legacy_access::log_refusal`].
    legacy_refusals: parking_lot::Mutex<Reminder>,
    password_hasher: PasswordHasher,
    pub(crate) health: Health,
    large_answers: LargeAnswers,
    /// One permit: decoding a value may take tens of megabytes.
    decoding: Arc<Semaphore>,
    /// One permit: overviews are computed one at a time.
    reporting: Arc<Semaphore>,
    join_tokens: JoinTokens,
    replacements: ReplacementHistory,
    rollback: migration::DiskFacts,
    backup: Option<backup::BackupStatus>,
    forwarder: lease::Forwarder,
}

impl Services {
    pub(crate) fn new(
        config: Arc<Config>,
        node: Node,
        reader: Reader,
        tokens: Tokens,
        backup: Option<backup::BackupStatus>,
        encryption: Arc<Encryption>,
    ) -> Self {
        let headers = Headers::new(node.local.cluster_id(), node.local.member_id());
        let password_hasher = PasswordHasher::new(config.bcrypt_cost);
        let large_answers =
            LargeAnswers::new(node.local.clone(), node.failures.clone(), node.disk_reads.clone());
        let replacements = ReplacementHistory::load(&config.data_dir);
        let rollback = migration::DiskFacts::read(&node.local.profile().layout);
        let calls = Arc::new(CallContext {
            config: config.clone(),
            local: node.local.clone(),
            database: node.database.clone(),
            status: node.status.clone(),
            proposer: node.proposer.clone(),
            reads: node.reads.clone(),
            reader: reader.clone(),
            tokens,
            access_log: node.local.access_log().cloned(),
            load: Arc::new(Load::new()),
        });
        Services {
            config,
            node,
            reader,
            headers,
            calls,
            encryption,
            waiting: parking_lot::Mutex::default(),
            has_slow_reads: AtomicBool::new(false),
            legacy_refusals: parking_lot::Mutex::default(),
            password_hasher,
            health: Health::default(),
            large_answers,
            decoding: Arc::new(Semaphore::new(1)),
            reporting: Arc::new(Semaphore::new(1)),
            join_tokens: JoinTokens::default(),
            replacements,
            rollback,
            backup,
            forwarder: lease::Forwarder::new(),
        }
    }

    /// The encoded header of a response, as field 1 of its message. Empty when the response has none.
    pub(crate) fn header(&self, answer: &Answer) -> Vec<u8> {
        self.encode_header(answer.header)
    }

    fn encode_header(&self, kind: HeaderKind) -> Vec<u8> {
        self.headers.encode(kind, Leadership::of(&self.node.status))
    }

    fn header_message(&self, revision: i64) -> ResponseHeader {
        self.headers.message(revision, Leadership::of(&self.node.status))
    }
}
