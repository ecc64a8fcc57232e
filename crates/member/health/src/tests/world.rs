//! A model of a cluster with faults, and the responses that a survey gets from it.

use retcd_api::etcdserverpb::{
    AlarmMember, AlarmType, Member, MemberListResponse, ResponseHeader, StatusResponse,
};
use retcd_api::retcdpb::{ConditionsResponse, MemberConditions, MemberReport, VoterState};

use crate::condition::{self, Code, Condition};
use crate::facts::{Facts, Kind, Missing, Observation, Observed, Request, Scope};
use crate::hash_comparison::{Content, Digest};
use crate::metrics::Metrics;
use crate::{Report, Response, Settings, examine, merge};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    None,
    Down,
    /// From all peers, but not from clients.
    CutOff,
    Lagging,
    /// With this hash. The right one is 0.
    Corrupt(u32),
    /// The host runs another cluster.
    Foreign,
    /// Only retcd members report conditions.
    Reports(Code),
}

#[derive(Debug, Clone)]
pub(super) struct Host {
    pub(super) id: u64,
    pub(super) kind: Kind,
    pub(super) is_retcd: bool,
    pub(super) fault: Fault,
}

#[derive(Debug, Clone, Default)]
pub(super) struct World {
    pub(super) hosts: Vec<Host>,
    /// The link between these two members is cut, unless one of them leads.
    pub(super) cut: [u64; 2],
    pub(super) alarm: Option<(AlarmType, u64)>,
    pub(super) request: Request,
}

/// What a survey may fail to get from a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fact {
    Response,
    Status,
    List,
    Read,
    Metrics,
    Settings,
    Conditions,
    Peers,
    Hash,
}

impl World {
    /// A letter per member: `r`etcd and `e`tcd voters, `a`rbiters, `o`bservers and `l`earners.
    pub(super) fn new(letters: &str) -> Self {
        let host = |(id, letter)| {
            let kind = match letter {
                'a' => Kind::Arbiter,
                'o' => Kind::Observer,
                'l' => Kind::Learner,
                _ => Kind::Voter,
            };
            Host { id, kind, is_retcd: letter != 'e', fault: Fault::None }
        };
        let request = Request { scope: Scope::Data, ..Request::default() };
        World { hosts: (1..).zip(letters.chars()).map(host).collect(), request, ..World::default() }
    }

    pub(super) fn with(mut self, id: u64, fault: Fault) -> Self {
        let is_possible = |it: &Host| match fault {
            Fault::Reports(_) => it.is_retcd,
            Fault::Corrupt(_) | Fault::Lagging => {
                it.kind == Kind::Voter || it.kind == Kind::Observer
            }
            _ => true,
        };
        for host in self.hosts.iter_mut().filter(|it| it.id == id && is_possible(it)) {
            host.fault = fault;
        }
        self
    }

    pub(super) fn report(&self) -> Report {
        examine(&self.facts(&[]))
    }

