//! The values that were given, under the names of the table, whatever their source.

use std::collections::BTreeMap;
use std::time::Duration;

use retcd_net::UrlList;

use super::error::Error;
use super::flags::{DEPRECATED, Flag, Known, Meaning};
use super::value::{Value, ValueType, is_negative_duration};
use super::warnings::Warning;

/// Given values, and warnings about them. Reading one that was not given yields the default of the table, and reading a 0
/// what the table has it stand for.
#[derive(Debug, Clone, Default)]
pub(super) struct Settings {
    given: BTreeMap<&'static str, Value>,
    pub(super) warnings: Vec<Warning>,
}

/// Why a value was refused.
pub(super) enum Refusal {
    /// It cannot be read; in Go's words.
    Invalid(String),
    /// It needs a function that no longer exists.
    Removed(Error),
}

impl Settings {
    /// Takes a value for a name of the table, of an older release, or one that is ignored.
    pub(super) fn set(&mut self, known: Known, text: &str) -> Result<(), Refusal> {
        let is_negative = known.kind() == ValueType::Duration && is_negative_duration(text);
        if is_negative {
            self.warnings.push(Warning::NegativeDuration(known.name()));
        }
        let text = if is_negative { "0s" } else { text };
        match known {
            Known::Flag(flag) => self.set_flag(flag, text),
            Known::Old(old, meaning) => self.set_old(known, old, meaning, text),
            Known::Ignored(name) => {
                self.warnings.push(Warning::Ignored(name));
                Ok(())
            }
        }
    }

    /// Takes a value of a file or a variable, where etcd ignores names that it no longer knows: those of older releases
    /// count if they can be followed, and are passed over with a warning otherwise. Errors tell what is wrong.
    pub(super) fn set_stored(&mut self, known: Known, text: &str) -> Result<(), String> {
        self.set(known, text).or_else(|refusal| {
            let reason = match refusal {
                Refusal::Invalid(reason) => reason,
                Refusal::Removed(error) => error.to_string(),
            };
            self.pass_over(known, text, reason)
        })
    }

    /// Warns about the value of an old name. For others the reason is an error.
    pub(super) fn pass_over(
        &mut self,
        known: Known,
        value: &str,
        reason: String,
    ) -> Result<(), String> {
        let Known::Old(old, _) = known else { return Err(reason) };
        self.warnings.push(Warning::OldValue { old, value: value.to_owned(), reason });
        Ok(())
    }

    /// Takes the words of a list as they are, commas included.
    pub(super) fn set_list(&mut self, known: Known, words: Vec<String>) {
        let flag = match known {
            Known::Flag(flag) => flag,
            Known::Old(_, Meaning::Renamed(name)) => Flag::named(name),
            Known::Old(..) | Known::Ignored(_) => return,
        };
        self.given.insert(flag.name, Value::List(words));
    }

    fn set_flag(&mut self, flag: &'static Flag, text: &str) -> Result<(), Refusal> {
        let joined = match self.given.get(flag.name) {
            Some(Value::Text(before)) if flag.kind == ValueType::Gates => {
                format!("{before},{text}")
            }
            _ => text.to_owned(),
        };
        let value = flag.kind.parse(&joined).map_err(Refusal::Invalid)?;
        if self.given.insert(flag.name, value).is_none()
            && let Some((_, warning)) = DEPRECATED.iter().find(|(name, _)| *name == flag.name)
        {
            self.warnings.push(Warning::Deprecated(warning));
        }
        Ok(())
    }

    fn set_old(
        &mut self,
        known: Known,
        old: &'static str,
        meaning: Meaning,
        text: &str,
    ) -> Result<(), Refusal> {
        let value = known.kind().parse(text).map_err(Refusal::Invalid)?;
        let is_true = value == Value::Bool(true);
        let (flag, text) = match meaning {
            Meaning::Renamed(name) => (Flag::named(name), text.to_owned()),
            Meaning::Gate(gate) => (Flag::named("feature-gates"), format!("{gate}={is_true}")),
            Meaning::DebugLevel if is_true => (Flag::named("log-level"), "debug".to_owned()),
            Meaning::DebugLevel | Meaning::Nothing => {
                self.warnings.push(Warning::Ignored(old));
                return Ok(());
            }
            Meaning::Only(accepted, reason) => {
                let accepted = known.kind().parse(accepted).expect("a test reads it");
                if value != accepted {
                    let value = text.to_owned();
                    return Err(Refusal::Removed(Error::Removed { flag: old, value, reason }));
                }
                self.warnings.push(Warning::Ignored(old));
                return Ok(());
            }
        };
        self.set_flag(flag, &text)?;
        let new = match meaning {
            Meaning::Renamed(_) => format!("--{}", flag.name),
            _ => format!("--{}={text}", flag.name),
        };
        self.warnings.push(Warning::OldName { old, new });
        Ok(())
    }

    /// The names of the given settings.
    pub(super) fn names(&self) -> Vec<&'static str> {
        self.given.keys().copied().collect()
    }

    /// A copy in which only these settings are given.
    pub(super) fn only(&self, names: &[&str]) -> Self {
        let mut copy = self.clone();
        copy.given.retain(|name, _| names.contains(name));
        copy
    }

    pub(super) fn is_given(&self, name: &str) -> bool {
        self.given.contains_key(Flag::named(name).name)
    }

    /// Whether a given value differs from the default. An empty text or list counts as the default.
    pub(super) fn changes_default(&self, flag: &Flag) -> bool {
        self.unless_empty(flag).is_some_and(|value| *value != flag.default_value())
    }

    /// Whether a given value differs from the one that `other` has or defaults to.
    pub(super) fn contradicts(&self, other: &Settings, flag: &Flag) -> bool {
        self.unless_empty(flag).is_some_and(|value| *value != other.value(flag.name))
    }

    fn unless_empty(&self, flag: &Flag) -> Option<&Value> {
        self.given.get(flag.name).filter(|value| match value {
            Value::Text(text) => !text.is_empty(),
            Value::List(list) => !list.is_empty(),
            Value::Urls(urls) => !urls.is_empty(),
            Value::Bool(_) | Value::Int(_) | Value::Uint(_) | Value::Duration(_) => true,
        })
    }

    fn value(&self, name: &str) -> Value {
        let flag = Flag::named(name);
        let value = self.given.get(flag.name).cloned().unwrap_or_else(|| flag.default_value());
        flag.zero_value().filter(|_| value.is_zero()).unwrap_or(value)
    }

    pub(super) fn bool(&self, name: &str) -> bool {
        let Value::Bool(value) = self.value(name) else { panic!("--{name} is no bool") };
        value
    }

    pub(super) fn int(&self, name: &str) -> i64 {
        let Value::Int(value) = self.value(name) else { panic!("--{name} is no integer") };
        value
    }

    pub(super) fn uint(&self, name: &str) -> u64 {
        let Value::Uint(value) = self.value(name) else { panic!("--{name} is not unsigned") };
        value
    }

    pub(super) fn duration(&self, name: &str) -> Duration {
        let Value::Duration(value) = self.value(name) else { panic!("--{name} is no duration") };
        value
    }

    pub(super) fn text(&self, name: &str) -> String {
        let Value::Text(value) = self.value(name) else { panic!("--{name} is no text") };
        value
    }

    pub(super) fn list(&self, name: &str) -> Vec<String> {
        let Value::List(value) = self.value(name) else { panic!("--{name} is no list") };
        value
    }

    pub(super) fn urls(&self, name: &str) -> UrlList {
        let Value::Urls(value) = self.value(name) else { panic!("--{name} is no URL list") };
        value
    }
}
