//! The status of members, and the rates of their counters.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use retcd_api::etcdserverpb::{Member, ResponseHeader, StatusResponse};
use retcd_api::retcdpb::{Curve, MemberOverview};
use retcd_client::{Client, Error};
use retcd_health::facts::{Facts, Kind};
use retcd_health::metrics::Metrics;
use retcd_health::{is_same, name};

use crate::connector::Connector;
use crate::diagnosis::{Denial, cause};
use crate::survey::endpoint::Reply;
use crate::survey::etcd_load::Scraped;
use crate::survey::overview;
use crate::survey::{Survey, Surveyor};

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
pub(crate) struct Members {
    connector: Connector,
    /// Whether members are shown that are not among the given endpoints.
    pub(super) shows_all: bool,
    surveyor: Surveyor,
    pub(crate) facts: Facts,
    /// The given endpoints that answered the last poll.
    answering: Vec<String>,
    /// The endpoints of the client for prefixes and limits.
    in_use: Vec<String>,
    /// The last known member list.
    list: Vec<Member>,
    /// Names by id.
    pub(super) names: BTreeMap<u64, String>,
    /// In the order of the endpoints.
    pub(crate) states: Vec<State>,
    /// The histories of members that report no overview, by endpoint.
    scraped: BTreeMap<String, Scraped>,
    /// The cluster's [`SUMMARY`], as the console shows it.
    pub(super) summary: Vec<Curve>,
}

/// The state of one endpoint, or of a member without one.
pub(crate) struct State {
    pub(crate) endpoint: String,
    /// The member that answers there, or should.
    pub(crate) id: Option<u64>,
    pub(crate) status: Result<StatusResponse, Error>,
    pub(super) counters: Option<Counters>,
    /// Its release and its part of the summary.
    pub(crate) overview: MemberOverview,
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
    pub(crate) fn new(connector: &Connector, shows_all: bool, timeout: Duration) -> Self {
        let mut surveyor = Surveyor::continuous(connector, timeout);
        (surveyor.follows_list, surveyor.questions.metrics) = (shows_all, true);
        Members {
            connector: connector.clone(),
            shows_all,
            surveyor,
            facts: Facts::default(),
            answering: Vec::new(),
            in_use: connector.config.endpoints.clone(),
            list: Vec::new(),
            names: BTreeMap::new(),
            states: Vec::new(),
            scraped: BTreeMap::new(),
            summary: Vec::new(),
        }
    }

