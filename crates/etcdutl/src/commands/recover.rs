//! `recover`: makes a new cluster from the data directories that are left of one without a majority.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use retcd_command_line::{Action, Command, EXTRA, Failure, Invocation, write_out};
use retcd_conversion::{Recovered, Remains, Way, furthest, recover};
use retcd_storage::data_dir::{DataDir, Layout};

use super::restore::{
    BUMP, DATA_DIR, INITIAL_CLUSTER, NAME, PEER_URLS, TOKEN, WAL_DIR, layout, make,
};
use crate::file::{WorkDir, lock_dir, path_of, require_exists};
use crate::growth::Growth;
use crate::{keys, log};

pub(super) const COMMAND: Command = Command {
    operands: "<old data directory>[:<its log directory>]... --data-dir {output dir} [options]",
    short: "Makes a new cluster from what is left of one that has lost its majority",
    flags: &[DATA_DIR, WAL_DIR, INITIAL_CLUSTER, TOKEN, PEER_URLS, NAME, BUMP],
    takes_files: true,
    ..Command::new("recover", EXTRA, Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    if invocation.args.is_empty() {
        return Err(Failure::bad_args("recover needs the data directories that are left"));
    }
    let to = layout(invocation)?;
    let keys = keys::read(invocation)?;
    let mut layouts: Vec<_> = invocation.args.iter().map(|it| old_layout(&path_of(it))).collect();
    // How much of an arbiter's log is needed depends on the databases of the others.
    layouts.sort_by_key(is_arbiter);
    let (mut names, mut remains) = (Vec::new(), Vec::new());
    let mut locks: Vec<DataDir> = Vec::new();
    for from in &layouts {
        require_exists(from.data_dir())?;
        locks.push(lock_dir(from, invocation)?);
        // What lacks only its key must not count as lost.
        keys::check(from, &keys)?;
        names.push(from.data_dir().display().to_string());
        remains.push(if is_arbiter(from) {
            Remains::of_arbiter(from, &remains, &keys)
        } else {
            Remains::read(from, &keys)
        });
    }
    drop(locks);
    let mut report = String::new();
    for (name, remains) in names.iter().zip(&remains) {
        report += &describe(name, remains);
    }
    write_out(report.as_bytes())?;
    let Some(way) = furthest(&remains) else {
        return Err(Failure::error(
            &"these directories have neither a database that can be read nor a whole log: restore a backup",
        ));
    };
    let work = WorkDir::make(to.data_dir())?;
    let growth = Growth::of("recover", work.path(), 0);
    let recovered = recover(&way, &remains, &work.path().join("db"), &keys);
    let recovered = recovered.map_err(|error| Failure::error(&error))?;
    drop(growth);
    let from = way.from.map(|from| names[from].as_str());
    write_out(conclude(from, &way, &recovered).as_bytes())?;
    let Recovered { backend, revision, .. } = recovered;
    let made = make(invocation, &to, &*backend, revision, revision, &keys)?;
    log::info(
        "recovered a cluster",
        &[
            ("data-dir", &to.data_dir().display().to_string()),
            ("revision", &revision.to_string()),
            ("new-revision", &made.revision.to_string()),
        ],
    );
    Ok(())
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

fn is_arbiter(layout: &Layout) -> bool {
    *layout == Layout::of_arbiter(layout.data_dir())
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
    text
}

fn conclude(from: Option<&str>, way: &Way<'_>, recovered: &Recovered) -> String {
    let (term, index) = way.end;
    let entries: usize = way.entries.iter().map(|entries| entries.len()).sum();
    let parts = match (from, entries) {
        (Some(from), 0) => format!("the database of {from}"),
        (Some(from), _) => format!("the database of {from}, and {entries} entries of the logs"),
        (None, _) => format!("all {entries} entries of the logs"),
    };
    let mut text = format!("The furthest state is entry {index} of term {term}: {parts}.\n");
    if recovered.missing.is_empty() {
        text += "Logs of a majority are whole, so nothing is missing that was acknowledged.\n";
    } else {
        text += "There is no whole log of these members. What they had acknowledged last may be missing:\n";
        for member in &recovered.missing {
            let _ = writeln!(text, "  {:x} {}", member.id, member.name);
        }
    }
    text
}
