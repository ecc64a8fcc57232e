//! `backup list`, `backup verify`, `backup init`: what a continuous backup has, whether all of it can be read, and where a new one may begin.

use std::fmt::Write;
use std::time::{Duration, SystemTime};

use retcd_backup::restore::{Backup, Point, Span};
use retcd_backup::{History, Keys, Store};
use retcd_command_line::table::draw;
use retcd_command_line::units::size;
use retcd_command_line::{Action, Command, Exit, Failure, Flag, Invocation, write_out};
use retcd_go_format::json;
use retcd_go_format::time::format_rfc3339;

use crate::print::Format;

pub(super) const KEY_FILE: Flag =
    Flag::text("backup-key-file", "", "key file of an encrypted backup");

pub(super) const ALLOW_UNENCRYPTED: Flag = Flag::bool(
    "allow-unencrypted",
    "with a key, also trust unencrypted data from before the backup was encrypted",
);

pub(super) const LIST: Command = Command {
    operands: "<directory or URL>",
    short: "Lists the points in time that can be restored",
    flags: &[KEY_FILE, ALLOW_UNENCRYPTED],
    takes_files: true,
    ..Command::new("list", "", Action::Run(list))
};

pub(super) const VERIFY: Command = Command {
    operands: "<directory or URL>",
    short: "Reads a whole backup and reports damage",
    flags: &[KEY_FILE, ALLOW_UNENCRYPTED],
    takes_files: true,
    ..Command::new("verify", "", Action::Run(verify))
};

pub(super) const INIT: Command = Command {
    operands: "<directory or URL>",
    short: "Lets the members start a new backup where the old one is missing",
    takes_files: true,
    ..Command::new("init", "", Action::Run(init))
};

/// The flags `--backup-key-file` and `--allow-unencrypted`.
pub(super) fn keys(invocation: &Invocation) -> Result<Option<Keys>, Failure> {
    let path = invocation.flags.text(KEY_FILE.name);
    if path.is_empty() {
        return Ok(None);
    }
    let keys = Keys::read(path.as_ref()).map_err(|error| Failure::error(&error))?;
    let allows_unencrypted = invocation.flags.bool(ALLOW_UNENCRYPTED.name);
    Ok(Some(if allows_unencrypted { keys.allow_unencrypted() } else { keys }))
}

/// Runs a request to the store.
pub(super) fn wait_for<T>(
    request: impl Future<Output = Result<T, retcd_backup::Error>>,
) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::error(&error))?;
    runtime.block_on(request).map_err(|error| Failure::error(&error))
}

pub(super) fn time(time_ms: i64) -> String {
    let since = Duration::from_millis(u64::try_from(time_ms).unwrap_or_default());
    format_rfc3339(SystemTime::UNIX_EPOCH + since)
}

struct Row {
    history: History,
    span: Span,
    bytes: u64,
}

fn list(invocation: &Invocation) -> Result<(), Failure> {
    let [location] = invocation.args.as_slice() else { return Err(invocation.wrong_count("1")) };
    let format = Format::of(invocation)?;
    let keys = keys(invocation)?;
    let location = String::from_utf8_lossy(location).into_owned();
    let rows = wait_for(async {
        let store = Store::open(&location, false)?;
        let mut rows = Vec::new();
        for backup in Backup::all(&store, keys.as_ref()).await? {
            let (history, bytes) = (backup.catalog.history, backup.catalog.bytes());
            let spans = backup.spans().await?;
            rows.extend(spans.into_iter().map(|span| Row { history, span, bytes }));
        }
        Ok(rows)
    })?;
    print(format, &rows)
}

fn print(format: Format, rows: &[Row]) -> Result<(), Failure> {
    const TITLES: [&str; 7] =
        ["CLUSTER", "FROM REVISION", "FROM TIME", "TO REVISION", "TO TIME", "COPIES", "SIZE"];
    let cells = |row: &Row| {
        let Span { first, last, copies } = row.span;
        [
            row.history.to_string(),
            first.revision.to_string(),
            time(first.time_ms),
            last.revision.to_string(),
            time(last.time_ms),
            copies.to_string(),
            size(i64::try_from(row.bytes).unwrap_or(i64::MAX)),
        ]
    };
    let rows_of_cells: Vec<_> = rows.iter().map(cells).collect();
    let text = match format {
        Format::Protobuf => {
            let message = "protobuf not supported as output format";
            return Err(Failure::new(Exit::BadFeature, message));
        }
        Format::Table => draw(&TITLES, &rows_of_cells),
        Format::Simple => rows_of_cells.iter().map(|cells| cells.join(", ") + "\n").collect(),
        Format::Fields => {
            let fields = |cells: &[String; 7]| {
                let line = |(title, cell): (&&str, &String)| format!("{title:?} : {cell}\n");
                TITLES.iter().zip(cells).map(line).collect::<String>()
            };
            rows_of_cells.iter().map(fields).collect::<Vec<_>>().join("\n")
        }
        Format::Json => {
            let point = |point: Point| {
                json::object(|object| {
                    object.json("revision", point.revision);
                    object.string("time", &time(point.time_ms));
                })
            };
            let row = |row: &Row| {
                json::object(|object| {
                    object.string("cluster", &row.history.to_string());
                    object.json("from", point(row.span.first));
                    object.json("to", point(row.span.last));
                    object.json("copies", row.span.copies);
                    object.json("size", row.bytes);
                })
            };
            json::array(rows.iter().map(row)) + "\n"
        }
    };
    write_out(text.as_bytes())
}

fn verify(invocation: &Invocation) -> Result<(), Failure> {
    let [location] = invocation.args.as_slice() else { return Err(invocation.wrong_count("1")) };
    let keys = keys(invocation)?;
    let location = String::from_utf8_lossy(location).into_owned();
    let mut damages = 0;
    let text = wait_for(async {
        let store = Store::open(&location, false)?;
        let mut text = String::new();
        for backup in Backup::all(&store, keys.as_ref()).await? {
            let mut found = 0;
            let note = &mut |error: &retcd_backup::Error| {
                found += 1;
                eprintln!("{error}");
            };
            backup.verify(note).await?;
            damages += found;
            let spans = backup.spans().await.map_or(0, |spans| spans.len());
            let state = if found == 0 { "all can be read" } else { "DAMAGED" };
            let history = backup.catalog.history;
            let gaps = spans.saturating_sub(1);
            let bytes = size(i64::try_from(backup.catalog.bytes()).unwrap_or(i64::MAX));
            let _ = writeln!(text, "cluster {history}: {state}, {gaps} gaps, {bytes}");
        }
        Ok(text)
    })?;
    write_out(text.as_bytes())?;
    if damages == 0 {
        Ok(())
    } else {
        Err(Failure::error(&format!("{damages} objects are damaged")))
    }
}

fn init(invocation: &Invocation) -> Result<(), Failure> {
    let [location] = invocation.args.as_slice() else { return Err(invocation.wrong_count("1")) };
    let location = String::from_utf8_lossy(location).into_owned();
    wait_for(retcd_backup::invite(&location))
}
