//! Replaces a member whose files are damaged, or joins a host without data to a cluster. Either way, a new member on this host gets
//! all data from the others.
//!
//! What to do next is decided by [`retcd_replica::replacement`], which the simulation runs, too.
//! Here its steps are carried out: before the member starts in `before_start.rs`, and while it runs
//! in `server/src/membership/self_repair.rs`.
//!
//! Membership changes are proposed through the peer ports of the other members, which may be etcd members. `replacement.json`
//! in the data directory stores the plan until the member has caught up; after a crash at any step the next start resumes it.
//!
//! Damage is detected elsewhere, and reported through [`retcd_storage_thread::damage`].
//! This module only sees its description.

mod before_start;
mod history;
mod leftovers;
mod search;

use std::path::PathBuf;
use std::time::Duration;

use retcd_net::Dialer;
use retcd_peer::{Ids, MemberClient};
use retcd_replica::VacancyRequest;
use retcd_replica::replacement::{Plan, Refusal, Stage};
use retcd_state_machine::cluster::{Member, Vacancy, member_id};
use retcd_storage::data_dir::{self, Layout};

use crate::bootstrap::Joined;
pub(crate) use before_start::prepare;
pub use history::ReplacementHistory;
pub(crate) use search::{bootstrap_config, waiting_host, waiting_host_at};

/// The pause between two steps, each of which waits for its responses.
pub const PAUSE: Duration = Duration::from_millis(200);

/// Why a member is not replaced, or cannot join.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{damage}; {reason}")]
    Refused { damage: String, reason: Refusal },
    #[error("this host stays out of the cluster, since {0}")]
    CannotJoin(Refusal),
    #[error("cannot join the cluster: {0}")]
    Denied(#[from] retcd_peer::joining::Denial),
    #[error(
        "cannot join the cluster: the member that made the token does not answer; try again, or get another one from `etcdctl member token`"
    )]
    SilentIssuer,
    #[error(
        "cannot join the cluster: another host answers at {0}, which this one advertises as its own peer URL"
    )]
    UrlInUse(String),
    #[error(
        "cannot join the cluster: it has authentication, and its etcd members cannot check a token; run `etcdctl member add --learner` \
         for this host first"
    )]
    EtcdAuthentication,
    #[error(
        "cannot join the cluster: the member at {url} runs etcd {version}, which cannot apply retcd's entries; upgrade to etcd 3.5 first"
    )]
    OldMember { url: String, version: String },
    #[error("listen for peers: {0}")]
    Listen(#[source] std::io::Error),
    #[error(transparent)]
    DataDir(#[from] data_dir::Error),
    #[error(transparent)]
    Cancelled(#[from] crate::lifeline::Cancelled),
}

/// How a member starts.
pub(crate) enum Prepared {
    /// Normally: from its files, or according to its flags.
    Nothing,
    Joined(Joined),
    /// By bootstrapping a single-member cluster, which the waiting hosts then join.
    Bootstrap,
}

fn path(layout: &Layout) -> PathBuf {
    layout.data_dir().join("replacement.json")
}

/// Loads the plan. The file is written atomically, and an unreadable file counts as absent.
pub fn load(layout: &Layout) -> Option<Plan> {
    serde_json::from_slice(&std::fs::read(path(layout)).ok()?).ok()
}

pub fn save(plan: &Plan, layout: &Layout) -> Result<(), data_dir::Error> {
    let json = serde_json::to_vec(plan).expect("plain data has a JSON form");
    data_dir::write_durably(&path(layout), &json)
}

pub fn forget(layout: &Layout) -> Result<(), data_dir::Error> {
    let path = path(layout);
    match std::fs::remove_file(&path) {
        Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
            Err(data_dir::Error::Io { operation: "remove", path, source })
        }
        _ => Ok(()),
    }
}

/// An id that no member at these URLs had before.
fn new_id(peer_urls: &[String]) -> u64 {
    member_id(peer_urls, &retcd_tokens::random_letters())
}

/// Asks a member for the vacancy that a joining member should fill. An etcd member never picks a
/// member to replace.
pub async fn ask_vacancy(
    member: &MemberClient,
    request: VacancyRequest,
    limit: Duration,
) -> Vacancy {
    let answer = member.ask(limit, |client| client.place(request)).await;
    answer.map_or(Vacancy::Undecided, |vacancy| vacancy.unwrap_or(Vacancy::Additional))
}

/// A client for a member in the member list of `cluster`.
fn client_of(dialer: &Dialer, cluster: u64, member: &Member) -> MemberClient {
    MemberClient::new(dialer, &member.peer_urls, Ids { cluster, member: member.id }.into())
}

fn joined(plan: &Plan) -> Joined {
    let ids = Ids { cluster: plan.cluster, member: plan.new };
    Joined { ids, members: plan.members.clone() }
}

/// Marks the plan as running. Call this after the member's files exist and before it runs: from then on, a lost log is not recreated.
///
/// # Errors
/// I/O.
pub(crate) fn note_start(layout: &Layout, member: u64) -> Result<(), data_dir::Error> {
    match load(layout).filter(|plan| plan.new == member) {
        Some(plan) if plan.stage() != Stage::Running => save(&plan.at(Stage::Running), layout),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The member may be upgraded between two starts.
    #[test]
    fn the_plan_of_an_older_release_is_understood() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path(), None);
        assert!(load(&layout).is_none());
        let json = r#"{"cluster":1,"old":2,"new":3,"is_voter":true,"peer_urls":["http://a:2380"],
            "others":["http://b:2380"],"members":[{"id":3,"peerURLs":["http://a:2380"],"isLearner":true}]}"#;
        std::fs::write(dir.path().join("replacement.json"), json).unwrap();
        let plan = load(&layout).unwrap();
        assert!(plan.is_voter && plan.old == 2 && plan.others == ["http://b:2380"]);
        assert_eq!(plan.stage(), Stage::Emptied);
        let Joined { ids, members } = joined(&plan);
        assert_eq!((ids.cluster, ids.member), (1, 3));
        assert!(members[0].is_learner && members[0].peer_urls == plan.peer_urls);
        note_start(&layout, 2).unwrap();
        assert_eq!(load(&layout).unwrap(), plan, "another member starts");
        note_start(&layout, 3).unwrap();
        assert_eq!(load(&layout).unwrap().stage(), Stage::Running);
    }
}
