//! The search of a machine without data for its cluster: asks the addresses of `--join`, and answers others that search.

use std::time::{Duration, Instant};

use retcd_config::Config;
use retcd_net::{Dialer, InitialCluster, Url};
use retcd_peer::client::{Client, Membership};
use retcd_peer::joining::{Applicant, Application, Denial};
use retcd_replica::replacement::Plan;
use retcd_replica::replacement::joining::{Waiting, founds};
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
    own: Applicant,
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
        let own = Applicant { url, kind, process: retcd_tokens::random_letters() };
        let answers = access.answer_as(Some(&own), config).map_err(Error::Listen)?;
        Ok(Search { config, dialer: access.dialer, own, peer_urls, _answers: answers })
    }

    /// Waits for a cluster that admits this machine. `None`: it founds one.
    pub(super) async fn plan(&self) -> Result<Option<Plan>, Error> {
        let (mut warned, mut denied) = (Instant::now(), None);
        loop {
            let answers = self.ask_all().await;
            let members = answers.iter().filter_map(|(url, answer)| match answer {
                Answer::Member(found) if !found.members.is_empty() => Some((url, found)),
                _ => None,
            });
            if let Some((url, found)) = members.max_by_key(|(_, found)| found.members.len()) {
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
            let waiting: Vec<_> = answers.iter().map(|(_, answer)| answer.waiting()).collect();
            if founds(&self.own.url, &waiting) && self.own.kind.is_full() {
                tracing::warn!("none of the members of --join has data: this one founds a cluster");
                return Ok(None);
            }
            if warned.elapsed() > BETWEEN_WARNINGS {
                warned = Instant::now();
                let answers: Vec<_> =
                    answers.iter().map(|(url, it)| format!("{url}: {it}")).collect();
                tracing::warn!(
                    answers = answers.join("; "),
                    "waiting for a member of the cluster; a new cluster is founded only when all addresses of --join answer, this \
                     member's among them"
                );
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn ask_all(&self) -> Vec<(Url, Answer)> {
        let mut requests = JoinSet::new();
        for url in self.config.joining.urls.clone() {
            let (dialer, limit) = (self.dialer.clone(), self.config.peer_timeout());
            requests.spawn(async move {
                let answer = ask(&dialer, &url, limit).await;
                (url, answer)
            });
        }
        requests.join_all().await
    }

    /// The plan to join the cluster that was found at `url`. `None` if it has not said whether it admits this machine.
    async fn apply(&self, url: &Url, found: &Membership) -> Result<Option<Plan>, Error> {
        let (urls, kind) = (&self.peer_urls, self.own.kind);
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
                Ok(answer) => return Ok(answer.unwrap_or(Ok(())).map(|()| Some(plan))?),
                Err(error) => {
                    tracing::debug!(%error, "a member does not say whether this one may join");
                }
            }
        }
        Ok(None)
    }

    /// The member that this one replaces must not be another machine that runs.
    async fn check_own_urls(&self) -> Result<(), Error> {
        for url in &self.config.initial_advertise_peer_urls {
            match ask(self.dialer, url, self.config.peer_timeout()).await {
                Answer::Applicant(applicant) if applicant == self.own => {}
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
        let Answer::Applicant(Applicant { url, kind, .. }) = self else { return None };
        Some(Waiting { url: url.clone(), may_found: kind.is_full() })
    }
}

impl std::fmt::Display for Answer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Answer::Member(_) => "a member",
            Answer::Applicant(_) => "waits, too",
            Answer::Nothing(error) => error,
        })
    }
}
