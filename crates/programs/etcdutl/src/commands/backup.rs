//! `backup list` and `backup init`, and the flags and warnings of all commands that read a backup.

use retcd_backup::plan::{Location, Span, Surveyed};
use retcd_backup::{HistoryName, Keys, Point, Store, format_time};
use retcd_command_line::table::draw;
use retcd_command_line::units::size;
use retcd_command_line::{Action, Command, Exit, Failure, Flag, Invocation, write_out};
use retcd_go_format::json;

use crate::log;
use crate::print::Format;

pub(super) const KEY_FILE: Flag =
    Flag::text("backup-key-file", "", "key file of an encrypted backup");

pub(super) const ALLOW_UNENCRYPTED: Flag = Flag::bool(
    "allow-unencrypted",
    "with a key, also trust unencrypted data from before the backup was encrypted",
);

pub(super) const CLUSTER: Flag =
    Flag::text("cluster", "", "cluster as `backup list` names it, if the location has several");

/// With a wrong key, every file is unusable.
const FAULT_WARNINGS_MAX: usize = 10;

pub(super) const LIST: Command = Command {
    operands: "<directory or URL>",
    short: "Lists the points in time that can be restored",
    flags: &[KEY_FILE, ALLOW_UNENCRYPTED],
    takes_files: true,
    ..Command::new("list", "", Action::Run(list))
};

pub(super) const INIT: Command = Command {
    operands: "<directory or URL>",
    short: "Lets members start a new backup, in place of a missing one or beside a former one",
    takes_files: true,
    ..Command::new("init", "", Action::Run(init))
};

