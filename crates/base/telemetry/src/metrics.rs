//! Prometheus metrics of the server: one table of all of them, under etcd's names.
//!
//! One row per metric: field, type, labels and buckets, name, help. Names, types, labels and buckets are those of etcd
//! v3.7.4, so that its dashboards and alerts work; the metrics of the v2 store and of the proxy exist only because
//! etcd's tests look for all names. The parts of a member share an `Arc<Metrics>` and update it where things happen.
//! Values that are cheaper to compute than to maintain (sizes, revisions, queue lengths) are set at a scrape, through
//! [`Sources`].
//!
//! `registry` has the metric types and the text format, `grpc` the counters per method, `process` the metrics from
//! `/proc`.

mod applied;
mod client_versions;
mod grpc;
mod process;
pub mod registry;
mod requests;
pub mod timeline;

use retcd_api::{ETCD_VERSION, RETCD_VERSION};

pub use self::applied::{CommitHistograms, Hop, request_id};
pub use self::grpc::Grpc;
pub use self::registry::Counter;
use self::registry::{
    CounterVec, Family, Gauge, GaugeVec, Histogram, HistogramVec, by, exp, exp_by, one,
};
pub use self::requests::{RequestHistograms, RequestKind, is_read_only_txn};
pub use self::timeline::Timeline;
use retcd_config::FeatureGates;

/// Sets the gauges that are computed at a scrape.
pub trait Sources {
    fn sample(&self, metrics: &Metrics);
}

macro_rules! metrics {
    ($($field:ident: $type:ty = $init:expr, $name:literal, $help:literal;)*) => {
        /// All metrics.
        #[derive(Debug)]
        pub struct Metrics {
            /// `grpc_server_*`, by method.
            pub grpc: Grpc,
            /// The latest batches on the write path, for the spans of traced calls.
            pub timeline: Timeline,
            /// Sampling empties some families for a moment, which no other scrape may see.
            rendering: parking_lot::Mutex<()>,
            /// Cached histograms of the commit thread.
            pub commits: CommitHistograms,
            /// Cached histograms of request durations.
            pub requests: RequestHistograms,
            $(#[doc = concat!("`", $name, "`: ", $help)] pub $field: $type,)*
        }

        impl Metrics {
            fn empty(extensive: bool) -> Self {
                Self { grpc: Grpc::new(extensive), requests: RequestHistograms::new(), commits: CommitHistograms::default(), timeline: Timeline::default(), rendering: parking_lot::Mutex::default(), $($field: $init,)* }
            }

            /// Name, help and samples of each row of the table.
            fn rows(&self) -> Vec<Row<'_>> {
                vec![$(($name, $help, &self.$field),)*]
            }
        }
    };
}

