//! The monitor: one [`MemberOverview`] for each member, which `top`, `status` and the console show.
//!
//! ```text
//!   top, status   sample:    a survey, then the overviews of the endpoints that have answered it
//!   console       ask:       the overviews of the endpoints that have answered their last poll
//!   both          complete:  one state for each listed member; a peer describes those not reached
//! ```
//!
//! A retcd member reports its own overview. That of an etcd member is made from its status and its
//! metrics.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use retcd_api::etcdserverpb::{Member, ResponseHeader, StatusResponse};
use retcd_api::retcdpb::{MemberOverview, OverviewRequest};
use retcd_client::Error;
use retcd_health::metrics::Metrics;

use super::endpoint::Reply;
use super::link::{Link, Links};
use super::{Survey, Surveyor, overview, time_limit};
use crate::connector::Connector;
use crate::diagnosis::{Denial, cause};

pub(crate) struct Monitor {
    pub(crate) links: Arc<Links>,
    /// Whether members are shown that are not among the given endpoints.
    pub(crate) shows_all: bool,
    surveyor: tokio::sync::Mutex<Surveyor>,
    /// The ID of the cluster, and its last known members.
    list: Mutex<(u64, Vec<Member>)>,
}

/// The state of one endpoint, or of a member without one.
pub(crate) struct State {
    pub(crate) link: Option<Arc<Link>>,
    /// The member that answers there, or should.
    pub(crate) id: Option<u64>,
    /// Whether [`Monitor::complete`] has chosen this state for a listed member.
    pub(crate) is_listed: bool,
    /// It has a header.
    pub(crate) status: Result<StatusResponse, Error>,
    pub(crate) overview: MemberOverview,
}

impl Monitor {
    /// A monitor that calls members only for a [sample](Self::sample).
    pub(crate) fn new(connector: &Connector, shows_all: bool, timeout: Duration) -> Self {
        let mut monitor = Monitor::of(Links::new(connector, timeout, false), shows_all);
        monitor.surveyor.get_mut().questions.metrics = true;
        monitor
    }

    /// A monitor that polls each endpoint until it is dropped. Needs a tokio runtime.
    pub(crate) fn polling(connector: &Connector) -> Self {
        Monitor::of(Links::new(connector, time_limit(connector), true), true)
    }

    fn of(links: Arc<Links>, shows_all: bool) -> Self {
        let surveyor = Surveyor::continuous(links.clone(), shows_all).into();
        Monitor { links, shows_all, surveyor, list: Mutex::default() }
    }

    pub(crate) fn list(&self) -> (u64, Vec<Member>) {
        self.list.lock().clone()
    }

    pub(crate) fn set_list(&self, cluster_id: u64, members: Vec<Member>) {
        if self.shows_all {
            self.links.follow(&members);
        }
        *self.list.lock() = (cluster_id, members);
    }

    pub(crate) async fn survey(&self) -> Survey {
        self.surveyor.lock().await.take().await
    }

    /// Takes a survey, and returns it with the states, in the order of the endpoints.
    pub(crate) async fn sample(&self, request: &OverviewRequest) -> (Survey, Vec<State>) {
        let survey = self.survey().await;
        let facts = &survey.facts;
        if let Some((id, list)) = facts.cluster_id.zip(facts.list.as_ref()) {
            self.set_list(id, list.members.clone());
        }
        let mut states =
            join_all(survey.replies.iter().map(|it| State::surveyed(it, request))).await;
        self.complete(&mut states, request, self.links.timeout).await;
        let listed = states.iter().filter(|it| it.is_listed);
        let header =
            listed.filter_map(State::header).max_by_key(|it| it.revision).unwrap_or_default();
        // The survey has the status of a member that only its peers reach, even if another hangs.
        for state in states.iter_mut().filter(|it| it.is_listed && it.status.is_err()) {
            if let Some(member) = state.id.and_then(|id| facts.member(id))
                && let Some(status) = member.status()
            {
                let header = Some(ResponseHeader { member_id: member.id(), ..header });
                state.status = Ok(StatusResponse { header, ..status.clone() });
            }
        }
        (survey, states)
    }

    /// Asks a polled link, unless its last call has failed.
    pub(crate) async fn ask(link: Arc<Link>, request: &OverviewRequest) -> State {
        let failure = link.seen.lock().error.clone();
        let answer = match failure {
            Some(error) => Err(error),
            None => link.overview(request).await,
        };
        let id = link.seen.lock().member_id();
        let status = answer.as_ref().map(overview::status).map_err(Clone::clone);
        let overview = answer.unwrap_or_else(|_| link.past_overview(request));
        State { link: Some(link), id, is_listed: false, status, overview }
    }