    pub(crate) async fn poll(&mut self) {
        let began = Instant::now();
        let Survey { replies, facts } = self.surveyor.take().await;
        if let Some(list) = &facts.list {
            self.names.extend(list.members.iter().map(|member| (member.id, name(member))));
            self.list.clone_from(&list.members);
        }
        self.facts = facts;
        let states = join_all(replies.iter().map(|it| State::of(it, &self.list, began))).await;
        let before = std::mem::replace(&mut self.states, states);
        let given = self.states.iter().take(self.connector.config.endpoints.len());
        self.answering = given.filter(|it| it.answers()).map(|it| it.endpoint.clone()).collect();
        if self.shows_all {
            self.complete(&replies).await;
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

    /// Gives each member one line. Those that do not answer here are shown as another member sees them.
    async fn complete(&mut self, replies: &[Reply]) {
        let has_relayed =
            self.facts.members.iter().any(|it| it.is_up() && it.seen.endpoint.is_empty());
        let relay = replies.iter().find(|it| has_relayed && it.status.is_ok());
        let mut relayed = Vec::new();
        if let Some(client) = relay.and_then(|it| it.client.as_ref()) {
            let mut request = overview::request(&SUMMARY);
            request.local = false;
            relayed = client.inspection().overview(request).await.unwrap_or_default().members;
        }
        let reference = self.reference().and_then(|status| status.header).unwrap_or_default();
        for member in &self.list {
            let is_member = |state: &State| state.id == Some(member.id);
            let position = self.states.iter().position(is_member).unwrap_or(self.states.len());
            let (own, others): (Vec<_>, _) =
                std::mem::take(&mut self.states).into_iter().partition(is_member);
            self.states = others;
            let best =
                own.into_iter().min_by_key(|state| (state.status.is_err(), !state.answers()));
            let mut state = best.unwrap_or_else(|| State::without_endpoint(member));
            if let Some(known) = self.facts.member(member.id).filter(|_| state.status.is_err())
                && let Some(status) = known.status()
            {
                let header = Some(ResponseHeader { member_id: member.id, ..reference });
                state.status = Ok(StatusResponse { header, ..status.clone() });
                state.kind =
                    matches!(known.kind, Kind::Arbiter | Kind::Observer).then(|| known.kind.name());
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

    /// The name of a member, or else its endpoint.
    pub(super) fn name<'a>(&'a self, state: &'a State) -> &'a str {
        state.id.and_then(|id| self.names.get(&id)).unwrap_or(&state.endpoint)
    }

    /// Why endpoints do not answer, unless the notes say it.
    pub(super) fn errors(&self, has_notes: bool) -> impl Iterator<Item = String> {
        let unexplained = self.states.iter().filter(move |state| state.id.is_none() || !has_notes);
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

    /// How many entries the member with this status has yet to apply.
    pub(crate) fn behind(&self, status: &StatusResponse) -> u64 {
        let cluster = |it: &StatusResponse| it.header.map(|header| header.cluster_id);
        let all = self.states.iter().filter_map(|state| state.status.as_ref().ok());
        // The leader counts, because a relayed status may be seconds younger than the others.
        let newest = all
            .filter(|it| cluster(it) == cluster(status))
            .max_by_key(|it| (it.raft_term, is_leader(it), it.raft_index));
        newest.map_or(0, |it| it.raft_index).saturating_sub(status.raft_applied_index)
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
    async fn of(reply: &Reply, list: &[Member], at: Instant) -> Self {
        let (endpoint, seen) = (reply.endpoint(), &reply.response.seen);
        let metrics = seen.metrics.as_ref().ok();
        let (mut overview, mut is_unreported) = (MemberOverview::default(), false);
        if let Some(client) = reply.client.as_ref().filter(|_| reply.response.silence().is_none()) {
            let reported = overview::reported(client, &overview::request(&SUMMARY)).await;
            is_unreported = matches!(reported, Ok(None));
            overview = reported.ok().flatten().unwrap_or_default();
            if overview.release.is_empty() {
                overview.release = match (metrics.and_then(Metrics::release), &reply.status) {
                    (None, Ok(status)) if is_unreported => Some(format!("etcd {}", status.version)),
                    (release, _) => release,
                }
                .unwrap_or_default();
            }
        }
        let listed =
            list.iter().find(|it| it.client_ur_ls.iter().any(|url| is_same(url, endpoint)));
        State {
            endpoint: endpoint.to_owned(),
            overview,
            id: reply.response.member_id.or_else(|| listed.map(|member| member.id)),
            status: reply.status.clone(),
            counters: metrics.map(|metrics| counters(metrics, at)),
            metrics_error: seen.metrics.as_ref().err().map(ToString::to_string),
            kind: metrics.and_then(Metrics::member_kind),
            unrecorded: metrics.filter(|_| is_unreported).cloned(),
            rates: None,
        }
    }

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

fn counters(metrics: &Metrics, at: Instant) -> Counters {
    let sum = |names: &[&str]| names.iter().filter_map(|name| metrics.sum(name)).sum();
    Counters {
        at,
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
        let then = counters(&Metrics::parse(&page(10, 2)), Instant::now());
        let later = |page: &str| Counters {
            at: then.at + Duration::from_secs(2),
            ..counters(&Metrics::parse(page), Instant::now())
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
