//! Differences between two JSON documents, field by field. Scalars are compared as they are written.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use serde_json::value::RawValue;

use super::lines;
use crate::kubernetes::{HIDDEN, is_secret_path};
use crate::limits::TEXT_BYTES_MAX;

/// Fields that tell the items of a list in a Kubernetes object apart.
const ITEM_NAMES: [&str; 2] = ["name", "type"];
/// Each level parses all levels below it again, so a large value deep in a document would take seconds.
const PARSED_BYTES_MAX: usize = 48 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sort {
    Json,
    /// List items go by their names, and strings of several lines are compared by line.
    Object,
    /// An object whose secret values are not shown.
    Secret,
}

/// Both documents are valid and not nested too deeply. `None` if the lines would be too long, or take too long.
pub(super) fn between(old: &str, new: &str, sort: Sort) -> Option<Vec<String>> {
    let deadline = Instant::now() + lines::TIME_MAX;
    let mut walk = Walk { sort, lines: Vec::new(), bytes: 0, parsed_bytes: 0, deadline };
    walk.compare("", serde_json::from_str(old).ok(), serde_json::from_str(new).ok())?;
    Some(walk.lines)
}

enum Node<'a> {
    Object(BTreeMap<String, &'a RawValue>),
    List(Vec<&'a RawValue>),
    /// Also an empty object or list.
    Scalar(&'a str),
    Absent,
}

impl<'a> Node<'a> {
    fn new(value: Option<&'a RawValue>) -> Self {
        let Some(json) = value.map(RawValue::get) else { return Node::Absent };
        let (node, empty) = match json.as_bytes()[0] {
            b'{' => (serde_json::from_str(json).map(Node::Object), "{}"),
            b'[' => (serde_json::from_str(json).map(Node::List), "[]"),
            _ => return Node::Scalar(json),
        };
        match node {
            Ok(Node::Object(fields)) if fields.is_empty() => Node::Scalar(empty),
            Ok(Node::List(items)) if items.is_empty() => Node::Scalar(empty),
            node => node.unwrap_or(Node::Scalar(json)),
        }
    }
}

struct Walk {
    sort: Sort,
    lines: Vec<String>,
    /// Of the lines and of the paths that were visited.
    bytes: usize,
    parsed_bytes: usize,
    deadline: Instant,
}

impl Walk {
    fn compare(
        &mut self,
        path: &str,
        old: Option<&RawValue>,
        new: Option<&RawValue>,
    ) -> Option<()> {
        self.count(path.len())?;
        if old.map(RawValue::get) == new.map(RawValue::get) {
            return Some(());
        }
        self.parsed_bytes += old.iter().chain(&new).map(|it| it.get().len()).sum::<usize>();
        if self.parsed_bytes > PARSED_BYTES_MAX {
            return None;
        }
        let node = |value| match Node::new(value) {
            Node::Scalar("{}") if path.is_empty() => Node::Absent,
            node => node,
        };
        match (node(old), node(new)) {
            (Node::Object(old), Node::Object(new)) => self.objects(path, &old, &new),
            (Node::Object(old), Node::Absent) => self.objects(path, &old, &BTreeMap::new()),
            (Node::Absent, Node::Object(new)) => self.objects(path, &BTreeMap::new(), &new),
            (Node::List(old), Node::List(new)) => self.lists(path, &old, &new),
            (Node::List(old), Node::Absent) => self.lists(path, &old, &[]),
            (Node::Absent, Node::List(new)) => self.lists(path, &[], &new),
            (Node::Scalar(old), Node::Scalar(new)) => self.scalars(path, old, new),
            (Node::Scalar(old), Node::Absent) => self.line('-', path, self.shown(path, old)),
            (Node::Absent, Node::Scalar(new)) => self.line('+', path, self.shown(path, new)),
            (Node::Absent, Node::Absent) => Some(()),
            (Node::Object(_) | Node::List(_) | Node::Scalar(_), _) => {
                self.compare(path, old, None)?;
                self.compare(path, None, new)
            }
        }
    }

    fn objects(
        &mut self,
        path: &str,
        old: &BTreeMap<String, &RawValue>,
        new: &BTreeMap<String, &RawValue>,
    ) -> Option<()> {
        let separator = if path.is_empty() { "" } else { "." };
        old.keys().chain(new.keys()).collect::<BTreeSet<_>>().into_iter().try_for_each(|name| {
            let path = format!("{path}{separator}{name}");
            self.compare(&path, old.get(name).copied(), new.get(name).copied())
        })
    }

    fn lists(&mut self, path: &str, old: &[&RawValue], new: &[&RawValue]) -> Option<()> {
        let mut fields = ITEM_NAMES.iter().filter(|_| self.sort != Sort::Json);
        let Some((old, new)) = fields.find_map(|by| Some((named(old, by)?, named(new, by)?)))
        else {
            return (0..old.len().max(new.len())).try_for_each(|at| {
                self.compare(&format!("{path}[{at}]"), old.get(at).copied(), new.get(at).copied())
            });
        };
        let (before, after) = (order(&old, &new), order(&new, &old));
        if before != after {
            self.line('~', path, &format!("order {before} → {after}"))?;
        }
        old.keys().chain(new.keys()).collect::<BTreeSet<_>>().into_iter().try_for_each(|name| {
            let path = format!("{path}[{name}]");
            self.compare(&path, old.get(name).map(|item| item.1), new.get(name).map(|item| item.1))
        })
    }

    fn scalars(&mut self, path: &str, old: &str, new: &str) -> Option<()> {
        if old == new {
            return Some(());
        }
        let (old, new) = (self.shown(path, old), self.shown(path, new));
        let text = |json| {
            serde_json::from_str::<String>(json)
                .ok()
                .filter(|it| it.lines().nth(1).is_some() && lines::are_few(it))
        };
        let changed = match (text(old), text(new)) {
            (Some(old), Some(new)) if self.sort != Sort::Json => {
                lines::between(&old, &new, "   ", self.deadline)
            }
            _ => Vec::new(),
        };
        if changed.is_empty() {
            return self.line('~', path, &format!("{old} → {new}"));
        }
        self.push(&format!("~ {path}:"))?;
        changed.iter().try_for_each(|line| self.push(line))
    }

    fn shown<'a>(&self, path: &str, scalar: &'a str) -> &'a str {
        if self.sort == Sort::Secret && is_secret_path(path) { HIDDEN } else { scalar }
    }

    fn line(&mut self, sign: char, path: &str, text: &str) -> Option<()> {
        self.push(&format!("{sign} {path}: {text}"))
    }

    /// Control characters in names and strings must not reach a terminal.
    fn push(&mut self, line: &str) -> Option<()> {
        let mut escaped = String::with_capacity(line.len());
        for letter in line.chars() {
            if letter.is_control() && letter != '\t' {
                escaped.extend(letter.escape_default());
            } else {
                escaped.push(letter);
            }
        }
        self.count(escaped.len() + size_of::<String>())?;
        self.lines.push(escaped);
        Some(())
    }

    fn count(&mut self, bytes: usize) -> Option<()> {
        self.bytes += bytes;
        (self.bytes <= 2 * TEXT_BYTES_MAX).then_some(())
    }
}

/// Items with their positions, by their names.
type Named<'a> = BTreeMap<String, (usize, &'a RawValue)>;

/// `None` unless every item has a different string in the field `by`.
fn named<'a>(items: &[&'a RawValue], by: &str) -> Option<Named<'a>> {
    let name = |(at, item): (usize, &&'a RawValue)| {
        let Node::Object(fields) = Node::new(Some(item)) else { return None };
        Some((serde_json::from_str(fields.get(by)?.get()).ok()?, (at, *item)))
    };
    let named: Named<'a> = items.iter().enumerate().map(name).collect::<Option<_>>()?;
    (named.len() == items.len()).then_some(named)
}

/// The names that both lists have, in the order of the first.
fn order(items: &Named<'_>, others: &Named<'_>) -> String {
    let mut common: Vec<_> = items.iter().filter(|item| others.contains_key(item.0)).collect();
    common.sort_by_key(|(_, (at, _))| *at);
    common.iter().map(|item| item.0.as_str()).collect::<Vec<_>>().join(", ")
}
