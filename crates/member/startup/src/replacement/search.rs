//! Cluster search by a host without data: it queries the `--join` addresses and the members that call it, and responds to other
//! such hosts.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use retcd_api::error::RpcError;
use retcd_config::Config;
use retcd_net::{Dialer, InitialCluster, Url};
use retcd_peer::MemberClient;
use retcd_peer::client::{Client, ExpectedIds, PeerMemberList};
use retcd_peer::joining::{Applicant, Denial, JoinRequest, WaitingHost};
use retcd_replica::replacement::Plan;
use retcd_replica::replacement::identity::{self, Decision, Obstacle, Pin, Waiting};
use retcd_state_machine::cluster::{Member, MemberKind};
use retcd_telemetry::reminder::Reminder;
use tokio::task::JoinSet;

use super::leftovers::{leftover_file, note_cluster};
use super::{Error, PAUSE, client_of, new_id};
use crate::context::StartContext;
use crate::etcd_members::{Survey, VERSION_TIMEOUT, survey};
use crate::waiting_ports::WaitingPorts;

/// The name of every host without `--name`.
const DEFAULT_NAME: &str = "default";
const WAITING_FOR_ADMISSION: &str = "waiting for the cluster to admit this host";

/// The configuration of a member that bootstraps a cluster alone. A random token gives it a new cluster ID, so that members of an
/// earlier cluster at the same addresses do not mistake the new cluster for theirs.
pub(crate) fn bootstrap_config(config: &Config) -> Config {
    let mut config = config.clone();
    let urls = config.initial_advertise_peer_urls.clone();
    config.initial_cluster = InitialCluster::single(&config.name, urls);
    config.initial_cluster_token = retcd_tokens::random_letters();
    config.is_new_cluster = true;
    config
}

/// Describes this host to the peers that call it before its member has started.
pub(crate) fn waiting_host(
    config: &Config,
    kind: MemberKind,
    sign_of_cluster: Option<String>,
) -> WaitingHost {
    waiting_host_at(config.initial_advertise_peer_urls.to_strings(), kind, sign_of_cluster)
}

/// As [`waiting_host`], for a host that knows its peer URLs from a member list.
pub(crate) fn waiting_host_at(
    mut other_urls: Vec<String>,
    kind: MemberKind,
    sign_of_cluster: Option<String>,
) -> WaitingHost {
    other_urls.sort_by(|one, other| other.cmp(one));
    let url = other_urls.pop().unwrap_or_default();
    let process = retcd_tokens::random_letters();
    WaitingHost::new(Applicant { url, other_urls, kind, process, sign_of_cluster })
}

/// A running search. While it exists, the peer ports report that this host is waiting.
pub(super) struct Search<'a> {
    config: &'a Config,
    context: &'a StartContext<'a>,
    ports: &'a WaitingPorts<'a>,
    host: WaitingHost,
    began: Instant,
    peer_urls: Vec<String>,
    _answers: JoinSet<()>,
}

/// The result of probing a peer URL.
enum Answer {
    Member(PeerMemberList),
    Applicant(Applicant),
    Nothing(String),
}

impl<'a> Search<'a> {
    pub(super) fn begin(
        config: &'a Config,
        context: &'a StartContext<'a>,
        ports: &'a WaitingPorts<'a>,
    ) -> Result<Self, Error> {
        let mut peer_urls = config.initial_advertise_peer_urls.to_strings();
        peer_urls.sort();
        let leftover = leftover_file(config).map(|path| format!("it still has {}", path.display()));
        let flag = if config.joining.is_shadow { "--shadow" } else { "--cluster-id" };
        let sign_of_cluster =
            leftover.or_else(|| config.joining.is_pinned.then(|| format!("it has {flag}")));
        let host = waiting_host(config, context.profile.kind, sign_of_cluster);
        let answers = context.serve_as(Some(&host), config).map_err(Error::Listen)?;
        ports.set_reason("waiting for the addresses of --join to answer", RpcError::NoLeader);
        let began = Instant::now();
        Ok(Search { config, context, ports, host, began, peer_urls, _answers: answers })
    }

    pub(super) fn pin(&self) -> Pin {
        let joining = &self.config.joining;
        joining
            .cluster_id
            .map_or(if joining.is_pinned { Pin::Any } else { Pin::None }, Pin::Cluster)
    }

