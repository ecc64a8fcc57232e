//! The members of the cluster, with a link to each, and the overview of all of them.

use std::sync::Arc;
use std::time::Instant;

use futures_util::future::join_all;
use parking_lot::Mutex;
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb::{Member, MemberListResponse, ResponseHeader, StatusResponse};
use retcd_api::retcdpb::{
    HealthResponse, MemberConditions, MemberOverview, OverviewRequest, OverviewResponse,
};
use retcd_client::Error;
use retcd_health::is_same;
use tokio_util::task::AbortOnDropHandle;

use crate::connector::Connector;
use crate::diagnosis::{Denial, cause};
use crate::survey::link::{Link, POLL_INTERVAL, Seen};
use crate::survey::overview;
use crate::survey::{Surveyor, known_list, time_limit};

pub(crate) struct Cluster {
    connector: Connector,
    state: Mutex<State>,
    /// With the start and the report of the last survey.
    surveyor: tokio::sync::Mutex<(Surveyor, Instant, HealthResponse)>,
}

#[derive(Default)]
struct State {
    /// The given endpoints, then the client URLs of other members, each with the task that polls it.
    links: Vec<(Arc<Link>, AbortOnDropHandle<()>)>,
    /// Endpoints that answer for another cluster are not used.
    id: u64,
    members: Vec<Member>,
}

impl Cluster {
    /// A cluster without links.
    pub(crate) fn new(connector: &Connector) -> Self {
        let surveyor = Surveyor::continuous(connector, time_limit(connector));
        let surveyor = (surveyor, Instant::now(), HealthResponse::default()).into();
        Cluster { connector: connector.clone(), state: Mutex::default(), surveyor }
    }

    /// Returns as soon as one endpoint answers. Must run in a tokio runtime.
    ///
    /// # Errors
    /// None answers. A refusal is preferred to a failed connection, since it says more.
    pub(crate) async fn connect(connector: &Connector) -> Result<Arc<Self>, Error> {
        let cluster = Arc::new(Cluster::new(connector));
        let mut polls = tokio::task::JoinSet::new();
        for endpoint in &connector.config.endpoints {
            let link = cluster.add_link(&mut cluster.state.lock(), endpoint)?;
            polls.spawn(async move { link.poll().await });
        }
        let mut errors = Vec::new();
        while let Some(Ok(polled)) = polls.join_next().await {
            match polled {
                Ok(status) => {
                    cluster.state.lock().id = status.header.unwrap_or_default().cluster_id;
                    cluster.read_members().await;
                    return Ok(cluster);
                }
                Err(error) => errors.push(error),
            }
        }
        Err(errors
            .into_iter()
            .max_by_key(|error| error.rpc().is_some())
            .unwrap_or(Error::NoEndpoints))
    }

