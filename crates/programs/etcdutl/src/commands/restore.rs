//! `snapshot restore`: makes the data directory of a member of a new cluster from a snapshot.

use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use retcd_bbolt::trailer;
use retcd_command_line::progress::{Progress, Unit};
use retcd_command_line::{Action, Command, Failure, Flag, Invocation};
use retcd_conversion::{NewCluster, restore, restore_in_place};
use retcd_net::{InitialCluster, UrlList};
use retcd_state_machine::bump::Bump;
use retcd_state_machine::cluster::{Member, cluster_id, first_members};
use retcd_state_machine::history::HistoryRecord;
use retcd_storage::backend::LmdbBackend;
use retcd_storage::data_dir::{Layout, is_bbolt};
use retcd_storage::encryption::Keys;

use super::database_file;
use crate::file::{LockedDatabase, path_of, refuse_diverged};
use crate::unfinished::NewMember;
use crate::{keys, log, progress};

pub(super) const DATA_DIR: Flag =
    Flag::text("data-dir", "", "data directory to create (default: NAME.etcd)");
pub(super) const WAL_DIR: Flag =
    Flag::text("wal-dir", "", "WAL directory (default: inside the data directory)");
pub(super) const INITIAL_CLUSTER: Flag =
    Flag::text("initial-cluster", "default=http://localhost:2380", "members of the new cluster");
pub(super) const TOKEN: Flag =
    Flag::text("initial-cluster-token", "etcd-cluster", "token of the new cluster");
pub(super) const PEER_URLS: Flag =
    Flag::text("initial-advertise-peer-urls", "http://localhost:2380", "peer URLs of this member");
pub(super) const NAME: Flag = Flag::text("name", "default", "name of this member");
pub(super) const SKIP_HASH_CHECK: Flag = Flag::bool(
    "skip-hash-check",
    "accept a file without a hash, such as one copied from a data directory",
);

pub(super) const BUMP: Flag = Flag::uint_of(
    "bump-revision",
    "0",
    "how much to increase the latest revision; 0 repeats revisions that clients may have seen (default: by the clock for one member, 1000000000 for several)",
);

const MARK_COMPACTED: Flag = Flag::bool(
    "mark-compacted",
    "mark everything before the bumped revision as compacted (required with --bump-revision, implied without it)",
);

pub(super) const ACCEPT_LOSS: Flag =
    Flag::bool("accept-data-loss", "continue even if entries are missing or damaged");

