//! The readers of an HTTP request's query, accepted encodings and trace context.

use std::sync::{Arc, LazyLock};

use http::Request;
use retcd_api::etcdserverpb::AlarmType;
use retcd_config::{DistributedTracing, FeatureGates};
use retcd_ports::admin::{self, HealthSource, RaftVars};
use retcd_ports::listeners::Scope;
use retcd_telemetry::metrics::Metrics;
use retcd_telemetry::traces::Tracer;

static METRICS: LazyLock<Arc<Metrics>> =
    LazyLock::new(|| Arc::new(Metrics::new(false, &FeatureGates::default())));

pub(crate) async fn answer(request: &Request<()>) {
    // Without an exporter, nothing is sent.
    let tracing = DistributedTracing {
        address: String::new(),
        service_name: String::new(),
        instance_id: None,
        samples_per_million: 1,
    };
    Arc::new(Tracer::new(tracing, METRICS.clone())).begin("/a/b", request.headers());
    admin::handle(Scope::Metrics, request, &Healthy).await;
}

struct Healthy;

impl HealthSource for Healthy {
    fn has_leader(&self) -> bool {
        true
    }

    fn alarms(&self) -> Vec<AlarmType> {
        Vec::new()
    }

    fn is_learner(&self) -> bool {
        false
    }

    async fn serializable_read(&self) -> Result<(), String> {
        Ok(())
    }

    async fn linearizable_read(&self) -> Result<(), String> {
        Ok(())
    }

    fn cluster_version(&self) -> Option<String> {
        None
    }

    fn storage_version(&self) -> Option<String> {
        None
    }

    fn raft_vars(&self) -> RaftVars {
        unreachable!("a metrics port does not serve /debug/vars")
    }

    fn is_pprof_enabled(&self) -> bool {
        false
    }

    fn metrics(&self) -> &Metrics {
        &METRICS
    }

    fn render_metrics(&self) -> String {
        String::new()
    }
}
