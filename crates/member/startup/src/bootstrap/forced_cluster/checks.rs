//! The refusals of `--force-new-cluster`, and the files that they need.
//!
//! A setting outlives the start that it was meant for. So the file `forced` records that a member
//! has run with it. The operator confirms one start by creating the file `confirm-force`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::PathBuf;

use futures_util::future::join_all;
use retcd_config::Config;
use retcd_peer::client::{Client, ExpectedIds};
use retcd_peer::{Ids, MemberClient};
use retcd_state_machine::backend::Failure;
use retcd_state_machine::cluster::Member;
use retcd_storage::data_dir::{Layout, write_durably};
use retcd_storage::fs::RealFs;
use retcd_storage::wal::{salvage, unused_mark};

use crate::bootstrap::Error;
use crate::context::StartContext;

const FORCED: &str = "forced";
const CONFIRMATION: &str = "confirm-force";

/// Why a member does not force a new cluster.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(
        "the cluster has a quorum, in which {0} would keep running. Start without that setting to \
         rejoin it, or stop those members first. `etcdutl recover` makes a separate copy"
    )]
    Quorum(String),
    #[error(
        "this member has run with it before, and now has other members, which may have newer \
         writes. Remove that setting to rejoin them. If they are lost, create the file {} and start \
         again",
        .0.display()
    )]
    Grown(PathBuf),
    #[error(
        "the WAL is cut off, or is not the one that this member has used last, so acknowledged \
         writes may be missing. Check --wal-dir, or use `etcdutl recover` with the directories of \
         other members. To accept the loss, and the removal of all other members with any newer writes, \
         create the file {} and start again",
        .0.display()
    )]
    Loss(PathBuf),
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Failure::new(format!("--force-new-cluster is refused: {refusal}")).into()
    }
}

/// A forced start that has passed the check of its log.
pub(crate) struct ForcedStart {
    /// The path of the missing confirmation.
    unconfirmed: Option<PathBuf>,
    was_forced: bool,
}

impl ForcedStart {
    /// Must precede the opening of the log, which repairs its end. Uses up the confirmation, so
    /// that it cannot apply to a later start.
    pub(crate) fn begin(layout: &Layout, context: &StartContext<'_>) -> Result<Self, Error> {
        let (path, dir) = (layout.member_dir().join(CONFIRMATION), layout.wal_dir());
        let unconfirmed = match std::fs::remove_file(&path) {
            Ok(()) => None,
            Err(error) if error.kind() == ErrorKind::NotFound => Some(path),
            Err(error) => {
                return Err(Failure::because(format!("remove {}", path.display()), error).into());
            }
        };
        // Opening the log reports damage, which cannot be accepted here.
        let log = salvage(&RealFs, &dir, u64::MAX, context.keys)?;
        let has_lost_entries = log.is_end_lost && log.damage.is_none() || unused_mark::is_set(&dir);
        if let Some(path) = unconfirmed.as_ref().filter(|_| has_lost_entries) {
            return Err(Refusal::Loss(path.clone()).into());
        }
        let was_forced = layout.member_dir().join(FORCED).exists();
        Ok(ForcedStart { unconfirmed, was_forced })
    }

    /// Checks that the `others` may be removed.
    pub(crate) fn check(
        self,
        ids: Ids,
        others: &[Member],
        config: &Config,
        context: &StartContext<'_>,
    ) -> Result<(), Error> {
        context.block_on(refuse_quorum(ids, others, config, context))?;
        if let Some(path) = self.unconfirmed.filter(|_| self.was_forced && !others.is_empty()) {
            return Err(Refusal::Grown(path).into());
        }
        Ok(())
    }
}

/// Removes a confirmation that a start without the flag has found, so that it waits for no later one.
pub(crate) fn discard_confirmation(layout: &Layout) {
    let _ = std::fs::remove_file(layout.member_dir().join(CONFIRMATION));
}

/// Records that the member has started with the flag.
pub(crate) fn record_force(layout: &Layout) -> Result<(), Failure> {
    let path = layout.member_dir().join(FORCED);
    let written = if path.exists() { Ok(()) } else { write_durably(&path, &[]) };
    written.map_err(|error| Failure::new(error.to_string()))
}

/// Fails if the members that answer, and this one, are a quorum in the list of any of them. Those
/// lists may be newer than this member's.
async fn refuse_quorum(
    ids: Ids,
    others: &[Member],
    config: &Config,
    context: &StartContext<'_>,
) -> Result<(), Error> {
    let (mut asked, mut lists) = (BTreeSet::from([ids.member]), BTreeMap::new());
    let mut next = others.to_vec();
    while !next.is_empty() {
        next.retain(|member| asked.insert(member.id));
        let answers = join_all(next.iter().map(async |member| {
            let expected = ExpectedIds::from(Ids { member: member.id, ..ids });
            let client = MemberClient::new(context.dialer, &member.peer_urls, expected);
            let list = client.ask(config.peer_timeout(), Client::members).await;
            let list = list.inspect_err(|error| {
                let member_id = format!("{:x}", member.id);
                tracing::warn!(member_id, %error, "a member does not answer, and counts as lost");
            });
            Some((member.id, list.ok()?.members))
        }));
        let answers: Vec<_> = answers.await.into_iter().flatten().collect();
        next = answers.iter().flat_map(|(_, members)| members.clone()).collect();
        lists.extend(answers);
    }
    for members in lists.values() {
        let voters = || members.iter().filter(|member| !member.is_learner).map(|member| member.id);
        let running: Vec<_> = voters().filter(|id| lists.contains_key(id)).collect();
        let own = voters().filter(|id| *id == ids.member).count();
        if !running.is_empty() && running.len() + own > voters().count() / 2 {
            let names: Vec<_> = running.iter().map(|id| format!("member {id:x}")).collect();
            return Err(Refusal::Quorum(names.join(" and ")).into());
        }
    }
    Ok(())
}
