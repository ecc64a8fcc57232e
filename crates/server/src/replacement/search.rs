//! The search of a machine without data for its cluster: asks the addresses of `--join` and the members that call it,
//! and answers others that search.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use retcd_config::Config;
use retcd_net::{Dialer, InitialCluster, Url};
use retcd_peer::client::{Client, Membership};
use retcd_peer::joining::{Applicant, Application, Denial, WaitingHost};
use retcd_replica::replacement::Plan;
use retcd_replica::replacement::joining::{Waiting, founds};
use retcd_storage::data_dir::Layout;
use tokio::task::JoinSet;

use super::{BETWEEN_WARNINGS, Error, PAUSE, new_id, urls_of};
use crate::arbiter;
use crate::bootstrap::PeerAccess;

/// The configuration of a member that founds a cluster alone. Its id is new, so that no member of an earlier cluster at the same
/// addresses takes it for its own.
pub(crate) fn as_founder(config: &Config) -> Config {
    let mut config = config.clone();
    let urls = config.initial_advertise_peer_urls.clone();
    config.initial_cluster = InitialCluster::single(&config.name, urls);
    config.initial_cluster_token = retcd_tokens::random_letters();
    config.is_new_cluster = true;
    config
}

/// A machine that searches. Its peer ports say so as long as this exists.
pub(super) struct Search<'a> {
    config: &'a Config,
    dialer: &'a Dialer,
    host: WaitingHost,
    began: Instant,
    peer_urls: Vec<String>,
    _answers: JoinSet<()>,
}

/// What is at an address.
enum Answer {
    Member(Membership),
    Applicant(Applicant),
    Nothing(String),
}

impl<'a> Search<'a> {
    pub(super) fn begin(config: &'a Config, access: &PeerAccess<'a>) -> Result<Self, Error> {
        let mut peer_urls = config.initial_advertise_peer_urls.to_strings();
        peer_urls.sort();
        let (url, kind) = (peer_urls[0].clone(), arbiter::kind(config));
        let sign_of_cluster =
            leftover_file(config).map(|path| format!("it still has {}", path.display()));
        let process = retcd_tokens::random_letters();
        let host = WaitingHost::new(Applicant { url, kind, process, sign_of_cluster });
        let answers = access.answer_as(Some(&host), config).map_err(Error::Listen)?;
        let began = Instant::now();
        Ok(Search { config, dialer: access.dialer, host, began, peer_urls, _answers: answers })
    }

