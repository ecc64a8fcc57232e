//! What a member reports about itself and the others: its [conditions] and [status], the
//! [states](member_states) and [overview] of all members, the [verdict] on the cluster, the
//! state of a [migration], the expiry of its [certificates], and the obstacles to its [restart].

pub(crate) mod certificates;
pub(crate) mod conditions;
pub(crate) mod member_states;
pub(crate) mod migration;
pub(crate) mod overview;
pub(crate) mod restart;
pub(crate) mod status;
pub(crate) mod verdict;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use retcd_config::Config;
use retcd_state_machine::Reader;
use retcd_storage_thread::encryption::Encryption;
use tokio::sync::Semaphore;

use crate::backup::BackupStatus;
use crate::calls::CallContext;
use crate::corruption::own_data::OwnData;
use crate::maintenance::etcd_quota::QuotaCheck;
use crate::membership::self_repair::SelfRepair;
use crate::node::Node;

/// The parts of the member that the reports cover, and the state of the reports.
pub(crate) struct Health {
    config: Arc<Config>,
    node: Node,
    reader: Reader,
    calls: Arc<CallContext>,
    encryption: Arc<Encryption>,
    self_repair: Arc<SelfRepair>,
    own_data: Arc<OwnData>,
    backup: Option<BackupStatus>,
    /// Set by [`conditions::probe_reads`].
    has_slow_reads: AtomicBool,
    /// One permit: overviews are computed one at a time.
    reporting: Arc<Semaphore>,
    rollback: migration::DiskFacts,
    pub(crate) quota: QuotaCheck,
    expiry: Mutex<certificates::Expiry>,
    obstacles: Mutex<restart::Obstacles>,
}

impl Health {
    pub(crate) fn new(
        node: Node,
        calls: Arc<CallContext>,
        encryption: Arc<Encryption>,
        self_repair: Arc<SelfRepair>,
        own_data: Arc<OwnData>,
        backup: Option<BackupStatus>,
    ) -> Self {
        Health {
            config: calls.config.clone(),
            reader: calls.reader.clone(),
            rollback: migration::DiskFacts::read(&node.local.profile().layout),
            quota: QuotaCheck::new(calls.config.clone(), node.clone(), calls.reader.clone()),
            expiry: Mutex::default(),
            obstacles: Mutex::new(restart::Obstacles::new(&calls.config)),
            node,
            calls,
            encryption,
            self_repair,
            backup,
            has_slow_reads: AtomicBool::new(false),
            own_data,
            reporting: Arc::new(Semaphore::new(1)),
        }
    }
}
