// Written by a test of generate.rs.
settings! {
    /// `--name`: name of this member; must match an entry of initial-cluster. Default: `default`.
    name(text) = "name";
    /// `--wal-dir`: separate directory for the WAL; empty means \<data-dir>/member/wal.
    wal_dir(path) = "wal-dir";
    /// `--snapshot-count`: applied entries between raft snapshots written to disk (0 is replaced by 10000). Default: `10000`.
    snapshot_count(u64) = "snapshot-count";
    /// `--heartbeat-interval`: leader heartbeat period in milliseconds = one raft tick. Default: `100`.
    heartbeat_interval(duration in 1_000_000) = "heartbeat-interval";
    /// `--election-timeout`: follower election timeout in milliseconds; must be >= 5 x heartbeat-interval and \<= 50000. Default: `1000`.
    election_timeout(duration in 1_000_000) = "election-timeout";
    /// `--initial-election-tick-advance`: fast-forward election ticks at startup, so that the first election comes sooner. Default: `true`.
    initial_election_tick_advance(bool) = "initial-election-tick-advance";
    /// `--listen-peer-urls`: where to listen for peer traffic (host must be an IP or localhost).
    listen_peer_urls(list) = "listen-peer-urls";
    /// `--listen-client-urls`: where to listen for gRPC clients, and HTTP unless listen-client-http-urls is set.
    listen_client_urls(list) = "listen-client-urls";
    /// `--listen-client-http-urls`: HTTP-only client listeners; when set, listen-client-urls serve gRPC only.
    listen_client_http_urls(list) = "listen-client-http-urls";
    /// `--max-snapshots`: how many .snap and .snap.db files to keep, 0 = all; deprecated since 3.6 (warns), removal planned for 3.8. Default: `5`.
    max_snapshots(u64) = "max-snapshots";
    /// `--max-wals`: how many WAL files to keep, 0 = all. Default: `5`.
    max_wals(u64) = "max-wals";
    /// `--quota-backend-bytes`: backend size limit; 0 = 2147483648 (2 GiB), negative = no limit, above 8 GiB warns. Default: `0`.
    quota_backend_bytes(i64) = "quota-backend-bytes";
    /// `--backend-batch-interval`: longest wait before a backend commit; 0 = 1s. Default: `0s`.
    backend_batch_interval(duration) = "backend-batch-interval";
    /// `--max-txn-ops`: maximum number of compares or operations in one txn branch. Default: `128`.
    max_txn_ops(u64) = "max-txn-ops";
    /// `--max-request-bytes`: largest accepted proposal (1.5 MiB); gRPC receive limit is this + 512 KiB; above 10 MiB warns. Default: `1572864`.
    max_request_bytes(u64) = "max-request-bytes";
    /// `--max-concurrent-streams`: HTTP/2 streams one client connection may open; 0 = no limit. Default: `4294967295`.
    max_concurrent_streams(u32) = "max-concurrent-streams";
    /// `--grpc-keepalive-interval`: server-to-client ping period, at least 1s; 0 = off. Default: `2h0m0s`.
    grpc_keepalive_interval(duration) = "grpc-keepalive-interval";
    /// `--grpc-keepalive-timeout`: time to wait for a ping response before closing the connection; 0 = no pings. Default: `20s`.
    grpc_keepalive_timeout(duration) = "grpc-keepalive-timeout";
    /// `--socket-reuse-port`: set SO_REUSEPORT on listeners. Default: `false`.
    socket_reuse_port(bool) = "socket-reuse-port";
    /// `--socket-reuse-address`: set SO_REUSEADDR on listeners. Default: `false`.
    socket_reuse_address(bool) = "socket-reuse-address";
    /// `--enable-grpc-gateway`: serve the JSON gateway under /v3/. Default: `true`.
    enable_grpc_gateway(bool) = "enable-grpc-gateway";
    /// `--raft-read-timeout`: read timeout of peer connections; lower values are raised to 5s. Default: `5s`.
    raft_read_timeout(duration) = "raft-read-timeout";
    /// `--raft-write-timeout`: write timeout of peer connections; lower values are raised to 5s. Default: `5s`.
    raft_write_timeout(duration) = "raft-write-timeout";
    /// `--initial-advertise-peer-urls`: peer URLs advertised to the other members.
    initial_advertise_peer_urls(list) = "initial-advertise-peer-urls";
    /// `--initial-cluster-state`: new = bootstrap, existing = join; ignored once a WAL exists. Default: `new`.
    initial_cluster_state(choice ClusterState) = "initial-cluster-state";
    /// `--initial-cluster-token`: distinguishes clusters at bootstrap: member and cluster IDs are derived from it. Default: `etcd-cluster`.
    initial_cluster_token(text) = "initial-cluster-token";
    /// `--advertise-client-urls`: client URLs published in the member list; REQUIRED when listen-client-urls is given on the command line or by env.
    advertise_client_urls(list) = "advertise-client-urls";
    /// `--discovery-token`: v3 discovery token; must be set together with discovery-endpoints.
    discovery_token(text) = "discovery-token";
    /// `--discovery-endpoints`: gRPC endpoints of the discovery cluster.
    discovery_endpoints(list) = "discovery-endpoints";
    /// `--discovery-dial-timeout`: dial timeout for the discovery cluster. Default: `2s`.
    discovery_dial_timeout(duration) = "discovery-dial-timeout";
    /// `--discovery-request-timeout`: request timeout for the discovery cluster. Default: `5s`.
    discovery_request_timeout(duration) = "discovery-request-timeout";
    /// `--discovery-keepalive-time`: keepalive ping interval for the discovery cluster. Default: `2s`.
    discovery_keepalive_time(duration) = "discovery-keepalive-time";
    /// `--discovery-keepalive-timeout`: keepalive ping timeout for the discovery cluster. Default: `6s`.
    discovery_keepalive_timeout(duration) = "discovery-keepalive-timeout";
    /// `--discovery-insecure-transport`: connect to the discovery cluster without TLS. Default: `true`.
    discovery_insecure_transport(bool) = "discovery-insecure-transport";
    /// `--discovery-insecure-skip-tls-verify`: do not verify the discovery server certificate. Default: `false`.
    discovery_insecure_skip_tls_verify(bool) = "discovery-insecure-skip-tls-verify";
    /// `--discovery-cert`: client certificate for discovery.
    discovery_cert(path) = "discovery-cert";
    /// `--discovery-key`: client key for discovery.
    discovery_key(path) = "discovery-key";
    /// `--discovery-cacert`: CA bundle for discovery.
    discovery_cacert(path) = "discovery-cacert";
    /// `--discovery-user`: user\[:password] for the discovery cluster.
    discovery_user(text) = "discovery-user";
    /// `--discovery-password`: password for the discovery cluster.
    discovery_password(text) = "discovery-password";
    /// `--discovery-srv`: DNS domain whose SRV records give initial-cluster.
    discovery_srv(text) = "discovery-srv";
    /// `--discovery-srv-name`: suffix "-NAME" on the queried SRV service names.
    discovery_srv_name(text) = "discovery-srv-name";
    /// `--strict-reconfig-check`: refuse member changes that would endanger quorum. Default: `true`.
    strict_reconfig_check(bool) = "strict-reconfig-check";
    /// `--pre-vote`: enable Raft's pre-vote phase. Default: `true`.
    pre_vote(bool) = "pre-vote";
    /// `--cert-file`: server certificate on client URLs.
    cert_file(path) = "cert-file";
    /// `--key-file`: key of cert-file.
    key_file(path) = "key-file";
    /// `--client-cert-auth`: require client certificates (mTLS), and use their CN as the user name; needs trusted-ca-file. Default: `false`.
    client_cert_auth(bool) = "client-cert-auth";
    /// `--client-cert-file`: certificate that the server itself uses as a client.
    client_cert_file(path) = "client-cert-file";
    /// `--client-key-file`: key of client-cert-file.
    client_key_file(path) = "client-key-file";
    /// `--client-crl-file`: certificate revocation list (CRL) for clients.
    client_crl_file(path) = "client-crl-file";
    /// `--client-cert-allowed-hostname`: allowed host names (SANs) of client certificates.
    client_cert_allowed_hostname(list) = "client-cert-allowed-hostname";
    /// `--trusted-ca-file`: CA for client certificates; setting it alone already requires and verifies them.
    trusted_ca_file(path) = "trusted-ca-file";
    /// `--auto-tls`: generate a self-signed P-384 certificate for client URLs, unless a certificate or key file is set; it cannot be combined with client certificates. Default: `false`.
    auto_tls(bool) = "auto-tls";
    /// `--peer-cert-file`: certificate for peer URLs (server and client side).
    peer_cert_file(path) = "peer-cert-file";
    /// `--peer-key-file`: key of peer-cert-file.
    peer_key_file(path) = "peer-key-file";
    /// `--peer-client-cert-auth`: require certificates from peers (mTLS); needs peer-trusted-ca-file. Default: `false`.
    peer_client_cert_auth(bool) = "peer-client-cert-auth";
    /// `--peer-client-cert-file`: separate certificate for outgoing peer connections.
    peer_client_cert_file(path) = "peer-client-cert-file";
    /// `--peer-client-key-file`: key of peer-client-cert-file.
    peer_client_key_file(path) = "peer-client-key-file";
    /// `--peer-trusted-ca-file`: CA for peer certificates.
    peer_trusted_ca_file(path) = "peer-trusted-ca-file";
    /// `--peer-cert-allowed-cn`: allowed common names (CNs) of peer certificates (not together with peer-cert-allowed-hostname).
    peer_cert_allowed_cn(list) = "peer-cert-allowed-cn";
    /// `--peer-cert-allowed-hostname`: allowed host names (SANs) of peer certificates.
    peer_cert_allowed_hostname(list) = "peer-cert-allowed-hostname";
    /// `--peer-auto-tls`: generate a self-signed P-384 certificate for peer URLs, unless a certificate or key file is set; it cannot be combined with client certificates. Default: `false`.
    peer_auto_tls(bool) = "peer-auto-tls";
    /// `--self-signed-cert-validity`: validity of self-signed certificates in years, at most 292. Default: `1`.
    self_signed_cert_validity(u64) = "self-signed-cert-validity";
    /// `--peer-crl-file`: certificate revocation list (CRL) for peers.
    peer_crl_file(path) = "peer-crl-file";
    /// `--cipher-suites`: TLS 1.2 suites by IANA/Go name; refused when the minimum is TLS1.3. Those without forward secrecy, with CBC, RC4 or 3DES are not offered.
    cipher_suites(list) = "cipher-suites";
    /// `--cors`: origins of web pages that may call this member besides its own, each as SCHEME://HOST:PORT; \* = all.
    cors(list) = "cors";
    /// `--host-whitelist`: allowed Host values on plain HTTP, empty or \* = all; the names count as this member's own for browsers. Default: `*`.
    host_whitelist(list) = "host-whitelist";
    /// `--tls-min-version`: lowest TLS version. Default: `TLS1.2`.
    tls_min_version(choice TlsVersion) = "tls-min-version";
    /// `--tls-max-version`: highest TLS version, empty = newest.
    tls_max_version(choice TlsVersion) = "tls-max-version";
    /// `--auth-token`: simple, or jwt,pub-key=F,priv-key=F,sign-method=M,ttl=D ; empty = no token provider. Default: `simple`.
    auth_token(text) = "auth-token";
    /// `--bcrypt-cost`: bcrypt cost of password hashes, 4 to 31; other values fall back to 10. Default: `10`.
    bcrypt_cost(u64) = "bcrypt-cost";
    /// `--auth-token-ttl`: TTL of simple tokens in seconds; each use renews it. Default: `300`.
    auth_token_ttl(duration in 1_000_000_000) = "auth-token-ttl";
    /// `--enable-pprof`: serve /debug/pprof/ on client URLs (also on when log-level=debug). Default: `false`.
    enable_pprof(bool) = "enable-pprof";
    /// `--metrics`: basic, or extensive, which adds gRPC latency histograms. Default: `basic`.
    metrics(choice Metrics) = "metrics";
    /// `--listen-metrics-urls`: extra listeners for /metrics, /health, /livez, /readyz (https uses the client TLS files).
    listen_metrics_urls(list) = "listen-metrics-urls";
    /// `--log-rotation-config-json`: log rotation: maxsize (MB per file), maxage (days) and maxbackups (files) to keep (0 = no limit), localtime (in file names), compress. Default: `{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}`.
    log_rotation_config_json(text) = "log-rotation-config-json";
    /// `--warning-unary-request-duration`: log unary requests that take longer (0 is replaced by 300ms). Default: `300ms`.
    warning_unary_request_duration(duration) = "warning-unary-request-duration";
    /// `--enable-distributed-tracing`: enable OpenTelemetry tracing. Default: `false`.
    enable_distributed_tracing(bool) = "enable-distributed-tracing";
    /// `--distributed-tracing-address`: address of the OTLP collector. Default: `localhost:4317`.
    distributed_tracing_address(text) = "distributed-tracing-address";
    /// `--distributed-tracing-service-name`: trace service name. Default: `etcd`.
    distributed_tracing_service_name(text) = "distributed-tracing-service-name";
    /// `--distributed-tracing-instance-id`: trace instance id.
    distributed_tracing_instance_id(text) = "distributed-tracing-instance-id";
    /// `--distributed-tracing-sampling-rate`: samples per million spans. Default: `0`.
    distributed_tracing_sampling_rate(i64) = "distributed-tracing-sampling-rate";
    /// `--corrupt-check-time`: period of the leader's hash comparison, which raises the CORRUPT alarm. If it is not set, retcd members only compare their own data; an explicit 0 ends those periodic comparisons too. Default: `0s`.
    corrupt_check_time(duration) = "corrupt-check-time";
    /// `--compact-hash-check-time`: period of the comparison of compaction hashes (gate CompactHashCheck); must be > 0. Default: `1m0s`.
    compact_hash_check_time(duration) = "compact-hash-check-time";
    /// `--compaction-batch-limit`: revisions scanned per compaction batch; 0 = 1000. Default: `0`.
    compaction_batch_limit(i64) = "compaction-batch-limit";
    /// `--compaction-sleep-interval`: pause between batches; 0 = 500us. Default: `0s`.
    compaction_sleep_interval(duration) = "compaction-sleep-interval";
    /// `--peer-skip-client-san-verification`: do not match the SAN of peer client certificates to their address. Default: `false`.
    peer_skip_client_san_verification(bool) = "peer-skip-client-san-verification";
    /// `--watch-progress-notify-interval`: period of progress notifications; 0 = 10m (+ up to 10% jitter), minimum 100ms. Default: `0s`.
    watch_progress_notify_interval(duration) = "watch-progress-notify-interval";
    /// `--warning-apply-duration`: log applies that take longer. Default: `100ms`.
    warning_apply_duration(duration) = "warning-apply-duration";
    /// `--bootstrap-defrag-threshold-megabytes`: defragment at boot when at least this much can be freed, 0 = off. Default: `0`.
    bootstrap_defrag_threshold_megabytes(u64) = "bootstrap-defrag-threshold-megabytes";
    /// `--max-learners`: maximum number of learners in the cluster. Default: `1`.
    max_learners(i64) = "max-learners";
    /// `--downgrade-check-time`: how often the leader checks whether a downgrade has finished, 0 = never. Default: `5s`.
    downgrade_check_time(duration) = "downgrade-check-time";
    /// `--snapshot-catchup-entries`: entries that a follower may miss without needing a snapshot, per million records or GiB of data; beyond 16 MiB they are read from the WAL (0 is replaced by 5000). Default: `5000`.
    snapshot_catchup_entries(u64) = "snapshot-catchup-entries";
    /// `--force-new-cluster`: restart as a one-member cluster from existing data; refused while a quorum answers. Default: `false`.
    force_new_cluster(bool) = "force-new-cluster";
    /// `--unsafe-no-fsync`: never fsync. Default: `false`.
    unsafe_no_fsync(bool) = "unsafe-no-fsync";
    /// `--client-cert-allowed-cn`: allowed common names (CNs) of client certificates (not together with client-cert-allowed-hostname); etcd has this only in its configuration file.
    client_cert_allowed_cn(list) = "client-cert-allowed-cn";
    /// `--backup-url`: directory or URL (s3://bucket/path, gs://, az://) of the continuous backup, for point-in-time restore; the same on all members.
    backup_url(text) = "backup-url";
    /// `--backup-key-file`: file with the backup's encryption key: 32 random bytes, raw, hex or base64; older keys may follow it. A member with encryption at rest needs one, or the word none for a plain backup.
    backup_key_file(path) = "backup-key-file";
    /// `--backup-copy-interval`: interval between full copies of the database; the log is backed up continuously; 0 = one copy after the other. Default: `6h`.
    backup_copy_interval(duration) = "backup-copy-interval";
    /// `--backup-max-age`: retention period of the backup; 0 = no limit. Default: `168h`.
    backup_max_age(duration) = "backup-max-age";
    /// `--backup-max-copies`: maximum number of full copies in the backup; 0 = as many as backup-max-age needs. Default: `0`.
    backup_max_copies(u64) = "backup-max-copies";
    /// `--auto-disarm-after`: disarm this member's NOSPACE alarm once there has been free space for this long; 0 = never, as in etcd. Default: `30s`.
    auto_disarm_after(duration) = "auto-disarm-after";
    /// `--self-heal`: a member with damaged files moves them aside, rejoins the cluster and gets all data from its peers. Default: `true`.
    self_heal(bool) = "self-heal";
    /// `--join`: peer URLs of members; without data, this member joins their cluster or replaces its former entry in it. If none of them has data and this member is listed, they bootstrap a cluster.
    join(list) = "join";
    /// `--cluster-id`: pin this host to the cluster with this ID, or with `any` to the one that it finds; it never bootstraps a cluster or runs in another one.
    cluster_id(text) = "cluster-id";
    /// `--join-token`: token from `etcdctl member token`; needed to join a cluster that has authentication but no peer mTLS.
    join_token(text) = "join-token";
    /// `--observer`: join as an observer, which serves clients and never votes. Default: `false`.
    observer(bool) = "observer";
    /// `--shadow`: join as a learner that compares its keys with the voters', serves only reads, and removes itself if it is promoted. Default: `false`.
    shadow(bool) = "shadow";
    /// `--shadow-user`: user\[:password] with which a shadow watches the voters; it needs read permission for all keys.
    shadow_user(text) = "shadow-user";
    /// `--shadow-password`: password of shadow-user.
    shadow_password(text) = "shadow-password";
    /// `--hold-cluster-version`: while any member has this flag, the cluster version and the feature level do not rise, so that each member can be rolled back. Default: `false`.
    hold_cluster_version(bool) = "hold-cluster-version";
    /// `--allow-legacy-access`: serve the member list, the status and lease renewals without a login, as etcd 3.5.1 does. Default: `false`.
    allow_legacy_access(bool) = "allow-legacy-access";
    /// `--arbiter`: run as an arbiter (witness), which votes, keeps the recent log and stores no keys. Default: `false`.
    arbiter(bool) = "arbiter";
    /// `--arbiter-log-bytes`: bytes of recent log that an arbiter keeps on disk, at least 4000000; a member that lags further must catch up from a full member. Default: `600000000`.
    arbiter_log_bytes(u64) = "arbiter-log-bytes";
    /// `--replace-after`: while this member is the leader, a joining member replaces one that has been down for this long; 0 = never. Default: `0s`.
    replace_after(duration) = "replace-after";
    /// `--leader-priority`: leadership moves to the member with the highest priority, once it has stayed caught up for a while. Default: `0`.
    leader_priority(u32) = "leader-priority";
    /// `--compress-values`: compress values once the database exceeds 16 MiB, unless its quota is below 256 MiB. Default: `true`.
    compress_values(bool) = "compress-values";
    /// `--auth-file`: file in the format of `etcdctl auth apply`; while authentication is off, this member refuses clients, creates these users and enables it.
    auth_file(path) = "auth-file";
    /// `--exclusive-dir`: directory that contains data-dir, such as a volume's mount point; if it holds etcd data, this member exits and neither converts that data nor starts empty.
    exclusive_dir(path) = "exclusive-dir";
    /// `--access-log`: audit log with one JSON line per mutating request: a file (rotated by --log-rotation-config-json), journal, stdout or stderr.
    access_log(path) = "access-log";
    /// `--access-log-reads`: also record reads and watches in the audit log. Default: `false`.
    access_log_reads(bool) = "access-log-reads";
    /// `--access-log-prefixes`: record key requests in the audit log only under these prefixes; other requests are not filtered.
    access_log_prefixes(list) = "access-log-prefixes";
    /// `--encryption-key-file`: file with 32-byte keys for encryption at rest, one per line in hex or base64; the first encrypts the data directory, or is `none`; reloaded at runtime.
    encryption_key_file(path) = "encryption-key-file";
    /// `--encryption-key-command`: command that prints the keys for encryption at rest, such as a KMS or vault client; runs every minute.
    encryption_key_command(text) = "encryption-key-command";
    /// `--console`: web console at /console/: off, read, or edit, which allows changes. Default: `read`.
    console(choice Console) = "console";
    /// `--console-name`: name of the cluster in the console's header; empty = the cluster ID.
    console_name(text) = "console-name";
    /// `--console-color`: color of the console's header: red, orange, yellow, green, blue, purple, gray, or #rrggbb.
    console_color(text) = "console-color";
    /// `--memory-limit-bytes`: memory that the member may use, at least 64 MiB; 0 = the limit of its container, or the host's RAM. Default: `0`.
    memory_limit_bytes(u64) = "memory-limit-bytes";
    /// `--experimental-value-cache-bytes`: size of the cache of current values, which prefers recently read ones; 0 = up to 128 MiB, as the memory limit allows, 1 = as small as possible. Default: `0`.
    experimental_value_cache_bytes(u64) = "experimental-value-cache-bytes";
    /// `--experimental-request-memory-bytes`: memory budget for requests: responses, queued and unwritten changes, watch events; 0 = a share of the memory limit. Default: `0`.
    experimental_request_memory_bytes(u64) = "experimental-request-memory-bytes";
    /// `--experimental-client-threads`: threads that serve clients; 0 = one per core, minus one with four or more cores, at most 16, and at most one per 64 MiB of the memory limit. Default: `0`.
    experimental_client_threads(u64) = "experimental-client-threads";
}
