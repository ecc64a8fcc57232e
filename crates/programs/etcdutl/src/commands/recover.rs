//! `recover`: makes a new cluster from the data directories that are left of one without a majority.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use retcd_command_line::progress::{Progress, Unit};
use retcd_command_line::{Action, Command, EXTRA, Failure, Flag, Invocation, write_out};
use retcd_conversion::{NewCluster, Recovered, Remains, Way, furthest, read_all, recover};
use retcd_state_machine::cluster::Member;
use retcd_storage::data_dir::Layout;

use super::restore::{
    ACCEPT_LOSS, BUMP, DATA_DIR, INITIAL_CLUSTER, NAME, PEER_URLS, TOKEN, WAL_DIR, begin, bump,
    cluster_at, complete, note_fixed_bump,
};
use crate::file::{lock_member, path_of, require_exists};
use crate::{keys, log, progress};

const FENCE: Flag = Flag::bool(
    "fence",
    "stop the old cluster's members permanently once they reach the new cluster",
);

pub(super) const COMMAND: Command = Command {
    operands: "<old data directory>[:<its log directory>]... --data-dir {output dir} [options]",
    short: "Recovers from quorum loss: creates a new cluster from the remaining data directories",
    flags: &[DATA_DIR, WAL_DIR, INITIAL_CLUSTER, TOKEN, PEER_URLS, NAME, BUMP, ACCEPT_LOSS, FENCE],
    takes_files: true,
    ..Command::new("recover", EXTRA, Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    if invocation.args.is_empty() {
        return Err(Failure::bad_args("recover needs the remaining data directories"));
    }
    refuse_misplaced_wal(invocation)?;
    let (to, member) = begin(invocation)?;
    let keys = keys::read(invocation)?;
    let layouts: Vec<_> = invocation.args.iter().map(|it| old_layout(&path_of(it))).collect();
    let mut locks = Vec::new();
    for from in &layouts {
        require_exists(from.data_dir())?;
        if *from != Layout::new(from.data_dir(), None) {
            require_exists(&from.wal_dir())?;
        }
        locks.push(lock_member(from, invocation)?);
        // What lacks only its key must not count as lost.
        keys::check(from, &keys)?;
    }
    let names: Vec<_> = layouts.iter().map(|from| from.data_dir().display().to_string()).collect();
    let progress = Progress::elapsed("check the directories");
    let remains = read_all(&layouts, &keys).map_err(|error| Failure::error(&error))?;
    drop(progress);
    let mut report = String::new();
    for (name, remains) in names.iter().zip(&remains) {
        report += &describe(name, remains);
        if remains.lacks_log() {
            log::warn(
                "found no current WAL, so the member's last writes may be missing; if it ran with \
                 --wal-dir, pass <data directory>:<WAL directory>",
                &[("data-dir", name)],
            );
        }
    }
    write_out(report.as_bytes())?;
    let Some(way) = furthest(&remains) else {
        return Err(Failure::error(
            &"these directories have no intact database, and no log has all writes: each was truncated or damaged, or begins after a \
              restore. Add a separate WAL directory or another member's directory, or restore a backup",
        ));
    };
    let written = Progress::new("recover", Unit::Bytes, 0);
    let progress = progress::of_directory(written, &member.staging().snap_dir());
    let recovered = recover(&way, &remains, &member.staging().backend_path(), &keys);
    let recovered = recovered.map_err(|error| Failure::error(&error))?;
    drop(progress);
    check_agreement(&recovered, &names)?;
    let lost = describe_loss(&way, &remains, &recovered);
    if let Some(lost) = lost.as_ref().filter(|_| !invocation.flags.bool(ACCEPT_LOSS.name)) {
        let flag = ACCEPT_LOSS.name;
        return Err(Failure::error(&format!(
            "{lost}. Add another member's directory, restore a backup, or continue without them with --{flag}"
        )));
    }
    let from = way.from.map(|from| names[from].as_str());
    let is_complete = lost.is_none() && recovered.missing.is_empty();
    write_out(conclude(from, &way, &recovered, lost).as_bytes())?;
    if is_complete {
        log::info("if these directories are older copies, later writes are missing", &[]);
    }
    let Recovered { backend, revision, members, .. } = recovered;
    let former = former_member(&remains, &members);
    let mut cluster = cluster_at(invocation, revision, former)?;
    if invocation.flags.bool(FENCE.name) {
        cluster.fenced_cluster = Some(cluster_to_fence(&remains, &members, &cluster)?);
    }
    let bump = bump(invocation, &cluster);
    note_fixed_bump(bump, revision);
    let bumped = bump.map(|bump| bump.above(revision));
    let (new_revision, id) = complete(member, backend, &cluster, bumped, &keys)?;
    let own = cluster.members.iter().find(|member| member.id == cluster.own);
    log::info(
        "recovered a cluster",
        &[
            ("data-dir", &to.data_dir().display().to_string()),
            ("revision", &revision.to_string()),
            ("new-revision", &new_revision),
            ("peer-urls", &own.map_or_default(|own| own.peer_urls.join(","))),
            ("history-id", &id),
        ],
    );
    Ok(())
}

/// Refuses an old WAL directory that is given as a data directory, or as the new `--wal-dir`.
fn refuse_misplaced_wal(invocation: &Invocation) -> Result<(), Failure> {
    let has_segments = |dir: &PathBuf| {
        let mut entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        entries.any(|entry| entry.path().extension().is_some_and(|it| it == "wal"))
    };
    let operands = invocation.args.iter().map(|it| path_of(it));
    let dirs = operands.filter(|dir| !Layout::new(dir, None).backend_path().exists());
    match dirs.chain([invocation.flags.text(WAL_DIR.name).into()]).find(has_segments) {
        Some(dir) => Err(Failure::error(&format!(
            "{0} holds a WAL. To recover from it, pass <data directory>:{0} as one argument; \
             --wal-dir names the new member's WAL directory",
            dir.display()
        ))),
        None => Ok(()),
    }
}

/// Refuses a state unless most of the intact databases agree with it, and warns about the others.
fn check_agreement(recovered: &Recovered, names: &[String]) -> Result<(), Failure> {
    let (mut same, mut others) = (Vec::new(), Vec::new());
    for &(at, difference) in &recovered.differences {
        match difference {
            None => same.push(names[at].as_str()),
            Some(revision) => others.push(format!("{} (at revision {revision})", names[at])),
        }
    }
    if others.is_empty() {
        return Ok(());
    }
    let list = others.join(", ");
    if same.len() > others.len() {
        log::warn(
            "ignored databases whose keys differ from the majority's",
            &[("data-dir", &list)],
        );
        return Ok(());
    }
    let furthest = if same.is_empty() { "the logs".to_owned() } else { same.join(", ") };
    Err(Failure::error(&format!(
        "the furthest state is that of {furthest}, but the keys differ in {list}. Recover from \
         each directory alone and compare that revision, then omit the directories that are wrong"
    )))
}

/// The old cluster's ID. Warns if its members have no address of the new cluster.
fn cluster_to_fence(remains: &[Remains], old: &[Member], new: &NewCluster) -> Result<u64, Failure> {
    let ids = remains.iter().find_map(Remains::ids).ok_or_else(|| {
        Failure::error(&"--fence needs the old cluster's ID, but no directory has a readable log")
    })?;
    let is_known = |url| old.iter().any(|member| member.peer_urls.contains(url));
    if !new.members.iter().flat_map(|member| &member.peer_urls).any(is_known) {
        log::warn(
            "--fence has no effect until the new cluster listens at a peer URL of the old cluster",
            &[],
        );
    }
    Ok(ids.cluster_id)
}

/// The directory of the log may follow after a colon, unless the colon belongs to the name.
fn old_layout(path: &Path) -> Layout {
    let arbiter = Layout::of_arbiter(path);
    if arbiter.wal_dir().is_dir() {
        return arbiter;
    }
    let text = path.to_string_lossy();
    match text.rsplit_once(':') {
        Some((dir, wal_dir)) if !path.exists() => Layout::new(dir, Some(PathBuf::from(wal_dir))),
        _ => Layout::new(path, None),
    }
}

/// The first member with keys whose directory is given.
fn former_member<'a>(remains: &[Remains], members: &'a [Member]) -> Option<&'a Member> {
    let with_keys = |id| members.iter().find(|it| it.id == id && it.holds_keys());
    remains.iter().find_map(|remains| with_keys(remains.member()?))
}

