//! The status of members, and the rates of their counters.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use retcd_api::etcdserverpb::{Member, MemberListResponse, ResponseHeader, StatusResponse};
use retcd_api::retcdpb::{Curve, MemberOverview};
use retcd_client::{Client, Error};
use tokio::task::JoinSet;

use crate::connector::Connector;
use crate::diagnosis::{Denial, Outcome, Probe, Survey, cause, is_same, known_list, name};
use crate::http;
use crate::metrics::Metrics;
use crate::overview::{self, Scraped};
use retcd_command_line::Failure;

/// A member that does not answer within this time is shown as down, so that it does not delay the frame.
const TIMEOUT_MAX: Duration = Duration::from_secs(2);

const SUMMARY: [&str; 7] = [
    "keys",
    "writes",
    "reads",
    "write_p50_seconds",
    "write_p99_seconds",
    "read_p50_seconds",
    "read_p99_seconds",
];

/// The endpoints and their last state.
pub(super) struct Members {
    connector: Connector,
    /// Whether members are shown that are not among the given endpoints.
    pub(super) shows_all: bool,
    /// The given endpoints, then those of the other members.
    endpoints: Vec<(String, Client)>,
    timeout: Duration,
    /// The given endpoints that answered the last poll.
    answering: Vec<String>,
    /// The endpoints of the client for prefixes and limits.
    in_use: Vec<String>,
    /// The last one that a member has told.
    list: Option<MemberListResponse>,
    /// Names by id.
    pub(super) names: BTreeMap<u64, String>,
    /// In the order of the endpoints.
    pub(super) states: Vec<State>,
    /// Who is missing, and what that means.
    pub(super) notes: Vec<String>,
    /// What only the leader knows: who lags, and whom the cluster depends on.
    pub(super) leader_notes: Vec<String>,
    /// The histories of members that report no overview, by endpoint.
    scraped: BTreeMap<String, Scraped>,
    /// The cluster's [`SUMMARY`], as the console shows it.
    pub(super) summary: Vec<Curve>,
}

/// The state of one endpoint, or of a member without one.
pub(super) struct State {
    pub(super) endpoint: String,
    /// The member that answers there, or should.
    pub(super) id: Option<u64>,
    pub(super) status: Result<StatusResponse, Error>,
    pub(super) counters: Option<Counters>,
    /// Its release and its part of the summary.
    pub(super) overview: MemberOverview,
    /// The metrics of a member that reports no overview, until they are recorded.
    unrecorded: Option<Metrics>,
    /// Why there are no counters.
    pub(super) metrics_error: Option<String>,
    /// Of an observer or an arbiter.
    pub(super) kind: Option<&'static str>,
    /// How much each counter grew per second since the sample before.
    pub(super) rates: Option<Rates>,
}

/// Counters of an endpoint at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Counters {
    at: Instant,
    puts: f64,
    reads: f64,
    transactions: f64,
    slow: f64,
    syncs: f64,
    sync_seconds: f64,
    pub(super) watchers: f64,
    pub(super) memory_bytes: f64,
}

/// Per second.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Rates {
    pub(super) puts: f64,
    pub(super) reads: f64,
    pub(super) transactions: f64,
    /// Slow applies and slow read indexes.
    pub(super) slow: f64,
    /// The mean of a sync to disk, if there was one.
    pub(super) sync: Option<Duration>,
}

impl Members {
    pub(super) fn new(connector: &Connector, shows_all: bool) -> Result<Self, Failure> {
        let mut members = Members {
            connector: connector.clone(),
            shows_all,
            endpoints: Vec::new(),
            timeout: connector.command_timeout.min(TIMEOUT_MAX),
            answering: Vec::new(),
            in_use: connector.config.endpoints.clone(),
            list: None,
            names: BTreeMap::new(),
            states: Vec::new(),
            notes: Vec::new(),
            leader_notes: Vec::new(),
            scraped: BTreeMap::new(),
            summary: Vec::new(),
        };
        for endpoint in &connector.config.endpoints {
            members.add(endpoint).map_err(|error| Failure::bad_args(error.to_string()))?;
        }
        Ok(members)
    }

    fn add(&mut self, endpoint: &String) -> Result<(), Error> {
        let client = self.connector.client_of(std::slice::from_ref(endpoint))?;
        let client = client.with_timeout(self.timeout).with_reach_timeout(Duration::ZERO);
        self.endpoints.push((endpoint.clone(), client));
        Ok(())
    }

