//! `tree`: the number and size of keys below each prefix.
//!
//! Keys are read page by page at one revision, so the result is consistent and neither side holds all keys. The tree
//! has one node per name, down to the depth that is shown.

use std::collections::BTreeMap;
use std::io::IsTerminal;

use retcd_api::mvccpb::KeyValue;
use retcd_client::{Error, Get};

use crate::failure;
use crate::print::color::{self, Line, Style};
use crate::print::{printable, size, write_out};
use crate::session::Session;
use retcd_command_line::{Action, Command, EXTRA, Failure, Flag, Invocation, window};

pub(super) const COMMAND: Command = Command {
    operands: "[options] [prefix]",
    short: "Shows keys as a tree, with counts and sizes",
    long: "Shows keys as a tree, with counts and sizes.\n\n\
           A line has the number of keys, the bytes of keys and values, and a part of the key. \
           Keys are split after each separator; a name that ends with one stands for all keys under it.\n\n\
           On a terminal, or with --limit, a leading separator belongs to the first part, as in /registry/, and only the \
           largest names under each prefix are shown. A last line sums up the others.",
    flags: &[
        Flag::int("depth", "levels to show under the prefix (0 means all)"),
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

/// A part of keys, with what lies below it.
#[derive(Debug, Default, PartialEq)]
struct Node {
    keys: u64,
    bytes: u64,
    below: BTreeMap<Vec<u8>, Node>,
}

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
    let (depth, is_terminal) = (count("depth"), std::io::stdout().is_terminal());
    // Scripts rely on the full tree, and on its levels.
    let is_compact = is_terminal || invocation.flags.is_changed("limit");
    let limit = if is_compact { count("limit") } else { usize::MAX };
    let layout = Layout { separator, depth, limit, joins_leading_separator: is_compact };
    let session = Session::open(invocation)?;
    session.printer.simple_only()?;
    let mut root = Node::default();
    let mut add = |kv: &KeyValue| root.add(&kv.key[prefix.len()..], kv_bytes(kv), layout);
    let keys = Get::prefix(prefix.to_vec()).at(invocation.flags.int("rev").max(0));
    let mut pages = session.client().range_pages(keys);
    let reading = async {
        while let Some(page) = pages.next().await? {
            page.kvs.iter().for_each(&mut add);
        }
        Ok::<(), Error>(())
    };
    session.block_on(reading).map_err(|error| failure::request(&error))?;
    let name = if prefix.is_empty() { "(all keys)".to_owned() } else { printable(prefix) };
    let mut lines = root.drawn(&name, layout);
    if is_terminal {
        fit(&mut lines, window::size().0, (depth != usize::MAX).then_some(depth));
    }
    write_out(rendered(&lines, color::is_enabled()).as_bytes())
}

fn rendered(lines: &[Line], is_colored: bool) -> String {
    lines.iter().map(|line| line.render(is_colored) + "\n").collect()
}

/// Cuts lines to the columns of a terminal. Below them stands what is not shown.
fn fit(lines: &mut Vec<Line>, columns: usize, depth: Option<usize>) {
    let names = lines.iter_mut().map(|line| line.cut(columns)).filter(|is_cut| *is_cut).count();
    let names = (names > 0).then(|| format!("ends of names cut: {names}"));
    let levels = depth.map(|depth| format!("levels shown: {depth}"));
    let notes: Vec<String> = levels.into_iter().chain(names).collect();
    if !notes.is_empty() {
        lines.push(Line::new(Style::Remark, &format!("({})", notes.join(", "))));
    }
}

fn kv_bytes(kv: &KeyValue) -> u64 {
    (kv.key.len() + kv.value.len()) as u64
}

impl Node {
    fn add(&mut self, mut key: &[u8], bytes: u64, layout: Layout<'_>) {
        let separator = layout.separator;
        let is_joined = layout.joins_leading_separator && key.starts_with(separator);
        let mut start = if is_joined { separator.len() } else { 0 };
        let mut node = self;
        for level in 0.. {
            node.keys += 1;
            node.bytes += bytes;
            if level == layout.depth || key.is_empty() {
                return;
            }
            let at = key[start..].windows(separator.len()).position(|window| window == separator);
            let (name, rest) =
                key.split_at(at.map_or(key.len(), |at| start + at + separator.len()));
            node = node.below.entry(name.to_vec()).or_default();
            (key, start) = (rest, 0);
        }
    }

    fn drawn(&self, name: &str, layout: Layout<'_>) -> Vec<Line> {
        let header = Line::new(Style::Heading, &format!("{:>9} {:>8}", "KEYS", "SIZE"));
        let mut lines = vec![header, self.line("", Line::new(Style::Prefix, name))];
        self.draw_below(&mut lines, "", layout);
        lines
    }

    fn line(&self, branch: &str, name: Line) -> Line {
        let size = size(i64::try_from(self.bytes).unwrap_or(i64::MAX));
        Line::plain(&format!("{:>9} {size:>8}  {branch}", self.keys)).and(name)
    }

    /// Draws the largest nodes below this one in the order of their names, and then the sum of the others.
    fn draw_below(&self, lines: &mut Vec<Line>, indent: &str, layout: Layout<'_>) {
        let mut shown: Vec<_> = self.below.iter().collect();
        let mut others = Vec::new();
        if shown.len() > layout.limit {
            shown.sort_by_key(|(_, node)| std::cmp::Reverse(node.bytes));
            others = shown.split_off(layout.limit);
            shown.sort_by_key(|(name, _)| *name);
        }
        for (position, (name, node)) in shown.iter().enumerate() {
            let is_last = position + 1 == self.below.len();
            let (branch, deeper) =
                if is_last { ("└── ", "    ") } else { ("├── ", "│   ") };
            let style = if name.ends_with(layout.separator) { Style::Prefix } else { Style::Plain };
            lines.push(node.line(&format!("{indent}{branch}"), Line::new(style, &printable(name))));
            node.draw_below(lines, &format!("{indent}{deeper}"), layout);
        }
        if !others.is_empty() {
            let sum = Node {
                keys: others.iter().map(|(_, node)| node.keys).sum(),
                bytes: others.iter().map(|(_, node)| node.bytes).sum(),
                below: BTreeMap::new(),
            };
            let name = Line::new(Style::Remark, &format!("… {} more", others.len()));
            lines.push(sum.line(&format!("{indent}└── "), name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: Layout<'_> = Layout {
        separator: b"/",
        depth: usize::MAX,
        limit: usize::MAX,
        joins_leading_separator: false,
    };

    fn drawn(keys: &[&str], depth: usize) -> String {
        let mut root = Node::default();
        for key in keys {
            root.add(key.as_bytes(), 10, Layout { depth, ..FULL });
        }
        rendered(&root.drawn("/", FULL), false)
    }

    #[test]
    fn keys_are_counted_below_every_part() {
        let keys = ["a", "a/", "a/b/c", "a/b/d", "e"];
        let expected = "     KEYS     SIZE
        5     50 B  /
        1     10 B  ├── a
        3     30 B  ├── a/
        2     20 B  │   └── b/
        1     10 B  │       ├── c
        1     10 B  │       └── d
        1     10 B  └── e
";
        assert_eq!(drawn(&keys, usize::MAX), expected);
    }

    #[test]
    fn depth_cuts_the_picture_not_the_sums() {
        let expected = "     KEYS     SIZE
        2     20 B  /
        2     20 B  └── a/
";
        assert_eq!(drawn(&["a/b/c", "a/d"], 1), expected);
    }

    #[test]
    fn a_terminal_gets_lines_that_fit_and_what_they_leave_out() {
        let mut root = Node::default();
        root.add(&[b'x'; 100], 10, FULL);
        let mut lines = root.drawn("/", FULL);
        fit(&mut lines, 40, None);
        assert_eq!(lines[2].render(false), "        1     10 B  └── xxxxxxxxxxxxxxx…");
        assert_eq!(lines[3].render(false), "(ends of names cut: 1)");
        let mut lines = root.drawn("/", FULL);
        fit(&mut lines, 200, Some(2));
        assert_eq!(lines[3].render(false), "(levels shown: 2)");
        let mut lines = root.drawn("/", FULL);
        fit(&mut lines, 200, None);
        assert_eq!(lines.len(), 3);
    }
}
