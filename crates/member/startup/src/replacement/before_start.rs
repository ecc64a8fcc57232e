//! The steps of a replacement before the member starts.

use std::slice;
use std::time::Instant;

use retcd_api::error::RpcError;
use retcd_api::raftpb::ConfChange;
use retcd_config::Config;
use retcd_conversion::{Remains, conf_change};
use retcd_net::Url;
use retcd_peer::client::{Client, ExpectedIds, PeerMemberList};
use retcd_peer::{Ids, MemberClient};
use retcd_replica::replacement::{Files, Plan, Reason, Refusal, Stage, Step};
use retcd_state_machine::cluster::{Member, MemberKind};
use retcd_state_machine::schema::Bucket;
use retcd_storage::data_dir::DataDir;
use retcd_storage::fs::RealFs;
use retcd_storage::wal;
use retcd_telemetry::reminder::Reminder;

use super::search::{Search, waiting_host};
use super::{
    Error, PAUSE, Prepared, ReplacementHistory, ask_vacancy, client_of, forget, joined, load,
    new_id, save,
};
use crate::announced_urls::own_peer_urls;
use crate::bootstrap::has_used_database;
use crate::context::StartContext;
use crate::member_profile::own_id;
use crate::shadow_record::Record;
use crate::waiting_ports::WaitingPorts;

/// Resumes the plan of an earlier start, or makes a new plan to replace this member because of `damage`, or to join a cluster.
///
/// # Errors
/// See [`Error`].
pub(crate) fn prepare(
    config: &Config,
    data_dir: &DataDir,
    damage: Option<String>,
    context: &StartContext<'_>,
) -> Result<Prepared, Error> {
    let plan = load(data_dir.layout());
    if let Some(damage) = &damage {
        tracing::error!(damage, "files of this member are damaged");
    }
    let ports = WaitingPorts::new(config, context.client_listeners);
    let mut replacement = Replacement {
        ports: &ports,
        config,
        data_dir,
        context,
        damage,
        others: Vec::new(),
        own_urls: Vec::new(),
        warning: Reminder::default(),
        silence_warning: Reminder::first_at(Instant::now() + config.peer_timeout()),
        proposals: 0,
        rounds: 0,
    };
    let joins = !config.joining.urls.is_empty() && replacement.files() == Files::Missing;
    context.block_on(async {
        if joins {
            return replacement.join(&Search::begin(config, context, &ports)?).await;
        }
        if plan.is_some() || replacement.damage.is_some() {
            // This may take long: each step waits for unresponsive members to time out.
            ports.set_reason("asking the other members to replace this one", RpcError::NoLeader);
        }
        let (plan, is_saved) = match plan {
            Some(plan) => (plan, true),
            None if replacement.damage.is_some() => (replacement.begin().await?, false),
            None => return Ok(Prepared::Nothing),
        };
        replacement.run(plan, is_saved).await
    })
}

struct Replacement<'a> {
    ports: &'a WaitingPorts<'a>,
    config: &'a Config,
    data_dir: &'a DataDir,
    context: &'a StartContext<'a>,
    damage: Option<String>,
    others: Vec<MemberClient>,
    /// This host's peer URLs, by the plan.
    own_urls: Vec<String>,
    warning: Reminder,
    silence_warning: Reminder,
    proposals: usize,
    rounds: usize,
}