    /// Polls all endpoints at once, and then those of members that are new.
    pub(super) async fn poll(&mut self) {
        let before = std::mem::take(&mut self.states);
        self.poll_rest().await;
        let given = self.states.iter().take(self.connector.config.endpoints.len());
        self.answering = given.filter(|it| it.answers()).map(|it| it.endpoint.clone()).collect();
        if self.shows_all {
            self.follow_list();
            self.poll_rest().await;
            self.complete().await;
        }
        for state in &mut self.states {
            let earlier = before.iter().find(|earlier| earlier.endpoint == state.endpoint);
            let both = earlier.and_then(|earlier| earlier.counters).zip(state.counters);
            state.rates = both.and_then(|(then, now)| rates(&then, &now));
        }
        self.summarize();
    }

    /// A client of the answering endpoints, if one of those in use has stopped answering. A call to a member that hangs would not end.
    pub(super) fn replacement_client(&mut self) -> Option<Client> {
        if self.answering.is_empty() || self.in_use.iter().all(|it| self.answering.contains(it)) {
            return None;
        }
        self.in_use.clone_from(&self.answering);
        self.connector.client_of(&self.in_use).ok()
    }

    fn summarize(&mut self) {
        let request = overview::request(&SUMMARY);
        let (mut earlier, mut by_member) = (std::mem::take(&mut self.scraped), BTreeMap::new());
        for state in &mut self.states {
            if let Some(metrics) = state.unrecorded.take() {
                let mut scraped = earlier.remove(&state.endpoint).unwrap_or_default();
                scraped.record(Ok(&metrics));
                scraped.report(&request, &mut state.overview);
                self.scraped.insert(state.endpoint.clone(), scraped);
            }
            by_member.insert(state.id, state.overview.clone());
        }
        self.summary = retcd_load::combine(&request, by_member.into_values().collect()).curves;
    }

    /// Polls the endpoints that have no state yet.
    async fn poll_rest(&mut self) {
        let mut answers = JoinSet::new();
        let rest = self.endpoints.iter().enumerate().skip(self.states.len());
        for (position, (endpoint, client)) in rest {
            let (endpoint, client, timeout) = (endpoint.clone(), client.clone(), self.timeout);
            let connector = self.connector.clone();
            answers.spawn(async move {
                (position, poll_one(&connector, endpoint, &client, timeout).await)
            });
        }
        let mut found = answers.join_all().await;
        found.sort_by_key(|(position, _)| *position);
        // The member that has applied the most knows the members best.
        let applied = |state: &State| state.status.as_ref().map_or(0, |it| it.raft_applied_index);
        let lists =
            found.iter().filter_map(|(_, (state, list))| Some((applied(state), list.as_ref()?)));
        if let Some((_, list)) = lists.max_by_key(|(applied, _)| *applied) {
            self.names.extend(list.members.iter().map(|member| (member.id, name(member))));
            self.list = Some(list.clone());
        }
        self.states.extend(found.into_iter().map(|(_, (state, _))| state));
        let members = self.list.iter().flat_map(|list| &list.members);
        for state in self.states.iter_mut().filter(|state| state.id.is_none()) {
            state.id = members.clone().find(|it| is_at(it, &state.endpoint)).map(|it| it.id);
        }
    }

    /// Drops the endpoints of members that have left, and adds one for each member that has none.
    fn follow_list(&mut self) {
        let members = self.list.clone().unwrap_or_default().members;
        for position in (self.connector.config.endpoints.len()..self.endpoints.len()).rev() {
            if !members.iter().any(|member| is_at(member, &self.endpoints[position].0)) {
                self.endpoints.remove(position);
                self.states.remove(position);
            }
        }
        for member in &members {
            let is_polled = self.states.iter().any(|state| state.id == Some(member.id))
                || self.endpoints.iter().any(|(endpoint, _)| is_at(member, endpoint));
            if let Some(url) =
                member.client_ur_ls.iter().find(|url| !is_polled && self.connector.may_call(url))
            {
                // Without an endpoint it is shown as others see it.
                let _ = self.add(url);
            }
        }
    }

