//! Every flag of the server, in one table.
//!
//! Command line, environment, configuration file, `--help` and docs/reference/configuration.md are all read from
//! [`FLAGS`]. Names, defaults and file keys are those of etcd 3.7; the last rows are our own. Behind it stand the
//! names that older releases used ([`OLD_NAMES`]) and those that etcd accepts without meaning ([`IGNORED`]).

use Category::{
    Auth, Clustering, Features, Logging, Member, Meta, Monitoring, Own, Security, Tracing, Unsafe,
};

use super::value::Value;
use super::value::ValueType::{
    self, Bool, Duration, Gates, Int, List, OneOf, OneOfQuoted, Text, Uint, Uint32, Urls,
};

/// A row of the table.
#[derive(Debug)]
pub struct Flag {
    /// Without the dashes.
    pub name: &'static str,
    /// Text that [`ValueType::parse`] reads.
    pub default: &'static str,
    /// The value that 0 stands for, in the form of the default; empty if 0 stands for itself.
    zero: &'static str,
    pub kind: ValueType,
    pub category: Category,
    /// The key in the configuration file, dots for nesting; empty when it cannot stand there.
    pub file_key: &'static str,
    /// `{zero}` stands for the field of that name.
    help: &'static str,
    /// No log line, page or error shows the value.
    pub is_secret: bool,
}

/// Heading in `--help`, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Category {
    Member,
    Clustering,
    Security,
    Auth,
    Monitoring,
    Logging,
    Tracing,
    Features,
    Unsafe,
    Meta,
    Own,
}

