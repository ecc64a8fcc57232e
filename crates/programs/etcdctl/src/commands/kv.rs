//! `kv`: lists, reverts, exports, imports, copies and restores the keys under a prefix.
//!
//! The commands that write differ in their source. `apply` has what follows, around
//! [`crate::transfer`].

mod apply;
mod before_delete;
mod command_text;
mod flags;
mod log;
mod moment;
mod place;
mod revert;

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;

use retcd_command_line::moment::{TO_REVISION, TO_TIME};
use retcd_command_line::{Action, Command, EXTRA, Exit, Failure, Flag, Invocation};
use retcd_go_format::os_error;
use retcd_key_file::{Encoder, Header};

use self::apply::Job;
use self::command_text::{cluster, etcdctl, quote, with_operand};
use self::flags::{
    BEFORE_DELETE, DELETE, DEST_CONTEXT, DEST_PREFIX, DRY_RUN, LEASES, OVERWRITE, REV, YES,
    operand, text, words,
};
use self::moment::Moment;
use self::place::Place;
use crate::print::{printable, write_out};
use crate::session::Session;
use crate::terminal;
use crate::transfer::ends_in_separator;
use crate::transfer::plan::Target;
use crate::transfer::source::Source;

pub(super) const COMMAND: Command = Command {
    operands: "<subcommand>",
    short: "Lists, reverts, exports, imports, copies and restores the keys under a prefix",
    long: "Lists, reverts, exports, imports, copies and restores the keys under a prefix.\n\n\
           revert, import, copy and restore list their changes and ask first. By default the last three only create missing keys. \
           The commands never change a key that has a lease, and never write the key of a lock or an election. \
           A key that another client changes meanwhile is left alone, and the exit code is 1.",
    subcommands: &[log::COMMAND, revert::COMMAND, EXPORT, IMPORT, COPY, RESTORE],
    ..Command::new("kv", EXTRA, Action::Group)
};

const EXPORT: Command = Command {
    operands: "<prefix> [options]",
    short: "Writes the keys under a prefix as JSON lines",
    flags: &[TO_REVISION, REV, TO_TIME],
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
    flags: &[
        DEST_PREFIX,
        DEST_CONTEXT,
        TO_REVISION,
        REV,
        TO_TIME,
        OVERWRITE,
        DELETE,
        LEASES,
        DRY_RUN,
        YES,
    ],
    ..Command::new("copy", "", Action::Run(copy))
};

