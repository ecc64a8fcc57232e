//! `kv`: exports, imports, copies and restores the keys under a prefix.
//!
//! The commands differ in their source. `apply` has what follows, around [`crate::transfer`].

mod apply;
mod command_text;

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;

use retcd_api::etcdserverpb::ResponseHeader;
use retcd_client::{Error, RpcError};
use retcd_command_line::{Action, Command, EXTRA, Exit, Failure, Flag, Invocation, is_terminal};
use retcd_go_format::os_error;
use retcd_key_file::{Encoder, Header};

use self::apply::Job;
use self::command_text::{etcdctl, with_operand};
use super::history::stamp_text;
use crate::overview::is_unimplemented;
use crate::print::{printable, write_out};
use crate::session::{Session, context_files};
use crate::terminal;
use crate::transfer::calls::Calls;
use crate::transfer::deletion::{self, Deletion, Found};
use crate::transfer::plan::Target;
use crate::transfer::source::{Scan, Source};
use crate::transfer::writer::denied;

const REV: Flag = Flag::int("rev", "revision to read (default: the newest)");
const DEST_PREFIX: Flag = Flag::text("dest-prefix", "", "prefix that replaces that of the source");
const DEST_CONTEXT: Flag = Flag::text("dest-context", "", "context of the cluster to write to")
    .completed_by(context_files::completions);
const BEFORE_DELETE: Flag = Flag::bool(
    "before-delete",
    "use the revision before the last deletion of a key without a lease (needs retcd)",
);
const OVERWRITE: Flag = Flag::bool("overwrite", "replace values that differ");
const DELETE: Flag = Flag::bool("delete", "delete keys that the source lacks");
const LEASES: Flag = Flag::bool("leases", "also create keys that had a lease, except locks");
const DRY_RUN: Flag =
    Flag::bool("dry-run", "only list the changes; exit with code 8 if there are any");
const YES: Flag = Flag::bool("yes", "apply the changes without asking");

pub(super) const COMMAND: Command = Command {
    operands: "<subcommand>",
    short: "Exports, imports, copies and restores the keys under a prefix",
    long: "Exports, imports, copies and restores the keys under a prefix.\n\n\
           import, copy and restore list their changes and ask first. By default they only create missing keys. \
           They never change a key that has a lease, and never write the key of a lock or an election. \
           A key that another client changes meanwhile is left alone, and the exit code is 1.",
    subcommands: &[EXPORT, IMPORT, COPY, RESTORE],
    ..Command::new("kv", EXTRA, Action::Group)
};

const EXPORT: Command = Command {
    operands: "<prefix> [options]",
    short: "Writes the keys under a prefix as JSON lines",
    flags: &[REV],
    ..Command::new("export", "", Action::Run(export))
};

const IMPORT: Command = Command {
    operands: "<file or -> [options]",
    short: "Imports the output of `kv export` or `get -w json`",
    flags: &[DEST_PREFIX, OVERWRITE, DELETE, LEASES, DRY_RUN, YES],
    takes_files: true,
    ..Command::new("import", "", Action::Run(import))
};

const COPY: Command = Command {
    operands: "<prefix> [options]",
    short: "Copies a prefix to another prefix or cluster",
    flags: &[DEST_PREFIX, DEST_CONTEXT, REV, OVERWRITE, DELETE, LEASES, DRY_RUN, YES],
    ..Command::new("copy", "", Action::Run(copy))
};

const RESTORE: Command = Command {
    operands: "<prefix> [options]",
    short: "Restores a prefix from an earlier revision",
    flags: &[
        Flag::int("rev", "revision to restore"),
        BEFORE_DELETE,
        OVERWRITE,
        DELETE,
        LEASES,
        DRY_RUN,
        YES,
    ],
    ..Command::new("restore", "", Action::Run(restore))
};

fn export(invocation: &Invocation) -> Result<(), Failure> {
    let (prefix, revision) = (operand(invocation, "a prefix")?, revision(invocation)?);
    let session = Session::open_for_data(invocation)?;
    session.printer.simple_or_json()?;
    let calls = Calls::new(&session);
    let header = header_at(&first_header(&session, &calls, prefix)?, prefix, revision);
    let (mut encoder, mut scan) = (Encoder::new(&header), Scan::new(&calls, &header, true));
    // The runtime stands still during a write, so a slow reader causes no timeout.
    while let Some(records) =
        session.block_on(scan.next()).map_err(|it| unreadable(&it, &header))?
    {
        for record in &records {
            encoder.push(record);
        }
        if is_terminal() {
            scan.progress.hide();
        }
        write_out(encoder.take().as_bytes())?;
    }
    drop(scan);
    write_out(encoder.finish().as_bytes())
}

