//! The settings of the gRPC proxy: the flags of `etcd grpc-proxy start`, read and checked.

use std::path::PathBuf;
use std::time::Duration;

use retcd_net::tls;

pub use crate::discovery::Domain;

#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each one is a flag of its own")]
pub struct Settings {
    /// `host:port`
    pub listen_addr: String,
    /// A URL for health and metrics alone; empty: none.
    pub metrics_addr: String,
    /// Members of the cluster. Used if DNS discovery finds none.
    pub endpoints: Vec<String>,
    pub domain: Domain,
    /// How often the members are asked for their current URLs; zero: never.
    pub auto_sync_interval: Duration,
    /// The idle time after which a member is pinged; zero for the client library's default.
    pub dial_keepalive_time: Duration,
    pub dial_keepalive_timeout: Duration,
    /// Also ping connections without calls.
    pub permit_without_stream: bool,
    /// Where self-signed certificates are kept.
    pub data_dir: PathBuf,
    /// Limits of requests to members and of their answers.
    pub send_bytes_max: usize,
    pub receive_bytes_max: usize,
    pub upstream_tls: UpstreamTls,
    /// For connections of clients.
    pub tls: tls::Settings,
    pub auto_tls: bool,
    pub self_signed_years: u32,
    /// The address under which clients reach this proxy; empty: `member list` shows the members of the cluster.
    pub advertise_client_url: String,
    /// The key prefix under which proxies register and discover each other. Empty: no registration.
    pub resolver_prefix: String,
    /// Time to live of the registration, in seconds.
    pub resolver_ttl: i64,
    /// The prefix of all keys.
    pub namespace: String,
    pub leasing_prefix: String,
    /// Reads are never older than what a client of this proxy has seen before.
    pub is_ordered: bool,
    pub enable_pprof: bool,
    /// Log all requests and answers.
    pub logs_calls: bool,
    /// The idle time after which a client is pinged; zero disables pings.
    pub keepalive_interval: Duration,
    pub keepalive_timeout: Duration,
    pub streams_max: u32,
}

/// TLS to the cluster. An empty path means not set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UpstreamTls {
    pub ca_file: PathBuf,
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    pub skips_verification: bool,
}

impl UpstreamTls {
    /// Whether endpoints without a scheme are encrypted.
    pub(super) fn is_wanted(&self) -> bool {
        let files = [&self.ca_file, &self.cert_file, &self.key_file];
        self.skips_verification || files.iter().any(|file| !file.as_os_str().is_empty())
    }
}
