//! One endpoint: its client, and what the member there has said last.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use retcd_api::etcdserverpb::StatusResponse;
use retcd_api::retcdpb::{MemberConditions, MemberOverview, OverviewRequest};
use retcd_client::{Client, Consistency, Error};

use crate::connector::Connector;
use crate::diagnosis::Denial;
use crate::http;
use crate::survey::etcd_load::Scraped;
use crate::survey::overview;
use crate::survey::time_limit;
use retcd_health::metrics::{Metrics, Sample};

/// Every second poll of an etcd member also scrapes its metrics.
pub(crate) const POLL_INTERVAL: Duration = retcd_load::INTERVAL.checked_div(2).expect("2 is not 0");
/// Rates need two scrapes, so the second follows soon.
const FIRST_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct Link {
    pub(crate) endpoint: String,
    /// It has no time limit, and does not wait for its member to start.
    pub(crate) client: Client,
    connector: Connector,
    pub(crate) seen: Mutex<Seen>,
    scraped: Mutex<Scraped>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Seen {
    /// The last status, also after a failure.
    pub(crate) status: Option<StatusResponse>,
    /// Why the last call has failed.
    pub(crate) error: Option<Error>,
    pub(crate) release: String,
    /// Whether the member reports its own overview.
    pub(crate) reports: bool,
    /// Stands in for what the status of an etcd member lacks.
    from_metrics: Option<StatusResponse>,
}

impl Seen {
    /// The last status, unless a call has failed since.
    pub(crate) fn current(&self) -> Option<&StatusResponse> {
        self.status.as_ref().filter(|_| self.error.is_none())
    }

    pub(crate) fn member_id(&self) -> Option<u64> {
        Some(self.status.as_ref()?.header?.member_id)
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.current().is_some_and(|status| Some(status.leader) == self.member_id())
    }

    pub(crate) fn is_retcd(&self) -> bool {
        self.release.starts_with("retcd")
    }
}

impl Link {
    pub(crate) fn new(connector: &Connector, endpoint: &String) -> Result<Self, Error> {
        Ok(Link {
            endpoint: endpoint.clone(),
            client: connector
                .client_of(std::slice::from_ref(endpoint))?
                .with_reach_timeout(Duration::ZERO),
            connector: connector.clone(),
            seen: Mutex::default(),
            scraped: Mutex::default(),
        })
    }

    /// The client for calls that a member answers at once.
    pub(crate) fn quick_client(&self) -> Client {
        self.client.with_timeout(time_limit(&self.connector))
    }

    /// Polls until it is dropped, so that no page waits for a member that hangs, and so that etcd members have a history.
    pub(crate) async fn follow(self: Arc<Self>) {
        let regular = [(true, POLL_INTERVAL), (false, POLL_INTERVAL)].into_iter().cycle();
        for (is_scraped, pause) in std::iter::once((true, FIRST_INTERVAL)).chain(regular) {
            if self.poll().await.is_err() {
                self.scraped.lock().record(Err("the member does not answer"));
            } else if is_scraped && !self.seen.lock().reports {
                self.scrape().await;
            }
            tokio::time::sleep(pause).await;
        }
    }

    pub(crate) async fn poll(&self) -> Result<StatusResponse, Error> {
        let overview = self.overview(&overview::request(&["keys"])).await?;
        Ok(overview.state.and_then(|state| state.status).unwrap_or_default())
    }

    /// Asks the member, and notes its state. Its status has a header.
    pub(crate) async fn overview(
        &self,
        request: &OverviewRequest,
    ) -> Result<MemberOverview, Error> {
        let client = self.quick_client();
        let asked = match overview::reported(&client, request).await {
            Ok(Some(overview)) => Ok((overview, true)),
            Ok(None) => self.assemble(&client, request).await.map(|overview| (overview, false)),
            // The member works, but this user may not see its clients.
            Err(error) if request.clients && Denial::of(&error) == Some(Denial::NoPermission) => {
                return Err(error);
            }
            Err(error) => Err(error),
        };
        let mut seen = self.seen.lock();
        seen.error = asked.as_ref().err().cloned();
        let (overview, reports) = asked?;
        seen.status = overview.state.as_ref().and_then(|state| state.status.clone());
        if reports {
            seen.from_metrics = None;
        }
        (seen.release, seen.reports) = (overview.release.clone(), reports);
        Ok(overview)
    }

    async fn assemble(
        &self,
        client: &Client,
        request: &OverviewRequest,
    ) -> Result<MemberOverview, Error> {
        let mut status = match client.status().await {
            // etcd 3.6 gives its status only to root.
            Err(error) if Denial::of(&error) == Some(Denial::NoPermission) => {
                let header = client.members(Consistency::Serializable).await?.header;
                if self.seen.lock().from_metrics.is_none() {
                    self.scrape().await;
                }
                StatusResponse { header, ..self.seen.lock().from_metrics.clone().ok_or(error)? }
            }
            status => status?,
        };
        if status.db_size_quota == 0 {
            status.db_size_quota =
                self.seen.lock().from_metrics.as_ref().map_or(0, |it| it.db_size_quota);
        }
        let mut overview =
            MemberOverview { release: format!("etcd {}", status.version), ..Default::default() };
        overview.state =
            Some(MemberConditions { status: Some(status), ..MemberConditions::default() });
        self.scraped.lock().report(request, &mut overview);
        Ok(overview)
    }

    /// The load of an etcd member that no longer answers. It has no current values.
    pub(crate) fn report_past(&self, request: &OverviewRequest, overview: &mut MemberOverview) {
        if self.seen.lock().from_metrics.is_some() {
            self.scraped.lock().report(request, overview);
            overview.load_error.clear();
            overview.curves.iter_mut().for_each(|curve| curve.latest = f64::NAN);
            overview.distributions.iter_mut().for_each(|curve| curve.latest = None);
        }
    }

    async fn scrape(&self) {
        let page =
            http::get(&self.connector, &self.endpoint, "/metrics", time_limit(&self.connector))
                .await;
        let metrics = page.map(|page| Metrics::parse(&page.body));
        self.scraped.lock().record(metrics.as_ref().map_err(String::as_str));
        if let Ok(metrics) = metrics {
            self.seen.lock().from_metrics = status_of(&metrics);
        }
    }
}

/// What the metrics say of a status. A follower's do not name the leader, which is then `u64::MAX`.
fn status_of(metrics: &Metrics) -> Option<StatusResponse> {
    let number = |name| metrics.integer(name).unwrap_or(0);
    let id = parse_id(metrics.active("etcd_server_id", "server_id").next()?)?;
    let alarms = metrics.named("etcd_debugging_server_alarms").filter(|alarm| alarm.value > 0.0);
    let alarm_text = |alarm: &Sample| {
        Some(format!(
            "memberID:{} alarm:{}",
            parse_id(alarm.label("server_id")?)?,
            alarm.label("alarm_type")?
        ))
    };
    Some(StatusResponse {
        version: metrics.active("etcd_server_version", "server_version").next()?.to_owned(),
        leader: match (number("etcd_server_is_leader"), number("etcd_server_has_leader")) {
            (1, _) => id,
            (_, 1) => u64::MAX,
            _ => 0,
        },
        is_learner: number("etcd_server_is_learner") == 1,
        raft_index: number("etcd_server_proposals_committed_total").unsigned_abs(),
        raft_applied_index: number("etcd_server_proposals_applied_total").unsigned_abs(),
        db_size: number("etcd_mvcc_db_total_size_in_bytes"),
        db_size_in_use: number("etcd_mvcc_db_total_size_in_use_in_bytes"),
        db_size_quota: number("etcd_server_quota_backend_bytes"),
        errors: alarms.filter_map(alarm_text).collect(),
        ..StatusResponse::default()
    })
}

fn parse_id(hex: &str) -> Option<u64> {
    u64::from_str_radix(hex, 16).ok()
}
