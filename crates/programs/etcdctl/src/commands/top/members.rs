//! The members in the last frame: the monitor's states, and the figures of their metrics.

use std::collections::BTreeMap;
use std::time::Instant;

use retcd_api::etcdserverpb::StatusResponse;
use retcd_api::retcdpb::Curve;
use retcd_client::{Client, Error};
use retcd_health::facts::{Facts, Observed};
use retcd_health::name;

use super::rates::{Counters, Rates, counters, rates};
use crate::diagnosis::{Denial, cause};
use crate::survey::monitor::{Monitor, State, is_leader};
use crate::survey::overview;

const SUMMARY: [&str; 7] = [
    "keys",
    "writes",
    "reads",
    "write_p50_seconds",
    "write_p99_seconds",
    "read_p50_seconds",
    "read_p99_seconds",
];

pub(super) struct Members {
    pub(super) monitor: Monitor,
    pub(super) facts: Facts,
    /// The given endpoints that answered the last poll.
    answering: Vec<String>,
    /// The endpoints of the client for prefixes and limits.
    in_use: Vec<String>,
    /// Names by id.
    pub(super) names: BTreeMap<u64, String>,
    /// In the order of the endpoints.
    pub(super) states: Vec<State>,
    /// By endpoint. Rates need the counters of the poll before.
    pub(super) figures: BTreeMap<String, Observed<(Counters, Option<Rates>)>>,
    /// The cluster's [`SUMMARY`], as the console shows it.
    pub(super) summary: Vec<Curve>,
}

impl Members {
    pub(super) fn new(monitor: Monitor) -> Self {
        Members {
            in_use: monitor.links.connector.config.endpoints.clone(),
            monitor,
            facts: Facts::default(),
            answering: Vec::new(),
            names: BTreeMap::new(),
            states: Vec::new(),
            figures: BTreeMap::new(),
            summary: Vec::new(),
        }
    }

    pub(super) async fn poll(&mut self) {
        let (began, request) = (Instant::now(), overview::request(&SUMMARY));
        let (survey, states) = self.monitor.sample(&request).await;
        let listed = survey.facts.list.iter().flat_map(|list| &list.members);
        self.names.extend(listed.map(|member| (member.id, name(member))));
        let given = survey.replies.iter().take(survey.facts.request.endpoints.len());
        let answering =
            given.filter(|it| it.status.as_ref().err().is_none_or(|it| Denial::of(it).is_some()));
        self.answering = answering.map(|it| it.endpoint().to_owned()).collect();
        let before = std::mem::take(&mut self.figures);
        for seen in survey.replies.into_iter().map(|it| it.response.seen) {
            let then = before.get(&seen.endpoint).and_then(|it| it.as_ref().ok());
            let now = seen.metrics.map(|metrics| counters(&metrics, began));
            let figures = now.map(|now| (now, then.and_then(|(then, _)| rates(then, &now))));
            self.figures.insert(seen.endpoint, figures);
        }
        let by_member: BTreeMap<_, _> =
            states.iter().map(|it| (it.id, it.overview.clone())).collect();
        self.summary = retcd_load::combine(&request, by_member.into_values().collect()).curves;
        (self.facts, self.states) = (survey.facts, states);
    }

    /// A client of the answering endpoints, if one of those in use has stopped answering. A call to a member that hangs would not end.
    pub(super) fn replacement_client(&mut self) -> Option<Client> {
        if self.answering.is_empty() || self.in_use.iter().all(|it| self.answering.contains(it)) {
            return None;
        }
        self.in_use.clone_from(&self.answering);
        self.monitor.links.connector.client_of(&self.in_use).ok()
    }

    /// The name of a member, or else its endpoint.
    pub(super) fn name<'a>(&'a self, state: &'a State) -> &'a str {
        state.id.and_then(|id| self.names.get(&id)).map_or_else(|| state.endpoint(), String::as_str)
    }

    /// Why endpoints do not answer, unless the notes say it.
    pub(super) fn errors(&self, has_notes: bool) -> impl Iterator<Item = String> {
        let unexplained = self.states.iter().filter(move |state| state.id.is_none() || !has_notes);
        unexplained.filter_map(|state| {
            let error = state.status.as_ref().err().filter(|_| !state.answers())?;
            if matches!(error, Error::NoEndpoints) {
                return Some(format!("no client URL to ask {}", self.name(state)));
            }
            Some(
                cause::of(error)
                    .unwrap_or_else(|| format!("{}: {}", state.endpoint(), error.message())),
            )
        })
    }

    /// The error of an endpoint if none can be connected to, and waiting cannot help.
    pub(super) fn permanent_error(&self) -> Option<&Error> {
        let is_permanent =
            |error: &&Error| error.connect_failure().is_some_and(|it| it.kind.is_permanent());
        let errors =
            self.states.iter().map(|state| state.status.as_ref().err().filter(is_permanent));
        errors.collect::<Option<Vec<_>>>()?.pop()
    }

    /// The status of the leader, or of any member when the leader is not among the endpoints.
    pub(super) fn reference(&self) -> Option<&StatusResponse> {
        let all = || self.states.iter().filter_map(|state| state.status.as_ref().ok());
        all().find(|status| is_leader(status)).or_else(|| all().next())
    }
}
