//! Links: a client for each endpoint, with what the member there has said last. The set of links
//! follows the member list.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use retcd_api::etcdserverpb::{Member, ResponseHeader, StatusResponse};
use retcd_api::retcdpb::{MemberConditions, MemberOverview, OverviewRequest};
use retcd_client::{Client, Consistency, Error};
use retcd_health::is_same;
use retcd_health::metrics::Metrics;
use tokio_util::task::AbortOnDropHandle;

use super::etcd_load::Scraped;
use super::{etcd_status, overview};
use crate::connector::Connector;
use crate::diagnosis::Denial;
use crate::http;

/// Every second poll of an etcd member also scrapes its metrics.
pub(crate) const POLL_INTERVAL: Duration = retcd_load::INTERVAL.checked_div(2).expect("2 is not 0");
/// Rates need two scrapes, so the second follows soon.
const FIRST_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct Links {
    pub(crate) connector: Connector,
    /// For calls that a member answers at once.
    pub(super) timeout: Duration,
    /// Whether each link has a task that polls it.
    are_polled: bool,
    all: Mutex<Vec<(Arc<Link>, Option<Poller>)>>,
}

type Poller = AbortOnDropHandle<()>;

pub(crate) struct Link {
    pub(crate) endpoint: String,
    /// It has no time limit, and does not wait for its member to start. A malformed URL has none.
    pub(crate) client: Result<Client, Error>,
    pub(super) connector: Connector,
    timeout: Duration,
    pub(crate) seen: Mutex<Seen>,
    pub(super) scraped: Mutex<Scraped>,
}

/// The result of the last [overview](Link::overview).
#[derive(Debug, Clone, Default)]
pub(crate) struct Seen {
    /// The last status, also after a failure.
    pub(crate) status: Option<StatusResponse>,
    /// Why the last call has failed.
    pub(crate) error: Option<Error>,
    pub(crate) is_retcd: bool,
    /// Stands in for what the status of an etcd member lacks.
    from_metrics: Option<StatusResponse>,
}

impl Links {
    /// The links of the given endpoints. Polling needs a tokio runtime.
    pub(super) fn new(connector: &Connector, timeout: Duration, are_polled: bool) -> Arc<Self> {
        let links =
            Links { connector: connector.clone(), timeout, are_polled, all: Mutex::default() };
        links.all.lock().extend(connector.config.endpoints.iter().map(|it| links.open(it)));
        Arc::new(links)
    }

    /// The given endpoints, then the client URLs of the other members.
    pub(crate) fn all(&self) -> Vec<Arc<Link>> {
        self.all.lock().iter().map(|(link, _)| link.clone()).collect()
    }

    pub(super) fn add(&self, members: &[Member]) {
        let mut all = self.all.lock();
        for url in urls(members).filter(|url| self.connector.may_call(url)) {
            if !all.iter().any(|(link, _)| is_same(url, &link.endpoint)) {
                all.push(self.open(url));
            }
        }
    }

    /// Leaves the links of the given endpoints and of these members.
    pub(super) fn follow(&self, members: &[Member]) {
        self.all.lock().retain(|(link, _)| self.belongs(link, members));
        self.add(members);
    }

    pub(super) fn belongs(&self, link: &Link, members: &[Member]) -> bool {
        self.connector.config.endpoints.iter().chain(urls(members)).any(|url| *url == link.endpoint)
    }

    fn open(&self, endpoint: &String) -> (Arc<Link>, Option<Poller>) {
        let client = self.connector.client_of(std::slice::from_ref(endpoint));
        let link = Arc::new(Link {
            endpoint: endpoint.clone(),
            client: client.map(|it| it.with_reach_timeout(Duration::ZERO)),
            connector: self.connector.clone(),
            timeout: self.timeout,
            seen: Mutex::default(),
            scraped: Mutex::default(),
        });
        let poller =
            self.are_polled.then(|| Poller::new(tokio::spawn(link.clone().keep_polling())));
        (link, poller)
    }
}

fn urls(members: &[Member]) -> impl Iterator<Item = &String> {
    members.iter().flat_map(|member| &member.client_ur_ls)
}

impl Seen {
    /// The last status, unless a call has failed since.
    pub(crate) fn current(&self) -> Option<&StatusResponse> {
        self.status.as_ref().filter(|_| self.error.is_none())
    }

    pub(crate) fn member_id(&self) -> Option<u64> {
        Some(self.status.as_ref()?.header?.member_id)
    }
}

impl Link {
    /// The client for calls that a member answers at once.
    pub(crate) fn quick_client(&self) -> Result<Client, Error> {
        Ok(self.client.clone()?.with_timeout(self.timeout))
    }