/// The flags `--backup-key-file` and `--allow-unencrypted`.
pub(super) fn keys(invocation: &Invocation) -> Result<Option<Keys>, Failure> {
    let path = invocation.flags.text(KEY_FILE.name);
    if path.is_empty() || path == "none" {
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
    runtime.block_on(request).map_err(|error| match &error {
        retcd_backup::Error::SeveralHistories(histories) => {
            let choice = |(history, description): &(HistoryName, String)| {
                format!("\n\ncluster {history}: {description}\n  {}", command_for(*history))
            };
            Failure::error(&format!("{error}:{}", histories.iter().map(choice).collect::<String>()))
        }
        _ => Failure::error(&error),
    })
}

/// This command line, with `--cluster`.
fn command_for(history: HistoryName) -> String {
    let mut words: Vec<_> =
        std::env::args_os().map(|it| it.to_string_lossy().into_owned()).collect();
    let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
    words.splice(end..end, ["--cluster".to_owned(), history.to_string()]);
    shlex::try_join(words.iter().map(String::as_str)).expect("an argument has no NUL")
}

/// The flag `--cluster`.
pub(super) fn selected(invocation: &Invocation) -> Result<Option<HistoryName>, Failure> {
    let name = invocation.flags.text(CLUSTER.name);
    let parsed = (!name.is_empty()).then(|| name.to_lowercase().trim_start_matches("0x").parse());
    parsed.transpose().map_err(|()| {
        Failure::bad_args(format!(
            "--cluster {name:?} is not a cluster ID; see `etcdutl backup list`"
        ))
    })
}

/// Warns of histories that cannot be read, and of clusters that ran side by side.
pub(super) fn warn_of_histories(location: &Location<'_>) {
    let histories = location.histories.iter();
    let unreadable = histories.filter_map(|it| Some((it.plan.name(), it.unreadable.as_ref()?)));
    for (history, error) in unreadable {
        log::warn(&format!("cluster {history} is skipped: {error}"), &[]);
    }
    for [one, other] in location.concurrent() {
        log::warn(
            &format!("clusters {one} and {other} have written here at the same time or in turns"),
            &[],
        );
    }
}

pub(super) fn warn_of_faults(location: &Location<'_>) {
    for surveyed in location.histories.iter().filter(|it| it.unreadable.is_none()) {
        let mut faults: Vec<_> = surveyed.plan.faults().iter().map(ToString::to_string).collect();
        faults.dedup();
        for fault in faults.iter().take(FAULT_WARNINGS_MAX) {
            log::warn(fault, &[]);
        }
    }
}

pub(super) async fn warn_unless_chain(
    location: &mut Location<'_>,
) -> Result<(), retcd_backup::Error> {
    if !location.is_chain().await? {
        log::warn("no cluster here continues all the others, so a restore needs --cluster", &[]);
    }
    Ok(())
}

/// The revision and the time of the last state that can be restored.
pub(super) fn describe_end(surveyed: &Surveyed<'_>) -> Option<String> {
    let Span { last, is_end_confirmed, .. } = surveyed.extent.spans.last()?;
    Some(format!(
        "cluster {}: restorable up to revision {} of {}{}",
        surveyed.plan.name(),
        last.revision,
        format_time(last.time_ms),
        if *is_end_confirmed { "" } else { " (the time is unconfirmed)" }
    ))
}

/// Why the newest state cannot be restored, by what the plan has read so far.
pub(super) fn shortfall(surveyed: &Surveyed<'_>) -> Option<String> {
    let Surveyed { plan, extent, .. } = surveyed;
    let (history, reached, known) =
        (plan.name(), plan.reachable_end().index, plan.known_end().index);
    match extent.spans.last() {
        None => Some(format!("cluster {history} has no usable copy of the database")),
        Some(span) if extent.is_end_partial && !plan.is_short() => Some(format!(
            "cluster {history} has not caught up: it has only some of the writes after revision {}. \
             A restore without a target gets those, and prints their revision",
            span.last.revision
        )),
        Some(span) => plan.is_short().then(|| {
            format!(
                "cluster {history} has a gap after revision {}: its log went on to entry {known}, but \
                 entry {} is missing or unusable",
                span.last.revision,
                reached + 1
            )
        }),
    }
}

struct Row {
    history: HistoryName,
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
        let mut location = Location::survey(&store, keys.as_ref()).await?;
        warn_of_histories(&location);
        warn_of_faults(&location);
        warn_unless_chain(&mut location).await?;
        for surveyed in location.histories.iter().filter(|it| it.unreadable.is_none()) {
            let (history, bytes) = (surveyed.plan.name(), surveyed.plan.bytes());
            // Scripts wait for the first row as the sign of the first copy.
            if !surveyed.plan.has_had_copy() {
                log::warn(&format!("cluster {history} has no complete copy of the database"), &[]);
                continue;
            }
            if let Some(shortfall) = shortfall(surveyed) {
                log::warn(&shortfall, &[]);
            }
            rows.extend(surveyed.extent.spans.iter().map(|&span| Row { history, span, bytes }));
        }
        if rows.is_empty() {
            return Err(retcd_backup::Error::Nothing { location: store.location().to_owned() });
        }
        Ok(rows)
    })?;
    print(format, &rows)
}

fn print(format: Format, rows: &[Row]) -> Result<(), Failure> {
    const TITLES: [&str; 7] =
        ["CLUSTER", "FROM REVISION", "FROM TIME", "TO REVISION", "TO TIME", "COPIES", "SIZE"];
    let cells = |row: &Row| {
        let Span { first, last, copies, .. } = row.span;
        [
            row.history.to_string(),
            first.revision.to_string(),
            format_time(first.time_ms),
            last.revision.to_string(),
            format_time(last.time_ms),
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
                    object.string("time", &format_time(point.time_ms));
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

fn init(invocation: &Invocation) -> Result<(), Failure> {
    let [location] = invocation.args.as_slice() else { return Err(invocation.wrong_count("1")) };
    let location = String::from_utf8_lossy(location).into_owned();
    wait_for(retcd_backup::invite(&location))?;
    log::info("the next new backup may begin here", &[("location", &location)]);
    Ok(())
}
