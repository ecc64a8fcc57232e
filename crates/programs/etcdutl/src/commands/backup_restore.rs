//! `restore`: makes the data directory of a member of a new cluster from a continuous backup, as of any moment.

use std::time::{Duration, SystemTime};

use retcd_backup::plan::{Bracket, Location};
use retcd_backup::restore::{self, Deleted, Moment, Restored, Work};
use retcd_backup::writer::{LAG_MAX, epoch_ms};
use retcd_backup::{Error, HistoryName, Keys, Manifest, Shortfall, Store, format_time, is_running};
use retcd_command_line::moment::{TO_REVISION, TO_TIME, time_ms};
use retcd_command_line::{Action, Command, EXTRA, Failure, Flag, Invocation};
use retcd_conversion::NewCluster;

use super::backup::{self, ALLOW_UNENCRYPTED, CLUSTER, KEY_FILE, wait_for};
use super::restore::{
    ACCEPT_LOSS, BUMP, DATA_DIR, INITIAL_CLUSTER, NAME, PEER_URLS, TOKEN, WAL_DIR, begin, bump,
    cluster_at, complete,
};
use crate::{keys, log, progress};

/// How often `--before-delete` checks whether the backup has reached the present.
const POLL: Duration = Duration::from_secs(2);

pub(super) const COMMAND: Command = Command {
    operands: "--from <directory or URL> [options]",
    short: "Restores a member from a continuous backup (point-in-time restore)",
    flags: &[
        Flag::text("from", "", "location of the backup (the members' --backup-url)").required(),
        KEY_FILE,
        ALLOW_UNENCRYPTED,
        CLUSTER,
        TO_REVISION,
        TO_TIME,
        Flag::text("before-delete", "", "restore the revision before this key was last deleted"),
        DATA_DIR,
        WAL_DIR,
        INITIAL_CLUSTER,
        TOKEN,
        PEER_URLS,
        NAME,
        BUMP,
        ACCEPT_LOSS,
    ],
    ..Command::new("restore", EXTRA, Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    if !invocation.args.is_empty() {
        return Err(invocation.wrong_count("0"));
    }
    let flags = &invocation.flags;
    let key = flags.is_changed("before-delete").then(|| flags.text("before-delete"));
    let moment = moment(invocation, key.map(|key| Deleted::Key(key.into())))?;
    let keys = backup::keys(invocation)?;
    let only = backup::selected(invocation)?;
    // Wrong flags fail before the backup is read.
    let has_others = cluster_at(invocation, 0, None)?.members.len() > 1;
    let disk_keys = keys::read(invocation)?;
    let (to, member) = begin(invocation)?;
    let database = member.staging().backend_path();
    let (restored, revisions, same_state) = wait_for(async {
        let store = Store::open(flags.text("from"), false)?;
        let _progress = progress::of_backup_restore(&store, &member.staging().snap_dir());
        let is_current = await_present(invocation, &store, keys.as_ref(), only, &moment).await?;
        let mut location = Location::read(&store, keys.as_ref()).await?;
        let revisions = UsedRevisions::at(&location);
        only.map_or(Ok(()), |history| location.select(history))?;
        let work = Work { database: &database, keys: &disk_keys };
        let restored = restore(invocation, &mut location, &moment, is_current, work).await?;
        let same_state = match moment {
            _ if !has_others => None,
            _ if restored.is_first_of_revision => Some(Moment::Revision(restored.point.revision)),
            Moment::Revision(_) | Moment::BeforeDelete(_) => {
                Some(Moment::Revision(restored.point.revision))
            }
            Moment::Newest | Moment::Time(_) => {
                restore::time_of(&mut location, &moment, &restored).await?.map(Moment::Time)
            }
        };
        Ok((restored, revisions, same_state))
    })?;
    let Restored { backend, history, point, .. } = restored;
    let cluster = cluster_at(invocation, point.revision, None)?;
    let bumped = match revisions.of_running(invocation, keys.as_ref(), &cluster)? {
        Some(theirs) if theirs > point.revision => Some(theirs),
        _ => revisions.next(invocation, point.revision, &cluster),
    };
    revisions.warn_if_incomplete(history, &cluster);
    let (new_revision, id) = complete(member, backend, &cluster, bumped, &disk_keys)?;
    let (history, revision, time) =
        (history.to_string(), point.revision.to_string(), format_time(point.time_ms));
    log::info(
        "restored a backup",
        &[
            ("data-dir", &to.data_dir().display().to_string()),
            ("revision", &revision),
            ("time", &time),
            ("new-revision", &new_revision),
            ("cluster", &history),
            ("history-id", &id),
        ],
    );
    if has_others && !matches!(moment, Moment::Revision(_)) {
        log_target_of_others(same_state.as_ref(), &revision, &history);
    }
    Ok(())
}

/// For `--before-delete`, waits until the backup has all writes from before this call, since the
/// accident may be the last of them. Returns false if that was not seen.
pub(super) async fn await_present(
    invocation: &Invocation,
    store: &Store,
    keys: Option<&Keys>,
    only: Option<HistoryName>,
    moment: &Moment,
) -> Result<bool, Error> {
    if !matches!(moment, Moment::BeforeDelete(_)) || invocation.flags.bool(ACCEPT_LOSS.name) {
        return Ok(false);
    }
    let read_end_ms = async || {
        let mut location = Location::read(store, keys).await?;
        only.map_or(Ok(()), |history| location.select(history))?;
        Ok::<_, Error>(end_ms(&location))
    };
    let start_ms = epoch_ms(SystemTime::now());
    let first_end_ms = read_end_ms().await?;
    log::info("waiting until the backup reaches the present", &[]);
    loop {
        tokio::time::sleep(POLL).await;
        let end_ms = read_end_ms().await?;
        // The end must also advance, since the cluster's clock may be ahead.
        if end_ms >= start_ms && end_ms > first_end_ms {
            return Ok(true);
        }
        if end_ms.min(start_ms) < epoch_ms(SystemTime::now() - LAG_MAX) {
            return Ok(false);
        }
    }
}

/// Restores a database, and logs all that casts doubt on it. `is_current` comes from
/// [`await_present`].
pub(super) async fn restore(
    invocation: &Invocation,
    location: &mut Location<'_>,
    moment: &Moment,
    is_current: bool,
    work: Work<'_>,
) -> Result<Restored, Error> {
    backup::warn_of_histories(location);
    for end in location.histories.iter().filter_map(backup::describe_end) {
        log::info(&end, &[]);
    }
    let accepts_loss = invocation.flags.bool(ACCEPT_LOSS.name);
    let restored = restore::restore(location, moment, accepts_loss, work).await;
    backup::warn_of_faults(location);
    let mut restored = restored?;
    let end_ms = end_ms(location);
    if matches!(moment, Moment::BeforeDelete(_)) && !is_current {
        let shortfall =
            Shortfall::LaterDeletion { time_ms: end_ms, revision: restored.point.revision };
        if !accepts_loss {
            let Restored { history, point, .. } = restored;
            return Err(Error::Short { history, point, shortfall: shortfall.into() });
        }
        restored.shortfall.get_or_insert(shortfall);
    }
    restored.bracket.into_iter().for_each(log_bracket);
    if let Some(shortfall) = &restored.shortfall {
        log::warn(&format!("as accepted, data may be lost: {shortfall}"), &[]);
    }
    Ok(restored)
}

/// The time of the last state that can be restored.
fn end_ms(location: &Location<'_>) -> i64 {
    let span = location.histories.last().and_then(|it| it.extent.spans.last());
    span.map_or(0, |span| span.last.time_ms)
}

fn log_target_of_others(same_state: Option<&Moment>, revision: &str, history: &str) {
    let (flag, value) = match same_state {
        Some(Moment::Time(time_ms)) => ("--to-time", format_time(*time_ms)),
        Some(_) => ("--to-revision", revision.to_owned()),
        None => {
            return log::warn(
                "no confirmed time selects this state. If the backup may still grow, restore all \
                 members, this one too, to its revision",
                &[("--to-revision", revision), ("--cluster", history)],
            );
        }
    };
    log::info(
        "restore the other members to the same state",
        &[(flag, &value), ("--cluster", history)],
    );
}

fn log_bracket(Bracket { before, after }: Bracket) {
    let after_text = after.map_or_else(|| "none".to_owned(), |after| after.to_string());
    log::info(
        "the states around the target time",
        &[("before", &before.to_string()), ("after", &after_text)],
    );
    if !before.is_confirmed || after.is_some_and(|after| !after.is_confirmed) {
        log::warn(
            "these times are unconfirmed: an older release has recorded when one member applied the \
             writes, by its own clock",
            &[],
        );
    }
}

/// The revisions that clients may have seen in any history at the location.
struct UsedRevisions {
    newest: i64,
    /// Oldest first.
    manifests: Vec<(HistoryName, Manifest)>,
}

impl UsedRevisions {
    fn at(location: &Location<'_>) -> Self {
        let histories = location.histories.iter();
        let newest = histories.clone().map(|it| it.extent.last.revision).max().unwrap_or(0);
        let plans = histories.map(|it| &it.plan);
        let manifests = plans.filter_map(|it| Some((it.name(), it.manifest()?.clone())));
        UsedRevisions { newest, manifests: manifests.collect() }
    }

    /// The first revision of a cluster that is restored from `revision`, if that is raised. All
    /// its hosts must get the same one, although the backup may grow between their restores.
    fn next(&self, invocation: &Invocation, revision: i64, cluster: &NewCluster) -> Option<i64> {
        let bump = bump(invocation, cluster)?;
        let newest = self.newest.max(revision);
        if cluster.members.len() == 1 {
            return Some(bump.above(newest));
        }
        let step = bump.above(0).unsigned_abs();
        let ahead = newest.abs_diff(revision).div_ceil(step).saturating_mul(step);
        Some(bump.above(revision.saturating_add_unsigned(ahead)))
    }

    /// The first revision of the other members, if they run already and this one has not started.
    /// If they are stopped, this is a new attempt on all hosts.
    fn of_running(
        &self,
        invocation: &Invocation,
        keys: Option<&Keys>,
        cluster: &NewCluster,
    ) -> Result<Option<i64>, Failure> {
        let flags = &invocation.flags;
        let newest = self.manifests.iter().rfind(|(history, _)| history.cluster_id == cluster.id);
        let waiting = newest.filter(|(_, it)| it.unstarted.contains(&cluster.own));
        let Some((history, manifest)) = waiting.filter(|_| bump(invocation, cluster).is_some())
        else {
            return Ok(None);
        };
        log::info("checking whether the other members run", &[("cluster", &history.to_string())]);
        let runs =
            async { is_running(&Store::open(flags.text("from"), false)?, keys, *history).await };
        Ok(wait_for(runs)?.then(|| manifest.history.start_revision()).flatten())
    }

    /// A late host without a target restores the backup of the cluster that it meant to join.
    fn warn_if_incomplete(&self, source: HistoryName, cluster: &NewCluster) {
        let manifest = self.manifests.iter().find(|(history, _)| *history == source);
        let fork =
            manifest.filter(|(_, it)| !it.unstarted.is_empty()).and_then(|it| it.1.history.fork());
        if let Some(fork) =
            fork.filter(|_| cluster.members.len() > 1 && cluster.id != source.cluster_id)
        {
            let message = format!(
                "cluster {source} was restored from revision {} and still lacks a member. This \
                 restore starts another cluster; to join that one, use the target of its other hosts",
                fork.revision
            );
            log::warn(&message, &[]);
        }
    }
}

/// `deleted` is the meaning of `--before-delete`, if that is given.
pub(super) fn moment(invocation: &Invocation, deleted: Option<Deleted>) -> Result<Moment, Failure> {
    let flags = &invocation.flags;
    let given: Vec<Moment> = [
        (flags.is_changed("to-revision")).then(|| Ok(Moment::Revision(flags.int("to-revision")))),
        (flags.is_changed("to-time")).then(|| time_ms(flags, &TO_TIME).map(Moment::Time)),
        deleted.map(|deleted| Ok(Moment::BeforeDelete(deleted))),
    ]
    .into_iter()
    .flatten()
    .collect::<Result<_, _>>()?;
    match given.len() {
        0 => Ok(Moment::Newest),
        1 => Ok(given.into_iter().next().expect("there is one")),
        _ => Err(Failure::bad_args(
            "only one of --to-revision, --to-time and --before-delete can be given",
        )),
    }
}
