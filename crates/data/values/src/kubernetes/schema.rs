//! The numbers and names of the fields of Kubernetes' built-in kinds.
//!
//! `fields.txt` is generated (see `interop/README.md`), and parsed when the first object is read. It has two sorts of lines:
//!
//! ```text
//! apps/v1 Deployment = Deployment                            a kind, and its message
//! DeploymentSpec: 1 replicas? *int, 2 selector! *Selector    a message: number, name and type of each field
//! ```
//!
//! | mark | meaning |
//! |---|---|
//! | `name?` | left out if it is empty |
//! | `name!` | `null` if it is absent |
//! | `-` as the name | its fields are shown as those of the outer message |
//! | `*type` | optional, so a zero that is present is not empty |
//! | `[]type`, `{}type` | a list, a map with strings as keys |
//!
//! Messages that have the same fields share a line, under the name of the first of them. `self` is the line's own message.

use std::collections::HashMap;
use std::sync::LazyLock;

pub(super) static SCHEMA: LazyLock<Schema> = LazyLock::new(|| parse(include_str!("fields.txt")));

pub(super) struct Schema {
    /// Names of messages by API version and kind.
    kinds: HashMap<(&'static str, &'static str), &'static str>,
    messages: HashMap<&'static str, Vec<Field>>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Field {
    pub(super) number: u32,
    pub(super) name: &'static str,
    pub(super) when_empty: WhenEmpty,
    pub(super) count: Count,
    pub(super) of: Type,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WhenEmpty {
    Shown,
    Omitted,
    Null,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Count {
    One,
    Optional,
    List,
    Map,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Type {
    String,
    Bytes,
    Bool,
    Int,
    // These are messages on the wire, and something else in JSON.
    Time,
    MicroTime,
    Quantity,
    IntOrString,
    Json,
    Strings,
    Message(&'static str),
}

/// The name of a field whose own fields belong to the outer message.
pub(super) const INLINE: &str = "-";

/// What is known of a kind that is not in the table: by convention, its first field is the metadata.
pub(super) const UNKNOWN_KIND: &[Field] = &[Field {
    number: 1,
    name: "metadata",
    when_empty: WhenEmpty::Shown,
    count: Count::One,
    of: Type::Message("ObjectMeta"),
}];

impl Schema {
    pub(super) fn kind(&self, api_version: &str, kind: &str) -> Option<&[Field]> {
        let kinds: &HashMap<(&str, &str), &str> = &self.kinds;
        kinds.get(&(api_version, kind)).map(|name| self.message(name))
    }

    pub(super) fn message(&self, name: &str) -> &[Field] {
        self.messages.get(name).map_or(&[], Vec::as_slice)
    }
}

fn parse(table: &'static str) -> Schema {
    let mut schema = Schema { kinds: HashMap::new(), messages: HashMap::new() };
    for line in table.lines().filter(|line| !line.starts_with('#')) {
        if let Some((name, fields)) = line.split_once(':') {
            let fields = fields.split_terminator(',').map(|text| field(text, name));
            schema.messages.insert(name, fields.collect());
        } else if let [api_version, kind, "=", message] = line.split(' ').collect::<Vec<_>>()[..] {
            schema.kinds.insert((api_version, kind), message);
        }
    }
    schema
}

fn field(text: &'static str, owner: &'static str) -> Field {
    let mut words = text.split_whitespace();
    let mut word = || words.next().expect("a test parses the table");
    let (number, name, of) = (word().parse().expect("a test parses the table"), word(), word());
    let when_empty = match name.chars().next_back() {
        Some('?') => WhenEmpty::Omitted,
        Some('!') => WhenEmpty::Null,
        _ => WhenEmpty::Shown,
    };
    let count = match of.chars().next() {
        Some('*') => Count::Optional,
        Some('[') => Count::List,
        Some('{') => Count::Map,
        _ => Count::One,
    };
    let of = match of.trim_start_matches(['*', '[', ']', '{', '}']) {
        "string" => Type::String,
        "bytes" => Type::Bytes,
        "bool" => Type::Bool,
        "int" => Type::Int,
        "time" => Type::Time,
        "microtime" => Type::MicroTime,
        "quantity" => Type::Quantity,
        "int-or-string" => Type::IntOrString,
        "json" => Type::Json,
        "strings" => Type::Strings,
        "self" => Type::Message(owner),
        message => Type::Message(message),
    };
    Field { number, name: name.trim_end_matches(['?', '!']), when_empty, count, of }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_message_that_the_table_names_is_in_it() {
        let of_fields = SCHEMA.messages.values().flatten().chain(UNKNOWN_KIND);
        let of_fields = of_fields
            .filter_map(|field| if let Type::Message(name) = field.of { Some(name) } else { None });
        for name in of_fields.chain(SCHEMA.kinds.values().copied()) {
            assert!(SCHEMA.messages.contains_key(name), "{name}");
        }
        assert!(SCHEMA.kinds.len() > 100);
    }
}