    /// Follows changes of the membership until it is dropped. Returns the error if the password is no longer accepted, since
    /// every further attempt would cost the members a password check.
    pub(crate) async fn follow(&self) -> Error {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.read_members().await;
            let mut errors = self.ranked(false).into_iter().filter_map(|(_, seen)| seen.error);
            if let Some(error) = errors.find(|it| Denial::of(it) == Some(Denial::BadPassword)) {
                return error;
            }
        }
    }

    fn add_link(&self, state: &mut State, endpoint: &String) -> Result<Arc<Link>, Error> {
        let link = Arc::new(Link::new(&self.connector, endpoint)?);
        state
            .links
            .push((link.clone(), AbortOnDropHandle::new(tokio::spawn(link.clone().follow()))));
        Ok(link)
    }

    async fn read_members(&self) {
        let Some((link, _)) =
            self.ranked(false).into_iter().find(|(_, seen)| seen.current().is_some())
        else {
            return;
        };
        if let Some(list) = known_list(&link.quick_client()).await {
            self.set_members(list);
        }
    }

    fn set_members(&self, list: MemberListResponse) {
        let mut state = self.state.lock();
        if list.header.is_none_or(|header| header.cluster_id != state.id) {
            return;
        }
        let urls = || list.members.iter().flat_map(|member| &member.client_ur_ls);
        let given = &self.connector.config.endpoints;
        state.links.retain(|(link, _)| given.iter().chain(urls()).any(|url| *url == link.endpoint));
        for url in urls().filter(|url| self.connector.may_call(url)) {
            if !state.links.iter().any(|(link, _)| is_same(url, &link.endpoint)) {
                // A member with a malformed URL is shown as its peers see it.
                let _ = self.add_link(&mut state, url);
            }
        }
        state.members = list.members;
    }

    /// The links to this cluster, the best one for a call first. The order changes only with the members' state, so that a read
    /// follows a write to the same member. With `needs_retcd`, a retcd learner is better than an etcd voter.
    pub(super) fn ranked(&self, needs_retcd: bool) -> Vec<(Arc<Link>, Seen)> {
        let state = self.state.lock();
        let mut links: Vec<_> =
            state.links.iter().map(|(link, _)| (link.clone(), link.seen.lock().clone())).collect();
        links.retain(|(_, seen)| {
            seen.status
                .as_ref()
                .is_none_or(|it| it.header.unwrap_or_default().cluster_id == state.id)
        });
        links.sort_by_key(|(_, seen)| {
            let rank = seen.current().map(|status| {
                let member =
                    state.members.iter().find(|member| Some(member.id) == seen.member_id());
                // An arbiter has no client URLs.
                let has_keys = member.is_some_and(|member| !member.client_ur_ls.is_empty());
                let is_fit = !needs_retcd || seen.is_retcd();
                (has_keys, status.leader != 0, is_fit, !status.is_learner, seen.is_retcd())
            });
            std::cmp::Reverse(rank)
        });
        links
    }

    /// The settings of the global flags, with every known endpoint.
    pub(super) fn connector(&self) -> Connector {
        let mut connector = self.connector.clone();
        connector.config.endpoints =
            self.state.lock().links.iter().map(|(link, _)| link.endpoint.clone()).collect();
        connector
    }

    pub(super) fn command_timeout(&self) -> std::time::Duration {
        self.connector.command_timeout
    }

    /// Requests that wait for a running survey share the next one.
    pub(super) async fn health(&self) -> HealthResponse {
        let requested = Instant::now();
        let (surveyor, started, last) = &mut *self.surveyor.lock().await;
        if *started <= requested {
            let now = Instant::now();
            // The given endpoints may have failed while no page was open.
            surveyor.add_members(&self.state.lock().members);
            let facts = surveyor.take().await.facts;
            last.report_json = retcd_health::examine(&facts).to_json(&facts).to_string();
            *started = now;
        }
        last.clone()
    }

    /// The status of the best member that answers.
    pub(super) async fn status(&self) -> Result<StatusResponse, Error> {
        for (link, _) in self.ranked(false).into_iter().filter(|(_, seen)| seen.error.is_none()) {
            if let Ok(status) = link.poll().await {
                return Ok(status);
            }
        }
        Err(self.silence())
    }

    /// Why no member answers.
    pub(super) fn silence(&self) -> Error {
        let state = self.state.lock();
        let (mut refusal, mut causes) = (None, Vec::new());
        for (link, _) in &state.links {
            let seen = link.seen.lock();
            if seen.current().and_then(|it| it.header).is_some_and(|it| it.cluster_id != state.id) {
                let text = format!(
                    "{} belongs to another cluster, and no member of this one answers. If the cluster was rebuilt, start etcdctl console again.",
                    link.endpoint
                );
                return Error::Rpc(RpcError::other(Code::FailedPrecondition, text));
            }
            refusal = refusal.or_else(|| seen.error.clone().filter(|it| it.rpc().is_some()));
            causes.extend(seen.error.as_ref().map(|error| cause::at(&link.endpoint, error)));
        }
        refusal.unwrap_or_else(|| Error::Rpc(no_answer(&causes.join("; "))))
    }

    /// Asks every member directly. One that is not reached from here, such as an arbiter, is described by a peer.
    pub(super) async fn overview(
        &self,
        mut request: OverviewRequest,
    ) -> Result<OverviewResponse, Error> {
        let forwarded = overview::for_one_member(request.clone());
        request.time_ms = forwarded.time_ms;
        let links = self.ranked(false);
        let answering = links.iter().filter(|(_, seen)| seen.error.is_none());
        let ((), answers) = tokio::join!(
            self.read_members(),
            join_all(answering.map(|(link, _)| link.overview(&forwarded)))
        );
        let mut direct = Vec::new();
        let (cluster_id, listed) = {
            let state = self.state.lock();
            (state.id, state.members.clone())
        };
        for answer in answers {
            match answer {
                Ok(overview) => direct.extend(
                    header_of(&overview)
                        .filter(|it| it.cluster_id == cluster_id)
                        .map(|it| (it, overview)),
                ),
                Err(error) if request.clients && Denial::of(&error).is_some() => return Err(error),
                Err(_) => {}
            }
        }
        let Some(header) = direct.first().map(|(header, _)| *header) else {
            return Err(self.silence());
        };
        let of = |id: u64| {
            direct
                .iter()
                .find(|(header, _)| header.member_id == id)
                .map(|(_, overview)| overview.clone())
        };
        let is_complete = listed.iter().all(|member| of(member.id).is_some());
        let relayed = if is_complete { Vec::new() } else { self.relay(&forwarded).await };
        let members = listed.into_iter().map(|member| {
            let by_peer = || {
                relayed
                    .iter()
                    .find(|it| overview::member_id(it) == Some(member.id) && !it.release.is_empty())
                    .cloned()
            };
            let mut overview =
                of(member.id).or_else(by_peer).unwrap_or_else(|| self.absent(&member, &forwarded));
            overview.state.get_or_insert_default().member = Some(member);
            overview
        });
        let mut response = retcd_load::combine(&request, members.collect());
        response.header = Some(header);
        Ok(response)
    }

    /// All members as a retcd member sees them.
    async fn relay(&self, request: &OverviewRequest) -> Vec<MemberOverview> {
        let reporting =
            self.ranked(true).into_iter().find(|(_, seen)| seen.reports && seen.error.is_none());
        let Some((link, _)) = reporting else { return Vec::new() };
        let mut request = request.clone();
        request.local = false;
        let inspection = link.client.with_timeout(self.connector.command_timeout).inspection();
        inspection.overview(request).await.unwrap_or_default().members
    }

    /// A member that has not answered.
    fn absent(&self, member: &Member, request: &OverviewRequest) -> MemberOverview {
        let links = self.ranked(false);
        let own = links.iter().find(|(link, seen)| {
            seen.member_id() == Some(member.id)
                || member.client_ur_ls.iter().any(|url| is_same(url, &link.endpoint))
        });
        let error = match own {
            Some((link, Seen { error: Some(error), .. })) => cause::at(&link.endpoint, error),
            Some((link, _)) => format!("another member answers at {}", link.endpoint),
            None if member.name.is_empty() => "it has not started yet".to_owned(),
            None => "it has no client URL that etcdctl can use".to_owned(),
        };
        let mut overview = MemberOverview {
            state: Some(MemberConditions { error, ..MemberConditions::default() }),
            ..Default::default()
        };
        if let Some((link, _)) = own {
            link.report_past(request, &mut overview);
        }
        overview
    }
}

/// Pages try again after this error.
pub(super) fn no_answer(cause: &str) -> RpcError {
    RpcError::other(Code::Unavailable, format!("No member answers: {cause}"))
}

fn header_of(overview: &MemberOverview) -> Option<ResponseHeader> {
    overview.state.as_ref()?.status.as_ref()?.header
}
