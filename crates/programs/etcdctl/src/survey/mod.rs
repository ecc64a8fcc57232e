//! The survey: asks every member at once, and merges the responses into the facts that
//! [`retcd_health`] judges. It needs no quorum, and every call has a timeout.
//!
//! ```text
//!   link.rs       a client for each endpoint      monitor.rs      the overviews of all members
//!   endpoint.rs   the questions to one endpoint   overview.rs     the overview of a retcd member
//!   etcd_load.rs  an etcd member's load history   etcd_status.rs  its status without root
//! ```

pub(crate) mod endpoint;
pub(crate) mod etcd_load;
pub(crate) mod etcd_status;
pub(crate) mod link;
pub(crate) mod monitor;
pub(crate) mod overview;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use retcd_api::etcdserverpb::StatusResponse;
use retcd_health::facts::{Facts, Liveness, Request, Scope};
use retcd_health::{Response, examine, is_same, merge};
use tokio::task::JoinSet;

pub(crate) use self::endpoint::known_list;
use self::endpoint::{Questions, Reply};
use self::etcd_status::UNNAMED_LEADER;
use self::link::Links;
use crate::connector::Connector;

/// A healthy member gets this long, however short the timeouts of the command are.
const TIME_LIMIT_MIN: Duration = Duration::from_secs(1);
/// The pause before a possibly transient problem is checked again. It spans several heartbeats.
pub(crate) const RECHECK_PAUSE: Duration = Duration::from_secs(1);

/// Keeps its connections and the members' URLs between surveys.
pub(crate) struct Surveyor {
    links: Arc<Links>,
    pub(crate) request: Request,
    questions: Questions,
    /// Whether members are asked that are not among the given endpoints.
    follows_list: bool,
    /// Past surveys that are at least [`RECHECK_PAUSE`] apart, the newer one with its time.
    older: Option<Facts>,
    newer: Option<(Instant, Facts)>,
}

pub(crate) struct Survey {
    /// Those of the given endpoints come first.
    pub(crate) replies: Vec<Reply>,
    pub(crate) facts: Facts,
}

/// How long a member may take for an answer that needs no other member.
pub(crate) fn time_limit(connector: &Connector) -> Duration {
    connector.config.dial_timeout.min(connector.command_timeout).max(TIME_LIMIT_MIN)
}

/// A single short survey, to explain a failure.
pub(crate) async fn quick(connector: &Connector) -> Survey {
    Surveyor::new(connector, Scope::Service, time_limit(connector)).take().await
}

/// Whether a survey has a problem that may pass, or a member whose traffic must be measured.
pub(crate) fn needs_recheck(facts: &Facts) -> bool {
    facts.members.iter().any(|it| it.liveness == Liveness::Unknown)
        || examine(facts).may_be_transient()
}

impl Surveyor {
    pub(crate) fn new(connector: &Connector, scope: Scope, timeout: Duration) -> Self {
        Surveyor::of(Links::new(connector, timeout, false), scope)
    }

    fn of(links: Arc<Links>, scope: Scope) -> Self {
        let (connector, timeout, is_full) =
            (&links.connector, links.timeout, scope != Scope::Service);
        let (endpoints, shell) = (connector.config.endpoints.clone(), connector.shell.clone());
        Surveyor {
            links,
            request: Request { scope, endpoints, shell, ..Request::default() },
            questions: Questions {
                timeout,
                peers: true,
                metrics: is_full,
                settings: is_full,
                status_without_root: false,
            },
            follows_list: true,
            older: None,
            newer: None,
        }
    }

    /// For a survey every few seconds. Members report their open streams, and do not each connect
    /// to all others.
    fn continuous(links: Arc<Links>, follows_list: bool) -> Self {
        let surveyor = Surveyor::of(links, Scope::Service);
        let questions = Questions { peers: false, status_without_root: true, ..surveyor.questions };
        Surveyor { questions, follows_list, ..surveyor }
    }

    /// Takes a second survey if the first [needs one](needs_recheck).
    pub(crate) async fn take_settled(&mut self) -> Facts {
        let facts = self.take().await.facts;
        if !needs_recheck(&facts) {
            return facts;
        }
        if let Some(list) = &facts.list {
            self.links.follow(&list.members);
        }
        tokio::time::sleep(RECHECK_PAUSE).await;
        self.take().await.facts
    }