fn describe(name: &str, remains: &Remains) -> String {
    let mut text = match remains.member() {
        Some(id) => format!("{name}: member {id:x}\n"),
        None => format!("{name}:\n"),
    };
    let _ = match &remains.database {
        Ok(database) => {
            let (term, index) = database.position;
            writeln!(text, "  database up to entry {index} of term {term}")
        }
        Err(error) => writeln!(text, "  no database: {error}"),
    };
    let _ = match (&remains.log, remains.log_end()) {
        (Ok(log), Some((term, index))) => {
            let _ = writeln!(text, "  log up to entry {index} of term {term}");
            log.damage.as_ref().map_or(Ok(()), |damage| writeln!(text, "  damaged: {damage}"))
        }
        (Ok(log), None) => match &log.damage {
            Some(damage) => writeln!(text, "  no log: {damage}"),
            None => writeln!(text, "  an empty log"),
        },
        (Err(error), _) => writeln!(text, "  no log: {error}"),
    };
    if remains.is_log_end_lost() {
        text += "  the end of the log is cut off or damaged, or its last segment is missing\n";
    }
    text
}

/// What damage has cost, beyond what only the lost members had.
pub(super) fn describe_loss(
    way: &Way<'_>,
    remains: &[Remains],
    recovered: &Recovered,
) -> Option<String> {
    let writes = format!("the writes after entry {}", way.end.1);
    if let Some(last) = way.unreached(remains) {
        return Some(format!(
            "{writes}, at least up to entry {last}, are lost in a gap or in damaged files"
        ));
    }
    if way.lacks_log(remains) && !recovered.missing.is_empty() {
        return Some(format!("{writes} may be lost with a missing WAL"));
    }
    let is_in_doubt = !recovered.missing.is_empty() && remains.iter().any(Remains::is_log_end_lost);
    is_in_doubt.then(|| format!("{writes} may be lost with the end of a log"))
}

fn conclude(
    from: Option<&str>,
    way: &Way<'_>,
    recovered: &Recovered,
    lost: Option<String>,
) -> String {
    let (term, index) = way.end;
    let entries: usize = way.entries.iter().map(|entries| entries.len()).sum();
    let parts = match (from, entries) {
        (Some(from), 0) => format!("the database of {from}"),
        (Some(from), _) => format!("the database of {from}, and {entries} entries of the logs"),
        (None, _) => format!("all {entries} entries of the logs"),
    };
    let mut text = format!("The furthest state is entry {index} of term {term}: {parts}.\n");
    if let Some(lost) = lost {
        let _ = writeln!(text, "As accepted, {lost}.");
    } else if recovered.missing.is_empty() {
        text += "Logs of a majority are whole, so nothing is missing that was acknowledged.\n";
    } else {
        text += "There is no whole log of these members. What they had acknowledged last may be missing:\n";
        for member in &recovered.missing {
            let _ = writeln!(text, "  {:x} {}", member.id, member.name);
        }
    }
    text
}