    pub(super) fn facts(&self, hidden: &[(u64, Fact)]) -> Facts {
        let asked = self.hosts.iter().filter(|it| it.kind != Kind::Arbiter);
        let responses: Vec<_> = asked.map(|host| self.response(host, hidden)).collect();
        let endpoints = responses.iter().map(|it| it.seen.endpoint.clone()).collect();
        let known = Facts { cluster_id: Some(1), ..Facts::default() };
        let request = Request { endpoints, ..self.request.clone() };
        let mut facts = merge(request, &responses, Some(&known));
        let has_quorum = self.leader().is_some();
        for host in self.hosts.iter().filter(|_| self.request.scope == Scope::Data) {
            let hash = if let Fault::Corrupt(hash) = host.fault { hash } else { 0 };
            let content = Content::Hash { compact_revision: -1, hash, has_keys: None };
            for member in facts.members.iter_mut().filter(|it| it.id() == host.id) {
                if member.seen.serves_reads == Ok(has_quorum) {
                    let is_hidden = hidden.contains(&(host.id, Fact::Hash));
                    member.digest = unless(is_hidden, Digest { revision: 9, content });
                }
            }
        }
        facts
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|it| it.kind <= Kind::Arbiter)
    }

    fn leader(&self) -> Option<&Host> {
        let has_quorum =
            self.voters().filter(|it| it.is_connected()).count() > self.voters().count() / 2;
        self.voters().find(|it| has_quorum && it.is_caught_up() && it.kind == Kind::Voter)
    }

    pub(super) fn are_linked(&self, a: &Host, b: &Host) -> bool {
        let is_cut = [[a.id, b.id], [b.id, a.id]].contains(&self.cut)
            && self.leader().is_none_or(|leader| !self.cut.contains(&leader.id));
        a.id == b.id || a.is_connected() && b.is_connected() && !is_cut
    }

    fn peers<'a>(&'a self, host: &'a Host) -> impl Iterator<Item = u64> {
        self.hosts.iter().filter(|it| self.are_linked(host, it)).map(|it| it.id)
    }

    fn conditions(&self, host: &Host) -> Vec<Condition> {
        let alarm =
            self.alarm.map(|(alarm, member_id)| AlarmMember { member_id, alarm: alarm.into() });
        let own = match host.fault {
            Fault::Reports(code) => Some(code),
            Fault::Lagging => host.is_retcd.then_some(Code::Lagging),
            _ => None,
        };
        let own = own.map(|code| condition::new(code, "evidence"));
        alarm.iter().map(condition::of_alarm).chain(own).collect()
    }

    fn status(&self, host: &Host) -> StatusResponse {
        let header = ResponseHeader {
            cluster_id: 1,
            member_id: host.id,
            revision: 9,
            ..ResponseHeader::default()
        };
        StatusResponse {
            header: Some(header),
            version: "3.7.4".into(),
            leader: self.leader().filter(|_| host.is_connected()).map_or(0, |it| it.id),
            errors: self.conditions(host).iter().filter_map(condition::status_error).collect(),
            is_learner: host.listed().is_learner,
            ..StatusResponse::default()
        }
    }

    fn state(&self, viewer: &Host, host: &Host) -> MemberConditions {
        let mut state = MemberConditions { member: Some(host.listed()), ..Default::default() };
        if !self.are_linked(viewer, host) {
            state.error = "connection refused".into();
        } else if host.is_retcd {
            let mut report = MemberReport {
                conditions: self.conditions(host),
                connected_peers: self.peers(host).collect(),
                ..Default::default()
            };
            for voter in self.voters().filter(|_| self.status(host).leader == host.id) {
                let it = VoterState {
                    member: voter.id,
                    answers: voter.is_connected(),
                    is_caught_up: voter.is_caught_up(),
                    ..Default::default()
                };
                report.voters.push(it);
            }
            (state.status, state.report) = (Some(self.status(host)), Some(report));
        } else {
            state.error = retcd_load::ETCD_MEMBER.into();
        }
        state
    }

    fn response(&self, host: &Host, hidden: &[(u64, Fact)]) -> Response {
        let lacks = |fact| hidden.contains(&(host.id, fact));
        let endpoint = format!("m{}:2379", host.id);
        if host.fault == Fault::Down || lacks(Fact::Response) {
            return Response::missing(&endpoint, &Missing::because("no answer"));
        }
        if host.fault == Fault::Foreign {
            let own = Host { fault: Fault::None, kind: Kind::Voter, ..*host };
            let mut response =
                World { hosts: vec![own.clone()], ..World::default() }.response(&own, &[]);
            response.seen.status.as_mut().unwrap().header.as_mut().unwrap().cluster_id += host.id;
            return response;
        }
        let mut view = ConditionsResponse::default();
        if host.is_retcd {
            let asked = self.hosts.iter().filter(|it| it.id == host.id || !lacks(Fact::Peers));
            view.members = asked.map(|it| self.state(host, it)).collect();
            let ids =
                |kind| self.hosts.iter().filter(|it| it.kind == kind).map(|it| it.id).collect();
            (view.arbiters, view.observers) = (ids(Kind::Arbiter), ids(Kind::Observer));
        }
        let status = self.status(host);
        let members = self.hosts.iter().map(Host::listed).collect();
        let peers =
            self.peers(host).map(|id| format!("etcd_network_active_peers{{Remote=\"{id}\"}} 1"));
        let serves_reads = status.leader != 0 && host.is_caught_up();
        let seen = Observation {
            endpoint,
            list: unless(lacks(Fact::List), MemberListResponse { header: status.header, members }),
            status: if lacks(Fact::Status) { Err(Missing::Permission) } else { Ok(status) },
            has_leader: None,
            serves_reads: unless(lacks(Fact::Read) || host.kind == Kind::Learner, serves_reads),
            metrics: unless(
                lacks(Fact::Metrics),
                Metrics::parse(&peers.collect::<Vec<_>>().join("\n")),
            ),
            settings: unless(
                lacks(Fact::Settings),
                Settings::parse(["--listen-peer-urls=x", "--data-dir=/data"]),
            ),
            clock_offset: Ok(-0.5..=0.5),
        };
        let view = unless(lacks(Fact::Conditions), view);
        Response { seen, member_id: Some(host.id), view }
    }
}

impl Host {
    fn is_connected(&self) -> bool {
        !matches!(self.fault, Fault::Down | Fault::CutOff | Fault::Foreign)
    }

    pub(super) fn is_caught_up(&self) -> bool {
        self.is_connected() && self.fault != Fault::Lagging
    }

    fn listed(&self) -> Member {
        let id = self.id;
        let url = (self.kind != Kind::Arbiter).then(|| format!("http://m{id}:2379"));
        Member {
            id,
            name: format!("m{id}"),
            peer_ur_ls: vec![format!("http://m{id}:2380")],
            client_ur_ls: Vec::from_iter(url),
            is_learner: self.kind > Kind::Arbiter,
        }
    }
}

fn unless<T>(is_hidden: bool, fact: T) -> Observed<T> {
    if is_hidden { Err(Missing::because("timeout")) } else { Ok(fact) }
}
