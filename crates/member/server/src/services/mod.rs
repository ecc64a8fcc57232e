//! The gRPC services: one file each.
//!
//! A unary method is a function from the encoded request to an [`Answer`], whose body is the encoded response without
//! its header: the state machine encodes it from stored bytes, and it is not decoded again. A streaming method returns
//! a [`MessageStream`](retcd_http_server::grpc::MessageStream), which the connection polls. [`dispatch`] maps methods to functions.

pub(crate) mod admin;
mod auth;
mod cluster;
pub(crate) mod dispatch;
mod election;
mod grpc_health;
mod inspection;
mod kv;
pub(crate) mod lease;
mod legacy_access;
pub(crate) mod limits;
mod lock;
mod lock_queue;
mod maintenance;
pub(crate) mod peer_requests;
pub(crate) mod required_auth;
mod snapshot;
mod values;
pub(crate) mod watch;
mod watch_counts;
mod watch_history;
mod watch_throttle;

use std::sync::Arc;

use retcd_api::etcdserverpb::ResponseHeader;
use retcd_config::Config;
use retcd_state_machine::Reader;
use retcd_storage_thread::encryption::Encryption;
use retcd_telemetry::reminder::Reminder;
use retcd_tokens::{PasswordHasher, Tokens};
use tokio::sync::Semaphore;

use self::grpc_health::GrpcHealth;
use crate::backup::BackupStatus;
use crate::calls::header::{Headers, Leadership};
use crate::calls::large_answers::LargeAnswers;
use crate::calls::{Answer, CallContext, HeaderKind};
use crate::corruption::own_data::OwnData;
use crate::health::Health;
use crate::load::Load;
use crate::membership::admission::JoinTokens;
use crate::membership::self_repair::SelfRepair;
use crate::node::Node;
use crate::shadow::Shadow;

/// The state that all services share, and that of each feature.
pub(crate) struct Services {
    pub(crate) config: Arc<Config>,
    pub(crate) node: Node,
    pub(crate) reader: Reader,
    pub(crate) headers: Headers,
    pub(crate) calls: Arc<CallContext>,
    pub(crate) encryption: Arc<Encryption>,
    pub(crate) health: Health,
    pub(crate) self_repair: Arc<SelfRepair>,
    pub(crate) own_data: Arc<OwnData>,
    join_tokens: JoinTokens,
    backup: Option<BackupStatus>,
    pub(crate) grpc_health: GrpcHealth,
    /// Limits the warnings of [`legacy_access::log_refusal`].
    legacy_refusals: parking_lot::Mutex<Reminder>,
    password_hasher: PasswordHasher,
    large_answers: LargeAnswers,
    /// One permit: decoding a value may take tens of megabytes.
    decoding: Arc<Semaphore>,
    forwarder: lease::Forwarder,
}

impl Services {
    pub(crate) fn new(
        config: Arc<Config>,
        node: Node,
        reader: Reader,
        tokens: Tokens,
        backup: Option<BackupStatus>,
        encryption: Arc<Encryption>,
        is_new: bool,
    ) -> Self {
        let headers = Headers::new(node.local.cluster_id(), node.local.member_id());
        let password_hasher = PasswordHasher::new(config.bcrypt_cost);
        let large_answers =
            LargeAnswers::new(node.local.clone(), node.failures.clone(), node.disk_reads.clone());
        let shadow =
            node.local.is_shadow().then(|| Arc::new(Shadow::open(&node, &config.data_dir)));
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
            shadow,
            load: Arc::new(Load::new()),
        });
        let self_repair = Arc::new(SelfRepair::new(config.clone(), node.clone(), reader.clone()));
        let own_data = Arc::new(OwnData::new(config.clone(), node.clone(), reader.clone(), is_new));
        let health = Health::new(
            node.clone(),
            calls.clone(),
            encryption.clone(),
            self_repair.clone(),
            own_data.clone(),
            backup.clone(),
        );
        Services {
            config,
            node,
            reader,
            headers,
            calls,
            encryption,
            health,
            self_repair,
            own_data,
            join_tokens: JoinTokens::default(),
            backup,
            grpc_health: GrpcHealth::default(),
            legacy_refusals: parking_lot::Mutex::default(),
            password_hasher,
            large_answers,
            decoding: Arc::new(Semaphore::new(1)),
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
