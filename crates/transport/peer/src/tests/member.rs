//! A test member: a real transport, whose callbacks record their calls.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use retcd_api::raftpb::{Entry, Message, MessageType};
use retcd_config::FeatureGates;
use retcd_net::Dialer;
use retcd_net::listener::{self, Options};
use retcd_net::tls::{self, Acceptor};
use retcd_net::url::Url;
use retcd_ports::connection_limit::ConnectionLimit;
use retcd_ports::listeners::TlsMode;
use retcd_telemetry::metrics::{Metrics, Sources};
use retcd_testkit::wait::{ensure, until};
use tokio::task::JoinHandle;

use super::recorder::{Recorder, Reply};
use crate::{Network, Settings};

pub(super) const CLUSTER: u64 = 0x00c0_ffee;
pub(super) const DEADLINE: Duration = Duration::from_secs(20);
/// Without any timeout between members having passed: the shortest is 5 s.
pub(super) const AT_ONCE: Duration = Duration::from_secs(4);

/// A running transport.
pub(super) struct Member {
    pub(super) id: u64,
    pub(super) url: String,
    pub(super) network: Network,
    pub(super) recorded: Arc<Recorder>,
    pub(super) metrics: Arc<Metrics>,
    accepting: JoinHandle<()>,
}

struct NoSources;

impl Sources for NoSources {
    fn sample(&self, _: &Metrics) {}
}

impl Member {
    /// Starts a member at a free port.
    pub(super) fn start(id: u64, cluster: u64) -> Self {
        Self::start_at(id, cluster, "http://127.0.0.1:0", None)
    }

    /// Starts a member at this URL, which may have port 0.
    pub(super) fn start_at(id: u64, cluster: u64, url: &str, reply: Option<Reply>) -> Self {
        let member = Self::prepare(id, cluster, url, None);
        if let Some(reply) = reply {
            assert!(member.recorded.reply.set((member.network.clone(), reply)).is_ok());
        }
        member.network.start(member.recorded.callbacks());
        member
    }

    /// A member whose transport is not started yet.
    pub(super) fn start_later(id: u64, cluster: u64) -> Self {
        Self::prepare(id, cluster, "http://127.0.0.1:0", None)
    }

    /// Starts a member that encrypts its connections.
    pub(super) fn start_with_tls(id: u64, cluster: u64, tls: &tls::Settings) -> Self {
        let member = Self::prepare(id, cluster, "https://127.0.0.1:0", Some(tls));
        member.network.start(member.recorded.callbacks());
        member
    }

    fn prepare(id: u64, cluster: u64, url: &str, tls: Option<&tls::Settings>) -> Self {
        let bound = listener::bind(&Url::parse(url).unwrap(), Options::default()).unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", bound.local_addr().unwrap());
        let tls_mode = tls.map_or(TlsMode::Plain, |settings| {
            TlsMode::Encrypted(Arc::new(Acceptor::new(settings, &["http/1.1"], true).unwrap()))
        });
        let metrics = Arc::new(Metrics::new(false, &FeatureGates::default()));
        let settings = Settings {
            member_id: id,
            cluster_id: cluster,
            peer_urls: vec![url.clone()],
            dialer: Dialer::new(tls.cloned().unwrap_or_default(), None).unwrap(),
            dial_timeout: Duration::from_secs(2),
            read_timeout: Duration::from_secs(5),
            write_timeout: Duration::from_secs(5),
        };
        let network = Network::new(settings, metrics.clone());
        let recorded = Arc::new(Recorder::default());
        let listener = bound.into_listener().unwrap();
        let accepting = tokio::spawn({
            let network = network.clone();
            async move {
                let limit = ConnectionLimit::new("members", 1000);
                network.serve(listener, tls_mode, limit).await;
            }
        });
        Self { id, url, network, recorded, metrics, accepting }
    }

    /// Ends like a killed process: all connections break and the port is closed.
    pub(super) async fn die(self) {
        self.network.stop().await;
        self.accepting.await.unwrap();
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.url.strip_prefix("http://").unwrap().parse().unwrap()
    }

    pub(super) fn know(&self, other: &Member) {
        self.network.add_peer(other.id, std::slice::from_ref(&other.url));
    }

    /// Waits until both streams to the other member are up.
    pub(super) async fn streams_to(&self, id: u64) {
        poll_until("streams", || self.network.has_streams_to(id)).await;
    }

    pub(super) fn message(&self, to: u64, kind: MessageType, index: u64) -> Message {
        Message { r#type: kind.into(), from: self.id, to, index, term: 1, ..Message::default() }
    }

    /// A leader's append of one entry.
    pub(super) fn append(&self, to: u64, index: u64, data: &'static str) -> Message {
        let entry = Entry { index: index + 1, term: 1, data: data.into(), ..Entry::default() };
        Message {
            log_term: 1,
            entries: vec![entry],
            ..self.message(to, MessageType::MsgApp, index)
        }
    }

    /// The value of a metric that counts, by the beginning of its line.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "counts are small")]
    pub(super) fn metric(&self, line: &str) -> u64 {
        let text = self.metrics.render(&NoSources);
        let line = text.lines().find_map(|candidate| candidate.strip_prefix(line));
        line.map_or(0, |value| value.trim().parse::<f64>().unwrap() as u64)
    }
}

/// Polls a condition that has no notification.
pub(super) async fn poll_until(what: &str, condition: impl Fn() -> bool) {
    until(DEADLINE, async || ensure(condition(), what)).await;
}

/// Runs a test on a runtime like the member's own.
pub(super) fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(test);
}

/// Two members that know each other, with all four streams up.
pub(super) async fn connected_pair() -> (Member, Member) {
    let (a, b) = (Member::start(1, CLUSTER), Member::start(2, CLUSTER));
    a.know(&b);
    b.know(&a);
    a.streams_to(2).await;
    b.streams_to(1).await;
    (a, b)
}
