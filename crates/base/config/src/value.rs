//! The types of flags, whose texts are read by the rules of Go's `flag` and `strconv`.

use std::time::Duration;

use retcd_go_format::duration;
use retcd_go_format::number::{self, Reason};
use retcd_net::UrlList;

use super::feature_gates::FeatureGates;

/// The type of a flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueType {
    Bool,
    Int,
    Uint,
    Uint32,
    Duration,
    Text,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// One of these words; a refusal repeats the wrong one.
    OneOfQuoted(&'static [&'static str]),
    /// Comma separated words.
    List,
    Urls,
    /// `Name=bool` pairs; given twice they add up, where every other flag is replaced.
    Gates,
}

/// A value of a [`ValueType`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    Bool(bool),
    Int(i64),
    Uint(u64),
    Duration(Duration),
    /// Also of kinds `OneOf`, `OneOfQuoted` and `Gates`.
    Text(String),
    List(Vec<String>),
    Urls(UrlList),
}

impl Value {
    pub(super) fn is_zero(&self) -> bool {
        match self {
            Self::Int(number) => *number == 0,
            Self::Uint(number) => *number == 0,
            Self::Duration(duration) => duration.is_zero(),
            Self::Bool(_) | Self::Text(_) | Self::List(_) | Self::Urls(_) => false,
        }
    }
}

impl ValueType {
    /// # Errors
    /// The reason in Go's words, such as `parse error`.
    pub fn parse(self, text: &str) -> Result<Value, String> {
        Ok(match self {
            Self::Bool => Value::Bool(in_flag_words(number::parse_bool(text))?),
            Self::Int => Value::Int(in_flag_words(number::parse_int(text, 0))?),
            Self::Uint => Value::Uint(in_flag_words(number::parse_uint(text, 0))?),
            Self::Uint32 => {
                let number = in_flag_words(number::parse_uint(text, 0))?;
                Value::Uint(u32::try_from(number).map_err(|_| out_of_range())?.into())
            }
            Self::Duration => Value::Duration(parse_duration(text)?),
            Self::OneOf(words) if !words.contains(&text) => return Err("invalid value".to_owned()),
            Self::OneOfQuoted(words) if !words.contains(&text) => {
                return Err(format!("invalid value {text:?}"));
            }
            Self::Text | Self::OneOf(_) | Self::OneOfQuoted(_) => Value::Text(text.to_owned()),
            Self::Gates => {
                FeatureGates::read(text).map_err(|error| error.to_string())?;
                Value::Text(text.to_owned())
            }
            Self::List if text.is_empty() => Value::List(Vec::new()),
            Self::List => Value::List(text.split(',').map(str::to_owned).collect()),
            Self::Urls => Value::Urls(UrlList::parse(text).map_err(|error| error.to_string())?),
        })
    }

    /// The word for it in documents.
    pub fn name(self) -> &'static str {
        match self {
            Self::Bool => "bool",
            Self::Int => "integer",
            Self::Uint | Self::Uint32 => "unsigned integer",
            Self::Duration => "duration",
            Self::Text => "text",
            Self::OneOf(_) | Self::OneOfQuoted(_) => "choice",
            Self::List => "list",
            Self::Urls => "URL list",
            Self::Gates => "Name=bool list",
        }
    }
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    let reason = if is_negative_duration(text) { "must not be negative" } else { "parse error" };
    duration::parse(text).map_err(|_| reason.to_owned())
}

/// Go has such durations. In etcd they turn a function off or make it spin.
pub(super) fn is_negative_duration(text: &str) -> bool {
    text.strip_prefix('-').is_some_and(|positive| duration::parse(positive).is_ok())
}

/// Puts an error of `strconv` into the words of Go's package `flag`.
fn in_flag_words<T>(parsed: Result<T, number::Error>) -> Result<T, String> {
    parsed.map_err(|error| match error.reason {
        Reason::InvalidSyntax => "parse error".to_owned(),
        Reason::OutOfRange => out_of_range(),
    })
}

fn out_of_range() -> String {
    "value out of range".to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_as_go_reads_them() {
        for (text, number) in
            [("0", 0), ("10", 10), ("0x10", 16), ("010", 8), ("0b11", 3), ("1_000", 1000)]
        {
            assert_eq!(ValueType::Uint.parse(text), Ok(Value::Uint(number)), "{text}");
        }
        assert_eq!(ValueType::Int.parse("-9223372036854775808"), Ok(Value::Int(i64::MIN)));
        for text in ["", "x", "-1", "1.5", "0x", " 1"] {
            assert_eq!(ValueType::Uint.parse(text), Err("parse error".to_owned()), "{text}");
        }
        assert_eq!(ValueType::Uint32.parse("4294967295"), Ok(Value::Uint(u32::MAX.into())));
        for (kind, text) in [
            (ValueType::Uint32, "4294967296"),
            (ValueType::Int, "9223372036854775808"),
            (ValueType::Uint, "99999999999999999999"),
        ] {
            assert_eq!(kind.parse(text), Err("value out of range".to_owned()), "{text}");
        }
    }

    #[test]
    fn the_other_kinds() {
        assert_eq!(ValueType::Bool.parse("T"), Ok(Value::Bool(true)));
        assert!(ValueType::Bool.parse("yes").is_err());
        assert_eq!(ValueType::List.parse(""), Ok(Value::List(vec![])));
        assert_eq!(ValueType::List.parse("a,b"), Ok(Value::List(vec!["a".into(), "b".into()])));
        assert_eq!(ValueType::OneOf(&["new"]).parse("old"), Err("invalid value".to_owned()));
        assert!(ValueType::Urls.parse("x").unwrap_err().starts_with("URL scheme"));
        assert_eq!(ValueType::Duration.parse("10"), Err("parse error".to_owned()));
        assert_eq!(ValueType::Duration.parse("-1s"), Err("must not be negative".to_owned()));
    }
}
