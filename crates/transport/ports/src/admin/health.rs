//! Health checks of the member: `/health`, `/livez` and `/readyz`, the latter two with a path for each check.

use bytes::Bytes;
use http::{Response, StatusCode};
use retcd_api::etcdserverpb::AlarmType;
use retcd_http_server::http_response::{TEXT, error, forbid_sniffing, respond};
use retcd_telemetry::metrics::Metrics;

use super::debug::RaftVars;
use super::query::Query;

/// What the admin endpoints read from the member.
pub trait HealthSource {
    fn has_leader(&self) -> bool;

    /// The active alarms of all members.
    fn alarms(&self) -> Vec<AlarmType>;

    fn is_learner(&self) -> bool;

    /// Reads one key from this member, without authorization.
    ///
    /// # Errors
    /// The error text that a client would get.
    fn serializable_read(&self) -> impl Future<Output = Result<(), String>> + Send;

    /// The same as a linearizable read. Ends within the request timeout.
    fn linearizable_read(&self) -> impl Future<Output = Result<(), String>> + Send;

    /// `None` until the cluster has agreed on a version.
    fn cluster_version(&self) -> Option<String>;

    fn storage_version(&self) -> Option<String>;

    fn raft_vars(&self) -> RaftVars;

    /// Whether `/debug/pprof/` is served: `--enable-pprof`.
    fn is_pprof_enabled(&self) -> bool;

    fn metrics(&self) -> &Metrics;

    /// The metrics in Prometheus's text format: [`Metrics::render`].
    fn render_metrics(&self) -> String;
}

/// Answers `/health`.
pub(super) async fn health(query: &Query<'_>, source: &impl HealthSource) -> Response<Bytes> {
    report(unhealthy_reason(query, source).await, source.metrics())
}

/// The answer to `/health`. Without a reason everything is well.
pub fn report(reason: Option<String>, metrics: &Metrics) -> Response<Bytes> {
    let Some(reason) = reason else {
        metrics.server_health_success.increment();
        return respond(StatusCode::OK, TEXT, r#"{"health":"true","reason":""}"#.to_owned());
    };
    metrics.server_health_failures.increment();
    tracing::warn!(reason, "serving /health false");
    let body = serde_json::json!({ "health": "false", "reason": reason });
    error(StatusCode::SERVICE_UNAVAILABLE, &body.to_string())
}

async fn unhealthy_reason(query: &Query<'_>, source: &impl HealthSource) -> Option<String> {
    let mut alarms = source.alarms().into_iter().map(|alarm| match alarm {
        AlarmType::None => "UNKNOWN",
        AlarmType::Nospace | AlarmType::Corrupt => alarm.as_str_name(),
    });
    if let Some(alarm) = alarms.find(|alarm| query.values("exclude").all(|name| name != *alarm)) {
        return Some(format!("ALARM {alarm}"));
    }
    let serializable = query.values("serializable").next().as_deref() == Some("true");
    if !serializable && !source.has_leader() {
        return Some("RAFT NO LEADER".to_owned());
    }
    let read = if serializable {
        source.serializable_read().await
    } else {
        source.linearizable_read().await
    };
    read.err().map(|error| format!("RANGE ERROR:{error}"))
}

/// The two endpoints with separate checks.
#[derive(Debug, Clone, Copy)]
pub(super) enum Probe {
    Livez,
    Readyz,
}

impl Probe {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Livez => "livez",
            Self::Readyz => "readyz",
        }
    }

    fn checks(self) -> &'static [Check] {
        match self {
            Self::Livez => &[Check::SerializableRead],
            Self::Readyz => &[
                Check::DataCorruption,
                Check::SerializableRead,
                Check::LinearizableRead,
                Check::NonLearner,
            ],
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }

    async fn run(self, source: &impl HealthSource) -> Result<(), String> {
        match self {
            Self::DataCorruption if source.alarms().contains(&AlarmType::Corrupt) => {
                Err("alarm activated: CORRUPT".to_owned())
            }
            Self::NonLearner if source.is_learner() => Err("not supported for learner".to_owned()),
            Self::DataCorruption | Self::NonLearner => Ok(()),
            Self::SerializableRead => source.serializable_read().await,
            Self::LinearizableRead => source.linearizable_read().await,
        }
    }
}

/// The checks of `/livez`, `/readyz` or a path below them, which names one check.
pub(super) fn checks_of(path: &str) -> Option<(Probe, &'static [Check])> {
    [Probe::Livez, Probe::Readyz].into_iter().find_map(|kind| {
        let rest = path.strip_prefix('/')?.strip_prefix(kind.name())?;
        if rest.is_empty() {
            return Some((kind, kind.checks()));
        }
        let name = rest.strip_prefix('/')?;
        let index = kind.checks().iter().position(|check| check.name() == name)?;
        Some((kind, &kind.checks()[index..=index]))
    })
}

/// Runs checks one after the other and responds with their report.
pub(super) async fn probe(
    kind: Probe,
    checks: &[Check],
    is_root: bool,
    query: &Query<'_>,
    source: &impl HealthSource,
) -> Response<Bytes> {
    let is_excluded =
        |check: Check| is_root && query.values("exclude").any(|name| name == check.name());
    let mut report = Vec::new();
    let mut failed = false;
    for check in checks.iter().copied().filter(|check| !is_excluded(*check)) {
        let result = check.run(source).await;
        count(kind, check, result.is_ok(), source.metrics());
        match result {
            Ok(()) => report.push(format!("[+]{} ok\n", check.name())),
            Err(error) => {
                report.push(format!("[-]{} failed: {error}\n", check.name()));
                failed = true;
            }
        }
    }
    let report = report.concat();
    if failed {
        tracing::error!(path = kind.name(), reason = report, "Health check error");
        return error(StatusCode::SERVICE_UNAVAILABLE, &report);
    }
    let details = if query.values("verbose").next().is_some() { report.as_str() } else { "" };
    let mut response = respond(StatusCode::OK, TEXT, format!("{details}ok\n"));
    forbid_sniffing(response.headers_mut());
    response
}

fn count(kind: Probe, check: Check, ok: bool, metrics: &Metrics) {
    let (kind, check) = (kind.name(), check.name());
    metrics.server_healthcheck.with([kind, check]).set_bool(ok);
    let status = if ok { "success" } else { "error" };
    metrics.server_healthchecks_total.with([kind, check, status]).increment();
}