    /// Gives each member one line. Those that do not answer here are shown as another member sees them.
    async fn complete(&mut self) {
        let probe = |state: &State| Probe {
            endpoint: self.advertised(state).unwrap_or(&state.endpoint).clone(),
            outcome: Outcome::of(&state.endpoint, state.status.clone()),
            view: Vec::new(),
        };
        let probes = self.states.iter().map(probe).collect();
        let mut survey = Survey { list: self.list.clone(), probes, voter_states: Vec::new() };
        let answering = self.states.iter().position(|state| state.status.is_ok());
        let is_complete = survey.members().iter().all(|member| survey.answers(member));
        let mut relayed = Vec::new();
        if let Some(position) = answering.filter(|_| !is_complete) {
            let mut request = overview::request(&SUMMARY);
            request.local = false;
            let inspection = self.endpoints[position].1.inspection();
            let (view, overview) = tokio::join!(inspection.members(), inspection.overview(request));
            survey.probes[position].view = view.unwrap_or_default().members;
            relayed = overview.unwrap_or_default().members;
        }
        let without_leader = survey.notes();
        if let Some(position) = answering {
            // The leader answers by itself; another member would open a connection to it for each poll.
            let is_leader =
                |state: &State| state.status.as_ref().is_ok_and(|it| Some(it.leader) == state.id);
            let position = self.states.iter().position(is_leader).unwrap_or(position);
            survey.ask_leader(&self.endpoints[position].1).await;
        }
        // If none answers, it may be this machine that is cut off.
        let notes = if answering.is_some() { survey.notes() } else { Vec::new() };
        (self.notes, self.leader_notes) =
            notes.into_iter().partition(|note| without_leader.contains(note));
        let reference = self.reference().and_then(|status| status.header).unwrap_or_default();
        for member in survey.members() {
            let is_member = |state: &State| state.id == Some(member.id);
            let position = self.states.iter().position(is_member).unwrap_or(self.states.len());
            let (own, others): (Vec<_>, _) =
                std::mem::take(&mut self.states).into_iter().partition(is_member);
            self.states = others;
            let best =
                own.into_iter().min_by_key(|state| (state.status.is_err(), !state.answers()));
            let mut state = best.unwrap_or_else(|| State::without_endpoint(member));
            if let Some(status) = survey.status_of(member.id).filter(|_| state.status.is_err()) {
                let header = Some(ResponseHeader { member_id: member.id, ..reference });
                state.status = Ok(StatusResponse { header, ..status.clone() });
                state.kind =
                    (member.client_ur_ls.is_empty() && !member.is_learner).then_some("arbiter");
            }
            if state.overview.release.is_empty() {
                state.overview = relayed
                    .iter()
                    .find(|it| overview::member_id(it) == Some(member.id))
                    .cloned()
                    .unwrap_or_default();
            }
            self.states.insert(position, state);
        }
    }

    /// An endpoint as its member has written it. A survey knows only by this which member has denied its status.
    fn advertised(&self, state: &State) -> Option<&String> {
        let mut members = self.list.iter().flat_map(|list| &list.members);
        if state.denial().is_some() {
            return members.find(|member| Some(member.id) == state.id)?.client_ur_ls.first();
        }
        members.flat_map(|member| &member.client_ur_ls).find(|url| is_same(url, &state.endpoint))
    }

    /// The name of a member, or else its endpoint.
    pub(super) fn name<'a>(&'a self, state: &'a State) -> &'a str {
        state.id.and_then(|id| self.names.get(&id)).unwrap_or(&state.endpoint)
    }