impl Replacement<'_> {
    /// Joins a cluster, or decides to bootstrap one. No data can be lost, so a plan whose cluster does not answer is simply replaced.
    async fn join(&mut self, search: &Search<'_>) -> Result<Prepared, Error> {
        let layout = self.data_dir.layout();
        // Resume a saved plan: it may have removed this host's former member, the only proof of the host's admission and kind.
        let mut saved = load(layout).filter(|plan| {
            plan.is_newcomer()
                && plan.is_shadow() == self.config.joining.is_shadow
                && plan.stage() != Stage::Running
                && search.pin().admits(plan.cluster)
        });
        loop {
            let is_saved = saved.is_some();
            if !is_saved {
                saved = search.plan().await?;
                // Delete the old plan only after the search: until then, it proves that a cluster exists.
                forget(layout)?;
            }
            let Some(plan) = saved.take() else { return Ok(Prepared::Bootstrap) };
            if let Prepared::Joined(joined) = self.run(plan, is_saved).await? {
                if self.config.joining.is_shadow {
                    Record::create(layout.data_dir(), joined.ids.member)?;
                }
                super::leftovers::remove_note(self.config);
                tracing::info!(
                    new_member_id = %format!("{:x}", joined.ids.member),
                    "the cluster has added this member; it gets all data from the others"
                );
                return Ok(Prepared::Joined(joined));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn run(&mut self, mut plan: Plan, mut is_saved: bool) -> Result<Prepared, Error> {
        let layout = self.data_dir.layout();
        let mut files = self.files();
        self.others = self.one_per_url(Some(plan.cluster), &plan.others);
        self.own_urls = own_peer_urls(self.config, Some(plan.peer_urls.clone()));
        loop {
            let answers = match files {
                Files::Whole(_) => Vec::new(),
                Files::Missing | Files::Damaged => self.ask_others(&[plan.old, plan.new]).await,
            };
            let mut answers: Vec<_> = answers.into_iter().map(|answer| answer.members).collect();
            self.rounds += 1;
            let first = self.rounds % answers.len().max(1);
            answers.rotate_left(first);
            match plan.before_start(files, &answers, self.config.learners_max()) {
                Step::Start if files != Files::Whole(plan.new) => return Ok(Prepared::Nothing),
                Step::Start | Step::StartEmpty => return Ok(Prepared::Joined(joined(&plan))),
                Step::Save(next) => {
                    if next.stage() == Stage::Added && !plan.is_newcomer() {
                        ReplacementHistory::add(layout.data_dir())?;
                    }
                    save(&next, layout)?;
                    (plan, is_saved) = (*next, true);
                }
                Step::Renew => {
                    plan = self.begin().await?.instead_of(&plan);
                    is_saved = false;
                }
                Step::Forget => {
                    forget(layout)?;
                    return Ok(Prepared::Nothing);
                }
                Step::SetAside => {
                    let places = self.data_dir.set_aside()?;
                    tracing::warn!(
                        old_member_id = %format!("{:x}", plan.old),
                        new_member_id = %format!("{:x}", plan.new),
                        damaged_files = ?places,
                        "this member joins the cluster again, as a new one"
                    );
                    files = Files::Missing;
                }
                Step::Propose(change) => {
                    // Save the plan before its first proposal. Until then, the next start may choose another member ID.
                    if !is_saved {
                        save(&plan, layout)?;
                        is_saved = true;
                    }
                    self.propose(&plan, &answers, &change).await;
                    self.wait(None).await;
                }
                Step::Wait(Reason::NoAnswer)
                    if plan.is_newcomer() && !self.config.joining.urls.is_empty() =>
                {
                    self.wait(Some(Reason::NoAnswer)).await;
                    return Ok(Prepared::Nothing);
                }
                Step::Wait(Reason::OtherLearner) => {
                    // Ask the members in rotation to reach the leader, which may remove an absent learner.
                    let request = plan.slot_request(answers.first().map_or(&[], Vec::as_slice));
                    if let Some(other) = self.others.get(self.rounds % self.others.len().max(1)) {
                        ask_vacancy(other, request, self.config.peer_timeout()).await;
                    }
                    self.wait(Some(Reason::OtherLearner)).await;
                }
                Step::Wait(reason) => self.wait(Some(reason)).await,
                Step::Refuse(reason, departure) => {
                    if let Some(change) = departure {
                        self.propose(&plan, &answers, &change).await;
                    }
                    return Err(self.refused(reason));
                }
            }
        }
    }

    fn refused(&self, reason: Refusal) -> Error {
        if matches!(reason, Refusal::NameInUse(_) | Refusal::UrlInUse(_)) {
            return Error::CannotJoin(reason);
        }
        let damage = self.damage.clone();
        let damage = damage.unwrap_or_else(|| "files of this member are missing".to_owned());
        Error::Refused { damage, reason }
    }

    fn files(&self) -> Files {
        let layout = self.data_dir.layout();
        if !wal::exists(&RealFs, &layout.wal_dir()) && !has_used_database(layout, self.context.keys)
        {
            return Files::Missing;
        }
        let own = own_id(layout).filter(|_| self.damage.is_none());
        own.map_or(Files::Damaged, Files::Whole)
    }

    /// Finds this member in the other members' lists, and plans its replacement.
    async fn begin(&mut self) -> Result<Plan, Error> {
        let layout = self.data_dir.layout();
        if ReplacementHistory::load(layout.data_dir()).is_too_often() {
            return Err(self.refused(Refusal::TooOften));
        }
        let remains = Remains::read(layout, self.context.keys);
        let own = remains.ids();
        let named = others(self.config, &remains, own.as_ref().map(|own| own.node_id));
        // The flags may be outdated and the stored member list damaged. Current members keep dialing this host, so listen for them.
        let sign = Some("it has damaged files".to_owned());
        let host = waiting_host(self.config, self.context.profile.kind, sign);
        let _answers = self.context.serve_as(Some(&host), self.config).map_err(Error::Listen)?;
        let listen_until = Instant::now() + self.config.peer_timeout();
        let peer_urls = self.config.initial_advertise_peer_urls.to_strings();
        let is_own = |cluster: u64, member: &Member| match &own {
            Some(own) => (cluster, member.id) == (own.cluster_id, own.node_id),
            None => member.peer_urls.iter().any(|url| peer_urls.contains(url)),
        };
        loop {
            let mut urls = host.caller_urls();
            urls.extend(named.iter().cloned());
            self.others = self.one_per_url(own.as_ref().map(|own| own.cluster_id), &urls);
            if self.others.is_empty() {
                if Instant::now() >= listen_until {
                    return Err(self.refused(Refusal::NoMajority));
                }
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            let answers = self.ask_others(&[]).await;
            let find = |answer: &PeerMemberList| {
                let own = answer.members.iter().find(|member| is_own(answer.cluster_id, member));
                Some((answer.cluster_id, own?.clone()))
            };
            if let Some((cluster, mut own)) = answers.iter().find_map(find) {
                own.peer_urls.sort();
                // An arbiter may not have published itself.
                if !self.context.profile.holds_keys {
                    own.kind = MemberKind::Arbiter;
                }
                return Ok(Plan::new(cluster, &own, new_id(&own.peer_urls), Vec::from_iter(urls)));
            }
            let voters = answers
                .iter()
                .map(|answer| answer.members.iter().filter(|member| !member.is_learner).count());
            if voters.max().is_some_and(|voters| answers.len() > voters / 2) {
                return Err(self.refused(Refusal::UnknownMember));
            }
            self.wait(Some(Reason::NoAnswer)).await;
        }
    }

    /// Treats each URL as a member of its own, for as long as there is no member list.
    fn one_per_url<'a>(
        &self,
        cluster: Option<u64>,
        urls: impl IntoIterator<Item = &'a String>,
    ) -> Vec<MemberClient> {
        let expected = ExpectedIds { cluster, member: None };
        let client = |url| MemberClient::new(self.context.dialer, slice::from_ref(url), expected);
        urls.into_iter().map(client).filter(|client| !client.urls().is_empty()).collect()
    }

    /// Fetches the member list from each other member. `own` are the members on this host.
    async fn ask_others(&mut self, own: &[u64]) -> Vec<PeerMemberList> {
        let mut requests = tokio::task::JoinSet::new();
        for other in self.others.clone() {
            let limit = self.config.peer_timeout();
            requests.spawn(async move {
                other.ask(limit, Client::identified_members).await.map_err(|error| {
                    tracing::debug!(%error, "could not fetch the member list");
                    other.urls().to_vec()
                })
            });
        }
        let answers = requests.join_all().await;
        let silent = answers.iter().filter_map(|answer| answer.as_ref().err()).flatten();
        let silent: Vec<_> = silent.map(Url::to_string).collect();
        if !silent.is_empty() && self.silence_warning.is_due() {
            tracing::warn!(
                peer_urls = silent.join(","),
                "joining is delayed by members that do not answer"
            );
        }
        // A stale name may lead to another member, which must not count twice.
        let mut distinct: Vec<PeerMemberList> = Vec::new();
        for list in answers.into_iter().flatten() {
            if !distinct.iter().any(|other| other.has_responder_of(&list)) {
                distinct.push(list);
            }
        }
        let answers = distinct;
        let longest = answers.iter().max_by_key(|answer| answer.members.len());
        if let Some(longest) = longest.filter(|_| !own.is_empty()) {
            let others = longest.members.iter().filter(|member| !own.contains(&member.id));
            // The list may be outdated, so a member's successor at the same URLs may answer too.
            let expected = ExpectedIds { cluster: Some(longest.cluster_id), member: None };
            let client =
                |it: &Member| MemberClient::new(self.context.dialer, &it.peer_urls, expected);
            self.others = others.filter(|member| !self.is_here(member)).map(client).collect();
        }
        answers
    }

    fn is_here(&self, member: &Member) -> bool {
        let is_own = |url: &String| self.own_urls.iter().any(|own| own.eq_ignore_ascii_case(url));
        member.peer_urls.iter().any(is_own)
    }

    /// Proposes a change through a different member on each attempt, because a member may be partitioned from the rest.
    async fn propose(&mut self, plan: &Plan, answers: &[Vec<Member>], change: &ConfChange) {
        let ids = Ids { cluster: plan.cluster, member: plan.new };
        let others = answers.iter().max_by_key(|members| members.len()).into_iter().flatten();
        let others: Vec<&Member> = others
            .filter(|member| ![plan.old, plan.new].contains(&member.id) && !self.is_here(member))
            .collect();
        self.proposals += 1;
        let Some(member) = others.get(self.proposals % others.len().max(1)) else { return };
        let (other, limit) =
            (client_of(self.context.dialer, plan.cluster, member), self.config.peer_timeout());
        if let Err(error) = other.ask(limit, |client| client.propose(ids, member.id, change)).await
        {
            tracing::debug!(%error, "a member refused a membership change");
        }
    }

    /// Pauses, and periodically logs the reason for waiting.
    async fn wait(&mut self, reason: Option<Reason>) {
        let reason = reason.or_else(|| (self.proposals > 3).then_some(Reason::NoMajority));
        if let Some(reason) = reason {
            let message = if self.damage.is_some() {
                "this member waits until the others can replace it; its files stay as they are"
            } else {
                "this member waits until the others can add it"
            };
            // After `NotSupportedForLearner`, clients retry even a write at another endpoint.
            let is_cluster_up = reason == Reason::OtherLearner;
            let refusal =
                if is_cluster_up { RpcError::NotSupportedForLearner } else { RpcError::NoLeader };
            self.ports.set_reason(&format!("{message}: {reason}"), refusal);
            if self.warning.is_due() {
                let urls: Vec<_> =
                    self.others.iter().flat_map(MemberClient::urls).map(Url::to_string).collect();
                tracing::warn!(%reason, peer_urls = urls.join(","), "{message}");
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// All peer URLs of other members that the configuration or the files name.
fn others(config: &Config, remains: &Remains, own_id: Option<u64>) -> Vec<String> {
    let members = config.initial_cluster.members().filter(|(name, _)| *name != config.name);
    let mut urls: Vec<String> = members.flat_map(|(_, urls)| urls.to_strings()).collect();
    urls.extend(config.joining.urls.iter().map(Url::to_string));
    let mut stored = Vec::new();
    let mut add = |member: Member| stored.push(member);
    if let Ok(database) = &remains.database {
        let _ = database.backend.scan(Bucket::Members, &[], &mut |_, json| {
            serde_json::from_slice(json).into_iter().for_each(&mut add);
            std::ops::ControlFlow::Continue(())
        });
    }
    let fragments = remains.log.iter().flat_map(|log| &log.fragments);
    for change in fragments.flat_map(|fragment| &fragment.entries).filter_map(conf_change) {
        serde_json::from_slice(&change.context).into_iter().for_each(&mut add);
    }
    let (listed, others): (Vec<_>, Vec<_>) =
        stored.into_iter().partition(|it| Some(it.id) == own_id);
    let own = own_peer_urls(config, listed.into_iter().next().map(|member| member.peer_urls));
    let others = others.into_iter().map(|member| member.peer_urls);
    urls.extend(others.filter(|theirs| !theirs.iter().any(|url| own.contains(url))).flatten());
    urls.retain(|url| !own.contains(url));
    urls
}
