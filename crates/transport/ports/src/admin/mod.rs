//! Admin endpoints of the client port: health, version, metrics, debug.
//!
//! Paths, methods, statuses and bodies are etcd's: `/version`, `/health`, `/livez` and `/readyz` with a path per check,
//! `/metrics`, `/debug/vars` and `/debug/pprof/`; the description of the gateway (`/openapi.json`) is ours. [`handle`]
//! is independent of sockets; the client port calls it after the checks of [`access`]. A listener for metrics only
//! ([`Scope::Metrics`]) serves health and metrics, without these checks.
//!
//! Health checks run one after the other. Their reads end within the request timeout.

pub mod access;
mod debug;
mod gzip;
mod health;
mod profiles;
mod query;

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, HeaderMap, HeaderValue};
use http::{Method, Request, Response, StatusCode};

pub use self::debug::RaftVars;
use self::gzip::{accepts_gzip, gzip};
pub use self::health::{HealthSource, report};
use retcd_http_server::http_response::{Version, method_not_allowed, not_found, respond};
use retcd_routes::AdminRoute;
use retcd_telemetry::metrics::Metrics;

use self::health::{checks_of, health, probe};
use self::query::Query;
use crate::listeners::Scope;

const METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Answers a request to an admin endpoint.
pub async fn handle<B>(
    scope: Scope,
    request: &Request<B>,
    source: &impl HealthSource,
) -> Response<Bytes> {
    let path = request.uri().path();
    let is_served = |route: &AdminRoute| scope != Scope::Metrics || route.is_on_metrics_port();
    let Some(route) = AdminRoute::from_path(path).filter(is_served) else { return not_found() };
    let query = Query(request.uri().query().unwrap_or_default());
    match (route, checks_of(path)) {
        // As in etcd, with any method.
        (AdminRoute::Metrics, _) => {
            metrics(request.headers(), source.metrics(), || source.render_metrics())
        }
        // The caller has answered for a console that is enabled.
        (AdminRoute::Console, _) | (AdminRoute::Livez | AdminRoute::Readyz, None) => not_found(),
        (AdminRoute::Profiles, _) if !source.is_pprof_enabled() => not_found(),
        _ if request.method() != route.method() => method_not_allowed(&Method::GET),
        (AdminRoute::Livez | AdminRoute::Readyz, Some((kind, checks))) => {
            probe(kind, checks, path == route.path(), &query, source).await
        }
        (AdminRoute::Profiles, _) => profiles::answer(&path[route.path().len()..], &query).await,
        (AdminRoute::Health, _) => health(&query, source).await,
        (AdminRoute::OpenApi, _) => {
            respond(StatusCode::OK, "application/json", retcd_gateway::openapi())
        }
        (AdminRoute::Vars, _) => {
            let vars = debug::vars(&source.raft_vars());
            respond(StatusCode::OK, "application/json; charset=utf-8", vars)
        }
        (AdminRoute::Version, _) => {
            Version::new(source.cluster_version(), source.storage_version()).respond()
        }
    }
}

/// Answers `/debug/pprof/` and what is below it. `None` for other paths.
pub async fn profile<B>(request: &Request<B>) -> Option<Response<Bytes>> {
    let name = request.uri().path().strip_prefix(AdminRoute::Profiles.path())?;
    Some(profiles::answer(name, &Query(request.uri().query().unwrap_or_default())).await)
}

