//! `restore`: makes the data directory of a member of a new cluster from a continuous backup, as of any moment.

use std::time::{Duration, SystemTime};

use retcd_backup::restore::{self, Moment, Restored, Work};
use retcd_backup::{History, Store};
use retcd_command_line::{Action, Command, EXTRA, Failure, Flag, Invocation};
use retcd_go_format::{duration, time};

use super::backup::{self, ALLOW_UNENCRYPTED, KEY_FILE, wait_for};
use super::restore::{
    BUMP, DATA_DIR, INITIAL_CLUSTER, NAME, PEER_URLS, TOKEN, WAL_DIR, layout, make,
};
use crate::file::WorkDir;
use crate::growth::Growth;
use crate::{keys, log};

pub(super) const COMMAND: Command = Command {
    operands: "--from <directory or URL> [options]",
    short: "Restores a member from a continuous backup (point-in-time restore)",
    flags: &[
        Flag::text("from", "", "location of the backup (the members' --backup-url)").required(),
        KEY_FILE,
        ALLOW_UNENCRYPTED,
        Flag::text("cluster", "", "cluster ID, if the location has backups of several clusters"),
        Flag::int_of("to-revision", "0", "revision to restore (default: the newest)"),
        Flag::text(
            "to-time",
            "",
            "point in time to restore: 2026-01-31T12:00:00Z, or 10m for ten minutes ago",
        ),
        Flag::text("before-delete", "", "restore the revision before this key was last deleted"),
        DATA_DIR,
        WAL_DIR,
        INITIAL_CLUSTER,
        TOKEN,
        PEER_URLS,
        NAME,
        BUMP,
    ],
    ..Command::new("restore", EXTRA, Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    if !invocation.args.is_empty() {
        return Err(invocation.wrong_count("0"));
    }
    let flags = &invocation.flags;
    let moment = moment(invocation)?;
    let keys = backup::keys(invocation)?;
    let cluster = match flags.text("cluster") {
        "" => None,
        name => {
            Some(name.trim_start_matches("0x").to_lowercase().parse::<History>().map_err(|()| {
                Failure::bad_args(format!(
                    "--cluster {name:?} is not a cluster ID; see `etcdutl backup list`"
                ))
            })?)
        }
    };
    let disk_keys = keys::read(invocation)?;
    let to = layout(invocation)?;
    let work = WorkDir::make(to.data_dir())?;
    let growth = Growth::of("read the backup", work.path(), 0);
    let restored = wait_for(async {
        let store = Store::open(flags.text("from"), false)?;
        restore::restore(
            &store,
            keys.as_ref(),
            cluster,
            &moment,
            Work { dir: work.path(), keys: &disk_keys },
        )
        .await
    })?;
    drop(growth);
    let Restored { backend, revision, time_ms, newest_revision } = restored;
    let made = make(invocation, &to, &*backend, revision, newest_revision, None, &disk_keys)?;
    drop((backend, work));
    log::info(
        "restored a backup",
        &[
            ("data-dir", &to.data_dir().display().to_string()),
            ("revision", &revision.to_string()),
            ("time", &backup::time(time_ms)),
            ("new-revision", &made.revision.to_string()),
        ],
    );
    if made.members > 1 && moment == Moment::Newest {
        let revision = revision.to_string();
        log::info("restore the other members to the same state", &[("--to-revision", &revision)]);
    }
    Ok(())
}

fn moment(invocation: &Invocation) -> Result<Moment, Failure> {
    let flags = &invocation.flags;
    let given: Vec<Moment> = [
        (flags.is_changed("to-revision")).then(|| Ok(Moment::Revision(flags.int("to-revision")))),
        (flags.is_changed("to-time")).then(|| {
            let text = flags.text("to-time");
            parse_time(text, SystemTime::now()).map(Moment::Time).ok_or_else(|| {
                Failure::bad_args(format!(
                    "--to-time {text:?} is neither a time such as 2026-01-31T12:00:00Z nor a duration such as 10m"
                ))
            })
        }),
        (flags.is_changed("before-delete"))
            .then(|| Ok(Moment::BeforeDelete(flags.text("before-delete").as_bytes().to_vec()))),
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

/// Milliseconds since 1970. A time without a zone is in UTC; a duration counts back from now.
fn parse_time(text: &str, now: SystemTime) -> Option<i64> {
    let text = text.trim();
    let time = if let Ok(ago) = duration::parse(text) {
        now.checked_sub(ago)?
    } else {
        let text = text.replacen(' ', "T", 1).to_uppercase();
        time::parse_rfc3339(&text).or_else(|| time::parse_rfc3339(&format!("{text}Z")))?
    };
    let since: Duration = time.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    i64::try_from(since.as_millis()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_a_time_or_a_duration() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000);
        let parse = |text| parse_time(text, now);
        assert_eq!(parse("10m"), Some(999_400_000));
        for text in [
            "1970-01-02T00:00:00Z",
            "1970-01-02 00:00:00",
            " 1970-01-02t00:00:00z ",
            "1970-01-02T01:00:00+01:00",
        ] {
            assert_eq!(parse(text), Some(86_400_000), "{text}");
        }
        assert_eq!(parse("1970-01-02T00:00:00.25Z"), Some(86_400_250));
        assert_eq!((parse("yesterday"), parse("")), (None, None));
    }
}