    /// Waits for a cluster that admits this host. `None` means that the host bootstraps a cluster.
    pub(super) async fn plan(&self) -> Result<Option<Plan>, Error> {
        // Members dial a missing peer ten times per second, so every running member has connected by this deadline.
        let listen_until = self.began + self.config.peer_timeout();
        let (mut warning, mut denied) = (Reminder::first_at(listen_until + PAUSE), None);
        loop {
            let has_listened = Instant::now() >= listen_until;
            let (answers, callers) = tokio::join!(self.ask_given(), self.ask_callers());
            let all = || answers.iter().chain(&callers);
            let given: Vec<_> = answers.iter().map(|(_, answer)| answer.summary()).collect();
            let calling: Vec<_> =
                callers.iter().filter_map(|(_, it)| Some(it.list()?.cluster_id)).collect();
            let own = waiting(&self.host.applicant());
            let reason = match identity::decide(&own, self.pin(), &given, &calling) {
                Decision::Join(cluster) => {
                    note_cluster(self.config, cluster);
                    self.host.note_sign(format!("it has found cluster {cluster:x} before"));
                    let lists = all().filter_map(|(url, answer)| Some((url, answer.list()?)));
                    let lists = lists.filter(|(_, list)| list.cluster_id == cluster);
                    let longest = lists.max_by_key(|(_, list)| list.members.len());
                    let (url, found) =
                        longest.expect("the decision is for a cluster that has answered");
                    match self.ask_to_join(url, found).await {
                        Ok(Some(plan)) => {
                            self.ports.set_reason(WAITING_FOR_ADMISSION, RpcError::NoLeader);
                            return Ok(Some(plan));
                        }
                        Ok(None) => {}
                        // After a migration from etcd, the members need a moment to publish their feature levels again.
                        // The name of the token's issuer may be late.
                        Err(Error::Denied(Denial::OtherProgram(_)) | Error::SilentIssuer)
                            if denied.get_or_insert_with(Instant::now).elapsed()
                                < self.config.request_timeout() => {}
                        Err(error) => return Err(error),
                    }
                    WAITING_FOR_ADMISSION.to_owned()
                }
                Decision::Bootstrap if has_listened => {
                    tracing::warn!(
                        "none of the members of --join has data: this host bootstraps a cluster"
                    );
                    return Ok(None);
                }
                Decision::Bootstrap => Obstacle::NoMember.to_string(),
                Decision::Wait(obstacle) => obstacle.to_string(),
            };
            let answers: Vec<_> = all().map(|(url, answer)| format!("{url}: {answer}")).collect();
            let answers = answers.join("; ");
            self.ports.set_reason(&format!("{reason} ({answers})"), RpcError::NoLeader);
            if warning.is_due() {
                tracing::warn!(answers, "{reason}");
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Probes the addresses of `--join`. Returns one answer per host that they name.
    async fn ask_given(&self) -> Vec<(Url, Answer)> {
        let given = &self.config.joining.urls;
        // A list with this host's peer URL consists of peer URLs, and not of aliases or a Service.
        let is_exact =
            self.config.initial_advertise_peer_urls.iter().any(|own| given.contains(own));
        let is_named =
            |asked: &Url, url: &Url| asked.may_have_host(url.host().unwrap_or("localhost"));
        let mut answers = self.ask_all(given.clone()).await;
        for (asked, answer) in answers.iter_mut().filter(|_| is_exact) {
            let is_stranger = match (&*answer, answer.list()) {
                (Answer::Applicant(host), _) => !host.urls().any(|url| is_named(asked, &url)),
                (_, Some(list)) if self.pin() != Pin::Cluster(list.cluster_id) => {
                    let urls = list.members.iter().flat_map(|member| &member.peer_urls);
                    let mut urls = urls.filter_map(|url| Url::parse(url).ok());
                    !urls.any(|url| {
                        given.iter().any(|it| is_named(it, &url) || domain(it) == domain(&url))
                    })
                }
                _ => false,
            };
            if is_stranger {
                *answer = Answer::Nothing(format!("a host with another name answers ({answer})"));
            }
        }
        // A host may be listed with several of its peer URLs.
        let mut hosts = BTreeSet::new();
        answers.retain(|(asked, answer)| match answer {
            Answer::Applicant(host) if host.urls().any(|url| url == *asked) => {
                hosts.insert(host.url.clone())
            }
            _ => true,
        });
        answers
    }

    async fn ask_all(&self, urls: Vec<Url>) -> Vec<(Url, Answer)> {
        let mut requests = JoinSet::new();
        for url in urls {
            let (dialer, limit) = (self.context.dialer.clone(), self.config.peer_timeout());
            requests.spawn(async move {
                let answer = ask(&dialer, &url, limit).await;
                (url, answer)
            });
        }
        requests.join_all().await
    }

    /// Probes the peers that dialed this host, and keeps those that list its peer URL. The rest dialed a former owner of its IP address.
    async fn ask_callers(&self) -> Vec<(Url, Answer)> {
        let urls = self.host.caller_urls().into_iter().filter_map(|url| Url::parse(&url).ok());
        let urls = urls.filter(|url| !self.config.joining.urls.contains(url));
        let mut answers = self.ask_all(urls.collect()).await;
        let is_own = |url: &String| self.peer_urls.iter().any(|own| own.eq_ignore_ascii_case(url));
        answers.retain(|(_, answer)| {
            matches!(answer, Answer::Member(found) if found.members.iter().flat_map(|it| &it.peer_urls).any(is_own))
        });
        answers
    }

    /// Requests admission to the cluster found at `url`, and returns the plan to join it. `None` if no member answered the request.
    async fn ask_to_join(&self, url: &Url, found: &PeerMemberList) -> Result<Option<Plan>, Error> {
        let (urls, kind) = (&self.peer_urls, self.context.profile.kind);
        let name =
            Some(self.config.name.clone()).filter(|name| name != DEFAULT_NAME).unwrap_or_default();
        let own =
            Member { id: new_id(urls), name, kind, peer_urls: urls.clone(), ..Member::default() };
        let plan = if self.config.joining.is_shadow { Plan::to_shadow } else { Plan::to_join };
        let mut plan = plan(found.cluster_id, &own);
        let (former, others): (Vec<_>, Vec<_>) =
            found.members.iter().partition(|member| plan.is_former(member));
        plan.others = others.iter().flat_map(|member| member.peer_urls.clone()).collect();
        if !former.is_empty() {
            self.check_own_urls().await?;
        }
        // The host was admitted before, and its token may have expired since.
        if former.iter().any(|member| member.kind == kind || kind.is_full()) {
            return Ok(Some(plan));
        }
        let token = self.config.joining.token.clone();
        let issuer = token.as_deref().and_then(|token| token.split_once('.'));
        let issuer = issuer.and_then(|(id, _)| u64::from_str_radix(id, 16).ok());
        let issuer = others.iter().find(|member| Some(member.id) == issuer);
        let application = JoinRequest { kind, token, name: own.name, peer_urls: own.peer_urls };
        let issuer = issuer.map(|member| client_of(self.context.dialer, found.cluster_id, member));
        let expected = ExpectedIds { cluster: Some(found.cluster_id), member: None };
        let contact = MemberClient::new(self.context.dialer, &[url.to_string()], expected);
        let mut is_issuer_silent = false;
        for member in issuer.iter().chain([&contact]) {
            let application = &application;
            let admission = member.ask(self.config.peer_timeout(), |client| async move {
                Ok((client.url, client.admission(application).await?))
            });
            match admission.await {
                Ok((url, None)) if !kind.is_full() => {
                    return Err(Denial::OtherProgram(url.to_string()).into());
                }
                Ok((url, None)) => return self.check_etcd(url, found).await.map(|()| Some(plan)),
                // Only its issuer knows a token.
                Ok((_, Some(Err(Denial::InvalidToken)))) if is_issuer_silent => {
                    return Err(Error::SilentIssuer);
                }
                Ok((_, Some(answer))) => return Ok(answer.map(|()| Some(plan))?),
                Err(error) => {
                    tracing::debug!(%error, "a member does not say whether this one may join");
                    is_issuer_silent = true;
                }
            }
        }
        Ok(None)
    }

    /// Checks admission on behalf of the etcd member at `url`: without peer certificates, new hosts are refused if authentication is
    /// enabled. Only the client ports report whether it is; if none answers, the host is admitted.
    async fn check_etcd(&self, url: &Url, found: &PeerMemberList) -> Result<(), Error> {
        // The start would refuse such a member too, but only after the cluster has added a learner.
        let is_here = |it: &&Member| it.peer_urls.iter().any(|url| self.peer_urls.contains(url));
        let former = found.members.iter().find(is_here).map(|member| member.id);
        if let Survey::Old { url, version } =
            survey(&found.members, former, self.context.dialer, VERSION_TIMEOUT).await
        {
            return Err(Error::OldMember { url, version });
        }
        if url.is_tls() && !self.config.peer_security.tls.trusted_ca_file.as_os_str().is_empty() {
            return Ok(());
        }
        let urls = found.members.iter().flat_map(|member| &member.client_urls);
        let urls: Vec<Url> = urls.filter_map(|url| Url::parse(url).ok()).collect();
        for url in &urls {
            let client = Client::new(self.context.dialer, url, self.config.peer_timeout());
            match client.has_authentication().await {
                Ok(true) => return Err(Error::EtcdAuthentication),
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "could not fetch the authentication status"),
            }
        }
        Ok(())
    }

    /// Checks that no other running process responds at this host's peer URLs.
    async fn check_own_urls(&self) -> Result<(), Error> {
        for url in &self.config.initial_advertise_peer_urls {
            // While this host's name is stale, it leads to a host that does not claim the name.
            let is_claimed = |other: Url| url.may_have_host(other.host().unwrap_or("localhost"));
            self.context.dialer.look_up(url).await;
            let is_in_use = match ask(self.context.dialer, url, self.config.peer_timeout()).await {
                Answer::Applicant(host) => {
                    host.process != self.host.applicant().process && host.urls().any(is_claimed)
                }
                Answer::Member(list) => {
                    let own = list.members.iter().find(|it| Some(it.id) == list.responder);
                    own.is_none_or(|it| {
                        it.peer_urls.iter().flat_map(|url| Url::parse(url)).any(is_claimed)
                    })
                }
                // Not every host can reach its own public address.
                Answer::Nothing(_) => false,
            };
            if is_in_use {
                return Err(Error::UrlInUse(url.to_string()));
            }
        }
        Ok(())
    }
}

/// The host without its first label. In Kubernetes, each cluster has a domain of its own.
fn domain(url: &Url) -> Option<&str> {
    Some(url.host()?.split_once('.')?.1)
}

async fn ask(dialer: &Dialer, url: &Url, limit: Duration) -> Answer {
    let client = Client::new(dialer, url, limit);
    match client.members().await {
        Ok(found) => Answer::Member(found),
        Err(retcd_peer::client::Error::Status { .. }) => client
            .applicant()
            .await
            .map_or_else(|it| Answer::Nothing(it.to_string()), Answer::Applicant),
        Err(error) => Answer::Nothing(error.to_string()),
    }
}

fn waiting(Applicant { url, kind, sign_of_cluster, .. }: &Applicant) -> Waiting {
    let knows_of_cluster = sign_of_cluster.is_some();
    Waiting { url: url.clone(), may_bootstrap: kind.is_full(), knows_of_cluster }
}

impl Answer {
    /// The member list, unless it is empty, as on a member that has just joined.
    fn list(&self) -> Option<&PeerMemberList> {
        match self {
            Answer::Member(found) => Some(found).filter(|found| !found.members.is_empty()),
            Answer::Applicant(_) | Answer::Nothing(_) => None,
        }
    }

    fn summary(&self) -> identity::Answer {
        match (self, self.list()) {
            (Answer::Applicant(applicant), _) => identity::Answer::Waiting(waiting(applicant)),
            (_, Some(found)) => identity::Answer::Member(found.cluster_id),
            (_, None) => identity::Answer::Silent,
        }
    }
}

impl std::fmt::Display for Answer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Answer::Member(found) => write!(f, "a member of cluster {:x}", found.cluster_id),
            Answer::Applicant(Applicant { sign_of_cluster: Some(sign), .. }) => {
                write!(f, "waits, and {sign}")
            }
            Answer::Applicant(_) => f.write_str("waits, too"),
            Answer::Nothing(error) => f.write_str(error),
        }
    }
}
