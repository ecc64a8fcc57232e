//! The monitor of a process: a task that probes it several times a second, as a monitoring system would.
//!
//! So the checks also see what happens while a step waits for a command, and a host that does not answer delays nothing else.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use retcd_client::{Client, Get};
use retcd_testkit::http;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use super::clients::MARKER;
use crate::story::Kind;

const PROBE_INTERVAL: Duration = Duration::from_millis(200);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A member that is not ready answers `/readyz` only after its own request timeout.
const HTTP_TIMEOUT: Duration = Duration::from_secs(8);
/// Often enough to see a copy of a database that exists for a fraction of a second.
const FILES_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Default)]
pub(super) struct Observation {
    /// Whether the last probe has succeeded. For a member with keys that is a linearizable read.
    pub(super) serves: bool,
    /// The error of the last probe.
    pub(super) error: String,
    /// When the last probe that succeeded began, or else the process.
    pub(super) served_at: Option<Instant>,
    /// Whether its status has named a problem since then.
    pub(super) status_has_reason: bool,
    pub(super) member_id: u64,
    /// How a read has shown another store than the cluster's.
    pub(super) foreign_store: Option<String>,
    /// The largest file beside the database, in bytes.
    pub(super) largest_copy: u64,
}

/// What the monitor needs to know.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) client: Client,
    pub(super) kind: Kind,
    pub(super) metrics: SocketAddr,
    pub(super) snap_dir: PathBuf,
    /// A login needs a quorum, so a member that waits cannot be asked for its status.
    pub(super) needs_login: bool,
    /// The id of the cluster, unless it is being made.
    pub(super) cluster_id: watch::Receiver<Option<u64>>,
}

#[derive(Debug)]
pub(super) struct Monitor {
    shared: Shared,
    task: JoinHandle<()>,
}

#[derive(Debug, Clone)]
struct Shared(Arc<Mutex<Observation>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Observation> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Monitor {
    pub(super) fn start(target: Target) -> Self {
        let first = Observation { served_at: Some(Instant::now()), ..Observation::default() };
        let shared = Shared(Arc::new(Mutex::new(first)));
        let own = shared.clone();
        let task = tokio::spawn(async move {
            tokio::join!(
                probe(&target, &own),
                ask_for_reasons(&target, &own),
                measure_files(&target, &own)
            );
        });
        Monitor { shared, task }
    }

    pub(super) fn latest(&self) -> Observation {
        self.shared.lock().clone()
    }

    /// Returns the size of the largest copy since the last call.
    pub(super) fn take_largest_copy(&self) -> u64 {
        std::mem::take(&mut self.shared.lock().largest_copy)
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn probe(target: &Target, shared: &Shared) {
    loop {
        let begun = Instant::now();
        let result = match target.kind {
            Kind::Voter | Kind::Observer => read_marker(target, shared).await,
            Kind::Arbiter => probe_arbiter(target).await,
            Kind::Learner => expect_page(target, "/metrics", "\netcd_server_has_leader 1").await,
        };
        {
            let mut observation = shared.lock();
            observation.serves = result.is_ok();
            match result {
                Ok(()) => {
                    (observation.served_at, observation.status_has_reason) = (Some(begun), false);
                }
                Err(error) => observation.error = error,
            }
        }
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}

async fn read_marker(target: &Target, shared: &Shared) -> Result<(), String> {
    let expected = *target.cluster_id.borrow();
    let client = target.client.with_timeout(PROBE_TIMEOUT);
    let read = client.range(Get::key(MARKER).count_only()).await.map_err(|it| it.to_string())?;
    let header = read.header.unwrap_or_default();
    let mut observation = shared.lock();
    observation.member_id = header.member_id;
    if let Some(id) = expected.filter(|id| *target.cluster_id.borrow() == Some(*id))
        && (read.count == 0 || header.cluster_id != id)
    {
        let (found, revision) = (header.cluster_id, header.revision);
        let has = if read.count == 0 { "lacks" } else { "has" };
        observation.foreign_store = Some(format!(
            "it {has} the first key of cluster {id:x}, at revision {revision} of cluster {found:x}"
        ));
    }
    Ok(())
}

/// An arbiter that joins confirms reads while it is still a learner.
async fn probe_arbiter(target: &Target) -> Result<(), String> {
    for path in ["/readyz/linearizable_read", "/readyz/non_learner"] {
        expect_page(target, path, "\r\n\r\nok").await?;
    }
    Ok(())
}

async fn expect_page(target: &Target, path: &str, text: &str) -> Result<(), String> {
    let page = tokio::time::timeout(PROBE_TIMEOUT, http_get(target.metrics, path)).await;
    let page = page.ok().flatten().ok_or_else(|| format!("{path} has no answer"))?;
    if page.contains(text) { Ok(()) } else { Err(format!("{path} lacks {:?}", text.trim())) }
}

async fn ask_for_reasons(target: &Target, shared: &Shared) {
    let mut requests = JoinSet::new();
    loop {
        tokio::time::sleep(5 * PROBE_INTERVAL).await;
        let mut has_reason = false;
        while let Some(page) = requests.try_join_next() {
            has_reason |=
                page.ok().flatten().is_some_and(|it: String| it.starts_with("HTTP/1.1 503"));
        }
        if shared.lock().serves {
            requests.abort_all();
            continue;
        }
        if target.needs_login {
            // These overlap, since one that succeeds slowly would delay the first that fails.
            requests.spawn(http_get(target.metrics, "/readyz"));
        } else {
            let status = target.client.with_timeout(PROBE_TIMEOUT).status().await;
            has_reason |= status.is_ok_and(|status| !status.errors.is_empty());
        }
        shared.lock().status_has_reason |= has_reason;
    }
}

async fn measure_files(target: &Target, shared: &Shared) {
    loop {
        let files = target.snap_dir.read_dir().into_iter().flatten().flatten();
        // Each migration keeps the database of etcd, as `db.bbolt`, `db.bbolt.2` and so on.
        let is_copy = |name: &str| name != "db" && !name.starts_with("db.bbolt");
        let copies = files.filter(|file| is_copy(&file.file_name().to_string_lossy()));
        let sizes = copies.filter_map(|file| Some(file.metadata().ok()?.len()));
        if let Some(size) = sizes.max() {
            let mut observation = shared.lock();
            observation.largest_copy = observation.largest_copy.max(size);
        }
        tokio::time::sleep(FILES_INTERVAL).await;
    }
}

/// The whole response to a request without TLS and without credentials.
pub(super) async fn http_get(address: SocketAddr, path: &str) -> Option<String> {
    let get = async {
        let mut socket = tokio::net::TcpStream::connect(address).await.ok()?;
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        socket.write_all(request.as_bytes()).await.ok()?;
        let mut response = Vec::new();
        socket.read_to_end(&mut response).await.ok()?;
        Some(String::from_utf8_lossy(&response).into_owned())
    };
    tokio::time::timeout(HTTP_TIMEOUT, get).await.ok().flatten()
}

/// The value of a time series that holds whole numbers.
#[expect(clippy::cast_possible_truncation, reason = "large numbers are printed with an exponent")]
pub(super) async fn metric(address: SocketAddr, series: &str) -> Option<i64> {
    let page = http_get(address, "/metrics").await.unwrap_or_default();
    http::find_metric(&page, series).map(|value| value as i64)
}
