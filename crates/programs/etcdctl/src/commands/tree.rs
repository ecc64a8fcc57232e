//! `tree`: the number and size of keys below each prefix.
//!
//! Keys are read page by page at one revision, so the result is consistent. `scan` turns them into
//! rows, and `drawing` the rows into lines. Memory does not grow with the number of keys.

mod drawing;
mod scan;
#[cfg(test)]
mod tests;

use retcd_client::{Error, Get, RangePages};
use retcd_command_line::{Action, Command, EXTRA, Failure, Flag, Invocation, is_terminal, window};

use self::drawing::Drawing;
use self::scan::{LEVELS_MAX, Scan};
use crate::print::Batched;
use crate::print::color::{self, Line};
use crate::session::Session;

const PAGE_KEYS: i64 = 1000;
/// The rows that are in memory at a time: several hundred thousand.
const WINDOW_BYTES: usize = 48 << 20;

pub(super) const COMMAND: Command = Command {
    operands: "[options] [prefix]",
    short: "Shows keys as a tree, with counts and sizes",
    long: "Shows keys as a tree, with counts and sizes.\n\n\
           A line has the number of keys, the bytes of keys and values, and a part of the key. \
           Keys are split after each separator; a name that ends with one stands for all keys under it.\n\n\
           On a terminal, or with --limit, a leading separator belongs to the first part, as in /registry/, and only the \
           largest names under each prefix are shown. A last line sums up the others.",
    flags: &[
        Flag::int(
            "depth",
            "levels to show under the prefix (0 means all; by default a terminal gets up to 100 lines)",
        ),
        Flag::int_of(
            "limit",
            "20",
            "maximum number of names under each prefix (0 means all, the default in a pipe)",
        ),
        Flag::text("separator", "/", "separator between key segments"),
        Flag::int("rev", "revision to read at (0 means the latest)"),
    ],
    ..Command::new("tree", EXTRA, Action::Run(run))
};

/// How keys are split and drawn.
#[derive(Debug, Clone, Copy)]
struct Layout<'a> {
    separator: &'a [u8],
    depth: usize,
    /// The most names under one prefix.
    limit: usize,
    /// Whether a leading separator belongs to the first part, instead of being a level.
    joins_leading_separator: bool,
}

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let prefix = match invocation.args.as_slice() {
        [] => &[][..],
        [prefix] => prefix.as_slice(),
        _ => return Err(Failure::bad_args("tree command takes one prefix at most")),
    };
    let separator = invocation.flags.text("separator").as_bytes();
    if separator.is_empty() {
        return Err(Failure::bad_args("--separator must not be empty"));
    }
    let count = |flag| match usize::try_from(invocation.flags.int(flag)) {
        Ok(0) | Err(_) => usize::MAX,
        Ok(count) => count,
    };
    let (depth, is_terminal) = (count("depth"), is_terminal());
    // Scripts rely on the full tree, and on its levels.
    let is_compact = is_terminal || invocation.flags.is_changed("limit");
    let limit = if is_compact { count("limit") } else { usize::MAX };
    let layout = Layout { separator, depth, limit, joins_leading_separator: is_compact };
    let session = Session::open(invocation)?;
    session.printer.simple_only()?;
    let keys = Get::prefix(prefix.to_vec()).at(invocation.flags.int("rev").max(0));
    let pages = session.client().range_pages(keys.limit(PAGE_KEYS)).bounded();
    let fits_depth =
        is_terminal && !["depth", "limit"].iter().any(|flag| invocation.flags.is_changed(flag));
    print(&session, pages, prefix, layout, fits_depth)
}

fn print(
    session: &Session,
    mut pages: RangePages,
    prefix: &[u8],
    layout: Layout<'_>,
    mut fits_depth: bool,
) -> Result<(), Failure> {
    let (columns, is_colored) = (is_terminal().then(|| window::size().0), color::is_enabled());
    let (mut drawing, mut out) = (Drawing::new(layout, columns), Batched::default());
    let mut write = |line: Line| out.write(line.render(is_colored) + "\n");
    let (mut scan, mut has_unsplit_keys) = (Scan::new(prefix, layout, WINDOW_BYTES), false);
    loop {
        session.call(read(&mut pages, &mut scan))?;
        has_unsplit_keys |= scan.has_unsplit_keys();
        let (rows, next) = scan.finish();
        if std::mem::take(&mut fits_depth) {
            drawing.fit_depth(&rows, next.is_none());
        }
        rows.iter().flat_map(|row| drawing.add(row)).try_for_each(&mut write)?;
        let Some(next) = next else { break };
        pages.seek_after(next.last_key());
        scan = next;
    }
    drawing.finish().into_iter().try_for_each(write)?;
    out.flush()?;
    if has_unsplit_keys {
        eprintln!("(keys are split into at most {LEVELS_MAX} levels)");
    }
    Ok(())
}

async fn read(pages: &mut RangePages, scan: &mut Scan<'_>) -> Result<(), Error> {
    while !scan.is_complete()
        && let Some(page) = pages.next().await?
    {
        for kv in &page.kvs {
            scan.add(&kv.key, (kv.key.len() + kv.value.len()) as u64);
        }
    }
    Ok(())
}