pub(super) const COMMAND: Command = Command {
    operands: "<filename> --data-dir {output dir} [options]",
    short: "Restores an etcd member snapshot to an etcd directory",
    flags: &[
        DATA_DIR,
        WAL_DIR,
        INITIAL_CLUSTER,
        TOKEN,
        PEER_URLS,
        NAME,
        SKIP_HASH_CHECK,
        Flag::uint_of("initial-memory-map-size", "10737418240", "accepted and ignored"),
        BUMP,
        MARK_COMPACTED,
    ],
    takes_files: true,
    ..Command::new("restore", "", Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let flags = &invocation.flags;
    let [file] = invocation.args.as_slice() else {
        return Err(Failure::bad_args("snapshot restore requires exactly one argument"));
    };
    let is_bumped = !flags.is_changed(BUMP.name) || flags.uint(BUMP.name) > 0;
    let has_bump_flags = flags.is_changed(BUMP.name) || flags.is_changed(MARK_COMPACTED.name);
    if has_bump_flags && is_bumped != flags.bool(MARK_COMPACTED.name) {
        return Err(Failure::bad_args("--mark-compacted required if --revision-bump > 0"));
    }
    let token = flags.text(TOKEN.name);
    let new_cluster = new_cluster(invocation, token, None)?;
    let keys = keys::read(invocation)?;
    let (to, member) = begin(invocation)?;
    let path = path_of(file);
    let (wal_dir, snap_dir) = (to.wal_dir(), to.snap_dir());
    let fields = [
        ("path", path.display().to_string()),
        ("wal-dir", wal_dir.display().to_string()),
        ("data-dir", to.data_dir().display().to_string()),
        ("snap-dir", snap_dir.display().to_string()),
    ];
    let fields: Vec<(&str, &str)> =
        fields.iter().map(|(name, value)| (*name, value.as_str())).collect();
    log::info("restoring snapshot", &fields);
    check_hash(&path, flags.bool(SKIP_HASH_CHECK.name)).map_err(|error| Failure::error(&error))?;
    refuse_diverged(&path)?;
    let snapshot = LockedDatabase::open(&path, invocation, &keys)?;
    let bump = bump(invocation, &new_cluster);
    let history = if let Some(wal_dir) = database_file::newer_log(&path, &snapshot, &keys)? {
        // The lock stays.
        drop(snapshot.backend);
        let recovered = database_file::replay(&path, &wal_dir, &member, &new_cluster, &keys)?;
        let bumped = bump.map(|bump| bump.above(recovered.revision));
        restore_in_place(recovered.backend, member.staging(), &new_cluster, bumped, &keys)
    } else {
        let size = snapshot.backend.size().map_err(|error| Failure::error(&error))?;
        // Compression may make the database smaller than the snapshot.
        let written = Progress::new("restore", Unit::Bytes, size.in_use_bytes).with_upper_bound();
        let _progress = progress::of_directory(written, &member.staging().snap_dir());
        restore(&*snapshot.backend, member.staging(), &new_cluster, bump, &keys)
    };
    let history = history.map_err(|error| Failure::error(&error))?;
    note_fixed_bump(bump, history.fork().map_or(0, |fork| fork.revision));
    member.commit()?;
    for member in &new_cluster.members {
        log::info(
            "added member",
            &[
                ("cluster-id", &format!("{:x}", new_cluster.id)),
                ("added-peer-id", &format!("{:x}", member.id)),
                ("added-peer-peer-urls", &member.peer_urls.join(",")),
            ],
        );
    }
    let id = id_text(&history);
    let revision = history.start_revision().unwrap_or_default().to_string();
    let result = [("new-revision", revision.as_str()), ("history-id", id.as_str())];
    log::info("restored snapshot", &[&fields[..], &result].concat());
    Ok(())
}

/// Reads the flags that describe the new cluster, with the checks of a member's first start. Without `--initial-cluster`, the cluster
/// of a `former` member has only that one, with its peer URLs unless a flag names others.
fn new_cluster(
    invocation: &Invocation,
    token: &str,
    former: Option<&Member>,
) -> Result<NewCluster, Failure> {
    let flags = &invocation.flags;
    let name = flags.text(NAME.name);
    let former = former.filter(|_| !flags.is_changed(INITIAL_CLUSTER.name));
    let urls = match former {
        Some(former) if !flags.is_changed(PEER_URLS.name) => former.peer_urls.join(","),
        _ => flags.text(PEER_URLS.name).to_owned(),
    };
    let members = match former {
        Some(_) => urls.split(',').map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(","),
        None => flags.text(INITIAL_CLUSTER.name).to_owned(),
    };
    let advertised = UrlList::parse(&urls).map_err(|error| Failure::error(&error))?;
    let cluster = InitialCluster::parse(&members).map_err(|error| Failure::error(&error))?;
    cluster.check(name, &advertised).map_err(|error| Failure::error(&error))?;
    let named = cluster.members().map(|(name, urls)| (name, urls.to_strings()));
    let members = first_members(named, token);
    let own = members.iter().find(|member| member.name == name).map_or(0, |member| member.id);
    Ok(NewCluster { id: cluster_id(&members), members, own, fenced_cluster: None })
}

/// The new cluster of `restore` and `recover`, for a state at `revision`. `former`: see
/// [`new_cluster`].
pub(super) fn cluster_at(
    invocation: &Invocation,
    revision: i64,
    former: Option<&Member>,
) -> Result<NewCluster, Failure> {
    // This also keeps members of older releases apart if they were restored to different revisions.
    let token = format!("{}@{revision}", invocation.flags.text(TOKEN.name));
    new_cluster(invocation, &token, former)
}

/// How the revision of a new cluster is raised. Several members must get the same one.
pub(super) fn bump(invocation: &Invocation, cluster: &NewCluster) -> Option<Bump> {
    if invocation.flags.is_changed(BUMP.name) {
        Some(invocation.flags.uint(BUMP.name)).filter(|step| *step > 0).map(Bump::by)
    } else if cluster.members.len() == 1 {
        Some(Bump::to_time(UNIX_EPOCH.elapsed().unwrap_or_default()))
    } else {
        Some(Bump::by(Bump::DEFAULT_STEP))
    }
}

/// Says so if a repetition of this command would give the same revisions.
pub(super) fn note_fixed_bump(bump: Option<Bump>, revision: i64) {
    if bump.is_some_and(|bump| bump.is_fixed_at(revision)) {
        log::info(
            "the revision is raised by a fixed step. If clients have used an earlier attempt, \
             repeat this one with a --bump-revision that goes beyond the revisions of that attempt",
            &[],
        );
    }
}

/// Completes the data directory that has a replayed database. Returns its first revision and its
/// history ID, for the log.
pub(super) fn complete(
    member: NewMember,
    database: Arc<LmdbBackend>,
    cluster: &NewCluster,
    bumped: Option<i64>,
    keys: &Keys,
) -> Result<(String, String), Failure> {
    let _progress = Progress::elapsed("hash the database");
    let history = restore_in_place(database, member.staging(), cluster, bumped, keys);
    let history = history.map_err(|error| Failure::error(&error))?;
    member.commit()?;
    Ok((history.start_revision().unwrap_or_default().to_string(), id_text(&history)))
}

fn id_text(history: &HistoryRecord) -> String {
    history.id().map_or_default(|id| id.to_string())
}

/// Locks the new data directory. Also returns the final paths.
pub(super) fn begin(invocation: &Invocation) -> Result<(Layout, NewMember), Failure> {
    let flags = &invocation.flags;
    let data_dir = match flags.text("data-dir") {
        "" => format!("{}.etcd", flags.text("name")),
        dir => dir.to_owned(),
    };
    let to = Layout::new(data_dir, Some(flags.text("wal-dir").into()));
    let member = NewMember::begin(&to, DATA_DIR.name, invocation)?;
    Ok((to, member))
}

/// Verifies the SHA-256 digest at the end of a snapshot. Databases of our server never have one.
pub(super) fn check_hash(path: &Path, is_skipped: bool) -> Result<(), String> {
    let failed = |error: std::io::Error| {
        let error = retcd_go_format::os_error(&error);
        format!("open {}: {error}", path.display())
    };
    let bytes = path.metadata().map_err(failed)?.len();
    let is_etcds = is_bbolt(path).map_err(|error| error.to_string())?;
    if is_skipped && (is_etcds || !trailer::is_present(bytes)) {
        return Ok(());
    }
    let mut read = Progress::on_terminal("checksum", Unit::Bytes, bytes);
    match trailer::verify(path, &mut |bytes| read.set(bytes)) {
        Ok(_) => Ok(()),
        Err(trailer::Error::Io(error)) => Err(failed(error)),
        Err(trailer::Error::Missing { .. }) => {
            Err("snapshot missing hash but --skip-hash-check=false".to_owned())
        }
        Err(trailer::Error::Mismatch { expected, found }) => {
            Err(format!("expected sha256 {}, got {}", go_slice(&expected), go_slice(&found)))
        }
    }
}

/// Formats bytes as Go prints a slice.
fn go_slice(bytes: &[u8]) -> String {
    let numbers: Vec<String> = bytes.iter().map(u8::to_string).collect();
    format!("[{}]", numbers.join(" "))
}
