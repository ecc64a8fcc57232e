//! The cluster behind the console: which member is best for a call, and the monitor's results in
//! the form of the pages' calls.

use std::sync::Arc;
use std::time::Instant;

use futures_util::future::join_all;
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb::StatusResponse;
use retcd_api::retcdpb::{HealthResponse, OverviewRequest, OverviewResponse};
use retcd_client::Error;

use crate::connector::Connector;
use crate::diagnosis::{Denial, cause};
use crate::survey::link::{Link, POLL_INTERVAL, Seen};
use crate::survey::monitor::{Monitor, State};
use crate::survey::{known_list, overview};

pub(crate) struct Cluster {
    /// It stays with the cluster that answers first. Endpoints of another cluster are not used.
    monitor: Monitor,
    /// The start and the report of the last survey.
    health: tokio::sync::Mutex<(Instant, HealthResponse)>,
}

impl Cluster {
    /// Must run in a tokio runtime.
    pub(crate) fn new(connector: &Connector) -> Self {
        let health = (Instant::now(), HealthResponse::default()).into();
        Cluster { monitor: Monitor::polling(connector), health }
    }

    /// Returns as soon as one endpoint answers.
    ///
    /// # Errors
    /// None answers. A refusal is preferred to a failed connection, since it says more.
    pub(crate) async fn connect(connector: &Connector) -> Result<Arc<Self>, Error> {
        let cluster = Arc::new(Cluster::new(connector));
        let mut polls = tokio::task::JoinSet::new();
        for link in cluster.monitor.links.all() {
            polls.spawn(async move { link.poll().await });
        }
        let mut errors = Vec::new();
        while let Some(Ok(polled)) = polls.join_next().await {
            match polled {
                Ok(status) => {
                    cluster
                        .monitor
                        .set_list(status.header.unwrap_or_default().cluster_id, Vec::new());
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

    async fn read_members(&self) {
        let (id, _) = self.monitor.list();
        if let Some(Ok(client)) = self.best().map(|link| link.quick_client())
            && let Some(list) = known_list(&client).await
            && list.header.is_some_and(|header| header.cluster_id == id)
        {
            self.monitor.set_list(id, list.members);
        }
    }

    /// The best link that answers.
    pub(super) fn best(&self) -> Option<Arc<Link>> {
        Some(self.ranked(false).into_iter().find(|(_, seen)| seen.current().is_some())?.0)
    }

    /// The links to this cluster, the best one for a call first. The order changes only with the members' state, so that a read
    /// follows a write to the same member. With `needs_retcd`, a retcd learner is better than an etcd voter.
    pub(super) fn ranked(&self, needs_retcd: bool) -> Vec<(Arc<Link>, Seen)> {
        let (id, members) = self.monitor.list();
        let all = self.monitor.links.all();
        let mut links: Vec<_> = all.iter().map(|it| (it.clone(), it.seen.lock().clone())).collect();
        links.retain(|(_, seen)| {
            seen.status.as_ref().is_none_or(|it| it.header.unwrap_or_default().cluster_id == id)
        });
        links.sort_by_key(|(_, seen)| {
            let rank = seen.current().map(|status| {
                let member = members.iter().find(|member| Some(member.id) == seen.member_id());
                // An arbiter has no client URLs.
                let has_keys = member.is_some_and(|member| !member.client_ur_ls.is_empty());
                let is_fit = !needs_retcd || seen.is_retcd;
                (has_keys, status.leader != 0, is_fit, !status.is_learner, seen.is_retcd)
            });
            std::cmp::Reverse(rank)
        });
        links
    }

    /// The settings of the global flags, with every known endpoint.
    pub(super) fn connector(&self) -> Connector {
        let mut connector = self.monitor.links.connector.clone();
        connector.config.endpoints =
            self.monitor.links.all().iter().map(|it| it.endpoint.clone()).collect();
        connector
    }

    pub(super) fn command_timeout(&self) -> std::time::Duration {
        self.monitor.links.connector.command_timeout
    }

    /// Requests that wait for a running survey share the next one.
    pub(super) async fn health(&self) -> HealthResponse {
        let requested = Instant::now();
        let (started, last) = &mut *self.health.lock().await;
        if *started <= requested {
            let now = Instant::now();
            let facts = self.monitor.survey().await.facts;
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
        let (id, _) = self.monitor.list();
        let (mut refusal, mut causes) = (None, Vec::new());
        for link in self.monitor.links.all() {
            let seen = link.seen.lock();
            if seen.current().and_then(|it| it.header).is_some_and(|it| it.cluster_id != id) {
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

    pub(super) async fn overview(
        &self,
        mut request: OverviewRequest,
    ) -> Result<OverviewResponse, Error> {
        let forwarded = overview::for_one_member(request.clone());
        request.time_ms = forwarded.time_ms;
        let asked = self.ranked(false).into_iter().map(|(link, _)| Monitor::ask(link, &forwarded));
        let ((), mut states) = tokio::join!(self.read_members(), join_all(asked));
        let mut errors = states.iter().filter_map(|it| it.status.as_ref().err());
        let is_denied =
            |it: &&Error| request.clients && Denial::of(it) == Some(Denial::NoPermission);
        if let Some(error) = errors.find(is_denied) {
            return Err(error.clone());
        }
        let (id, _) = self.monitor.list();
        let header = states.iter().filter_map(State::header).find(|it| it.cluster_id == id);
        let header = Some(header.ok_or_else(|| self.silence())?);
        self.monitor.complete(&mut states, &forwarded, self.command_timeout()).await;
        states.retain(|state| state.is_listed);
        states.sort_by_key(|state| state.id);
        let members = states.into_iter().map(|state| state.overview).collect();
        Ok(OverviewResponse { header, ..retcd_load::combine(&request, members) })
    }
}

/// Pages try again after this error.
pub(super) fn no_answer(cause: &str) -> RpcError {
    RpcError::other(Code::Unavailable, format!("No member answers: {cause}"))
}