    /// Waits for a cluster that admits this machine. `None`: it founds one.
    pub(super) async fn plan(&self) -> Result<Option<Plan>, Error> {
        // Members dial a missing peer ten times per second, so each one that runs has called by then.
        let listened = self.began + self.config.peer_timeout();
        let (mut next_warning, mut denied) = (listened + PAUSE, None);
        loop {
            let has_listened = Instant::now() >= listened;
            let (answers, callers) =
                tokio::join!(self.ask_all(self.config.joining.urls.clone()), self.ask_callers());
            let clusters = clusters(answers.iter().chain(&callers));
            if let Some((url, found)) = clusters.values().next().filter(|_| clusters.len() == 1) {
                match self.apply(url, found).await {
                    Ok(Some(plan)) => return Ok(Some(plan)),
                    Ok(None) => {}
                    // Members forget which programs the others run after one has received a database, until all publish again.
                    Err(Error::Denied(Denial::OtherProgram(_)))
                        if denied.get_or_insert_with(Instant::now).elapsed()
                            < self.config.request_timeout() => {}
                    Err(error) => return Err(error),
                }
            }
            let own = self.host.applicant();
            let waiting: Vec<_> = answers.iter().map(|(_, answer)| answer.waiting()).collect();
            if has_listened && own.sign_of_cluster.is_none() && founds(&own.url, &waiting) {
                tracing::warn!("none of the members of --join has data: this one founds a cluster");
                return Ok(None);
            }
            if Instant::now() >= next_warning {
                next_warning = Instant::now() + BETWEEN_WARNINGS;
                warn(answers.iter().chain(&callers), clusters.len());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn ask_all(&self, urls: Vec<Url>) -> Vec<(Url, Answer)> {
        let mut requests = JoinSet::new();
        for url in urls {
            let (dialer, limit) = (self.dialer.clone(), self.config.peer_timeout());
            requests.spawn(async move {
                let answer = ask(&dialer, &url, limit).await;
                (url, answer)
            });
        }
        requests.join_all().await
    }

    /// The callers whose cluster has a member at this host's peer URL. Others meant an earlier owner of its IP address.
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

    /// The plan to join the cluster that was found at `url`. `None` if it has not said whether it admits this machine.
    async fn apply(&self, url: &Url, found: &Membership) -> Result<Option<Plan>, Error> {
        let (urls, kind) = (&self.peer_urls, arbiter::kind(self.config));
        let mut plan = Plan::to_join(found.cluster_id, new_id(urls), kind, urls.clone());
        let (former, others): (Vec<_>, Vec<_>) =
            found.members.iter().partition(|member| plan.is_former(member));
        plan.others = others.iter().flat_map(|member| member.peer_urls.clone()).collect();
        if !former.is_empty() {
            self.check_own_urls().await?;
        }
        // It was admitted before, and its token may have expired since.
        if former.iter().any(|member| member.kind == kind || kind.is_full()) {
            return Ok(Some(plan));
        }
        let token = self.config.joining.token.clone();
        let issuer = token.as_deref().and_then(|token| token.split_once('.'));
        let issuer = issuer.and_then(|(id, _)| u64::from_str_radix(id, 16).ok());
        let issuer = others.iter().find(|member| Some(member.id) == issuer);
        let application = Application { kind, token };
        for url in issuer.map(|member| urls_of(member)).unwrap_or_default().iter().chain([url]) {
            let client = Client { dialer: self.dialer, url, limit: self.config.peer_timeout() };
            match client.admission(&application).await {
                Ok(None) if !kind.is_full() => {
                    return Err(Denial::OtherProgram(url.to_string()).into());
                }
                Ok(None) => return self.check_etcd(url, found).await.map(|()| Some(plan)),
                Ok(Some(answer)) => return Ok(answer.map(|()| Some(plan))?),
                Err(error) => {
                    tracing::debug!(%error, "a member does not say whether this one may join");
                }
            }
        }
        Ok(None)
    }

    /// Applies the rule of admission on behalf of the etcd member at `url`: without peer certificates, authentication keeps new hosts
    /// out. Only the client ports tell whether it is enabled; if none answers, the host is admitted.
    async fn check_etcd(&self, url: &Url, found: &Membership) -> Result<(), Error> {
        if url.is_tls() && !self.config.peer_security.tls.trusted_ca_file.as_os_str().is_empty() {
            return Ok(());
        }
        let urls = found.members.iter().flat_map(|member| &member.client_urls);
        let urls: Vec<Url> = urls.filter_map(|url| Url::parse(url).ok()).collect();
        for url in &urls {
            let client = Client { dialer: self.dialer, url, limit: self.config.peer_timeout() };
            match client.has_authentication().await {
                Ok(true) => return Err(Error::EtcdAuthentication),
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "could not fetch the authentication status"),
            }
        }
        Ok(())
    }

    /// The member that this one replaces must not be another machine that runs.
    async fn check_own_urls(&self) -> Result<(), Error> {
        for url in &self.config.initial_advertise_peer_urls {
            match ask(self.dialer, url, self.config.peer_timeout()).await {
                Answer::Applicant(applicant)
                    if applicant.process == self.host.applicant().process => {}
                // Not every machine can reach its own public address.
                Answer::Nothing(_) => {}
                Answer::Member(_) | Answer::Applicant(_) => {
                    return Err(Error::UrlInUse(url.to_string()));
                }
            }
        }
        Ok(())
    }
}

/// The clusters that have answered, by their IDs: the URL with the longest member list, and that list.
fn clusters<'a>(
    answers: impl Iterator<Item = &'a (Url, Answer)>,
) -> BTreeMap<u64, (&'a Url, &'a Membership)> {
    let lists = answers.filter_map(|(url, answer)| match answer {
        Answer::Member(found) if !found.members.is_empty() => Some((url, found)),
        Answer::Member(_) | Answer::Applicant(_) | Answer::Nothing(_) => None,
    });
    let mut lists: Vec<_> = lists.collect();
    lists.sort_by_key(|(_, found)| found.members.len());
    let mut clusters = BTreeMap::new();
    for (url, found) in lists {
        clusters.insert(found.cluster_id, (url, found));
    }
    clusters
}

/// Says what the search waits for.
fn warn<'a>(answers: impl Iterator<Item = &'a (Url, Answer)> + Clone, clusters: usize) {
    let has_sign = answers.clone().filter_map(|(_, it)| it.waiting()).any(|it| it.knows_of_cluster);
    let answers: Vec<_> = answers.map(|(url, answer)| format!("{url}: {answer}")).collect();
    let answers = answers.join("; ");
    match clusters {
        0 if has_sign => tracing::warn!(
            answers,
            "waiting for a member of the cluster that these hosts belonged to; to bootstrap an empty cluster instead, stop its \
             members, empty the data and log directories, and restart the hosts"
        ),
        0 => tracing::warn!(
            answers,
            "waiting for a member of the cluster; a new cluster is founded only when all addresses of --join answer, this \
             member's among them"
        ),
        1 => tracing::warn!(answers, "waiting for the cluster to admit this host"),
        _ => tracing::warn!(
            answers,
            "waiting, because members of different clusters answer; correct --join, or stop the members of the wrong cluster"
        ),
    }
}