fn import(invocation: &Invocation) -> Result<(), Failure> {
    let (path, new_prefix) =
        (operand(invocation, "a file, or - for stdin")?, dest_prefix(invocation)?);
    let is_stdin = path == b"-";
    let name = if is_stdin { "stdin".to_owned() } else { printable(path) };
    let source = if is_stdin {
        let source = Source::read(std::io::stdin().lock(), &name)?;
        terminal::replace_stdin();
        source
    } else {
        let file = File::open(OsStr::from_bytes(path));
        let failed =
            |error| Failure::new(Exit::InvalidInput, format!("open {name}: {}", os_error(&error)));
        Source::read(file.map_err(failed)?, &name)?
    };
    if invocation.flags.bool(DELETE.name) && source.header.is_none() {
        return Err(Failure::bad_args(format!(
            "--delete needs a whole export, with its header and count, and {name} has no header"
        )));
    }
    let session = Session::open_for_data(invocation)?;
    let calls = Calls::new(&session);
    let mut target =
        Target { calls: &calls, header: ResponseHeader::default(), new_prefix, is_source: None };
    target.header = first_header(&session, &calls, &target.prefix(&source))?;
    // With a lower revision, the same ID is a new cluster with the same URLs, or a restored one.
    let is_reached = source.header.as_ref().is_none_or(|it| it.revision <= target.header.revision);
    let has_same_id = source.cluster.map(|id| id == target.header.cluster_id);
    target.is_source = has_same_id.filter(|&is_same| !is_same || is_reached);
    let heading = match &source.header {
        Some(Header { prefix, revision, .. }) => {
            format!("Importing {name}: '{}' at revision {revision}.", printable(prefix))
        }
        None => format!("Importing {name}."),
    };
    let again = again(&session, invocation, path, None);
    Job { invocation, session: &session, source, target, heading, again, reads_stdin: is_stdin }
        .run()
}

fn copy(invocation: &Invocation) -> Result<(), Failure> {
    let (prefix, revision) = (operand(invocation, "a prefix")?, revision(invocation)?);
    let (new_prefix, context) = (dest_prefix(invocation)?, text(invocation, &DEST_CONTEXT)?);
    if new_prefix.is_none() && context.is_none() {
        return Err(Failure::bad_args("kv copy needs --dest-prefix or --dest-context"));
    }
    let from = Session::open_for_data(invocation)?;
    let source_calls = Calls::new(&from);
    let before = first_header(&from, &source_calls, prefix)?;
    let other = context.map(|name| Session::of_context(invocation, name)).transpose()?;
    let (to, destination) = (other.as_ref().unwrap_or(&from), new_prefix.unwrap_or(prefix));
    let calls = Calls::new(to);
    let there = first_header(to, &calls, destination)?;
    // Clusters with default names and URLs share their ID, but hardly their revision.
    let is_same = there.cluster_id == before.cluster_id
        && (before.revision..=first_header(&from, &source_calls, prefix)?.revision)
            .contains(&there.revision);
    if is_same && (destination.starts_with(prefix) || prefix.starts_with(destination)) {
        return Err(Failure::bad_args(format!(
            "cannot copy '{}' to '{}' in the same cluster: the prefixes overlap",
            printable(prefix),
            printable(destination)
        )));
    }
    let header = header_at(&before, prefix, revision);
    let again = again(&from, invocation, prefix, Some(header.revision));
    let heading = format!(
        "Copying '{}' at revision {} to '{}'{}.",
        printable(prefix),
        header.revision,
        printable(destination),
        context.map_or_default(|name| format!(" in the context {name}"))
    );
    let needs_ttls = !is_same && invocation.flags.bool(LEASES.name);
    let source = read(&from, &source_calls, &header, needs_ttls)?;
    let target = Target { calls: &calls, header: there, new_prefix, is_source: Some(is_same) };
    Job { invocation, session: to, source, target, heading, again, reads_stdin: false }.run()
}

fn restore(invocation: &Invocation) -> Result<(), Failure> {
    let (prefix, revision) = (operand(invocation, "a prefix")?, revision(invocation)?);
    if revision.is_some() == invocation.flags.bool(BEFORE_DELETE.name) {
        return Err(Failure::bad_args("kv restore needs either --rev or --before-delete"));
    }
    let session = Session::open_for_data(invocation)?;
    let calls = Calls::new(&session);
    let now = first_header(&session, &calls, prefix)?;
    let (revision, heading) = if let Some(revision) = revision {
        (revision, format!("Restoring revision {revision}."))
    } else {
        let Found { last, earlier } = last_deletion(&session, prefix)?;
        let earlier = earlier.map(|it| {
            let (text, revision) = (deletion_text(&it), it.revision);
            format!(" Earlier deletions need --rev: in revision {revision}, {text}.")
        });
        let (revision, earlier) = (last.revision - 1, earlier.unwrap_or_default());
        (
            revision,
            format!("Restoring revision {revision}, before {}.{earlier}", deletion_text(&last)),
        )
    };
    let source = read(&session, &calls, &header_at(&now, prefix, Some(revision)), false)?;
    let target = Target { calls: &calls, header: now, new_prefix: None, is_source: Some(true) };
    let again = again(&session, invocation, prefix, Some(revision));
    Job { invocation, session: &session, source, target, heading, again, reads_stdin: false }.run()
}

