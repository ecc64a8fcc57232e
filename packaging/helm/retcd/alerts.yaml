# Generated from docs/alerts.yml; see CONTRIBUTING.md. templates/alerts.yaml fills in the words in
# capitals.
- alert: EtcdNoQuorum
  # Also fires if no member answers, or the job does not exist.
  expr: absent(etcd_server_is_leader{MEMBERS} == 1)
  for: 1m
  labels: {CLUSTER, severity: critical}
  annotations: {summary: "Prometheus reaches no leader of the cluster"}
- alert: EtcdMemberDown
  # A pod that is not scheduled has no series at all.
  expr: sum(up{MEMBERS}) < SIZE or absent(up{MEMBERS})
  for: 5m
  labels: {CLUSTER, severity: warning}
  annotations: {summary: "Fewer than SIZE members answer"}
- alert: EtcdNoLeader
  expr: etcd_server_has_leader{MEMBERS} == 0
  for: 1m
  labels: {CLUSTER, severity: critical}
  annotations: {summary: "{{ $labels.namespace }}/{{ $labels.pod }} has no leader"}
- alert: EtcdSingleCopy
  expr: retcd_data_copies{MEMBERS} < 2 and on (job) count by (job) (up{MEMBERS}) > 1
  for: 1m
  labels: {CLUSTER, severity: critical}
  annotations: {summary: "{{ $labels.namespace }}/{{ $labels.pod }} reports that only one voter has all data"}
- alert: EtcdMemberUnfit
  expr: retcd_member_condition{MEMBERS,severity="UNFIT"} == 1
  for: 1m
  labels: {CLUSTER, severity: critical}
  annotations: {summary: "{{ $labels.namespace }}/{{ $labels.pod }} reports {{ $labels.code }}"}
- alert: EtcdMemberCondition
  expr: retcd_member_condition{MEMBERS,severity="WARNING",code!="CERTIFICATE_EXPIRING"} == 1
  for: 1m
  labels: {CLUSTER, severity: warning}
  annotations: {summary: "{{ $labels.namespace }}/{{ $labels.pod }} reports {{ $labels.code }}"}
- alert: EtcdCertificateExpiring
  # The condition leaves out short-lived certificates that are renewed in time.
  expr: retcd_certificate_expiry_timestamp_seconds{MEMBERS} - time() < 30 * 86400 and on (job, instance) retcd_member_condition{MEMBERS,code=~"CERTIFICATE_.+"}
  for: 1m
  labels: {CLUSTER, severity: warning}
  annotations: {summary: "A certificate in --{{ $labels.flag }} of {{ $labels.namespace }}/{{ $labels.pod }} expires soon or has expired"}
- alert: EtcdSlowDisk
  expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{MEMBERS}[5m])) > 0.01
  for: 10m
  labels: {CLUSTER, severity: warning}
  annotations: {summary: "{{ $labels.namespace }}/{{ $labels.pod }} takes more than 10 ms for 1% of its WAL syncs"}
- alert: EtcdFrequentElections
  expr: increase(etcd_server_leader_changes_seen_total{MEMBERS}[1h]) > 3
  labels: {CLUSTER, severity: warning}
  annotations: {summary: "{{ $labels.namespace }}/{{ $labels.pod }} has seen more than three leaders in an hour"}
- alert: EtcdDatabaseNearlyFull
  expr: etcd_mvcc_db_total_size_in_bytes{MEMBERS} / etcd_server_quota_backend_bytes{MEMBERS} > 0.8
  for: 5m
  labels: {CLUSTER, severity: warning}
  annotations: {summary: "{{ $labels.namespace }}/{{ $labels.pod }} has reached 80% of its quota"}
- alert: EtcdMemoryNearlyFull
  expr: retcd_memory_used_bytes{MEMBERS,share=~"index|process"} / retcd_memory_limit_bytes > 0.85
  for: 5m
  labels: {CLUSTER, severity: warning}
  annotations: {summary: "The {{ $labels.share }} of {{ $labels.namespace }}/{{ $labels.pod }} has reached 85% of its memory"}
- alert: EtcdBackupLagging
  expr: retcd_backup_lag_seconds{MEMBERS} > 60
  for: 1m
  labels: {CLUSTER, severity: warning}
  annotations: {summary: "{{ $labels.namespace }}/{{ $labels.pod }} reports that the backup lags by more than a minute"}
- alert: EtcdBackupNeedsAttention
  expr: retcd_backup_has_problem{MEMBERS} == 1
  labels: {CLUSTER, severity: warning}
  annotations: {summary: "{{ $labels.namespace }}/{{ $labels.pod }} reports a problem with the backup"}
