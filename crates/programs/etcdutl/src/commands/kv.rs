//! `kv export`: writes the keys under a prefix in a snapshot or a backup, for `etcdctl kv import`.

use std::path::Path;
use std::sync::Arc;

use prost::Message;
use retcd_api::etcdserverpb::{RangeRequest, RangeResponse};
use retcd_api::prefix_end;
use retcd_backup::plan::Location;
use retcd_backup::restore::{Deleted, Moment, Work};
use retcd_backup::{Store, format_time};
use retcd_command_line::moment::{TO_REVISION, TO_TIME};
use retcd_command_line::progress::{Progress, Unit};
use retcd_command_line::{Action, Command, EXTRA, Exit, Failure, Flag, Invocation, write_out};
use retcd_key_file::{Encoder, Header, Record};
use retcd_state_machine::backend::Backend;
use retcd_state_machine::{Config, ReadError, Reader, Rejection, StateMachine};
use retcd_storage::encryption::Keys;

use super::backup::{self, ALLOW_UNENCRYPTED, CLUSTER, KEY_FILE, wait_for};
use super::backup_restore;
use super::restore::{ACCEPT_LOSS, SKIP_HASH_CHECK, check_hash};
use crate::file::LockedDatabase;
use crate::print::Format;
use crate::unfinished::Scratch;
use crate::{keys, log, progress};

const CHUNK_BYTES: usize = 1 << 20;

pub(super) const COMMAND: Command = Command {
    operands: "<subcommand>",
    short: "Reads keys from a snapshot or a backup",
    subcommands: &[EXPORT],
    ..Command::new("kv", EXTRA, Action::Group)
};