fn operand<'a>(invocation: &'a Invocation, what: &str) -> Result<&'a [u8], Failure> {
    let [operand] = invocation.args.as_slice() else {
        let name = invocation.command().name;
        return Err(Failure::bad_args(format!("kv {name} needs one argument: {what}")));
    };
    Ok(operand)
}

fn revision(invocation: &Invocation) -> Result<Option<i64>, Failure> {
    match invocation.flags.is_changed(REV.name).then(|| invocation.flags.int(REV.name)) {
        Some(..=0) => Err(Failure::bad_args("--rev must be positive")),
        revision => Ok(revision),
    }
}

fn dest_prefix(invocation: &Invocation) -> Result<Option<&[u8]>, Failure> {
    Ok(text(invocation, &DEST_PREFIX)?.map(str::as_bytes))
}

/// An empty value is usually an unset variable, and would select the wrong keys or cluster.
fn text<'a>(invocation: &'a Invocation, flag: &Flag) -> Result<Option<&'a str>, Failure> {
    match invocation.flags.is_changed(flag.name).then(|| invocation.flags.text(flag.name)) {
        Some(text) if text.is_empty() || text.contains(char::REPLACEMENT_CHARACTER) => {
            Err(Failure::bad_args(format!("--{} must be UTF-8, and not empty", flag.name)))
        }
        text => Ok(text),
    }
}

fn first_header(
    session: &Session,
    calls: &Calls,
    prefix: &[u8],
) -> Result<ResponseHeader, Failure> {
    let header = async {
        calls.check_endpoints(session, prefix).await?;
        calls.first_header(prefix).await
    };
    session.block_on(header).map_err(|error| denied(&error, "read", prefix))
}

fn header_at(now: &ResponseHeader, prefix: &[u8], revision: Option<i64>) -> Header {
    let revision = revision.unwrap_or(now.revision);
    Header { prefix: prefix.to_vec().into(), cluster: Some(now.cluster_id), revision }
}

fn read(
    session: &Session,
    calls: &Calls,
    header: &Header,
    needs_ttls: bool,
) -> Result<Source, Failure> {
    let (mut source, mut scan) = (Source::of(header.clone()), Scan::new(calls, header, needs_ttls));
    while let Some(records) = session.block_on(scan.next()).map_err(|it| unreadable(&it, header))? {
        records.into_iter().try_for_each(|record| source.push(record, 0))?;
    }
    Ok(source)
}

fn unreadable(error: &Error, Header { prefix, revision, .. }: &Header) -> Failure {
    if error.rpc() != Some(&RpcError::Compacted) {
        return denied(error, "read", prefix);
    }
    let problem = format!("revision {revision} is compacted");
    only_in_backup(&problem, prefix, &format!("--to-revision {revision}"))
}

fn last_deletion(session: &Session, prefix: &[u8]) -> Result<Found, Failure> {
    match session.block_on(deletion::find(session, prefix)) {
        Ok(Some(found)) => Ok(found),
        Ok(None) => {
            let problem = format!(
                "no key without a lease under '{}' has been deleted since the last compaction",
                printable(prefix)
            );
            Err(only_in_backup(&problem, prefix, "--before-delete"))
        }
        Err(error) if is_unimplemented(&error) => Err(Failure::error(
            &"--before-delete needs the endpoint of a retcd member, not of etcd or of a proxy with a \
              namespace. Otherwise find the deletion \
              with `etcdctl watch --prefix --rev N -w json`, and pass the revision before it as --rev",
        )),
        Err(error) => Err(denied(&error, "read", prefix)),
    }
}

fn deletion_text(Deletion { key, stamp, .. }: &Deletion) -> String {
    let stamp = stamp.as_ref().map_or_default(stamp_text);
    format!("{} was deleted {}", printable(key), stamp.trim_start()).trim_end().to_owned()
}

fn only_in_backup(problem: &str, prefix: &[u8], moment: &str) -> Failure {
    let export = |flags: &str| with_operand("etcdutl kv export", prefix, flags);
    Failure::error(&format!(
        "{problem}. A backup or an earlier snapshot may have the keys:\n  {} >keys.jsonl\n  {} >keys.jsonl",
        export(&format!(" --from BACKUP {moment}")),
        export(" --from SNAPSHOT")
    ))
}

/// The command that finishes an interrupted run. It reads the same revision.
fn again(session: &Session, invocation: &Invocation, operand: &[u8], at: Option<i64>) -> String {
    let (flags, name) = (&invocation.flags, invocation.command().name);
    let mut words: Vec<String> =
        at.map(|revision| format!(" --rev {revision}")).into_iter().collect();
    for flag in invocation.command().flags.iter().filter(|flag| flags.is_changed(flag.name)) {
        if [DEST_PREFIX.name, DEST_CONTEXT.name].contains(&flag.name) {
            words.push(format!(
                " --{} {}",
                flag.name,
                command_text::quote(flags.text(flag.name).as_bytes())
            ));
        } else if [OVERWRITE.name, DELETE.name, LEASES.name].contains(&flag.name)
            && flags.bool(flag.name)
        {
            words.push(format!(" --{}", flag.name));
        }
    }
    with_operand(&etcdctl(session, name), operand, &words.concat())
}