/// A file that an earlier member has left on this host. Other files, such as certificates, may be in a new data directory.
fn leftover_file(config: &Config) -> Option<PathBuf> {
    let dir = &config.data_dir;
    let members = [Layout::new(dir, None), Layout::of_arbiter(dir)].map(|it| it.member_dir());
    let damaged = members.iter().map(|member| member.with_extension("damaged"));
    let notes = [super::path(&Layout::new(dir, None)), super::history::path(dir)];
    let mut places = damaged.chain(members.clone()).chain(notes).chain(config.wal_dir.clone());
    places.find_map(|place| first_file(&place))
}

/// Ignores the temporary files of a bootstrap that was interrupted, and hidden files and `lost+found`, which a new volume may have.
fn first_file(path: &Path) -> Option<PathBuf> {
    let Ok(entries) = path.read_dir() else { return path.is_file().then(|| path.to_owned()) };
    let is_ignored = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with('.')
            || name == "lost+found"
            || path.extension().is_some_and(|it| it == "tmp")
    };
    let paths = entries.flatten().map(|entry| entry.path());
    paths.filter(|path| !is_ignored(path)).find_map(|path| first_file(&path))
}

async fn ask(dialer: &Dialer, url: &Url, limit: Duration) -> Answer {
    let client = Client { dialer, url, limit };
    match client.members().await {
        Ok(found) => Answer::Member(found),
        Err(retcd_peer::client::Error::Status { .. }) => client
            .applicant()
            .await
            .map_or_else(|it| Answer::Nothing(it.to_string()), Answer::Applicant),
        Err(error) => Answer::Nothing(error.to_string()),
    }
}

impl Answer {
    fn waiting(&self) -> Option<Waiting> {
        let Answer::Applicant(Applicant { url, kind, sign_of_cluster, .. }) = self else {
            return None;
        };
        let knows_of_cluster = sign_of_cluster.is_some();
        Some(Waiting { url: url.clone(), may_found: kind.is_full(), knows_of_cluster })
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