    /// Why endpoints do not answer, unless the notes say it.
    pub(super) fn errors(&self) -> impl Iterator<Item = String> {
        let unexplained =
            self.states.iter().filter(|state| state.id.is_none() || self.notes.is_empty());
        unexplained.filter_map(|state| {
            let error = state.status.as_ref().err().filter(|_| !state.answers())?;
            if matches!(error, Error::NoEndpoints) {
                return Some(format!("no client URL to ask {}", state.endpoint));
            }
            Some(
                cause::of(error)
                    .unwrap_or_else(|| format!("{}: {}", state.endpoint, error.message())),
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

pub(super) fn is_leader(status: &StatusResponse) -> bool {
    status.leader != 0 && status.header.is_some_and(|header| header.member_id == status.leader)
}

impl State {
    /// Why a member that is up does not tell its status.
    pub(super) fn denial(&self) -> Option<Denial> {
        Denial::of(self.status.as_ref().err()?)
    }

    pub(super) fn answers(&self) -> bool {
        self.status.is_ok() || self.denial().is_some()
    }

    fn without_endpoint(member: &Member) -> Self {
        State {
            endpoint: name(member),
            id: Some(member.id),
            status: Err(Error::NoEndpoints),
            counters: None,
            overview: MemberOverview::default(),
            unrecorded: None,
            metrics_error: None,
            kind: None,
            rates: None,
        }
    }
}

fn is_at(member: &Member, endpoint: &str) -> bool {
    member.client_ur_ls.iter().any(|url| is_same(url, endpoint))
}

async fn poll_one(
    connector: &Connector,
    endpoint: String,
    client: &Client,
    timeout: Duration,
) -> (State, Option<MemberListResponse>) {
    let request = overview::request(&SUMMARY);
    let (reported, status, page, list) = tokio::join!(
        overview::reported(client, &request),
        client.status(),
        http::get(connector, &endpoint, "/metrics", timeout),
        known_list(client),
    );
    let metrics = page.as_ref().ok().map(|page| Metrics::parse(&page.body));
    // A member that denies its status may still return its member list.
    let header = status.as_ref().map_or_else(
        |error| Denial::of(error).and_then(|_| list.as_ref()?.header),
        |status| status.header,
    );
    let is_unreported = matches!(reported, Ok(None));
    let mut overview = reported.ok().flatten().unwrap_or_default();
    if let Some(metrics) = metrics.as_ref().filter(|_| overview.release.is_empty()) {
        overview.release = metrics.release().unwrap_or_default();
    }
    if let Ok(status) = &status
        && overview.release.is_empty()
    {
        overview.release =
            overview::unreported_release(client, &status.version).await.unwrap_or_default();
    }
    let state = State {
        endpoint,
        overview,
        id: header.map(|header| header.member_id),
        status,
        counters: metrics.as_ref().map(counters),
        metrics_error: page.err(),
        kind: metrics.as_ref().and_then(Metrics::member_kind),
        unrecorded: metrics.filter(|_| is_unreported),
        rates: None,
    };
    (state, list)
}

fn counters(metrics: &Metrics) -> Counters {
    let sum = |names: &[&str]| names.iter().filter_map(|name| metrics.sum(name)).sum();
    Counters {
        at: Instant::now(),
        puts: sum(&["etcd_mvcc_put_total"]),
        reads: sum(&["etcd_mvcc_range_total"]),
        transactions: sum(&["etcd_mvcc_txn_total"]),
        slow: sum(&["etcd_server_slow_apply_total", "etcd_server_slow_read_indexes_total"]),
        syncs: sum(&["etcd_disk_wal_fsync_duration_seconds_count"]),
        sync_seconds: sum(&["etcd_disk_wal_fsync_duration_seconds_sum"]),
        watchers: sum(&["etcd_debugging_mvcc_watcher_total"]),
        memory_bytes: sum(&["process_resident_memory_bytes"]),
    }
}

/// `None` for samples of the same moment, and after a restart of the member, whose counters begin at 0.
fn rates(then: &Counters, now: &Counters) -> Option<Rates> {
    let seconds = now.at.duration_since(then.at).as_secs_f64();
    let grown = [
        now.puts - then.puts,
        now.reads - then.reads,
        now.transactions - then.transactions,
        now.slow - then.slow,
        now.syncs - then.syncs,
    ];
    if seconds <= 0.0 || grown.iter().any(|count| *count < 0.0) {
        return None;
    }
    let [puts, reads, transactions, slow, syncs] = grown;
    let mean = (now.sync_seconds - then.sync_seconds) / syncs;
    Some(Rates {
        puts: puts / seconds,
        reads: reads / seconds,
        transactions: transactions / seconds,
        slow: slow / seconds,
        sync: Duration::try_from_secs_f64(mean).ok(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_differences() {
        let page = |puts: u32, syncs: u32| {
            format!(
                "etcd_mvcc_put_total {puts}\netcd_disk_wal_fsync_duration_seconds_sum {}\n\
                 etcd_disk_wal_fsync_duration_seconds_count {syncs}\n",
                f64::from(syncs) * 0.5
            )
        };
        let then = counters(&Metrics::parse(&page(10, 2)));
        let later = |page: &str| Counters {
            at: then.at + Duration::from_secs(2),
            ..counters(&Metrics::parse(page))
        };
        let grown = rates(&then, &later(&page(16, 4))).unwrap();
        assert!((grown.puts - 3.0).abs() < 1e-9);
        assert_eq!(grown.sync, Some(Duration::from_millis(500)));
        let idle = rates(&then, &later(&page(10, 2))).unwrap();
        assert_eq!((idle.puts, idle.sync), (0.0, None));
        assert_eq!(rates(&then, &later(&page(1, 2))), None, "the member was restarted");
        assert_eq!(rates(&then, &then), None);
    }
}
