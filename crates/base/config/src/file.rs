//! The configuration file: YAML, of which JSON is a part.
//!
//! The types of etcd's file differ from the command line: durations are integers of nanoseconds, lists are
//! lists, URL lists are comma separated texts, and a dot in [`Flag::file_key`](super::flags::Flag) is nesting.
//! Keys that no row names are ignored, as in etcd, with a warning, unless they look like a
//! [safeguard](super::safeguards). Keys of older releases count.

use std::path::Path;

use super::error::Error;
use super::flags::{FILE_KEYS_WITHOUT_MEANING, FLAGS, Flag, IGNORED, Known, OLD_NAMES};
use super::safeguards;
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
        None => Map::default(),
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
    check_unknown(&root, "", settings, errors);
    for document in yaml::later_documents(bytes) {
        check_ignored("", &document, settings, errors);
    }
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

fn check_unknown(map: &Map, section: &str, settings: &mut Settings, errors: &mut Vec<Error>) {
    let keys = || {
        let of_flags = FLAGS.iter().map(|flag| flag.file_key);
        of_flags.chain(FILE_KEYS_WITHOUT_MEANING.iter().copied()).chain(old_keys())
    };
    for (key, node) in map.iter() {
        let path = format!("{section}{}", key.to_ascii_lowercase());
        let inner = format!("{path}.");
        if !map.get(key).is_some_and(|used| std::ptr::eq(used, node)) {
            check_ignored(&path, node, settings, errors);
        }
        // A dot in a key is no nesting.
        let is_plain = !key.contains('.');
        if is_plain && keys().any(|known| known == path) {
            continue;
        }
        let is_section = is_plain && keys().any(|known| known.starts_with(&inner));
        match node {
            Node::Map(map) if is_section => check_unknown(map, &inner, settings, errors),
            Node::Scalar(_) if is_section => {}
            _ => {
                let path = format!("{section}{key}");
                check_ignored(&path, node, settings, errors);
                settings.warnings.push(Warning::FileKeyUnknown(path));
            }
        }
    }
}

/// Refuses a key that asks for a protection but is not read: it is unknown, in an unknown section
/// or a later document, or repeated further down.
fn check_ignored(path: &str, node: &Node, settings: &Settings, errors: &mut Vec<Error>) {
    let is_off = matches!(node, Node::Scalar(Scalar { text, meaning })
        if text.is_empty() || matches!(meaning, Meaning::Null | Meaning::Bool(false)));
    if let Node::Map(map) = node {
        for (key, node) in map.iter() {
            check_ignored(format!("{path}.{key}").trim_start_matches('.'), node, settings, errors);
        }
    } else if let Node::List(nodes) = node
        && nodes.iter().any(|it| matches!(it, Node::Map(_)))
    {
        for node in nodes {
            check_ignored(path, node, settings, errors);
        }
    } else if let named @ [.., likely] = &safeguards::named_by(path)[..] {
        let is_lost = |flag: &&'static Flag| {
            let mut ignored = Settings::default();
            set(&mut ignored, Known::Flag(flag), path, node).is_err()
                || safeguards::is_lost(flag, &ignored, settings)
        };
        if named.iter().all(is_lost) {
            errors.push(Error::MisplacedKey { found: path.to_owned(), key: likely.file_key });
        }
    } else if safeguards::is_suspect(path) && !is_off {
        errors.push(Error::UnknownSecurityKey(path.to_owned()));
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