/// Answers `/metrics` with the text that `render` returns.
pub fn metrics(
    headers: &HeaderMap,
    metrics: &Metrics,
    render: impl FnOnce() -> String,
) -> Response<Bytes> {
    metrics.promhttp_metric_handler_requests_in_flight.increment();
    let text = render();
    metrics.promhttp_metric_handler_requests_in_flight.decrement();
    metrics.promhttp_metric_handler_requests_total.with(["200"]).increment();
    if !accepts_gzip(headers) {
        return respond(StatusCode::OK, METRICS_CONTENT_TYPE, text);
    }
    let mut response = respond(StatusCode::OK, METRICS_CONTENT_TYPE, gzip(text.as_bytes()));
    response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use http::header::ACCEPT_ENCODING;
    use retcd_api::ETCD_VERSION;
    use retcd_config::FeatureGates;
    use retcd_telemetry::metrics::Sources;

    use retcd_api::etcdserverpb::AlarmType;

    use super::*;

    #[expect(clippy::struct_excessive_bools, reason = "each one is the result of one method")]
    struct Member {
        has_leader: bool,
        alarms: Vec<AlarmType>,
        is_learner: bool,
        serializable_read: Result<(), String>,
        linearizable_read: Result<(), String>,
        has_cluster_version: bool,
        is_pprof_enabled: bool,
        metrics: Metrics,
    }

    impl Default for Member {
        fn default() -> Self {
            Self {
                has_leader: true,
                alarms: Vec::new(),
                is_learner: false,
                serializable_read: Ok(()),
                linearizable_read: Ok(()),
                has_cluster_version: true,
                is_pprof_enabled: false,
                metrics: Metrics::new(false, &FeatureGates::default()),
            }
        }
    }

    impl Sources for Member {
        fn sample(&self, metrics: &Metrics) {
            metrics.server_has_leader.set_bool(self.has_leader);
        }
    }

    impl HealthSource for Member {
        fn has_leader(&self) -> bool {
            self.has_leader
        }

        fn alarms(&self) -> Vec<AlarmType> {
            self.alarms.clone()
        }

        fn is_learner(&self) -> bool {
            self.is_learner
        }

        async fn serializable_read(&self) -> Result<(), String> {
            self.serializable_read.clone()
        }

        async fn linearizable_read(&self) -> Result<(), String> {
            self.linearizable_read.clone()
        }

        fn cluster_version(&self) -> Option<String> {
            self.has_cluster_version.then(|| "3.7.0".to_owned())
        }

        fn storage_version(&self) -> Option<String> {
            self.cluster_version()
        }

        fn raft_vars(&self) -> RaftVars {
            RaftVars {
                id: 1,
                term: 1,
                commit: 1,
                applied: 1,
                leader: None,
                is_learner: self.is_learner,
            }
        }

        fn is_pprof_enabled(&self) -> bool {
            self.is_pprof_enabled
        }

        fn metrics(&self) -> &Metrics {
            &self.metrics
        }

        fn render_metrics(&self) -> String {
            self.metrics.render(self)
        }
    }

    fn send(scope: Scope, request: &Request<()>, member: &Member) -> Response<Bytes> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(handle(scope, request, member))
    }

    fn request(method: Method, uri: &str) -> Request<()> {
        Request::builder().method(method).uri(uri).body(()).unwrap()
    }

    fn get(uri: &str, member: &Member) -> (u16, String) {
        let response = send(Scope::Client, &request(Method::GET, uri), member);
        let body = String::from_utf8(response.body().to_vec()).unwrap();
        (response.status().as_u16(), body)
    }

    fn header<'a>(response: &'a Response<Bytes>, name: &str) -> Option<&'a str> {
        response.headers().get(name).map(|value| value.to_str().unwrap())
    }

    #[test]
    fn version_shows_the_cluster_version_once_it_is_set() {
        let answer = |member: &Member| get("/version", member).1;
        assert_eq!(
            answer(&Member::default()),
            format!(r#"{{"etcdserver":"{ETCD_VERSION}","etcdcluster":"3.7.0","storage":"3.7.0"}}"#)
        );
        let undecided = Member { has_cluster_version: false, ..Member::default() };
        assert_eq!(
            answer(&undecided),
            format!(
                r#"{{"etcdserver":"{ETCD_VERSION}","etcdcluster":"not_decided","storage":"unknown"}}"#
            )
        );
        let response = send(Scope::Client, &request(Method::GET, "/version"), &undecided);
        assert_eq!(header(&response, "content-type"), Some("application/json"));
    }

    #[test]
    fn health_checks_alarms_then_leader_then_a_read() {
        let healthy = (200, r#"{"health":"true","reason":""}"#.to_owned());
        let unhealthy =
            |reason: &str| (503, format!("{{\"health\":\"false\",\"reason\":\"{reason}\"}}\n"));
        let mut member = Member::default();
        assert_eq!(get("/health", &member), healthy);
        member.linearizable_read = Err("etcdserver: request timed out".to_owned());
        assert_eq!(get("/health", &member), unhealthy("RANGE ERROR:etcdserver: request timed out"));
        assert_eq!(get("/health?serializable=true", &member), healthy);
        member.has_leader = false;
        assert_eq!(get("/health", &member), unhealthy("RAFT NO LEADER"));
        assert_eq!(get("/health?serializable=true", &member), healthy);
        member.alarms = vec![AlarmType::Nospace, AlarmType::Corrupt];
        assert_eq!(get("/health?serializable=true", &member), unhealthy("ALARM NOSPACE"));
        assert_eq!(
            get("/health?serializable=true&exclude=NOSPACE", &member),
            unhealthy("ALARM CORRUPT")
        );
        assert_eq!(
            get("/health?serializable=true&exclude=NO%53PACE&exclude=CORRUPT", &member),
            healthy
        );
        assert_eq!(member.metrics.server_health_success.get(), 4);
        assert_eq!(member.metrics.server_health_failures.get(), 4);
    }

    #[test]
    fn livez_checks_this_member_only() {
        let mut member =
            Member { has_leader: false, linearizable_read: Err("x".into()), ..Member::default() };
        assert_eq!(get("/livez", &member), (200, "ok\n".to_owned()));
        assert_eq!(
            get("/livez?verbose", &member),
            (200, "[+]serializable_read ok\nok\n".to_owned())
        );
        assert_eq!(get("/livez/serializable_read", &member), (200, "ok\n".to_owned()));
        member.serializable_read = Err("broken".to_owned());
        let failed = (503, "[-]serializable_read failed: broken\n\n".to_owned());
        assert_eq!(get("/livez", &member), failed);
        assert_eq!(get("/livez/serializable_read?exclude=serializable_read", &member), failed);
        assert_eq!(
            get("/livez?exclude=serializable_read&exclude=nope", &member),
            (200, "ok\n".to_owned())
        );
    }

    #[test]
    fn readyz_runs_four_checks() {
        let mut member = Member { alarms: vec![AlarmType::Nospace], ..Member::default() };
        assert_eq!(get("/readyz", &member), (200, "ok\n".to_owned()));
        member.alarms.push(AlarmType::Corrupt);
        member.is_learner = true;
        member.linearizable_read = Err("etcdserver: no leader".to_owned());
        assert_eq!(
            get("/readyz", &member),
            (
                503,
                "[-]data_corruption failed: alarm activated: CORRUPT\n[+]serializable_read ok\n\
                 [-]linearizable_read failed: etcdserver: no leader\n\
                 [-]non_learner failed: not supported for learner\n\n"
                    .to_owned()
            )
        );
        for (path, status) in [
            ("/readyz/data_corruption", 503),
            ("/readyz/serializable_read", 200),
            ("/readyz/linearizable_read", 503),
            ("/readyz/non_learner", 503),
            ("/readyz?exclude=data_corruption&exclude=linearizable_read&exclude=non_learner", 200),
        ] {
            assert_eq!(get(path, &member).0, status, "{path}");
        }
        let text = member.render_metrics();
        for line in [
            "etcd_server_healthcheck{name=\"non_learner\",type=\"readyz\"} 0",
            "etcd_server_healthchecks_total{name=\"data_corruption\",status=\"error\",type=\"readyz\"} 2",
            "etcd_server_healthchecks_total{name=\"data_corruption\",status=\"success\",type=\"readyz\"} 1",
        ] {
            assert!(text.lines().any(|other| other == line), "{line}");
        }
    }

    #[test]
    fn unknown_paths_and_methods_are_refused() {
        let member = Member::default();
        for path in
            ["/", "/v2/keys", "/livez/", "/livez/nope", "/livezz", "/readyz/x/y", "/health/"]
        {
            assert_eq!(get(path, &member), (404, "404 page not found\n".to_owned()), "{path}");
        }
        for path in ["/version", "/health", "/livez", "/readyz/non_learner"] {
            let response = send(Scope::Client, &request(Method::POST, path), &member);
            assert_eq!(response.status(), 405, "{path}");
            assert_eq!(header(&response, "allow"), Some("GET"));
            assert_eq!(header(&response, "x-content-type-options"), Some("nosniff"));
            assert_eq!(response.body().as_ref(), b"Method Not Allowed\n");
        }
    }

    #[test]
    fn a_metrics_listener_serves_only_health_and_metrics() {
        let member = Member::default();
        for (path, status_on_metrics_listener) in
            [("/health", 200), ("/version", 404), ("/openapi.json", 404), ("/debug/vars", 404)]
        {
            let status = |scope| send(scope, &request(Method::GET, path), &member).status();
            assert_eq!(status(Scope::Metrics), status_on_metrics_listener, "{path}");
            assert_eq!(
                (status(Scope::Client), status(Scope::Http)),
                (200.try_into().unwrap(), 200.try_into().unwrap())
            );
        }
    }

    #[test]
    fn profiles_are_served_only_if_enabled() {
        let mut member = Member::default();
        assert_eq!(get("/debug/pprof/cmdline", &member).0, 404);
        member.is_pprof_enabled = true;
        assert_eq!(get("/debug/pprof/cmdline", &member).0, 200);
        assert_eq!(get("/debug/pprof/nope", &member).0, 404);
        let cmdline = request(Method::GET, "/debug/pprof/cmdline");
        assert_eq!(send(Scope::Metrics, &cmdline, &member).status(), 404);
    }

    #[test]
    fn metrics_allow_any_method_and_gzip() {
        let member = Member::default();
        let plain = send(Scope::Metrics, &request(Method::POST, "/metrics"), &member);
        assert_eq!(header(&plain, "content-type"), Some(METRICS_CONTENT_TYPE));
        let text = String::from_utf8(plain.body().to_vec()).unwrap();
        assert!(text.contains("\netcd_server_has_leader 1\n"));

        let mut request = request(Method::GET, "/metrics");
        request
            .headers_mut()
            .insert(ACCEPT_ENCODING, HeaderValue::from_static("deflate, gzip;q=0.5"));
        let compressed = send(Scope::Metrics, &request, &member);
        assert_eq!(header(&compressed, "content-encoding"), Some("gzip"));
        let mut text = String::new();
        flate2::read::GzDecoder::new(compressed.body().as_ref()).read_to_string(&mut text).unwrap();
        assert!(text.contains("promhttp_metric_handler_requests_total{code=\"200\"} 1\n"));

        request.headers_mut().insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip;q=0"));
        assert_eq!(header(&send(Scope::Metrics, &request, &member), "content-encoding"), None);
    }
}