    /// Gives each listed member exactly one state. The states of other endpoints stay.
    pub(crate) async fn complete(
        &self,
        states: &mut Vec<State>,
        request: &OverviewRequest,
        relay_timeout: Duration,
    ) {
        let (cluster_id, members) = self.list();
        for state in states.iter_mut().filter(|it| it.id.is_none()) {
            state.id = members.iter().find(|it| state.is_at(it)).map(|it| it.id);
        }
        if !self.shows_all {
            return;
        }
        for member in members {
            let is_own = |it: &State| {
                it.id == Some(member.id) && it.header().is_none_or(|it| it.cluster_id == cluster_id)
            };
            let position = states.iter().position(is_own).unwrap_or(states.len());
            let own = states.extract_if(.., |it| is_own(it));
            let best = own.min_by_key(|it| (it.status.is_err(), !it.answers()));
            let mut state = best.unwrap_or_else(|| State::without_link(member.id));
            let error = state.absence(&member, states);
            let shown = state.overview.state.get_or_insert_default();
            (shown.member, shown.error, state.is_listed) = (Some(member), error, true);
            states.insert(position, state);
        }
        relay(states, request, relay_timeout).await;
    }
}

/// Gets the missing overviews from a retcd member. It would wait for a member that hangs, so it is
/// asked only if it has a stream to one of the missing members.
async fn relay(states: &mut [State], request: &OverviewRequest, timeout: Duration) {
    let is_missing = |state: &State| state.is_listed && state.overview.release.is_empty();
    let missing: Vec<u64> =
        states.iter().filter(|it| is_missing(it)).filter_map(|it| it.id).collect();
    let can_relay = |it: &&State| {
        // Release 0.2.4 has no report in its overview.
        let report = it.overview.state.as_ref().and_then(|state| state.report.as_ref());
        let reaches = |id| report.is_none_or(|report| report.connected_peers.contains(id));
        it.is_listed
            && it.status.is_ok()
            && it.overview.release.starts_with("retcd")
            && missing.iter().any(reaches)
    };
    let client =
        states.iter().filter(can_relay).find_map(|it| it.link.as_ref()?.client.clone().ok());
    let Some(inspection) = client.map(|it| it.with_timeout(timeout).inspection()) else { return };
    let relayed = inspection.overview(OverviewRequest { local: false, ..request.clone() }).await;
    for overview in relayed.unwrap_or_default().members {
        let id = overview.state.as_ref().and_then(|state| Some(state.member.as_ref()?.id));
        if let Some(state) = states.iter_mut().find(|it| it.id == id && is_missing(it))
            && !overview.release.is_empty()
        {
            state.overview = overview;
        }
    }
}

/// How many entries the member with this status has yet to apply.
pub(crate) fn behind(states: &[State], status: &StatusResponse) -> u64 {
    let cluster = |it: &StatusResponse| it.header.map(|header| header.cluster_id);
    let all = states.iter().filter_map(|state| state.status.as_ref().ok());
    // The leader counts, because a relayed status may be seconds younger than the others.
    let newest = all
        .filter(|it| cluster(it) == cluster(status))
        .max_by_key(|it| (it.raft_term, is_leader(it), it.raft_index));
    newest.map_or(0, |it| it.raft_index).saturating_sub(status.raft_applied_index)
}

pub(crate) fn is_leader(status: &StatusResponse) -> bool {
    status.leader != 0 && status.header.is_some_and(|header| header.member_id == status.leader)
}

impl State {
    async fn surveyed(reply: &Reply, request: &OverviewRequest) -> Self {
        let (link, metrics) = (&reply.link, reply.response.seen.metrics.as_ref().ok());
        let mut overview = MemberOverview::default();
        if let (None, Ok(client)) = (reply.response.silence(), link.quick_client())
            && let Ok(reported) = overview::reported(&client, request).await
        {
            overview = reported.unwrap_or_else(|| {
                link.scraped.lock().record(metrics.ok_or("the survey has failed"));
                link.etcd_overview(reply.status.clone().ok(), request)
            });
        }
        // The metrics need no login.
        if overview.release.is_empty() {
            overview.release = metrics.and_then(Metrics::release).unwrap_or_default();
        }
        let (id, status) = (reply.response.member_id, reply.status.clone());
        State { link: Some(link.clone()), id, is_listed: false, status, overview }
    }

    fn without_link(id: u64) -> Self {
        let (status, overview) = (Err(Error::NoEndpoints), MemberOverview::default());
        State { link: None, id: Some(id), is_listed: false, status, overview }
    }

    /// Why the state of this member has no status; empty if it has one.
    fn absence(&self, member: &Member, others: &[State]) -> String {
        match (&self.status, &self.link, others.iter().find(|it| it.is_at(member))) {
            (Ok(_), ..) => String::new(),
            (Err(error), Some(link), _) => cause::at(&link.endpoint, error),
            (_, None, Some(other)) => format!("another member answers at {}", other.endpoint()),
            _ if member.name.is_empty() => "it has not started yet".to_owned(),
            _ => "it has no client URL that etcdctl can use".to_owned(),
        }
    }

    fn is_at(&self, member: &Member) -> bool {
        self.link.as_ref().is_some_and(|link| link.is_at(member))
    }

    /// Empty without a link.
    pub(crate) fn endpoint(&self) -> &str {
        self.link.as_ref().map_or("", |link| &link.endpoint)
    }

    pub(crate) fn header(&self) -> Option<ResponseHeader> {
        self.status.as_ref().ok()?.header
    }

    /// Why a member that is up does not tell its status.
    pub(crate) fn denial(&self) -> Option<Denial> {
        Denial::of(self.status.as_ref().err()?)
    }

    pub(crate) fn answers(&self) -> bool {
        self.status.is_ok() || self.denial().is_some()
    }
}