metrics! {
    cluster_version: GaugeVec<1> = by(["cluster_version"]), "etcd_cluster_version", "Value 1 for the current cluster version (X.Y).";
    auth_revision: Gauge = one(), "etcd_debugging_auth_revision", "Revision of the auth store.";
    disk_backend_commit_rebalance_duration_seconds: Histogram = exp(0.001, 2.0, 14), "etcd_debugging_disk_backend_commit_rebalance_duration_seconds", "B-tree rebalance part of a backend commit.";
    disk_backend_commit_spill_duration_seconds: Histogram = exp(0.001, 2.0, 14), "etcd_debugging_disk_backend_commit_spill_duration_seconds", "Page spill part of a backend commit.";
    disk_backend_commit_write_duration_seconds: Histogram = exp(0.001, 2.0, 14), "etcd_debugging_disk_backend_commit_write_duration_seconds", "Disk write part of a backend commit.";
    lease_granted_total: Counter = one(), "etcd_debugging_lease_granted_total", "Leases granted.";
    lease_renewed_total: Counter = one(), "etcd_debugging_lease_renewed_total", "Lease renewals handled as leader.";
    lease_revoked_total: Counter = one(), "etcd_debugging_lease_revoked_total", "Leases revoked.";
    lease_ttl_total: Histogram = exp(1.0, 2.0, 24), "etcd_debugging_lease_ttl_total", "TTLs (seconds) of granted leases.";
    mvcc_compact_revision: Gauge = one(), "etcd_debugging_mvcc_compact_revision", "Last compacted revision.";
    mvcc_current_revision: Gauge = one(), "etcd_debugging_mvcc_current_revision", "Current store revision.";
    mvcc_db_compaction_keys_total: Counter = one(), "etcd_debugging_mvcc_db_compaction_keys_total", "Backend entries removed by compaction.";
    mvcc_db_compaction_last: Gauge = one(), "etcd_debugging_mvcc_db_compaction_last", "Unix time of the last finished compaction, 0 after start.";
    mvcc_db_compaction_pause_duration_milliseconds: Histogram = exp(1.0, 2.0, 13), "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds", "Time one compaction batch held the backend.";
    mvcc_db_compaction_total_duration_milliseconds: Histogram = exp(100.0, 2.0, 14), "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds", "Whole backend compaction time.";
    mvcc_events_total: Counter = one(), "etcd_debugging_mvcc_events_total", "Watch events sent.";
    mvcc_index_compaction_pause_duration_milliseconds: Histogram = exp(0.5, 2.0, 14), "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds", "Index part of a compaction.";
    mvcc_keys_total: Gauge = one(), "etcd_debugging_mvcc_keys_total", "Live keys in the index.";
    mvcc_pending_events_total: Gauge = one(), "etcd_debugging_mvcc_pending_events_total", "Events queued for watch streams.";
    mvcc_slow_watcher_total: Gauge = one(), "etcd_debugging_mvcc_slow_watcher_total", "Watchers that lag behind the current revision.";
    mvcc_total_put_size_in_bytes: Gauge = one(), "etcd_debugging_mvcc_total_put_size_in_bytes", "Key+value bytes of puts (gauge, only added to).";
    mvcc_watch_stream_total: Gauge = one(), "etcd_debugging_mvcc_watch_stream_total", "Open watch streams.";
    mvcc_watcher_total: Gauge = one(), "etcd_debugging_mvcc_watcher_total", "Watchers on all streams.";
    server_alarms: GaugeVec<2> = by(["server_id", "alarm_type"]), "etcd_debugging_server_alarms", "1 per active alarm and member (member id in hex, alarm name).";
    server_lease_expired_total: Counter = one(), "etcd_debugging_server_lease_expired_total", "Expired leases.";
    server_watch_send_loop_control_stream_duration_seconds: Histogram = exp(0.001, 2.0, 14), "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds", "Time to send one watch control response.";
    server_watch_send_loop_progress_duration_seconds: Histogram = exp(0.001, 2.0, 14), "etcd_debugging_server_watch_send_loop_progress_duration_seconds", "Time of one progress round.";
    server_watch_send_loop_watch_stream_duration_per_event_seconds: Histogram = exp(0.001, 2.0, 14), "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds", "Send time divided by the events in the response.";
    server_watch_send_loop_watch_stream_duration_seconds: Histogram = exp(0.001, 2.0, 14), "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds", "Time to send one event response.";
    snap_save_marshalling_duration_seconds: Histogram = exp(0.001, 2.0, 14), "etcd_debugging_snap_save_marshalling_duration_seconds", "Encoding part of writing a .snap file.";
    snap_save_total_duration_seconds: Histogram = exp(0.001, 2.0, 14), "etcd_debugging_snap_save_total_duration_seconds", "Whole time of writing a .snap file.";
    store_expires_total: Counter = one(), "etcd_debugging_store_expires_total", "Legacy v2 store: expired keys.";
    store_reads_failed_total: CounterVec<1> = by(["action"]), "etcd_debugging_store_reads_failed_total", "Legacy v2 store: failed reads.";
    store_reads_total: CounterVec<1> = by(["action"]), "etcd_debugging_store_reads_total", "Legacy v2 store: reads.";
    store_watch_requests_total: Counter = one(), "etcd_debugging_store_watch_requests_total", "Legacy v2 store: watch requests.";
    store_watchers: Gauge = one(), "etcd_debugging_store_watchers", "Legacy v2 store: watchers.";
    store_writes_failed_total: CounterVec<1> = by(["action"]), "etcd_debugging_store_writes_failed_total", "Legacy v2 store: failed writes.";
    store_writes_total: CounterVec<1> = by(["action"]), "etcd_debugging_store_writes_total", "Legacy v2 store: writes.";
    disk_backend_commit_duration_seconds: Histogram = exp(0.001, 2.0, 14), "etcd_disk_backend_commit_duration_seconds", "Backend commit time.";
    disk_backend_defrag_blocking_duration_seconds: Histogram = exp(0.1, 2.0, 13), "etcd_disk_backend_defrag_blocking_duration_seconds", "Time for which a defragmentation stopped all requests: always 0.";
    disk_backend_defrag_duration_seconds: Histogram = exp(0.1, 2.0, 13), "etcd_disk_backend_defrag_duration_seconds", "Defragmentation time.";
    disk_backend_snapshot_duration_seconds: Histogram = exp(0.01, 2.0, 17), "etcd_disk_backend_snapshot_duration_seconds", "Time to stream a backend snapshot.";
    disk_defrag_inflight: Gauge = one(), "etcd_disk_defrag_inflight", "1 while defragmenting.";
    disk_wal_fsync_duration_seconds: Histogram = exp(0.001, 2.0, 14), "etcd_disk_wal_fsync_duration_seconds", "WAL fsync time.";
    disk_wal_write_bytes_total: Gauge = one(), "etcd_disk_wal_write_bytes_total", "Bytes written to the WAL.";
    disk_wal_write_duration_seconds: Histogram = exp(0.001, 2.0, 14), "etcd_disk_wal_write_duration_seconds", "Time of one WAL record write.";
    grpc_proxy_cache_hits_total: Gauge = one(), "etcd_grpc_proxy_cache_hits_total", "Proxy only: cache hits.";
    grpc_proxy_cache_keys_total: Gauge = one(), "etcd_grpc_proxy_cache_keys_total", "Proxy only: cached ranges.";
    grpc_proxy_cache_misses_total: Gauge = one(), "etcd_grpc_proxy_cache_misses_total", "Proxy only: cache misses.";
    grpc_proxy_events_coalescing_total: Counter = one(), "etcd_grpc_proxy_events_coalescing_total", "Proxy only: events fanned out.";
    grpc_proxy_watchers_coalescing_total: Gauge = one(), "etcd_grpc_proxy_watchers_coalescing_total", "Proxy only: merged watchers.";
    mvcc_db_open_read_transactions: Gauge = one(), "etcd_mvcc_db_open_read_transactions", "Backend read transactions open now.";
    mvcc_db_total_size_in_bytes: Gauge = one(), "etcd_mvcc_db_total_size_in_bytes", "Backend file size.";
    mvcc_db_total_size_in_use_in_bytes: Gauge = one(), "etcd_mvcc_db_total_size_in_use_in_bytes", "Backend size less free pages.";
    mvcc_delete_total: Counter = one(), "etcd_mvcc_delete_total", "Deletes of keys.";
    mvcc_hash_duration_seconds: Histogram = exp(0.01, 2.0, 15), "etcd_mvcc_hash_duration_seconds", "Time of a whole-backend hash.";
    mvcc_hash_rev_duration_seconds: Histogram = exp(0.01, 2.0, 15), "etcd_mvcc_hash_rev_duration_seconds", "Time of a hash at a revision.";
    mvcc_put_total: Counter = one(), "etcd_mvcc_put_total", "Puts.";
    mvcc_range_total: Counter = one(), "etcd_mvcc_range_total", "Ranges.";
    mvcc_txn_total: Counter = one(), "etcd_mvcc_txn_total", "Store transactions (read or write) with more than one op.";
    network_active_peers: GaugeVec<2> = by(["Local", "Remote"]), "etcd_network_active_peers", "Peer connections that are up.";
    network_client_grpc_received_bytes_total: Counter = one(), "etcd_network_client_grpc_received_bytes_total", "Bytes of gRPC requests from clients.";
    network_client_grpc_sent_bytes_total: Counter = one(), "etcd_network_client_grpc_sent_bytes_total", "Bytes of gRPC responses to clients.";
    network_disconnected_peers_total: CounterVec<2> = by(["Local", "Remote"]), "etcd_network_disconnected_peers_total", "Peer disconnects.";
    network_known_peers: GaugeVec<2> = by(["Local", "Remote"]), "etcd_network_known_peers", "1 per member that is known, this one included.";
    network_peer_received_bytes_total: CounterVec<1> = by(["From"]), "etcd_network_peer_received_bytes_total", "Bytes from a peer.";
    network_peer_received_failures_total: CounterVec<1> = by(["From"]), "etcd_network_peer_received_failures_total", "Failed receives from a peer.";
    network_peer_round_trip_time_seconds: HistogramVec<1> = exp_by(["To"], 0.0001, 2.0, 16), "etcd_network_peer_round_trip_time_seconds", "Probe round trip to a peer.";
    network_peer_sent_bytes_total: CounterVec<1> = by(["To"]), "etcd_network_peer_sent_bytes_total", "Bytes to a peer.";
    network_peer_sent_failures_total: CounterVec<1> = by(["To"]), "etcd_network_peer_sent_failures_total", "Failed sends to a peer.";
    network_server_stream_failures_total: CounterVec<2> = by(["Type", "API"]), "etcd_network_server_stream_failures_total", "Broken client streams (Type send/receive, API watch/lease-keepalive).";
    network_snapshot_receive_failures: CounterVec<1> = by(["From"]), "etcd_network_snapshot_receive_failures", "Failed snapshot receives.";
    network_snapshot_receive_inflights_total: GaugeVec<1> = by(["From"]), "etcd_network_snapshot_receive_inflights_total", "Snapshots being received.";
    network_snapshot_receive_success: CounterVec<1> = by(["From"]), "etcd_network_snapshot_receive_success", "Snapshots received.";
    network_snapshot_receive_total_duration_seconds: HistogramVec<1> = exp_by(["From"], 0.1, 2.0, 10), "etcd_network_snapshot_receive_total_duration_seconds", "Time to receive a snapshot.";
    network_snapshot_send_failures: CounterVec<1> = by(["To"]), "etcd_network_snapshot_send_failures", "Failed snapshot sends.";
    network_snapshot_send_inflights_total: GaugeVec<1> = by(["To"]), "etcd_network_snapshot_send_inflights_total", "Snapshots being sent.";
    network_snapshot_send_success: CounterVec<1> = by(["To"]), "etcd_network_snapshot_send_success", "Snapshots sent.";
    network_snapshot_send_total_duration_seconds: HistogramVec<1> = exp_by(["To"], 0.1, 2.0, 10), "etcd_network_snapshot_send_total_duration_seconds", "Time to send a snapshot.";
    server_apply_duration_seconds: HistogramVec<3> = exp_by(["version", "op", "success"], 0.0001, 2.0, 20), "etcd_server_apply_duration_seconds", "Apply time (version v3, op = request kind such as Put/Txn, success true/false).";
    server_client_requests_total: CounterVec<2> = by(["type", "client_api_version"]), "etcd_server_client_requests_total", "Requests per kind (type unary/stream) and client-api-version metadata (unknown when absent).";
    server_feature_enabled: GaugeVec<2> = by(["name", "stage"]), "etcd_server_feature_enabled", "1 or 0 per feature gate (stage ALPHA/BETA).";
    server_go_version: GaugeVec<1> = by(["server_go_version"]), "etcd_server_go_version", "Value 1 for the Go toolchain version.";
    server_has_leader: Gauge = one(), "etcd_server_has_leader", "1 when a leader is known.";
    server_health_failures: Counter = one(), "etcd_server_health_failures", "Failed /health responses.";
    server_health_success: Counter = one(), "etcd_server_health_success", "Successful /health responses.";
    server_healthcheck: GaugeVec<2> = by(["type", "name"]), "etcd_server_healthcheck", "Last result 1/0 per check (type livez/readyz).";
    server_healthchecks_total: CounterVec<3> = by(["type", "name", "status"]), "etcd_server_healthchecks_total", "Check runs per result (status success/error).";
    server_heartbeat_send_failures_total: Counter = one(), "etcd_server_heartbeat_send_failures_total", "Leader heartbeats sent late.";
    server_id: GaugeVec<1> = by(["server_id"]), "etcd_server_id", "Value 1 for the member id in hex.";
    server_is_leader: Gauge = one(), "etcd_server_is_leader", "1 on the leader.";
    server_is_learner: Gauge = one(), "etcd_server_is_learner", "1 on a learner.";
    server_leader_changes_seen_total: Counter = one(), "etcd_server_leader_changes_seen_total", "Leader changes seen.";
    server_learner_promote_failures: CounterVec<1> = by(["Reason"]), "etcd_server_learner_promote_failures", "Failed promotions (Reason = error text).";
    server_learner_promote_successes: Counter = one(), "etcd_server_learner_promote_successes", "Successful promotions.";
    server_proposals_applied_total: Gauge = one(), "etcd_server_proposals_applied_total", "Applied index.";
    server_proposals_committed_total: Gauge = one(), "etcd_server_proposals_committed_total", "Commit index.";
    server_proposals_failed_total: Counter = one(), "etcd_server_proposals_failed_total", "Failed proposals.";
    server_proposals_pending: Gauge = one(), "etcd_server_proposals_pending", "Proposals waiting.";
    server_quota_backend_bytes: Gauge = one(), "etcd_server_quota_backend_bytes", "Effective backend quota.";
    server_range_duration_seconds: HistogramVec<1> = exp_by(["success"], 0.0001, 2.0, 20), "etcd_server_range_duration_seconds", "Time of range execution.";
    server_read_indexes_failed_total: Counter = one(), "etcd_server_read_indexes_failed_total", "Failed read-index requests.";
    server_request_duration_seconds: HistogramVec<2> = exp_by(["type", "success"], 0.001, 2.0, 14), "etcd_server_request_duration_seconds", "Whole request time per kind (type = Put, Range, Txn, ReadonlyTxn, LeaseGrant, ...).";
    server_slow_apply_total: Counter = one(), "etcd_server_slow_apply_total", "Applies over the warning limit.";
    server_slow_read_indexes_total: Counter = one(), "etcd_server_slow_read_indexes_total", "Late or timed-out read-index responses.";
    server_snapshot_apply_in_progress_total: Gauge = one(), "etcd_server_snapshot_apply_in_progress_total", "1 while applying a received snapshot.";
    server_version: GaugeVec<1> = by(["server_version"]), "etcd_server_version", "Value 1 for the server version.";
    commit_hop_duration_seconds: HistogramVec<1> = exp_by(["hop"], 0.00001, 2.0, 20), "retcd_commit_hop_duration_seconds", "Time that a batch of writes spent at a hop of the write path: queue (wait of its oldest request), log (write and fsync), apply.";
    commit_turns_total: CounterVec<1> = by(["thread"]), "retcd_commit_turns_total", "Passes of the loop that logs and applies requests, by thread. The threads client, background and commit are all normal, and so is log if syncs take 1.5 ms or more; slow_disk takes over while an apply or an unusually slow log write takes 10 ms or more in a cluster.";
    commit_batch_requests: Histogram = exp(1.0, 2.0, 14), "retcd_commit_batch_requests", "Requests per batch that is written to the log.";
    disk_wal_overlapping_syncs_total: Counter = one(), "retcd_disk_wal_overlapping_syncs_total", "Syncs of the log that began while another was in flight. Grows under concurrent writes if syncs take 1.5 ms or more and the disk serves them in parallel.";
    mvcc_cached_value_bytes: Gauge = one(), "retcd_mvcc_cached_value_bytes", "Bytes of current values that are cached in memory.";
    mvcc_versions: GaugeVec<1> = by(["state"]), "retcd_mvcc_versions", "Stored versions of keys: live (the newest version of each existing key) and historic (older versions and tombstones, until they are compacted).";
    mvcc_version_bytes: GaugeVec<1> = by(["state"]), "retcd_mvcc_version_bytes", "Encoded bytes of the stored versions of keys, live and historic.";
    watch_lag_revisions: Gauge = one(), "retcd_watch_lag_revisions", "Lag of the slowest watcher, in revisions.";
    mvcc_history_revisions: Gauge = one(), "retcd_mvcc_history_revisions", "Revisions since the last compaction, which can still be read.";
    queue_depth: GaugeVec<1> = by(["queue"]), "retcd_queue_depth", "Length of a queue: proposals (for the log), watch_events (for watch streams), peer_messages (for other members).";
    queue_bytes: GaugeVec<1> = by(["queue"]), "retcd_queue_bytes", "Bytes in a queue: backend (applied but not yet written to the database file), peer_messages (for other members).";
    memory_used_bytes: GaugeVec<1> = by(["share"]), "retcd_memory_used_bytes", "Memory in use: process (all anonymous memory; 0 if embedded), index (keys, versions and leases), cache (values), history (recent changes for watchers), requests, log (Raft's entries), backup.";
    memory_limit_bytes: GaugeVec<1> = by(["share"]), "retcd_memory_limit_bytes", "The size of each share in retcd_memory_used_bytes. For process it is the memory limit. For index it is the size at which new keys are refused, by the lowest limit among the voters.";
    request_memory_bytes: GaugeVec<1> = by(["use"]), "retcd_request_memory_bytes", "Memory held for requests, out of the budget --experimental-request-memory-bytes: answers, reads (answers being read from the disk), write_responses, requests, waiting (the first bytes of requests that wait for memory), proposals (not committed yet), unwritten (applied changes that the database file does not have), watches, snapshots.";
    disk_shortage: GaugeVec<1> = by(["file"]), "retcd_disk_shortage", "1 while the log or the database cannot grow for lack of disk space. Writes that need space are refused.";
    backup_is_writing: Gauge = one(), "retcd_backup_is_writing", "1 while this member writes the backup.";
    backup_lag_seconds: Gauge = one(), "retcd_backup_lag_seconds", "Age of the oldest applied entry that is not in the backup. Members that do not write the backup check every 5 seconds, or every 10 in a bucket.";
    backup_last_copy_timestamp_seconds: Gauge = one(), "retcd_backup_last_copy_timestamp_seconds", "Time of the last full copy in the backup, on the member that writes it.";
    backup_has_problem: Gauge = one(), "retcd_backup_has_problem", "1 while `etcdctl endpoint status` reports a backup problem.";
    backup_failures_total: Counter = one(), "retcd_backup_failures_total", "Failed attempts to write or inspect the backup; each is retried.";
    backup_written_bytes_total: Counter = one(), "retcd_backup_written_bytes_total", "Bytes of the log that this member has written to the backup, compressed.";
    access_log_dropped_total: Counter = one(), "retcd_access_log_dropped_total", "Audit log (--access-log) lines that could not be written.";
    encryption_key: GaugeVec<2> = by(["key_id", "state"]), "retcd_encryption_key", "1 for the current encryption key, and for each former key that files may still need; `none` stands for no encryption.";
    limit_allowed: GaugeVec<3> = by(["scope", "name", "amount"]), "retcd_limit_allowed", "Configured limit of a user or a prefix: writes, reads, throughput, watches, keys or bytes.";
    limit_used: GaugeVec<3> = by(["scope", "name", "amount"]), "retcd_limit_used", "Usage of a limit, as seen by this member.";
    limit_refused_total: CounterVec<2> = by(["scope", "name"]), "retcd_limit_refused_total", "Calls that this member has refused because of a limit.";
    data_copies: GaugeVec<0> = by([]), "retcd_data_copies", "Reachable voters that have all data, alone or with an arbiter's log. Only the leader reports it.";
    member_needed: GaugeVec<1> = by(["member_id"]), "retcd_member_needed", "1 if the other voters would lack a quorum or data without this one. Only the leader reports it.";
    member_condition: GaugeVec<2> = by(["code", "severity"]), "retcd_member_condition", "1 for each condition of this member, such as DISK_STALLED. The severity is NOTICE, WARNING or UNFIT.";
    certificate_expiry_timestamp_seconds: GaugeVec<1> = by(["flag"]), "retcd_certificate_expiry_timestamp_seconds", "When the first certificate in use expires, for each TLS file, such as `cert-file` or `peer-trusted-ca-file`.";
    member_kind: GaugeVec<1> = by(["kind"]), "retcd_member_kind", "1 for the kind of this member: full, observer or arbiter.";
    observer_source: GaugeVec<1> = by(["member_id"]), "retcd_observer_source", "1 for the follower from which this observer gets the log; absent while it gets it from the leader.";
    build_info: GaugeVec<1> = by(["version"]), "retcd_build_info", "1 for the retcd release of this member. etcd does not have this metric.";
    cluster_version_held: Gauge = one(), "retcd_cluster_version_held", "1 if this member keeps the cluster version and the feature level from rising.";
    shadow_compared_revisions_total: CounterVec<0> = by([]), "retcd_shadow_compared_revisions_total", "Revisions that were applied, not copied, and matched a voter's. Only a shadow has this metric.";
    shadow_differences_total: CounterVec<0> = by([]), "retcd_shadow_differences_total", "Voters whose keys have differed from the shadow's. A restart does not reset it.";
    shadow_first_differing_revision: GaugeVec<0> = by([]), "retcd_shadow_first_differing_revision", "Lowest revision at which the shadow is known to differ from a voter; 0 without a difference.";
    shadow_last_match_timestamp_seconds: GaugeVec<0> = by([]), "retcd_shadow_last_match_timestamp_seconds", "When the shadow's keys last matched a voter's.";
    shadow_member_usage: GaugeVec<2> = by(["member_id", "resource"]), "retcd_shadow_member_usage", "Resource usage of the shadow and each voter: cpu_cores, memory_bytes and database_bytes.";
    shadow_unwatched_voters: GaugeVec<0> = by([]), "retcd_shadow_unwatched_voters", "Voters that the shadow cannot watch, and compares only by hashes.";
    shadow_verified_revision: GaugeVec<0> = by([]), "retcd_shadow_verified_revision", "Newest revision at which the shadow matched a voter.";
    replacements_total: Counter = one(), "retcd_replacements_total", "Times that this member was replaced because its files were damaged.";
    traces_dropped_spans_total: Counter = one(), "retcd_traces_dropped_spans_total", "Spans dropped because the trace collector is slow or unreachable.";
    snap_db_fsync_duration_seconds: Histogram = exp(0.001, 2.0, 14), "etcd_snap_db_fsync_duration_seconds", "Fsync of a received .snap.db.";
    snap_db_save_total_duration_seconds: Histogram = exp(0.1, 2.0, 10), "etcd_snap_db_save_total_duration_seconds", "Time to save a received .snap.db.";
    snap_fsync_duration_seconds: Histogram = exp(0.001, 2.0, 14), "etcd_snap_fsync_duration_seconds", "Fsync of a .snap file.";
    os_fd_limit: Gauge = one(), "os_fd_limit", "Open file limit.";
    os_fd_used: Gauge = one(), "os_fd_used", "Open files (sampled every 10 min).";
    promhttp_metric_handler_requests_total: CounterVec<1> = by(["code"]), "promhttp_metric_handler_requests_total", "Scrapes by HTTP status.";
    promhttp_metric_handler_requests_in_flight: Gauge = one(), "promhttp_metric_handler_requests_in_flight", "Scrapes now.";
}