    pub(super) fn is_at(&self, member: &Member) -> bool {
        member.client_ur_ls.iter().any(|url| is_same(url, &self.endpoint))
    }

    /// So no page waits for a member that hangs, and etcd members have a load history.
    async fn keep_polling(self: Arc<Self>) {
        let regular = [(true, POLL_INTERVAL), (false, POLL_INTERVAL)].into_iter().cycle();
        for (is_scraped, pause) in std::iter::once((true, FIRST_INTERVAL)).chain(regular) {
            if self.poll().await.is_err() {
                self.scraped.lock().record(Err("the member does not answer"));
            } else if is_scraped && !self.seen.lock().is_retcd {
                self.scrape().await;
            }
            tokio::time::sleep(pause).await;
        }
    }

    pub(crate) async fn poll(&self) -> Result<StatusResponse, Error> {
        Ok(overview::status(&self.overview(&overview::request(&["keys"])).await?))
    }

    /// Asks the member, and notes its state. Its status has a header.
    pub(super) async fn overview(
        &self,
        request: &OverviewRequest,
    ) -> Result<MemberOverview, Error> {
        let asked = async {
            let client = self.quick_client()?;
            Ok(match overview::reported(&client, request).await? {
                Some(overview) => (overview, true),
                None => {
                    (self.etcd_overview(Some(self.etcd_status(&client).await?), request), false)
                }
            })
        };
        let asked: Result<_, Error> = asked.await;
        let mut seen = self.seen.lock();
        // The member works, even if this user may not see its clients.
        let is_failure =
            |it: &Error| !request.clients || Denial::of(it) != Some(Denial::NoPermission);
        seen.error = asked.as_ref().err().cloned().filter(is_failure);
        let (overview, is_retcd) = asked?;
        (seen.status, seen.is_retcd) = (Some(overview::status(&overview)), is_retcd);
        seen.from_metrics.take_if(|_| is_retcd);
        Ok(overview)
    }

    /// The overview of an etcd member, with the load that has been scraped.
    pub(super) fn etcd_overview(
        &self,
        status: Option<StatusResponse>,
        request: &OverviewRequest,
    ) -> MemberOverview {
        let mut overview = MemberOverview {
            release: status.as_ref().map_or_default(overview::etcd_release),
            state: Some(MemberConditions { status, ..MemberConditions::default() }),
            ..MemberOverview::default()
        };
        self.scraped.lock().report(request, &mut overview);
        overview
    }

    /// The overview of a member that no longer answers: for etcd its load, without current values.
    pub(super) fn past_overview(&self, request: &OverviewRequest) -> MemberOverview {
        if self.seen.lock().from_metrics.is_none() {
            return MemberOverview::default();
        }
        let mut overview = self.etcd_overview(None, request);
        overview.load_error.clear();
        overview.curves.iter_mut().for_each(|curve| curve.latest = f64::NAN);
        overview.distributions.iter_mut().for_each(|curve| curve.latest = None);
        overview
    }

    async fn etcd_status(&self, client: &Client) -> Result<StatusResponse, Error> {
        let from_metrics = || self.seen.lock().from_metrics.clone();
        match client.status().await {
            Err(error) if Denial::of(&error) == Some(Denial::NoPermission) => {
                let header = client.members(Consistency::Serializable).await?.header;
                if from_metrics().is_none() {
                    self.scrape().await;
                }
                self.status_without_root(from_metrics(), header).await.ok_or(error)
            }
            Ok(status) if status.db_size_quota == 0 => {
                let db_size_quota = from_metrics().map_or(0, |it| it.db_size_quota);
                Ok(StatusResponse { db_size_quota, ..status })
            }
            status => status,
        }
    }

    /// See [`etcd_status`]. `header` is that of a member list.
    pub(super) async fn status_without_root(
        &self,
        from_metrics: Option<StatusResponse>,
        header: Option<ResponseHeader>,
    ) -> Option<StatusResponse> {
        let (status, header) = from_metrics.zip(header)?;
        let path = etcd_status::HEALTH_PATH;
        let health =
            http::response(&self.connector, &self.endpoint, path, self.timeout).await.ok()?;
        etcd_status::complete(status, header, &String::from_utf8_lossy(&health))
    }

    async fn scrape(&self) {
        let page = http::get(&self.connector, &self.endpoint, "/metrics", self.timeout).await;
        let metrics = page.map(|page| Metrics::parse(&page.body));
        self.scraped.lock().record(metrics.as_ref().map_err(String::as_str));
        if let Ok(metrics) = metrics {
            self.seen.lock().from_metrics = etcd_status::of_metrics(&metrics);
        }
    }
}
