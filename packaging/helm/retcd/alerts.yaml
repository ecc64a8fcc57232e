# Alerts that docs/operate/monitoring.md explains. templates/alerts.yaml fills in the labels of the members and their number.
- alert: EtcdNoLeader
  expr: etcd_server_has_leader{MEMBERS} == 0
  for: 1m
  labels: {severity: critical}
  annotations: {summary: "{{ $labels.namespace }}/{{ $labels.pod }} has no leader"}
- alert: EtcdMemberDown
  # A pod that is not scheduled has no series at all.
  expr: (sum by (namespace, job) (up{MEMBERS}) < SIZE) or absent(up{MEMBERS})
  for: 5m
  labels: {severity: warning}
  annotations: {summary: "{{ $labels.namespace }}/{{ $labels.job }} has fewer than SIZE members that answer"}
- alert: EtcdSlowDisk
  expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{MEMBERS}[5m])) > 0.01
  for: 10m
  labels: {severity: warning}
  annotations: {summary: "Syncs of {{ $labels.namespace }}/{{ $labels.pod }} take more than 10 ms"}
- alert: EtcdDatabaseNearlyFull
  expr: etcd_mvcc_db_total_size_in_bytes{MEMBERS} / etcd_server_quota_backend_bytes{MEMBERS} > 0.8
  for: 5m
  labels: {severity: warning}
  annotations: {summary: "The database of {{ $labels.namespace }}/{{ $labels.pod }} has reached 80 % of its quota"}
- alert: EtcdFrequentElections
  expr: increase(etcd_server_leader_changes_seen_total{MEMBERS}[1h]) > 3
  labels: {severity: warning}
  annotations: {summary: "{{ $labels.namespace }}/{{ $labels.pod }} has seen more than three leaders in an hour"}
- alert: EtcdCertificateExpiring
  # The condition leaves out short-lived certificates that are renewed in time.
  expr: retcd_certificate_expiry_timestamp_seconds{MEMBERS} - time() < 30 * 86400 and on (namespace, pod) retcd_member_condition{MEMBERS,code=~"CERTIFICATE_.+"}
  for: 1m
  labels: {severity: warning}
  annotations: {summary: "A certificate in --{{ $labels.flag }} of {{ $labels.namespace }}/{{ $labels.pod }} expires soon or has expired"}
- alert: EtcdBackupLagging
  expr: retcd_backup_lag_seconds{MEMBERS} > 60
  for: 1m
  labels: {severity: warning}
  annotations: {summary: "The backup of {{ $labels.namespace }}/{{ $labels.job }} lags by more than a minute"}
- alert: EtcdBackupNeedsAttention
  expr: retcd_backup_has_problem{MEMBERS} == 1
  for: 1m
  labels: {severity: warning}
  annotations: {summary: "etcdctl endpoint status reports a problem with the backup at {{ $labels.namespace }}/{{ $labels.pod }}"}