impl Metrics {
    /// `extensive`: with latency histograms per gRPC method (`--metrics=extensive`).
    pub fn new(extensive: bool, gates: &FeatureGates) -> Self {
        let metrics = Self::empty(extensive);
        metrics.server_version.with([ETCD_VERSION]).set(1.0);
        metrics.build_info.with([RETCD_VERSION]).set(1.0);
        metrics.server_go_version.with(["none"]).set(1.0);
        for (row, on) in gates.iter() {
            metrics.server_feature_enabled.with([row.name, row.stage.name()]).set_bool(on);
        }
        for code in ["200", "500", "503"] {
            metrics.promhttp_metric_handler_requests_total.with([code]);
        }
        metrics
    }

    /// Sets the gauges that are computed at a scrape.
    pub fn refresh(&self, sources: &dyn Sources) {
        let _alone = self.rendering.lock();
        sources.sample(self);
    }

    /// All metrics in Prometheus's text format, sorted by name.
    pub fn render(&self, sources: &dyn Sources) -> String {
        let _alone = self.rendering.lock();
        sources.sample(self);
        let process = process::Process::read();
        self.os_fd_used.set(process.open_fds.get());
        self.os_fd_limit.set(process.max_fds.get());
        let grpc = self.grpc.rows();
        let mut text = String::with_capacity(256 * 1024);
        for (name, help, family) in families(self.rows(), &grpc, process.rows()) {
            registry::push_family(&mut text, name, help, family);
        }
        text
    }
}