#[rustfmt::skip]
/// One row per line: name, default, kind, category, file key, help.
pub static FLAGS: &[Flag] = &[
    flag("name", "default", Text, Member, "name", "name of this member; must match an entry of initial-cluster"),
    flag("data-dir", "", Text, Member, "data-dir", "data directory; empty means \"${name}.etcd\" in the working directory"),
    flag("wal-dir", "", Text, Member, "wal-dir", "separate directory for the WAL; empty means <data-dir>/member/wal"),
    flag("snapshot-count", "10000", Uint, Member, "snapshot-count", "applied entries between raft snapshots written to disk (0 is replaced by {zero})").zero_is("10000"),
    flag("heartbeat-interval", "100", Uint, Member, "heartbeat-interval", "leader heartbeat period in milliseconds = one raft tick"),
    flag("election-timeout", "1000", Uint, Member, "election-timeout", "follower election timeout in milliseconds; must be >= 5 x heartbeat-interval and <= 50000"),
    flag("initial-election-tick-advance", "true", Bool, Member, "initial-election-tick-advance", "fast-forward election ticks at startup, so that the first election comes sooner"),
    flag("listen-peer-urls", "http://localhost:2380", Urls, Member, "listen-peer-urls", "where to listen for peer traffic (host must be an IP or localhost)"),
    flag("listen-client-urls", "http://localhost:2379", Urls, Member, "listen-client-urls", "where to listen for gRPC clients, and HTTP unless listen-client-http-urls is set"),
    flag("listen-client-http-urls", "", Urls, Member, "listen-client-http-urls", "HTTP-only client listeners; when set, listen-client-urls serve gRPC only"),
    flag("max-snapshots", "5", Uint, Member, "max-snapshots", "how many .snap and .snap.db files to keep, 0 = all; deprecated since 3.6 (warns), removal planned for 3.8"),
    flag("max-wals", "5", Uint, Member, "max-wals", "how many WAL files to keep, 0 = all"),
    flag("memory-mlock", "false", Bool, Member, "memory-mlock", "lock memory in use, including database pages once read, to prevent swapping. Needs LimitMEMLOCK=infinity or CAP_IPC_LOCK, and RAM for the whole database"),
    flag("quota-backend-bytes", "0", Int, Member, "quota-backend-bytes", "backend size limit; 0 = {zero} (2 GiB), negative = no limit, above 8 GiB warns").zero_is("2147483648"),
    flag("backend-bbolt-freelist-type", "", Text, Member, "backend-bbolt-freelist-type", "accepted and ignored: the backend has no free list"),
    flag("backend-batch-interval", "0s", Duration, Member, "backend-batch-interval", "longest wait before a backend commit; 0 = {zero}").zero_is("1s"),
    flag("backend-batch-limit", "0", Int, Member, "backend-batch-limit", "accepted and ignored: backend commits are triggered by time and size").zero_is("10000"),
    flag("max-txn-ops", "128", Uint, Member, "max-txn-ops", "maximum number of compares or operations in one txn branch"),
    flag("max-request-bytes", "1572864", Uint, Member, "max-request-bytes", "largest accepted proposal (1.5 MiB); gRPC receive limit is this + 512 KiB; above 10 MiB warns"),
    flag("max-concurrent-streams", "4294967295", Uint32, Member, "max-concurrent-streams", "HTTP/2 streams one client connection may open; 0 = no limit").zero_is("4294967295"),
    flag("grpc-keepalive-min-time", "5s", Duration, Member, "grpc-keepalive-min-time", "accepted and ignored: client pings are not rate-limited"),
    flag("grpc-keepalive-interval", "2h0m0s", Duration, Member, "grpc-keepalive-interval", "server-to-client ping period, at least 1s; 0 = off"),
    flag("grpc-keepalive-timeout", "20s", Duration, Member, "grpc-keepalive-timeout", "time to wait for a ping response before closing the connection; 0 = no pings"),
    flag("socket-reuse-port", "false", Bool, Member, "socket-options.reuse-port", "set SO_REUSEPORT on listeners"),
    flag("socket-reuse-address", "false", Bool, Member, "socket-options.reuse-address", "set SO_REUSEADDR on listeners"),
    flag("enable-grpc-gateway", "true", Bool, Member, "enable-grpc-gateway", "serve the JSON gateway under /v3/"),
    flag("raft-read-timeout", "5s", Duration, Member, "", "read timeout of peer connections; lower values are raised to 5s"),
    flag("raft-write-timeout", "5s", Duration, Member, "", "write timeout of peer connections; lower values are raised to 5s"),
    flag("feature-gates", "", Gates, Member, "feature-gates", "comma-separated feature gates to enable or disable, such as FastLeaseKeepAlive=false; unknown names are logged and ignored"),
    flag("initial-advertise-peer-urls", "http://localhost:2380", Urls, Clustering, "initial-advertise-peer-urls", "peer URLs advertised to the other members"),
    flag("initial-cluster", "default=http://localhost:2380", Text, Clustering, "initial-cluster", "bootstrap membership; a name may repeat for several URLs. Default is built from name and initial-advertise-peer-urls; cleared when discovery is used"),
    flag("initial-cluster-state", "new", OneOf(&["new", "existing"]), Clustering, "initial-cluster-state", "new = bootstrap, existing = join; ignored once a WAL exists"),
    flag("initial-cluster-token", "etcd-cluster", Text, Clustering, "initial-cluster-token", "distinguishes clusters at bootstrap: member and cluster IDs are derived from it"),
    flag("advertise-client-urls", "http://localhost:2379", Urls, Clustering, "advertise-client-urls", "client URLs published in the member list; REQUIRED when listen-client-urls is given on the command line or by env"),
    flag("discovery-token", "", Text, Clustering, "discovery-config.token", "v3 discovery token; must be set together with discovery-endpoints"),
    flag("discovery-endpoints", "", List, Clustering, "discovery-config.client.endpoints", "gRPC endpoints of the discovery cluster"),
    flag("discovery-dial-timeout", "2s", Duration, Clustering, "discovery-config.client.dial-timeout", "dial timeout for the discovery cluster").zero_is("2s"),
    flag("discovery-request-timeout", "5s", Duration, Clustering, "discovery-config.client.request-timeout", "request timeout for the discovery cluster").zero_is("5s"),
    flag("discovery-keepalive-time", "2s", Duration, Clustering, "discovery-config.client.keepalive-time", "keepalive ping interval for the discovery cluster"),
    flag("discovery-keepalive-timeout", "6s", Duration, Clustering, "discovery-config.client.keepalive-timeout", "keepalive ping timeout for the discovery cluster"),
    flag("discovery-insecure-transport", "true", Bool, Clustering, "discovery-config.client.secure.insecure-transport", "connect to the discovery cluster without TLS"),
    flag("discovery-insecure-skip-tls-verify", "false", Bool, Clustering, "discovery-config.client.secure.insecure-skip-tls-verify", "do not verify the discovery server certificate"),
    flag("discovery-cert", "", Text, Clustering, "discovery-config.client.secure.cert", "client certificate for discovery"),
    flag("discovery-key", "", Text, Clustering, "discovery-config.client.secure.key", "client key for discovery"),
    flag("discovery-cacert", "", Text, Clustering, "discovery-config.client.secure.cacert", "CA bundle for discovery"),
    flag("discovery-user", "", Text, Clustering, "discovery-config.client.auth.username", "user[:password] for the discovery cluster").secret(),
    flag("discovery-password", "", Text, Clustering, "discovery-config.client.auth.password", "password for the discovery cluster").secret(),
    flag("discovery-fallback", "exit", OneOf(&["exit", "proxy"]), Clustering, "", "only exit works; proxy is refused at start"),
    flag("discovery-srv", "", Text, Clustering, "discovery-srv", "DNS domain whose SRV records give initial-cluster"),
    flag("discovery-srv-name", "", Text, Clustering, "discovery-srv-name", "suffix \"-NAME\" on the queried SRV service names"),
    flag("strict-reconfig-check", "true", Bool, Clustering, "strict-reconfig-check", "refuse member changes that would endanger quorum"),
    flag("pre-vote", "true", Bool, Clustering, "pre-vote", "enable Raft's pre-vote phase"),
    flag("auto-compaction-retention", "0", Text, Clustering, "auto-compaction-retention", "0 = off; periodic: duration, a bare integer is hours; revision: number of revisions kept"),
    flag("auto-compaction-mode", "periodic", Text, Clustering, "auto-compaction-mode", "how auto-compaction-retention is interpreted: periodic or revision"),
    flag("v2-deprecation", "write-only", OneOfQuoted(&["write-only", "write-only-skip-check", "write-only-drop-data", "gone"]), Clustering, "v2-deprecation", "accepted (write-only, write-only-skip-check, write-only-drop-data, gone) but ignored; warns; removal planned for 3.8"),
    flag("cert-file", "", Text, Security, "client-transport-security.cert-file", "server certificate on client URLs"),
    flag("key-file", "", Text, Security, "client-transport-security.key-file", "key of cert-file"),
    flag("client-cert-auth", "false", Bool, Security, "client-transport-security.client-cert-auth", "require client certificates (mTLS), and use their CN as the user name; needs trusted-ca-file"),
    flag("client-cert-file", "", Text, Security, "client-transport-security.client-cert-file", "certificate that the server itself uses as a client"),
    flag("client-key-file", "", Text, Security, "client-transport-security.client-key-file", "key of client-cert-file"),
    flag("client-crl-file", "", Text, Security, "client-transport-security.crl-file", "certificate revocation list (CRL) for clients"),
    flag("client-cert-allowed-hostname", "", List, Security, "client-transport-security.allowed-hostname", "allowed host names (SANs) of client certificates"),
    flag("trusted-ca-file", "", Text, Security, "client-transport-security.trusted-ca-file", "CA for client certificates; setting it alone already requires and verifies them"),
    flag("auto-tls", "false", Bool, Security, "client-transport-security.auto-tls", "generate a self-signed P-384 certificate for client URLs, unless a certificate or key file is set; it cannot be combined with client certificates"),
    flag("peer-cert-file", "", Text, Security, "peer-transport-security.cert-file", "certificate for peer URLs (server and client side)"),
    flag("peer-key-file", "", Text, Security, "peer-transport-security.key-file", "key of peer-cert-file"),
    flag("peer-client-cert-auth", "false", Bool, Security, "peer-transport-security.client-cert-auth", "require certificates from peers (mTLS); needs peer-trusted-ca-file"),
    flag("peer-client-cert-file", "", Text, Security, "peer-transport-security.client-cert-file", "separate certificate for outgoing peer connections"),
    flag("peer-client-key-file", "", Text, Security, "peer-transport-security.client-key-file", "key of peer-client-cert-file"),
    flag("peer-trusted-ca-file", "", Text, Security, "peer-transport-security.trusted-ca-file", "CA for peer certificates"),
    flag("peer-cert-allowed-cn", "", List, Security, "peer-transport-security.allowed-cn", "allowed common names (CNs) of peer certificates (not together with peer-cert-allowed-hostname)"),
    flag("peer-cert-allowed-hostname", "", List, Security, "peer-transport-security.allowed-hostname", "allowed host names (SANs) of peer certificates"),
    flag("peer-auto-tls", "false", Bool, Security, "peer-transport-security.auto-tls", "generate a self-signed P-384 certificate for peer URLs, unless a certificate or key file is set; it cannot be combined with client certificates"),
    flag("self-signed-cert-validity", "1", Uint, Security, "self-signed-cert-validity", "validity of self-signed certificates in years, at most 292"),
    flag("peer-crl-file", "", Text, Security, "peer-transport-security.crl-file", "certificate revocation list (CRL) for peers"),
    flag("cipher-suites", "", List, Security, "cipher-suites", "TLS 1.2 suites by IANA/Go name; refused when the minimum is TLS1.3. Those without forward secrecy, with CBC, RC4 or 3DES are not offered"),
    flag("cors", "", List, Security, "cors", "origins of web pages that may call this member besides its own, each as SCHEME://HOST:PORT; * = all"),
    flag("host-whitelist", "*", List, Security, "host-whitelist", "allowed Host values on plain HTTP, empty or * = all; the names count as this member's own for browsers"),
    flag("tls-min-version", "TLS1.2", Text, Security, "tls-min-version", "lowest TLS version"),
    flag("tls-max-version", "", Text, Security, "tls-max-version", "highest TLS version, empty = newest"),
    flag("auth-token", "simple", Text, Auth, "auth-token", "simple, or jwt,pub-key=F,priv-key=F,sign-method=M,ttl=D ; empty = no token provider"),
    flag("bcrypt-cost", "10", Uint, Auth, "bcrypt-cost", "bcrypt cost of password hashes, 4 to 31; other values fall back to 10"),
    flag("auth-token-ttl", "300", Uint, Auth, "auth-token-ttl", "TTL of simple tokens in seconds; each use renews it").zero_is("300"),
    flag("enable-pprof", "false", Bool, Monitoring, "enable-pprof", "serve /debug/pprof/ on client URLs (also on when log-level=debug)"),
    flag("metrics", "basic", Text, Monitoring, "metrics", "basic, or extensive, which adds gRPC latency histograms"),
    flag("listen-metrics-urls", "", Urls, Monitoring, "listen-metrics-urls", "extra listeners for /metrics, /health, /livez, /readyz (https uses the client TLS files)"),
    flag("logger", "zap", Text, Logging, "logger", "only zap is supported"),
    flag("log-outputs", "default", List, Logging, "log-outputs", "default (= stderr; may not be combined with others), stderr, stdout, systemd/journal, or file paths"),
    flag("log-level", "info", Text, Logging, "log-level", "minimum log level"),
    flag("log-format", "json", Text, Logging, "log-format", "log format: json or console"),
    flag("enable-log-rotation", "false", Bool, Logging, "enable-log-rotation", "rotate the log file (log-outputs must hold exactly one path)"),
    flag("log-rotation-config-json", "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}", Text, Logging, "log-rotation-config-json", "log rotation: maxsize (MB per file), maxage (days) and maxbackups (files) to keep (0 = no limit), localtime (in file names), compress"),
    flag("warning-unary-request-duration", "300ms", Duration, Logging, "warning-unary-request-duration", "log unary requests that take longer (0 is replaced by {zero})").zero_is("300ms"),
    flag("enable-distributed-tracing", "false", Bool, Tracing, "enable-distributed-tracing", "enable OpenTelemetry tracing"),
    flag("distributed-tracing-address", "localhost:4317", Text, Tracing, "distributed-tracing-address", "address of the OTLP collector"),
    flag("distributed-tracing-service-name", "etcd", Text, Tracing, "distributed-tracing-service-name", "trace service name"),
    flag("distributed-tracing-instance-id", "", Text, Tracing, "distributed-tracing-instance-id", "trace instance id"),
    flag("distributed-tracing-sampling-rate", "0", Int, Tracing, "distributed-tracing-sampling-rate", "samples per million spans"),
    flag("corrupt-check-time", "0s", Duration, Features, "corrupt-check-time", "period of the leader's hash comparison, which raises the CORRUPT alarm. If it is not set, retcd members only compare their own data; an explicit 0 ends those periodic comparisons too"),
    flag("compact-hash-check-time", "1m0s", Duration, Features, "compact-hash-check-time", "period of the comparison of compaction hashes (gate CompactHashCheck); must be > 0"),
    flag("compaction-batch-limit", "0", Int, Features, "compaction-batch-limit", "revisions scanned per compaction batch; 0 = {zero}").zero_is("1000"),
    flag("compaction-sleep-interval", "0s", Duration, Features, "compaction-sleep-interval", "pause between batches; 0 = {zero}").zero_is("500us"),
    flag("peer-skip-client-san-verification", "false", Bool, Features, "peer-transport-security.skip-client-san-verification", "do not match the SAN of peer client certificates to their address"),
    flag("watch-progress-notify-interval", "0s", Duration, Features, "watch-progress-notify-interval", "period of progress notifications; 0 = {zero} (+ up to 10% jitter), minimum 100ms").zero_is("10m"),
    flag("warning-apply-duration", "100ms", Duration, Features, "warning-apply-duration", "log applies that take longer"),
    flag("bootstrap-defrag-threshold-megabytes", "0", Uint, Features, "bootstrap-defrag-threshold-megabytes", "defragment at boot when at least this much can be freed, 0 = off"),
    flag("max-learners", "1", Int, Features, "max-learners", "maximum number of learners in the cluster"),
    flag("downgrade-check-time", "5s", Duration, Features, "downgrade-check-time", "how often the leader checks whether a downgrade has finished, 0 = never"),
    flag("snapshot-catchup-entries", "5000", Uint, Features, "snapshot-catchup-entries", "entries that a follower may miss without needing a snapshot, per million records or GiB of data; beyond 16 MiB they are read from the WAL (0 is replaced by {zero})").zero_is("5000"),
    flag("force-new-cluster", "false", Bool, Unsafe, "force-new-cluster", "restart as a one-member cluster from existing data; refused while a quorum answers"),
    flag("unsafe-no-fsync", "false", Bool, Unsafe, "unsafe-no-fsync", "never fsync"),
    flag("config-file", "", Text, Meta, "", "YAML/JSON file; other flags and ETCD_ variables are then ignored, or refused if they are security settings or retcd's own"),
    flag("version", "false", Bool, Meta, "", "print version and exit 0"),
    flag("client-cert-allowed-cn", "", List, Own, "client-transport-security.allowed-cn", "allowed common names (CNs) of client certificates (not together with client-cert-allowed-hostname); etcd has this only in its configuration file"),
    flag("backup-url", "", Text, Own, "backup-url", "directory or URL (s3://bucket/path, gs://, az://) of the continuous backup, for point-in-time restore; the same on all members"),
    flag("backup-key-file", "", Text, Own, "backup-key-file", "file with the backup's encryption key: 32 random bytes, raw, hex or base64; older keys may follow it. A member with encryption at rest needs one, or the word none for a plain backup"),
    flag("backup-copy-interval", "6h", Duration, Own, "backup-copy-interval", "interval between full copies of the database; the log is backed up continuously; 0 = one copy after the other"),
    flag("backup-max-age", "168h", Duration, Own, "backup-max-age", "retention period of the backup; 0 = no limit"),
    flag("backup-max-copies", "0", Uint, Own, "backup-max-copies", "maximum number of full copies in the backup; 0 = as many as backup-max-age needs"),
    flag("auto-disarm-after", "30s", Duration, Own, "auto-disarm-after", "disarm this member's NOSPACE alarm once there has been free space for this long; 0 = never, as in etcd"),
    flag("self-heal", "true", Bool, Own, "self-heal", "a member with damaged files moves them aside, rejoins the cluster and gets all data from its peers"),
    flag("join", "", Urls, Own, "join", "peer URLs of members; without data, this member joins their cluster or replaces its former entry in it. If none of them has data and this member is listed, they bootstrap a cluster"),
    flag("cluster-id", "", Text, Own, "cluster-id", "pin this host to the cluster with this ID, or with `any` to the one that it finds; it never bootstraps a cluster or runs in another one"),
    flag("join-token", "", Text, Own, "join-token", "token from `etcdctl member token`; needed to join a cluster that has authentication but no peer mTLS").secret(),
    flag("observer", "false", Bool, Own, "observer", "join as an observer, which serves clients and never votes"),
    flag("shadow", "false", Bool, Own, "shadow", "join as a learner that compares its keys with the voters', serves only reads, and removes itself if it is promoted"),
    flag("shadow-user", "", Text, Own, "shadow-user", "user[:password] with which a shadow watches the voters; it needs read permission for all keys").secret(),
    flag("shadow-password", "", Text, Own, "shadow-password", "password of shadow-user").secret(),
    flag("hold-cluster-version", "false", Bool, Own, "hold-cluster-version", "while any member has this flag, the cluster version and the feature level do not rise, so that each member can be rolled back"),
    flag("allow-legacy-access", "false", Bool, Own, "allow-legacy-access", "serve the member list, the status and lease renewals without a login, as etcd 3.5.1 does"),
    flag("arbiter", "false", Bool, Own, "arbiter", "run as an arbiter (witness), which votes, keeps the recent log and stores no keys"),
    flag("arbiter-log-bytes", "600000000", Uint, Own, "arbiter-log-bytes", "bytes of recent log that an arbiter keeps on disk, at least 4000000; a member that lags further must catch up from a full member"),
    flag("replace-after", "0s", Duration, Own, "replace-after", "while this member is the leader, a joining member replaces one that has been down for this long; 0 = never"),
    flag("leader-priority", "0", Uint32, Own, "leader-priority", "leadership moves to the member with the highest priority, once it has stayed caught up for a while"),
    flag("compress-values", "true", Bool, Own, "compress-values", "compress values once the database exceeds 16 MiB, unless its quota is below 256 MiB"),
    flag("auth-file", "", Text, Own, "auth-file", "file in the format of `etcdctl auth apply`; while authentication is off, this member refuses clients, creates these users and enables it"),
    flag("exclusive-dir", "", Text, Own, "exclusive-dir", "directory that contains data-dir, such as a volume's mount point; if it holds etcd data, this member exits and neither converts that data nor starts empty"),
    flag("access-log", "", Text, Own, "access-log", "audit log with one JSON line per mutating request: a file (rotated by --log-rotation-config-json), journal, stdout or stderr"),
    flag("access-log-reads", "false", Bool, Own, "access-log-reads", "also record reads and watches in the audit log"),
    flag("access-log-prefixes", "", List, Own, "access-log-prefixes", "record key requests in the audit log only under these prefixes; other requests are not filtered"),
    flag("encryption-key-file", "", Text, Own, "encryption-key-file", "file with 32-byte keys for encryption at rest, one per line in hex or base64; the first encrypts the data directory, or is `none`; reloaded at runtime"),
    flag("encryption-key-command", "", Text, Own, "encryption-key-command", "command that prints the keys for encryption at rest, such as a KMS or vault client; runs every minute").secret(),
    flag("console", "read", OneOf(&["off", "read", "edit"]), Own, "console", "web console at /console/: off, read, or edit, which allows changes"),
    flag("console-name", "", Text, Own, "console-name", "name of the cluster in the console's header; empty = the cluster ID"),
    flag("console-color", "", Text, Own, "console-color", "color of the console's header: red, orange, yellow, green, blue, purple, gray, or #rrggbb"),
    flag("memory-limit-bytes", "0", Uint, Own, "memory-limit-bytes", "memory that the member may use, at least 64 MiB; 0 = the limit of its container, or the host's RAM"),
    flag("experimental-value-cache-bytes", "0", Uint, Own, "experimental-value-cache-bytes", "size of the cache of current values, which prefers recently read ones; 0 = up to 128 MiB, as the memory limit allows, 1 = as small as possible"),
    flag("experimental-request-memory-bytes", "0", Uint, Own, "experimental-request-memory-bytes", "memory budget for requests: responses, queued and unwritten changes, watch events; 0 = a share of the memory limit"),
    flag("experimental-client-threads", "0", Uint, Own, "experimental-client-threads", "threads that serve clients; 0 = one per core, minus one with four or more cores, at most 16, and at most one per 64 MiB of the memory limit"),
];

