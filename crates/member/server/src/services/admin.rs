//! The data of the admin endpoints: health checks, Raft's state, and the gauges that are set at a scrape.

use bytes::Bytes;
use retcd_api::etcdserverpb::{AlarmMember, AlarmType, RangeRequest};
use retcd_audit_log::AccessLog;
use retcd_http_server::memory_budget::Use;
use retcd_ports::admin::{HealthSource, RaftVars};
use retcd_replica::redundancy::Redundancy;
use retcd_telemetry::metrics::{Metrics, Sources};

use super::Services;
use crate::calls::guard;
use crate::health::{certificates, conditions};

impl HealthSource for Services {
    fn has_leader(&self) -> bool {
        self.node.status.serving_leader().is_some()
    }

    fn alarms(&self) -> Vec<AlarmType> {
        self.reader.alarms().iter().map(AlarmMember::alarm).collect()
    }

    fn is_learner(&self) -> bool {
        self.node.status.is_promotable()
    }

    async fn serializable_read(&self) -> Result<(), String> {
        // A liveness probe must not end a member that is building the index of a snapshot.
        if self.reader.is_reloading() {
            return Ok(());
        }
        self.read_probe_key().await
    }

    async fn linearizable_read(&self) -> Result<(), String> {
        self.node.reads.read_barrier().await.map_err(|error| error.to_string())?;
        guard::check_required_auth(&self.calls).map_err(|error| error.to_string())?;
        if let Some(reason) = conditions::unwritable(&self.health) {
            return Err(reason.to_owned());
        }
        self.read_probe_key().await
    }

    fn cluster_version(&self) -> Option<String> {
        self.reader.cluster_version()
    }

    fn storage_version(&self) -> Option<String> {
        // The storage version always equals the cluster version.
        self.reader.cluster_version()
    }

    fn raft_vars(&self) -> RaftVars {
        let status = self.node.status.summary();
        RaftVars {
            id: self.node.local.member_id(),
            term: status.term,
            commit: status.committed,
            applied: self.reader.applied_index(),
            leader: status.leader,
            is_learner: status.is_learner,
        }
    }

    fn is_pprof_enabled(&self) -> bool {
        self.config.enable_pprof
    }

    fn metrics(&self) -> &Metrics {
        self.node.local.metrics()
    }

    fn render_metrics(&self) -> String {
        self.node.local.metrics().render(self)
    }
}

impl Services {
    /// Reads one key, which need not exist.
    async fn read_probe_key(&self) -> Result<(), String> {
        let request =
            RangeRequest { key: Bytes::from_static(b"a"), limit: 1, ..Default::default() };
        let read = self.node.disk_reads.read(move |reader| reader.range(&request)).await;
        read.map(drop).map_err(|error| error.to_string())
    }
}