    pub(crate) async fn take(&mut self) -> Survey {
        if let Some((_, facts)) = self.newer.take_if(|(at, _)| at.elapsed() >= RECHECK_PAUSE) {
            self.older = Some(facts);
        }
        let mut replies = self.ask_all().await;
        name_leaders(&mut replies);
        let mut facts = self.merge(&replies);
        let is_incomplete = facts.members.iter().any(|it| it.status().is_none());
        let relays = facts.members.iter().filter(|it| it.is_retcd && !it.seen.endpoint.is_empty());
        if is_incomplete
            && self.follows_list
            && !self.questions.peers
            && let Some(relay) = relays.min_by_key(|it| !it.serves_reads())
            && let Some(reply) = replies.iter_mut().find(|it| it.endpoint() == relay.seen.endpoint)
        {
            reply.add_peers(self.questions).await;
            facts = self.merge(&replies);
        }
        if let Some(list) = &facts.list {
            replies.retain(|reply| self.links.belongs(&reply.link, &list.members));
            self.newer.get_or_insert_with(|| (Instant::now(), facts.clone()));
        }
        Survey { replies, facts }
    }

    fn merge(&self, replies: &[Reply]) -> Facts {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
        let responses: Vec<Response> = replies.iter().map(|it| it.response.clone()).collect();
        merge(Request { now, ..self.request.clone() }, &responses, self.older.as_ref())
    }

    /// Asks each member as soon as a list names it, so that an endpoint that hangs delays no other.
    async fn ask_all(&self) -> Vec<Reply> {
        let (mut asked, mut replies) = (JoinSet::new(), Vec::new());
        // Each task sends two lists at most.
        let (sender, mut lists) = tokio::sync::mpsc::unbounded_channel();
        let mut clusters = Vec::from_iter(self.older.as_ref().and_then(|it| it.cluster_id));
        let mut links = Vec::new();
        loop {
            for link in self.links.all() {
                if links.iter().any(|it| Arc::ptr_eq(it, &link)) {
                    continue;
                }
                let (position, questions, sender) = (links.len(), self.questions, sender.clone());
                links.push(link.clone());
                let on_list = move |list| drop(sender.send((position, list)));
                asked.spawn(
                    async move { (position, endpoint::ask(link, questions, on_list).await) },
                );
            }
            tokio::select! {
                biased;
                Some((position, list)) = lists.recv() => {
                    let cluster = list.header.unwrap_or_default().cluster_id;
                    clusters.extend((position < self.request.endpoints.len()).then_some(cluster));
                    if self.follows_list && clusters.contains(&cluster) {
                        self.links.add(&list.members);
                    }
                }
                reply = asked.join_next() => match reply {
                    Some(reply) => replies.extend(reply),
                    None => break,
                },
            }
        }
        replies.sort_by_key(|(position, _)| *position);
        replies.into_iter().map(|(_, reply)| reply).collect()
    }
}

/// A term has one leader, so a status that does not name it takes it from another of the same term.
fn name_leaders(replies: &mut [Reply]) {
    let term = |it: &StatusResponse| (it.header.map(|header| header.cluster_id), it.raft_term);
    let named = replies
        .iter()
        .flat_map(|it| &it.status)
        .filter(|it| ![0, UNNAMED_LEADER].contains(&it.leader));
    let leaders: BTreeMap<_, _> = named.map(|it| (term(it), it.leader)).collect();
    let all =
        replies.iter_mut().flat_map(|it| it.status.iter_mut().chain(&mut it.response.seen.status));
    for status in all.filter(|it| it.leader == UNNAMED_LEADER) {
        status.leader = leaders.get(&term(status)).copied().unwrap_or(UNNAMED_LEADER);
    }
}

impl Survey {
    /// Why a client URL does not answer; `None` if it does, or was not asked.
    pub(crate) fn silence_of(&self, url: &str) -> Option<&str> {
        let reply = self.replies.iter().find(|reply| is_same(url, reply.endpoint()))?;
        reply.response.silence().map(String::as_str)
    }
}
