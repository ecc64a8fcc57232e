//! The configuration file: YAML, of which JSON is a part.
//!
//! The types of etcd's file differ from the command line: durations are integers of nanoseconds, lists are
//! lists, URL lists are comma separated texts, and a dot in [`Flag::file_key`](super::flags::Flag) is nesting.
//! Keys that no row names are ignored, as in etcd, but not without a warning; keys of older releases count.

use std::path::Path;

use super::error::Error;
use super::flags::{FILE_KEYS_WITHOUT_MEANING, FLAGS, IGNORED, Known, OLD_NAMES};
use super::settings::Settings;
use super::value::ValueType;
use super::warnings::Warning;
use super::yaml::{self, Map, Meaning, Node, Scalar};

/// Adds the settings of the file. Invalid values go to `errors`.
pub(super) fn read(
    path: &Path,
    bytes: &[u8],
    settings: &mut Settings,
    errors: &mut Vec<Error>,
) -> Result<(), Error> {
    let syntax = |reason| Error::FileSyntax { path: path.to_owned(), reason };
    let root = match yaml::read(bytes).map_err(syntax)? {
        Some(Node::Map(root)) => root,
        None => return Ok(()),
        Some(_) => return Err(syntax("the file is not a mapping".to_owned())),
    };
    for flag in FLAGS.iter().filter(|flag| !flag.file_key.is_empty()) {
        if let Some(node) = find(&root, flag.file_key)? {
            errors.extend(set(settings, Known::Flag(flag), flag.file_key, node).err());
        }
    }
    for old in old_keys() {
        if let Some(node) = root.get(old) {
            let known = Known::find(old).expect("the name comes from the table");
            errors.extend(set(settings, known, old, node).err());
        }
    }
    warn_about_unknown(&root, "", settings);
    Ok(())
}

fn old_keys() -> impl Iterator<Item = &'static str> {
    OLD_NAMES.iter().map(|(old, _)| *old).filter(|old| !IGNORED.contains(old))
}

/// Follows the dots. A section that is no mapping is an error, a missing or null one sets nothing.
fn find<'a>(root: &'a Map, key: &str) -> Result<Option<&'a Node>, Error> {
    let mut section = root;
    let mut rest = key;
    while let Some((outer, inner)) = rest.split_once('.') {
        section = match section.get(outer) {
            None | Some(Node::Scalar(Scalar { meaning: Meaning::Null, .. })) => return Ok(None),
            Some(Node::Map(section)) => section,
            Some(_) => return Err(Error::FileSection(outer.to_owned())),
        };
        rest = inner;
    }
    Ok(section.get(rest))
}

fn warn_about_unknown(map: &Map, section: &str, settings: &mut Settings) {
    let keys = || {
        let of_flags = FLAGS.iter().map(|flag| flag.file_key);
        of_flags.chain(FILE_KEYS_WITHOUT_MEANING.iter().copied()).chain(old_keys())
    };
    for (key, node) in map.iter() {
        let path = format!("{section}{}", key.to_ascii_lowercase());
        if keys().any(|known| known == path) {
            continue;
        }
        let inner = format!("{path}.");
        match node {
            Node::Map(map) if keys().any(|known| known.starts_with(&inner)) => {
                warn_about_unknown(map, &inner, settings);
            }
            Node::Scalar(_) if keys().any(|known| known.starts_with(&inner)) => {}
            _ => settings.warnings.push(Warning::FileKeyUnknown(format!("{section}{key}"))),
        }
    }
}

fn set(settings: &mut Settings, known: Known, key: &str, node: &Node) -> Result<(), Error> {
    let result = match value(known.kind(), node) {
        Ok(Given::Nothing) => return Ok(()),
        Ok(Given::Text(text)) => settings.set_stored(known, &text),
        Ok(Given::List(words)) => {
            settings.set_list(known, words);
            return Ok(());
        }
        Err(expected) => settings.pass_over(known, &shown(node), expected.to_owned()),
    };
    result.map_err(|reason| Error::FileValue { key: key.to_owned(), value: shown(node), reason })
}

/// What a node gives to a setting.
enum Given {
    /// Null.
    Nothing,
    /// As on the command line.
    Text(String),
    List(Vec<String>),
}

/// Errors name what was expected.
fn value(kind: ValueType, node: &Node) -> Result<Given, &'static str> {
    let scalar = match node {
        Node::Scalar(Scalar { meaning: Meaning::Null, .. }) => return Ok(Given::Nothing),
        Node::Scalar(scalar) => scalar,
        Node::List(nodes) if kind == ValueType::List => {
            let words = nodes.iter().map(|node| match node {
                Node::Scalar(scalar) => Some(scalar.text.clone()),
                Node::List(_) | Node::Map(_) => None,
            });
            return words
                .collect::<Option<_>>()
                .map(Given::List)
                .ok_or("expected a list of strings");
        }
        Node::List(_) | Node::Map(_) => return Err("expected a single value"),
    };
    let text = match kind {
        ValueType::Bool => match scalar.meaning {
            Meaning::Bool(on) => on.to_string(),
            _ => return Err("expected true or false"),
        },
        ValueType::Int | ValueType::Uint | ValueType::Uint32 => {
            integer(scalar.meaning, "expected an integer")?
        }
        ValueType::Duration => {
            let expected = "expected a duration as an integer of nanoseconds";
            format!("{}ns", integer(scalar.meaning, expected)?)
        }
        ValueType::OneOf(_) if scalar.text.is_empty() => return Ok(Given::Nothing),
        // Only the command line is checked for these words. None of them has an effect.
        ValueType::OneOfQuoted(words) if !words.contains(&scalar.text.as_str()) => {
            words[0].to_owned()
        }
        ValueType::Text
        | ValueType::OneOf(_)
        | ValueType::OneOfQuoted(_)
        | ValueType::List
        | ValueType::Urls
        | ValueType::Gates => scalar.text.clone(),
    };
    Ok(Given::Text(text))
}

/// Templates write large integers as `8.589934592e+09`.
fn integer(meaning: Meaning, expected: &'static str) -> Result<String, &'static str> {
    match meaning {
        Meaning::Integer(number) => Ok(number.to_string()),
        Meaning::Float(number) if number.fract() == 0.0 => Ok(number.to_string()),
        _ => Err(expected),
    }
}

/// A value in a message.
fn shown(node: &Node) -> String {
    match node {
        Node::Scalar(Scalar { text, meaning: Meaning::Text }) => format!("{text:?}"),
        Node::Scalar(scalar) => scalar.text.clone(),
        Node::List(_) => "[...]".to_owned(),
        Node::Map(_) => "{...}".to_owned(),
    }
}