impl Sources for Services {
    fn sample(&self, metrics: &Metrics) {
        let status = self.node.status.summary();
        let size = self.reader.size();
        let redundancy = self.node.leader_requests.own_redundancy();
        let commits = redundancy.as_ref().is_none_or(Redundancy::commits);
        metrics.server_has_leader.set_bool(status.leader.is_some() && commits);
        metrics.data_copies.clear();
        metrics.member_needed.clear();
        if let Some(redundancy) = &redundancy {
            metrics.data_copies.with([]).set_count(redundancy.copies() as u64);
            for voter in &redundancy.voters {
                let id = format!("{:x}", voter.id);
                metrics.member_needed.with([&id]).set_bool(redundancy.needs(voter));
            }
        }
        metrics.server_is_leader.set_bool(self.node.status.is_leader());
        metrics.server_is_learner.set_bool(status.is_learner);
        self.encryption.sample(metrics);
        super::limits::sample(self, metrics);
        metrics
            .access_log_dropped_total
            .copy_from(self.calls.access_log.as_deref().map_or(0, AccessLog::dropped));
        metrics.cluster_version_held.set_bool(self.config.holds_cluster_version);
        if let Some(shadow) = &self.calls.shadow {
            shadow.sample(&self.reader, metrics);
        }
        metrics.member_condition.clear();
        for condition in conditions::current(&self.health) {
            let labels = [condition.code().as_str_name(), condition.severity().as_str_name()];
            metrics.member_condition.with(labels).set(1.0);
        }
        certificates::sample(&self.health, metrics);
        metrics.member_kind.clear();
        metrics.member_kind.with([self.node.status.kind().name()]).set(1.0);
        metrics.observer_source.clear();
        let source = self.node.replica.raft().source();
        if let Some(source) = source {
            metrics.observer_source.with([&format!("{source:x}")]).set(1.0);
        }
        metrics.server_id.with([&format!("{:x}", self.node.local.member_id())]).set(1.0);
        metrics.server_proposals_committed_total.set_count(status.committed);
        metrics.server_proposals_applied_total.set_count(self.reader.applied_index());
        metrics.server_proposals_pending.set_count(self.node.channels.proposals_waiting() as u64);
        metrics
            .server_quota_backend_bytes
            .set_count(self.config.quota_backend_bytes.unwrap_or_default());
        metrics.mvcc_current_revision.set_count(self.reader.revision().cast_unsigned());
        metrics
            .mvcc_compact_revision
            .set_count(self.reader.compacted_revision().max(0).cast_unsigned());
        metrics.auth_revision.set_count(self.reader.auth_revision());
        let census = self.reader.census();
        metrics.mvcc_keys_total.set_count(census.live_versions);
        metrics.mvcc_versions.with(["live"]).set_count(census.live_versions);
        metrics.mvcc_versions.with(["historic"]).set_count(census.historic_versions);
        metrics.mvcc_version_bytes.with(["live"]).set_count(census.live_bytes);
        metrics.mvcc_version_bytes.with(["historic"]).set_count(census.historic_bytes);
        metrics.mvcc_db_total_size_in_bytes.set_count(size.total_bytes);
        metrics.mvcc_db_total_size_in_use_in_bytes.set_count(size.in_use_bytes);
        if let Some(version) = self.reader.cluster_version() {
            let minor = version.rsplit_once('.').map_or(version.as_str(), |(minor, _)| minor);
            metrics.cluster_version.clear();
            metrics.cluster_version.with([minor]).set(1.0);
        }
        metrics.server_alarms.clear();
        for alarm in self.reader.alarms() {
            metrics
                .server_alarms
                .with([&format!("{:x}", alarm.member_id), alarm.alarm().as_str_name()])
                .set(1.0);
        }
        let tally = self.reader.tally();
        metrics.mvcc_put_total.copy_from(tally.puts);
        metrics.mvcc_delete_total.copy_from(tally.deletes);
        metrics.mvcc_txn_total.copy_from(tally.txns + metrics.requests.read_only_txns());
        metrics.mvcc_total_put_size_in_bytes.set_count(tally.put_bytes);
        metrics.mvcc_cached_value_bytes.set_count(self.reader.cached_bytes() as u64);
        let compacted = self.reader.compacted_revision().max(0);
        let history = self.reader.revision() - compacted;
        metrics.mvcc_history_revisions.set_count(history.max(0).cast_unsigned());
        let watch = self.node.clients.watch_counters();
        let waiting = self.node.channels.proposals_waiting() as u64;
        metrics.queue_depth.with(["proposals"]).set_count(waiting);
        metrics.queue_depth.with(["watch_events"]).set_count(watch.pending_events as u64);
        let peers = self.node.membership.network().waiting();
        metrics.queue_depth.with(["peer_messages"]).set_count(peers.messages as u64);
        metrics.queue_bytes.with(["peer_messages"]).set_count(peers.bytes as u64);
        metrics.queue_bytes.with(["backend"]).set_count(self.reader.pending_bytes() as u64);
        let disk_space = self.node.database.disk_space();
        metrics.disk_shortage.with(["log"]).set_bool(disk_space.is_log_short());
        metrics.disk_shortage.with(["database"]).set_bool(disk_space.is_database_short());
        for by in Use::ALL {
            let bytes = self.node.local.memory().held(by) as u64;
            metrics.request_memory_bytes.with([by.name()]).set_count(bytes);
        }
        crate::node::memory_account::sample(&self.node, metrics);
        metrics.replacements_total.copy_from(self.self_repair.history.count() as u64);
        if let Some(backup) = &self.backup {
            backup.sample(metrics);
        }
        let next = self.reader.revision() + 1;
        let lag = watch.next_revision.map_or(0, |slowest| next - slowest);
        metrics.watch_lag_revisions.set_count(lag.max(0).cast_unsigned());
        metrics.mvcc_watch_stream_total.set_count(watch.streams as u64);
        metrics.mvcc_watcher_total.set_count(watch.watchers as u64);
        metrics.mvcc_slow_watcher_total.set_count(watch.slow_watchers as u64);
        metrics.mvcc_pending_events_total.set_count(watch.pending_events as u64);
        metrics.mvcc_events_total.copy_from(watch.events_sent);
    }
}
