//! The members of the initial cluster, by `--initial-cluster` or by discovery, and requests for
//! their member lists.

use std::borrow::Cow;

use futures_util::future::join_all;
use retcd_config::{Config, Discovery, InitialCluster};
use retcd_consensus::{FirstMember, InitialState};
use retcd_net::Dialer;
use retcd_peer::client::{Client, ExpectedIds, PeerMemberList};
use retcd_peer::{Ids, MemberClient};
use retcd_state_machine::cluster::{self, Member};
use retcd_storage::wal::{EntryRef, Wal};
use tokio::task::JoinSet;

use super::error::Error;
use crate::discovery;

/// The configuration with all members of the initial cluster, by `--initial-cluster` or by discovery.
pub(super) async fn with_members(config: &Config) -> Result<Cow<'_, Config>, Error> {
    let found = match &config.discovery {
        None => {
            config.check_first_start()?;
            return Ok(Cow::Borrowed(config));
        }
        Some(Discovery::Registry(_)) if !config.is_new_cluster => {
            return Err(discovery::Error::ExistingCluster.into());
        }
        Some(Discovery::Registry(registry)) => {
            config.check_first_start()?;
            let own = FirstMembers::of(config).ids.member;
            let own_text = config.initial_cluster.to_string();
            let joined = discovery::registry::join(registry, own, &own_text).await;
            joined.map_err(discovery::Error::from)?
        }
        Some(Discovery::Dns { domain, service_name }) => {
            let advertised = &config.initial_advertise_peer_urls;
            let found =
                retcd_net::discovery::find(domain, service_name, &config.name, advertised).await;
            found.map_err(discovery::Error::from)?
        }
    };
    let mut config = config.clone();
    config.initial_cluster = InitialCluster::parse(&found)?;
    // Discovery must have found this member.
    config.check_first_start()?;
    Ok(Cow::Owned(config))
}

/// The members of a new cluster, this one among them.
pub(super) struct FirstMembers {
    pub(super) members: Vec<Member>,
    pub(super) ids: Ids,
}

impl FirstMembers {
    pub(super) fn of(config: &Config) -> Self {
        let named = config.initial_cluster.members().map(|(name, urls)| (name, urls.to_strings()));
        let members = cluster::first_members(named, &config.initial_cluster_token);
        let own = members.iter().find(|member| member.name == config.name);
        let ids = Ids {
            member: own.map_or(0, |member| member.id),
            cluster: cluster::cluster_id(&members),
        };
        FirstMembers { members, ids }
    }

    /// Writes the first entries, durably. They are the same on all members.
    pub(super) fn write(&self, wal: &mut Wal) -> Result<InitialState, Error> {
        let first =
            |member: &Member| FirstMember { id: member.id, context: member.to_json().into() };
        let initial = InitialState::bootstrap(self.members.iter().map(first).collect());
        wal.append(Some(&initial.hard_state), initial.entries.iter().map(EntryRef::from))?;
        wal.flush(true)?;
        Ok(initial)
    }
}

type MemberRequests = JoinSet<Result<PeerMemberList, retcd_peer::client::Error>>;

/// Requests the member list from all other members of `--initial-cluster` concurrently. With
/// `needs_witnesses`, the responders are identified, and the timeout of a request begins only after
/// its name has been looked up.
pub(super) fn request_members(
    config: &Config,
    dialer: &Dialer,
    needs_witnesses: bool,
) -> MemberRequests {
    let others = config.initial_cluster.members().filter(|(name, _)| *name != config.name);
    let mut requests = JoinSet::new();
    for (_, urls) in others {
        let member = MemberClient::new(dialer, &urls.to_strings(), ExpectedIds::default());
        let (dialer, limit) = (dialer.clone(), config.peer_timeout());
        requests.spawn(async move {
            if !needs_witnesses {
                return member.ask(limit, Client::members).await;
            }
            join_all(member.urls().iter().map(|url| dialer.look_up(url))).await;
            member.ask(limit, Client::identified_members).await
        });
    }
    requests
}

/// The member list of the next member that answers.
pub(super) async fn next_members(requests: &mut MemberRequests) -> Option<PeerMemberList> {
    while let Some(answer) = requests.join_next().await {
        match answer {
            Ok(Ok(membership)) => return Some(membership),
            Ok(Err(error)) => tracing::debug!(%error, "could not fetch the member list"),
            Err(_) => {}
        }
    }
    None
}
