# Prometheus rules for a cluster that is scraped as the job "etcd". See operate/monitoring.md.
groups:
  - name: etcd
    rules:
      - alert: EtcdNoQuorum
        # Also fires if no member answers, or the job does not exist.
        expr: absent(etcd_server_is_leader{job="etcd"} == 1)
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "Prometheus reaches no leader of the cluster"}
      - alert: EtcdMemberDown
        expr: up{job="etcd"} == 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} does not answer"}
      - alert: EtcdNoLeader
        expr: etcd_server_has_leader{job="etcd"} == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} has no leader"}
      - alert: EtcdSingleCopy
        expr: retcd_data_copies{job="etcd"} < 2 and on (job) count by (job) (up{job="etcd"}) > 1
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} reports that only one voter has all data"}
      - alert: EtcdMemberUnfit
        expr: retcd_member_condition{job="etcd",severity="UNFIT"} == 1
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} reports {{ $labels.code }}"}
      - alert: EtcdMemberCondition
        expr: retcd_member_condition{job="etcd",severity="WARNING",code!="CERTIFICATE_EXPIRING"} == 1
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} reports {{ $labels.code }}"}
      - alert: EtcdCertificateExpiring
        # The condition leaves out short-lived certificates that are renewed in time.
        expr: retcd_certificate_expiry_timestamp_seconds{job="etcd"} - time() < 30 * 86400 and on (job, instance) retcd_member_condition{job="etcd",code=~"CERTIFICATE_.+"}
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "A certificate in --{{ $labels.flag }} of {{ $labels.instance }} expires soon or has expired"}
      - alert: EtcdSlowDisk
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd"}[5m])) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} takes more than 10 ms for 1% of its WAL syncs"}
      - alert: EtcdFrequentElections
        expr: increase(etcd_server_leader_changes_seen_total{job="etcd"}[1h]) > 3
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has seen more than three leaders in an hour"}
      - alert: EtcdDatabaseNearlyFull
        expr: etcd_mvcc_db_total_size_in_bytes{job="etcd"} / etcd_server_quota_backend_bytes{job="etcd"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has reached 80% of its quota"}
      - alert: EtcdMemoryNearlyFull
        expr: retcd_memory_used_bytes{job="etcd",share=~"index|process"} / retcd_memory_limit_bytes > 0.85
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The {{ $labels.share }} of {{ $labels.instance }} has reached 85% of its memory"}
      - alert: EtcdBackupLagging
        expr: retcd_backup_lag_seconds{job="etcd"} > 60
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} reports that the backup lags by more than a minute"}
      - alert: EtcdBackupNeedsAttention
        expr: retcd_backup_has_problem{job="etcd"} == 1
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} reports a problem with the backup"}