const EXPORT: Command = Command {
    operands: "<prefix> --from <snapshot or backup> [options]",
    short: "Writes the keys under a prefix as JSON lines",
    long: "Writes the keys under a prefix to stdout, as JSON lines for `etcdctl kv import`. \
           A backup is restored into $TMPDIR for this, which needs space for the whole database.\n\n\
           --before-delete selects the deletion of keys without a lease under the prefix, and refuses if there are or may be several. \
           If a key follows it, it selects the last deletion of that key. \
           It waits until the backup has reached the present, and refuses one that has stopped.",
    flags: &[
        Flag::text("from", "", "snapshot file, or location of a backup").required(),
        KEY_FILE,
        ALLOW_UNENCRYPTED,
        CLUSTER,
        TO_REVISION,
        TO_TIME,
        Flag::bool("before-delete", "use the revision before the only deletion under the prefix"),
        ACCEPT_LOSS,
        SKIP_HASH_CHECK,
    ],
    ..Command::new("export", "", Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let (prefix, deleted) = match (&invocation.args[..], invocation.flags.bool("before-delete")) {
        ([prefix], false) => (prefix, None),
        ([prefix], true) => (prefix, Some(Deleted::Prefix(prefix.clone()))),
        ([prefix, key], true) => (prefix, Some(Deleted::Key(key.clone()))),
        _ => return Err(invocation.wrong_count("1")),
    };
    if !matches!(Format::of(invocation)?, Format::Simple | Format::Json) {
        return Err(Failure::new(Exit::BadFeature, "kv export writes only JSON lines"));
    }
    let moment = backup_restore::moment(invocation, deleted)?;
    if matches!(moment, Moment::Revision(..=0)) {
        return Err(Failure::bad_args("--to-revision must be positive"));
    }
    retcd_command_line::reserve_terminal_for_data();
    let path = Path::new(invocation.flags.text("from"));
    if path.is_file() {
        export_snapshot(invocation, path, prefix, &moment)
    } else {
        export_backup(invocation, prefix, &moment)
    }
}

fn export_snapshot(
    invocation: &Invocation,
    path: &Path,
    prefix: &[u8],
    moment: &Moment,
) -> Result<(), Failure> {
    let stored = LockedDatabase::open(path, invocation, &keys::read(invocation)?)?;
    check_hash(path, invocation.flags.bool(SKIP_HASH_CHECK.name)).map_err(|error| {
        Failure::error(&format!(
            "{error}: the file is damaged, or is a member's database, which lacks the last writes"
        ))
    })?;
    let reader = open(stored.backend.clone())?;
    let revision = match moment {
        Moment::Newest => reader.revision(),
        Moment::Revision(revision) => *revision,
        Moment::Time(_) => return Err(Failure::bad_args("--to-time needs a continuous backup")),
        Moment::BeforeDelete(deleted) => {
            let deletion = deleted.last(&reader, 0).map_err(|error| Failure::error(&error))?;
            let advice = "if it was saved before the deletion, omit --before-delete";
            let none = format!("the snapshot has no deletion of {deleted}; {advice}");
            let deletion = deletion.ok_or_else(|| Failure::error(&none))?;
            if matches!(deleted, Deleted::Prefix(_)) || !invocation.flags.bool(ACCEPT_LOSS.name) {
                return Err(Failure::error(&format!(
                    "a snapshot may lack the last deletion; {advice}. If its last one is the \
                     accident, use --to-revision {}",
                    deletion - 1
                )));
            }
            deletion - 1
        }
    };
    export(&reader, &Header { prefix: prefix.to_vec().into(), cluster: None, revision })
}

fn export_backup(invocation: &Invocation, prefix: &[u8], moment: &Moment) -> Result<(), Failure> {
    let (keys, only) = (backup::keys(invocation)?, backup::selected(invocation)?);
    // The key exists only in this process, so SIGKILL leaves nothing that can be read.
    let disk_keys = if keys.is_some() { Keys::random() } else { keys::read(invocation)? };
    let scratch = Scratch::make()?;
    let work = Work { database: &scratch.database(), keys: &disk_keys };
    let restored = wait_for(async {
        let store = Store::open(invocation.flags.text("from"), false)?;
        let _progress = progress::of_backup_reads("read the backup", &store);
        let is_current =
            backup_restore::await_present(invocation, &store, keys.as_ref(), only, moment).await?;
        let mut location = Location::read(&store, keys.as_ref()).await?;
        only.map_or(Ok(()), |history| location.select(history))?;
        backup_restore::restore(invocation, &mut location, moment, is_current, work).await
    })?;
    let (revision, cluster) = (restored.point.revision, Some(restored.history.cluster_id));
    let time = format_time(restored.point.time_ms);
    log::info("read a backup", &[("revision", &revision.to_string()), ("time", &time)]);
    export(&open(restored.backend)?, &Header { prefix: prefix.to_vec().into(), cluster, revision })
}

fn open(backend: Arc<dyn Backend>) -> Result<Reader, Failure> {
    let _progress = Progress::elapsed("build the key index");
    let machine = StateMachine::open(backend, Config::default());
    Ok(machine.map_err(|error| Failure::error(&error))?.reader())
}

fn export(reader: &Reader, header: &Header) -> Result<(), Failure> {
    let Header { prefix, revision, .. } = header;
    let request = RangeRequest {
        key: if prefix.is_empty() { vec![0].into() } else { prefix.clone() },
        range_end: prefix_end(prefix).unwrap_or_else(|| vec![0]).into(),
        revision: *revision,
        ..RangeRequest::default()
    };
    let failure = |error| match error {
        ReadError::Rejection(Rejection::Compacted { .. } | Rejection::FutureRevision { .. }) => {
            let (first, last) = (reader.compacted_revision().max(1), reader.revision());
            Failure::error(&format!("the snapshot has revisions {first} to {last}, not {revision}"))
        }
        error => Failure::error(&error),
    };
    let mut encoder = Encoder::new(header);
    let mut progress = Progress::on_terminal("export", Unit::Of("keys"), 0);
    for chunk in reader.range_stream(&request, CHUNK_BYTES, 4 * CHUNK_BYTES).map_err(failure)? {
        let page = RangeResponse::decode(&chunk.map_err(failure)?.response.body[..]);
        let kvs = page.map_err(|error| Failure::error(&error))?.kvs;
        if kvs.is_empty() && encoder.count() == 0 {
            return Err(Failure::error(&header.no_keys()));
        }
        let count = kvs.len() as u64;
        for kv in kvs {
            let lease = reader.lessor().to_stored(kv.lease);
            let ttl =
                lease.map_or(0, |it| if it.remaining_ttl > 0 { it.remaining_ttl } else { it.ttl });
            encoder.push(&Record { key: kv.key, value: kv.value, lease: kv.lease, ttl });
        }
        write_out(encoder.take().as_bytes())?;
        progress.add(count);
    }
    drop(progress);
    write_out(encoder.finish().as_bytes())
}