/// Resident and virtual memory of this process in bytes, and its limit of open files.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "whole numbers, parsed from /proc"
)]
pub fn memory_and_files() -> (u64, u64, u64) {
    let process::Process { resident_bytes, virtual_bytes, max_fds, .. } = process::Process::read();
    (resident_bytes.get() as u64, virtual_bytes.get() as u64, max_fds.get() as u64)
}

/// The CPU time of this process.
pub fn cpu_seconds() -> f64 {
    process::Process::read().cpu_seconds()
}

/// The resident memory of this process in bytes, at little cost.
pub fn resident_bytes() -> f64 {
    process::resident_bytes()
}

/// The value of the label `success`.
fn success_label(is_true: bool) -> &'static str {
    if is_true { "true" } else { "false" }
}

/// A family with its name and help.
type Row<'a> = (&'static str, &'static str, &'a dyn Family);

fn families<'a>(
    mut rows: Vec<Row<'a>>,
    grpc: &'a [(&'static str, &'static str, grpc::Rows<'a>)],
    process: impl IntoIterator<Item = Row<'a>>,
) -> Vec<Row<'a>> {
    rows.extend(grpc.iter().map(|(name, help, rows)| (*name, *help, rows as &dyn Family)));
    rows.extend(process);
    rows.sort_by_key(|(name, ..)| *name);
    rows
}

#[cfg(test)]
mod document;
#[cfg(test)]
mod tests;