const fn flag(
    name: &'static str,
    default: &'static str,
    kind: ValueType,
    category: Category,
    file_key: &'static str,
    help: &'static str,
) -> Flag {
    Flag { name, default, zero: "", kind, category, file_key, help, is_secret: false }
}

/// Flags whose use is discouraged, with etcd's warning.
pub static DEPRECATED: &[(&str, &str)] = &[
    ("max-snapshots", "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."),
    (
        "v2-deprecation",
        "--v2-deprecation is deprecated and scheduled for removal in v3.8. \
         The default value is enforced, ignoring user input.",
    ),
];

/// What an old name means today.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Meaning {
    /// The same value under this name.
    Renamed(&'static str),
    /// The boolean sets this feature gate.
    Gate(&'static str),
    /// `true` is log level debug.
    DebugLevel,
    /// Any value is accepted and without effect.
    Nothing,
    /// Only this value can be accepted; the text is the error for others.
    Only(&'static str, &'static str),
}

#[rustfmt::skip]
/// Names that releases 3.4 to 3.6 used and v3.7 refuses. Accepted with a warning where the meaning is clear.
pub static OLD_NAMES: &[(&str, Meaning)] = &[
    ("experimental-peer-skip-client-san-verification", Meaning::Renamed("peer-skip-client-san-verification")),
    ("experimental-enable-distributed-tracing", Meaning::Renamed("enable-distributed-tracing")),
    ("experimental-distributed-tracing-address", Meaning::Renamed("distributed-tracing-address")),
    ("experimental-distributed-tracing-service-name", Meaning::Renamed("distributed-tracing-service-name")),
    ("experimental-distributed-tracing-instance-id", Meaning::Renamed("distributed-tracing-instance-id")),
    ("experimental-distributed-tracing-sampling-rate", Meaning::Renamed("distributed-tracing-sampling-rate")),
    ("experimental-initial-corrupt-check", Meaning::Gate("InitialCorruptCheck")),
    ("experimental-corrupt-check-time", Meaning::Renamed("corrupt-check-time")),
    ("experimental-compact-hash-check-enabled", Meaning::Gate("CompactHashCheck")),
    ("experimental-compact-hash-check-time", Meaning::Renamed("compact-hash-check-time")),
    ("experimental-enable-lease-checkpoint", Meaning::Gate("LeaseCheckpoint")),
    ("experimental-enable-lease-checkpoint-persist", Meaning::Gate("LeaseCheckpointPersist")),
    ("experimental-compaction-batch-limit", Meaning::Renamed("compaction-batch-limit")),
    ("experimental-compaction-sleep-interval", Meaning::Renamed("compaction-sleep-interval")),
    ("experimental-watch-progress-notify-interval", Meaning::Renamed("watch-progress-notify-interval")),
    ("experimental-downgrade-check-time", Meaning::Renamed("downgrade-check-time")),
    ("experimental-warning-apply-duration", Meaning::Renamed("warning-apply-duration")),
    ("experimental-warning-unary-request-duration", Meaning::Renamed("warning-unary-request-duration")),
    ("experimental-memory-mlock", Meaning::Renamed("memory-mlock")),
    ("experimental-txn-mode-write-with-shared-buffer", Meaning::Gate("TxnModeWriteWithSharedBuffer")),
    ("experimental-stop-grpc-service-on-defrag", Meaning::Gate("StopGRPCServiceOnDefrag")),
    ("experimental-bootstrap-defrag-threshold-megabytes", Meaning::Renamed("bootstrap-defrag-threshold-megabytes")),
    ("experimental-snapshot-catchup-entries", Meaning::Renamed("snapshot-catchup-entries")),
    ("experimental-backend-bbolt-freelist-type", Meaning::Renamed("backend-bbolt-freelist-type")),
    ("log-output", Meaning::Renamed("log-outputs")),
    ("debug", Meaning::DebugLevel),
    ("log-package-levels", Meaning::Nothing),
    ("next-cluster-version-compatible", Meaning::Nothing),
    ("enable-v2", Meaning::Nothing),
    ("experimental-enable-v2v3", Meaning::Nothing),
    ("proxy", Meaning::Only("off", "the v2 proxy is gone")),
    ("proxy-failure-wait", Meaning::Nothing),
    ("proxy-refresh-interval", Meaning::Nothing),
    ("proxy-dial-timeout", Meaning::Nothing),
    ("proxy-write-timeout", Meaning::Nothing),
    ("proxy-read-timeout", Meaning::Nothing),
    ("discovery", Meaning::Only("", "v2 discovery is gone, use --discovery-token and --discovery-endpoints")),
    ("discovery-proxy", Meaning::Only("", "v2 discovery is gone, use --discovery-token and --discovery-endpoints")),
];

/// Keys that etcd knows in its file, and that change nothing there.
pub static FILE_KEYS_WITHOUT_MEANING: &[&str] =
    &["client-transport-security.skip-client-san-verification", "grpc-additional-server-options"];

/// Left from etcd 0.x and 2.x: accepted, with or without a value, and ignored.
pub static IGNORED: &[&str] = &[
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
    "test.coverprofile",
    "test.outputdir",
];

/// A name on the command line, in the environment or in the file.
#[derive(Debug, Clone, Copy)]
pub enum Known {
    Flag(&'static Flag),
    Old(&'static str, Meaning),
    Ignored(&'static str),
}

impl Known {
    /// Finds a name, given without dashes.
    pub fn find(name: &str) -> Option<Self> {
        if let Some(flag) = FLAGS.iter().find(|flag| flag.name == name) {
            return Some(Self::Flag(flag));
        }
        if let Some((name, meaning)) = OLD_NAMES.iter().find(|(old, _)| *old == name) {
            return Some(Self::Old(name, *meaning));
        }
        IGNORED.iter().find(|ignored| **ignored == name).map(|name| Self::Ignored(name))
    }

    pub fn all() -> impl Iterator<Item = Self> {
        let old = OLD_NAMES.iter().map(|(name, meaning)| Self::Old(name, *meaning));
        let ignored = IGNORED.iter().map(|name| Self::Ignored(name));
        FLAGS.iter().map(Self::Flag).chain(old).chain(ignored)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Flag(flag) => flag.name,
            Self::Old(name, _) | Self::Ignored(name) => name,
        }
    }

    /// How the value is read. Booleans may stand on the command line without one.
    pub fn kind(self) -> ValueType {
        match self {
            Self::Flag(flag) => flag.kind,
            Self::Old(_, Meaning::Renamed(name)) => Flag::named(name).kind,
            Self::Old(_, Meaning::Gate(_) | Meaning::DebugLevel) => Bool,
            Self::Old("enable-v2" | "next-cluster-version-compatible", _) | Self::Ignored(_) => {
                Bool
            }
            Self::Old(_, Meaning::Nothing | Meaning::Only(..)) => Text,
        }
    }

    /// `ETCD_` and the name in capitals.
    pub fn variable(self) -> String {
        format!("ETCD_{}", self.name().to_uppercase().replace('-', "_"))
    }
}

impl Flag {
    /// # Panics
    /// When the table has no such row: a mistake in the program.
    pub fn named(name: &str) -> &'static Self {
        FLAGS.iter().find(|flag| flag.name == name).unwrap_or_else(|| panic!("no flag {name}"))
    }

    pub fn default_value(&self) -> Value {
        self.kind.parse(self.default).expect("a test reads every default of the table")
    }

    const fn zero_is(self, zero: &'static str) -> Self {
        Self { zero, ..self }
    }

    const fn secret(self) -> Self {
        Self { is_secret: true, ..self }
    }

    /// What 0 stands for, if not for itself.
    pub(super) fn zero_value(&self) -> Option<Value> {
        let parse = || self.kind.parse(self.zero).expect("a test reads every value of the table");
        (!self.zero.is_empty()).then(parse)
    }

    /// The meaning, in one line.
    pub fn help(&self) -> String {
        self.help.replace("{zero}", self.zero)
    }
}

impl Category {
    pub fn title(self) -> &'static str {
        match self {
            Member => "Member",
            Clustering => "Clustering",
            Security => "Security",
            Auth => "Auth",
            Monitoring => "Profiling and Monitoring",
            Logging => "Logging",
            Tracing => "Distributed tracing",
            Features => "Features",
            Unsafe => "Unsafe",
            Meta => "Meta",
            Own => "Only in retcd",
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_value_of_the_table_can_be_read() {
        for flag in FLAGS {
            let value = flag.kind.parse(flag.default);
            assert!(value.is_ok(), "--{}: {value:?}", flag.name);
            assert!(!flag.zero_value().is_some_and(|value| value.is_zero()), "--{}", flag.name);
        }
    }

    #[test]
    fn names_and_file_keys_are_unique() {
        let names: Vec<_> = Known::all().map(Known::name).collect();
        assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len());
        let keys: Vec<_> =
            FLAGS.iter().map(|flag| flag.file_key).filter(|key| !key.is_empty()).collect();
        assert_eq!(keys.iter().collect::<BTreeSet<_>>().len(), keys.len());
    }

    #[test]
    fn etcd_has_this_many() {
        let own = FLAGS.iter().filter(|flag| flag.category == Own).count();
        assert_eq!((FLAGS.len() - own, OLD_NAMES.len(), IGNORED.len()), (113, 38, 15));
    }

    #[test]
    fn old_names_lead_to_flags_and_gates() {
        for (_, meaning) in OLD_NAMES {
            match meaning {
                Meaning::Renamed(name) => drop(Flag::named(name)),
                Meaning::Gate(name) => {
                    assert!(crate::feature_gates::Gate::find(name).is_some(), "{name}");
                }
                Meaning::DebugLevel | Meaning::Nothing | Meaning::Only(..) => {}
            }
        }
    }

    #[test]
    fn names_of_variables() {
        let variable = |name| Known::find(name).unwrap().variable();
        assert_eq!(variable("listen-client-urls"), "ETCD_LISTEN_CLIENT_URLS");
        assert_eq!(variable("experimental-client-threads"), "ETCD_EXPERIMENTAL_CLIENT_THREADS");
    }
}