const RESTORE: Command = Command {
    operands: "<prefix> [options]",
    short: "Restores a prefix from an earlier revision or time",
    flags: &[
        Flag::int("to-revision", "revision to restore"),
        REV,
        TO_TIME,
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
    let (prefix, moment) = (operand(invocation, "a prefix")?, Moment::of(invocation)?);
    retcd_command_line::reserve_terminal_for_data();
    let session = Session::open_for_data(invocation)?;
    session.printer.simple_or_json()?;
    let place = Place::open(&session, prefix)?;
    let (revision, _) = moment.find(invocation, &place)?;
    let mut encoder = Encoder::new(&place.header_at(revision));
    place.scan(revision, true, |records| {
        for record in &records {
            encoder.push(record);
        }
        write_out(encoder.take().as_bytes())
    })?;
    write_out(encoder.finish().as_bytes())
}

fn import(invocation: &Invocation) -> Result<(), Failure> {
    let path = operand(invocation, "a file, or - for stdin")?;
    let new_prefix = text(invocation, &DEST_PREFIX)?.map(str::as_bytes);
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
    if source.count == 0 {
        return Err(Failure::new(Exit::InvalidInput, format!("{name} has no keys")));
    }
    check_separators(&source, new_prefix)?;
    let session = Session::open_for_data(invocation)?;
    let prefix = source.renamed_prefix(new_prefix);
    let place = Place::open(&session, &prefix)?;
    // With a lower revision, the same ID is a new cluster with the same URLs, or a restored one.
    let is_reached = source.header.as_ref().is_none_or(|it| it.revision <= place.now.revision);
    let has_same_id = source.cluster.map(|id| id == place.now.cluster_id);
    let is_source = has_same_id.filter(|&is_same| !is_same || is_reached);
    // A proxy with a namespace looks like etcd.
    let may_have_namespace = invocation.flags.bool(LEASES.name) && !place.changes().has_stamps();
    let target = Target { new_prefix, is_source, may_have_namespace, ..place.target() };
    let heading = match &source.header {
        Some(Header { prefix, revision, .. }) => {
            format!("importing {name}: '{}' at revision {revision}", printable(prefix))
        }
        None => format!("importing {name}"),
    };
    let again = again(&session, invocation, path, None)?;
    Job {
        invocation,
        session: &session,
        source,
        target,
        heading,
        again,
        export: None,
        reverts: false,
    }
    .run()
}

fn copy(invocation: &Invocation) -> Result<(), Failure> {
    let prefix = operand(invocation, "a prefix; the destination is --dest-prefix")?;
    let moment = Moment::of(invocation)?;
    let new_prefix = text(invocation, &DEST_PREFIX)?.map(str::as_bytes);
    let context = text(invocation, &DEST_CONTEXT)?;
    if new_prefix.is_none() && context.is_none() {
        return Err(Failure::bad_args("kv copy needs --dest-prefix or --dest-context"));
    }
    let session = Session::open_for_data(invocation)?;
    let from = Place::open(&session, prefix)?;
    let other = context.map(|name| Session::of_context(invocation, name)).transpose()?;
    let to = Place::open(other.as_ref().unwrap_or(&session), new_prefix.unwrap_or(prefix))?;
    // Clusters with default names and URLs share their ID, but hardly their revision.
    let is_same = to.now.cluster_id == from.now.cluster_id
        && (from.now.revision..=Place::open(&session, prefix)?.now.revision)
            .contains(&to.now.revision);
    if is_same && (to.prefix.starts_with(prefix) || prefix.starts_with(to.prefix)) {
        return Err(Failure::bad_args(format!(
            "cannot copy '{}' to '{}' in the same cluster: the prefixes overlap",
            printable(prefix),
            printable(to.prefix)
        )));
    }
    let (revision, remark) = moment.find(invocation, &from)?;
    let source = from.read(revision, !is_same && invocation.flags.bool(LEASES.name))?;
    check_separators(&source, new_prefix)?;
    let heading = format!(
        "copying '{}'{} to '{}' at revision {revision}{remark}",
        printable(prefix),
        context.map_or_default(|_| format!(" from {}", cluster(&session))),
        printable(to.prefix),
    );
    let again = again(&session, invocation, prefix, Some(revision))?;
    let export = (is_same && moment != Moment::Newest)
        .then(|| command_text::export(&session, prefix, revision));
    let target = Target { new_prefix, is_source: Some(is_same), ..to.target() };
    Job { invocation, session: to.session, source, target, heading, again, export, reverts: false }
        .run()
}

fn restore(invocation: &Invocation) -> Result<(), Failure> {
    let (prefix, moment) = (operand(invocation, "a prefix")?, Moment::of(invocation)?);
    if moment == Moment::Newest {
        return Err(Failure::bad_args(
            "kv restore needs --to-revision, --to-time or --before-delete",
        ));
    }
    let session = Session::open_for_data(invocation)?;
    let place = Place::open(&session, prefix)?;
    let (revision, remark) = moment.find(invocation, &place)?;
    let (source, heading) =
        (place.read(revision, false)?, format!("restoring revision {revision}{remark}"));
    let target = place.target();
    let again = again(&session, invocation, prefix, Some(revision))?;
    let export = Some(command_text::export(&session, prefix, revision));
    Job { invocation, session: &session, source, target, heading, again, export, reverts: false }
        .run()
}

/// Refuses a new prefix that would drop or double the separator after the old one.
fn check_separators(source: &Source, new_prefix: Option<&[u8]>) -> Result<(), Failure> {
    let (Some(new), (old, _)) = (new_prefix, source.prefix()) else { return Ok(()) };
    let rest = source.common_prefix().get(old.len()..).unwrap_or_default();
    let meant = match (old.last(), ends_in_separator(new)) {
        // The new prefix goes before whole keys.
        (None, false) if !rest.first().is_some_and(u8::is_ascii_punctuation) => {
            [new, b"/"].concat()
        }
        (Some(separator), false) if ends_in_separator(old) => [new, &[*separator]].concat(),
        (Some(_), true) if !ends_in_separator(old) => new[..new.len() - 1].to_vec(),
        _ => return Ok(()),
    };
    let example = |prefix: &[u8]| printable(&[prefix, rest].concat());
    Err(Failure::bad_args(format!(
        "only one of the prefixes '{}' and '{}' ends in a separator, so {}… would become {}…, not {}…. \
         Use --dest-prefix {}, or change the source's prefix",
        printable(old),
        printable(new),
        example(old),
        example(new),
        example(&meant),
        quote(&meant)
    )))
}

/// The command that finishes an interrupted run. It reads the same revision.
fn again(
    session: &Session,
    invocation: &Invocation,
    operand: &[u8],
    at: Option<i64>,
) -> Result<String, Failure> {
    let mut flags = at.map_or_default(|revision| format!(" --rev {revision}"));
    for flag in [DEST_PREFIX, DEST_CONTEXT] {
        if let Some(value) = text(invocation, &flag)? {
            flags.extend([" --", flag.name, " ", &quote(value.as_bytes())]);
        }
    }
    flags += &words(invocation, &[OVERWRITE, DELETE, LEASES]);
    Ok(with_operand(&etcdctl(session, invocation.command().name), operand, &flags))
}
