//! Starts the background tasks, as the configuration demands.

use std::sync::Arc;

use futures_util::future::FutureExt;
use retcd_config::{AutoCompaction, Config, Gate};
use retcd_state_machine::Reader;
use retcd_storage::encryption::Keys;
use retcd_telemetry::traces::{Exporter, Tracer};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::compactor::{Compactor, Retention};
use super::{
    alarms, arbiter, catch_up, clock, history_mark, leases, member_repair, shadow, space, versions,
};
use crate::corruption::{compactions, divergence, own_data, periodic};
use crate::node::{Failures, Node};

/// Starts all tasks on the caller's runtime. They run until `stop`.
pub(crate) fn start(
    config: &Config,
    node: &Node,
    reader: &Reader,
    keys: &Keys,
    tracer: Option<&Arc<Tracer>>,
    stop: &CancellationToken,
    tasks: &TaskTracker,
) {
    let tasks = Tasks { failures: &node.failures, tracker: tasks, stop };
    tasks.until_stop(clock::tick(node.leadership.clone(), config.heartbeat_interval));
    if config.initial_election_tick_advance {
        tasks.until_stop(clock::advance_ticks(
            node.membership.clone(),
            node.status.clone(),
            node.leadership.clone(),
            config.election_ticks(),
        ));
    }
    tasks.until_stop(history_mark::write(node.clone(), reader.clone()));
    let writes_checkpoints = config.feature_gates.is_enabled(Gate::LeaseCheckpoint);
    let expiry = leases::expire_leases(
        node.local.clone(),
        node.status.clone(),
        node.proposer.clone(),
        reader.clone(),
        writes_checkpoints,
        stop.clone(),
    );
    tasks.spawn(expiry);
    let (quota, disarm_after) = (config.quota_backend_bytes, config.auto_disarm_after);
    tasks.until_stop(space::reclaim(node.clone(), reader.clone(), quota, disarm_after));
    if let Some(tracer) = tracer {
        tasks.spawn(Exporter::new(tracer.clone()).run(stop.clone()));
    }
    if let Some(state) = node.local.shadow() {
        let tls = shadow::identities(config);
        tasks.until_stop(shadow::leave_if_promoted(
            node.local.clone(),
            node.proposer.clone(),
            reader.clone(),
        ));
        let user = config.joining.shadow_user.clone();
        tasks.until_stop(shadow::compare(
            node.clone(),
            reader.clone(),
            state.clone(),
            tls.clone(),
            user,
        ));
        tasks.until_stop(shadow::measure(
            node.local.clone(),
            node.database.clone(),
            node.reads.clone(),
            reader.clone(),
            state.clone(),
            tls,
        ));
        // The remaining tasks change the cluster.
        return;
    }
    tasks.until_stop(versions::monitor_versions(
        node.clone(),
        reader.clone(),
        config.holds_cluster_version,
    ));
    if let Some(period) = config.downgrade_check_time {
        tasks.until_stop(versions::monitor_downgrade(node.clone(), reader.clone(), period));
    }
    let (n, r, c) = (node.clone(), reader.clone(), config.clone());
    tasks.until_stop(async move {
        tokio::join!(periodic::check(&n, &r, &c), compactions::check(&n, &r, &c));
    });
    if node.local.profile().holds_keys {
        let period = 2 * config.heartbeat_interval;
        tasks.until_stop(catch_up::send_evicted_entries(node.clone(), keys.clone(), period));
        let (n, r) = (node.clone(), reader.clone());
        tasks.until_stop(async move {
            tokio::join!(divergence::check(&n, &r), own_data::check_on_alarm(&n, &r));
        });
    } else {
        let (dir, period) = (node.local.profile().layout.wal_dir(), config.heartbeat_interval);
        tasks.until_stop(arbiter::report_log_start(node.replica.clone(), dir.clone(), period));
        tasks.until_stop(arbiter::send_missing_entries(node.clone(), dir, keys.clone()));
    }
    tasks.until_stop(member_repair::repair(node.clone(), reader.clone()));
    tasks.until_stop(alarms::disarm_corrupt(
        node.local.clone(),
        node.status.clone(),
        node.proposer.clone(),
        reader.clone(),
    ));
    if let Some(retention) = retention(config.auto_compaction) {
        let compactor = Compactor::new(retention);
        tasks.spawn(compactor.run(
            node.status.clone(),
            node.proposer.clone(),
            reader.clone(),
            node.local.access_log().cloned(),
            stop.clone(),
        ));
    }
}

/// Spawns tasks so that a panic in any of them fails the member.
///
/// They are boxed, so that tokio's task code is compiled once instead of once per task.
struct Tasks<'a> {
    failures: &'a Arc<Failures>,
    tracker: &'a TaskTracker,
    stop: &'a CancellationToken,
}

impl Tasks<'_> {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tracker.spawn(self.failures.critical(task.boxed()));
    }

    fn until_stop(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn(self.stop.clone().run_until_cancelled_owned(task.boxed()).map(drop));
    }
}

fn retention(compaction: AutoCompaction) -> Option<Retention> {
    match compaction {
        AutoCompaction::Off => None,
        AutoCompaction::Periodic(period) => Some(Retention::Periodic(period)),
        AutoCompaction::Revision(keep) => Some(Retention::Revisions(keep)),
    }
}
