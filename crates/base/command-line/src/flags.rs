//! Flags: their declaration, and reading them from arguments.

use std::time::Duration;

use crate::suggest::{closest, did_you_mean};
use retcd_go_format::number::{parse_bool, parse_int, parse_uint};
use retcd_go_format::stray;
use retcd_go_format::{duration, quote::quote};

/// What a flag holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlagType {
    Bool,
    Int,
    /// A number of zero or more.
    Uint,
    Text,
    Duration,
    /// Separated by commas; giving the flag again adds to it.
    List,
}

/// The declaration of a flag.
#[derive(Debug)]
pub struct Flag {
    pub name: &'static str,
    pub short: Option<char>,
    pub kind: FlagType,
    pub default: &'static str,
    pub usage: &'static str,
    /// The possible values, if there are few, for completion. The command that takes the flag checks them.
    pub values: &'static [&'static str],
    /// Finds further values for completion, which are known only at run time.
    pub(crate) find_values: fn() -> Vec<String>,
    /// The command does not run without it.
    pub is_required: bool,
    secret: Option<Secret>,
}

/// The part of a flag's value that is never shown.
#[derive(Debug, Clone, Copy)]
enum Secret {
    Value,
    AfterColon,
}

/// Every command has it without declaring it.
pub static HELP: Flag = Flag::bool("help", "print this help").short('h');

impl Flag {
    const fn new(
        name: &'static str,
        kind: FlagType,
        default: &'static str,
        usage: &'static str,
    ) -> Self {
        Flag {
            name,
            short: None,
            kind,
            default,
            usage,
            values: &[],
            find_values: Vec::new,
            is_required: false,
            secret: None,
        }
    }

    pub const fn bool(name: &'static str, usage: &'static str) -> Self {
        Flag::new(name, FlagType::Bool, "false", usage)
    }

    pub const fn on(name: &'static str, usage: &'static str) -> Self {
        Flag::new(name, FlagType::Bool, "true", usage)
    }

    pub const fn int(name: &'static str, usage: &'static str) -> Self {
        Flag::new(name, FlagType::Int, "0", usage)
    }

    /// With another default than 0.
    pub const fn int_of(name: &'static str, default: &'static str, usage: &'static str) -> Self {
        Flag::new(name, FlagType::Int, default, usage)
    }

    pub const fn uint_of(name: &'static str, default: &'static str, usage: &'static str) -> Self {
        Flag::new(name, FlagType::Uint, default, usage)
    }

    pub const fn text(name: &'static str, default: &'static str, usage: &'static str) -> Self {
        Flag::new(name, FlagType::Text, default, usage)
    }

    pub const fn duration(name: &'static str, default: &'static str, usage: &'static str) -> Self {
        Flag::new(name, FlagType::Duration, default, usage)
    }

    pub const fn list(name: &'static str, default: &'static str, usage: &'static str) -> Self {
        Flag::new(name, FlagType::List, default, usage)
    }

    #[must_use]
    pub const fn short(self, short: char) -> Self {
        Flag { short: Some(short), ..self }
    }

    #[must_use]
    pub const fn required(self) -> Self {
        Flag { is_required: true, ..self }
    }

    #[must_use]
    pub const fn one_of(self, values: &'static [&'static str]) -> Self {
        Flag { values, ..self }
    }

    #[must_use]
    pub const fn completed_by(self, find_values: fn() -> Vec<String>) -> Self {
        Flag { find_values, ..self }
    }

    /// The value is a password, a token, or a command that may contain one.
    #[must_use]
    pub const fn secret(self) -> Self {
        Flag { secret: Some(Secret::Value), ..self }
    }

    /// The value is `name` or `name:password`.
    #[must_use]
    pub const fn secret_after_colon(self) -> Self {
        Flag { secret: Some(Secret::AfterColon), ..self }
    }

    pub fn has_secret(&self) -> bool {
        self.secret.is_some()
    }

    /// A value of this flag as output may show it.
    pub fn shown(&self, value: &str) -> String {
        match (self.secret, value.split_once(':')) {
            (Some(Secret::Value), _) if !value.is_empty() => stray::HIDDEN.to_owned(),
            (Some(Secret::AfterColon), Some((name, _))) => format!("{name}:{}", stray::HIDDEN),
            _ => stray::shown_value(value),
        }
    }

    /// Checks a value and brings it into the form that [`Flags`] keeps.
    fn check(&self, value: &str) -> Result<String, String> {
        match self.kind {
            FlagType::Bool => parse_bool(value).map(|value| value.to_string()),
            FlagType::Int => parse_int(value, 0).map(|value| value.to_string()),
            FlagType::Uint => parse_uint(value, 0).map(|value| value.to_string()),
            FlagType::Duration => return duration::parse(value).map(duration::format),
            FlagType::Text | FlagType::List => return Ok(value.to_owned()),
        }
        .map_err(|error| error.to_string())
    }
}

/// The flags of one command line, with their values.
#[derive(Debug, Clone)]
pub struct Flags {
    entries: Vec<Entry>,
}

#[derive(Debug, Clone)]
struct Entry {
    flag: &'static Flag,
    value: String,
    is_changed: bool,
    /// The value that the present one has replaced, if the flag was given twice.
    earlier: Option<String>,
}

impl Entry {
    fn new(flag: &'static Flag) -> Self {
        Entry { flag, value: flag.default.to_owned(), is_changed: false, earlier: None }
    }
}

/// A command line, taken apart.
#[derive(Debug)]
pub struct Parsed {
    pub flags: Flags,
    /// The arguments before `--`, then those after it.
    pub args: Vec<Vec<u8>>,
    /// How many of `args` came before `--`, if there was one.
    pub dash: Option<usize>,
}

/// Takes a command line apart.
///
/// # Errors
/// A flag that is not declared, lacks its value or has a bad one; in pflag's words.
pub fn parse<'a>(
    declared: impl IntoIterator<Item = &'static Flag>,
    args: impl IntoIterator<Item = &'a Vec<u8>>,
) -> Result<Parsed, String> {
    parse_with(declared, args, false)
}

/// As [`parse`]. With `takes_other_flags`, undeclared flags are arguments.
pub(crate) fn parse_with<'a>(
    declared: impl IntoIterator<Item = &'static Flag>,
    args: impl IntoIterator<Item = &'a Vec<u8>>,
    takes_other_flags: bool,
) -> Result<Parsed, String> {
    let mut flags = Flags::defaults(declared);
    let (mut plain, mut dash) = (Vec::new(), None);
    let args: Vec<_> = args.into_iter().collect();
    let mut rest = args.iter().copied();
    while let Some(arg) = rest.next() {
        let text = String::from_utf8_lossy(arg);
        let before = &args[..args.len() - rest.len() - 1];
        if takes_other_flags && text != "--" && !flags.declares(&text) {
            plain.push(arg.clone());
        } else if let Some(long) = text.strip_prefix("--") {
            if long.is_empty() {
                dash = Some(plain.len());
                plain.extend(rest.by_ref().cloned());
            } else {
                flags.read_long(long, before, &mut rest)?;
            }
        } else if text.len() > 1 && text.starts_with('-') {
            flags.read_short(&text[1..], before, &mut rest)?;
        } else {
            plain.push(arg.clone());
        }
    }
    Ok(Parsed { flags, args: plain, dash })
}

impl Flags {
    fn defaults(declared: impl IntoIterator<Item = &'static Flag>) -> Self {
        let entries = declared.into_iter().chain([&HELP]).map(Entry::new);
        Flags { entries: entries.collect() }
    }

    fn read_long<'a>(
        &mut self,
        text: &str,
        before: &[&Vec<u8>],
        rest: &mut impl Iterator<Item = &'a Vec<u8>>,
    ) -> Result<(), String> {
        let shown = || stray::shown(before, &format!("--{text}"));
        if text.starts_with(['-', '=']) {
            return Err(format!("bad flag syntax: {}", shown()));
        }
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (text, None),
        };
        let Some(flag) = self.find(|flag| flag.name == name) else {
            return Err(self.unknown(name, &shown()));
        };
        let value = match value {
            Some(value) => value,
            None if flag.kind == FlagType::Bool => "true".to_owned(),
            None => {
                lossy(rest.next()).ok_or_else(|| format!("flag needs an argument: --{name}"))?
            }
        };
        self.set(flag, &value)
    }

    /// Reads `w=json`, `wjson`, `w` with the value following, or several boolean flags at once.
    fn read_short<'a>(
        &mut self,
        cluster: &str,
        before: &[&Vec<u8>],
        rest: &mut impl Iterator<Item = &'a Vec<u8>>,
    ) -> Result<(), String> {
        let mut letters = cluster.chars();
        while let Some(letter) = letters.next() {
            let Some(flag) = self.find(|flag| flag.short == Some(letter)) else {
                let shown = stray::shown(before, &format!("-{cluster}"));
                let letter = if shown == stray::HIDDEN { '?' } else { letter };
                return Err(format!("unknown shorthand flag: '{letter}' in {shown}"));
            };
            let glued = letters.as_str();
            if let Some(value) = glued.strip_prefix('=') {
                return self.set(flag, value);
            }
            if flag.kind == FlagType::Bool {
                self.set(flag, "true")?;
                continue;
            }
            if !glued.is_empty() {
                return self.set(flag, glued);
            }
            let Some(value) = lossy(rest.next()) else {
                return Err(format!("flag needs an argument: '{letter}' in -{cluster}"));
            };
            return self.set(flag, &value);
        }
        Ok(())
    }

    /// Whether an argument names a declared flag. `-wjson` does, but Go's `-wal-dir` does not.
    fn declares(&self, arg: &str) -> bool {
        let name = arg.split_once('=').map_or(arg, |(name, _)| name);
        let is_named = |flag: &Flag| {
            let glued = flag.short.and_then(|short| name.strip_prefix('-')?.strip_prefix(short));
            name.strip_prefix("--") == Some(flag.name)
                || glued.is_some_and(|value| value.is_empty() || flag.values.contains(&value))
        };
        self.find(is_named).is_some()
    }

    /// The error for a flag that is not declared, with similar ones.
    fn unknown(&self, name: &str, shown: &str) -> String {
        let known = self.entries.iter().map(|entry| entry.flag.name);
        let close: Vec<String> = closest(name, known).map(|name| format!("--{name}")).collect();
        let shown = shown.split('=').next().unwrap_or_default();
        format!("unknown flag: {shown}{}", did_you_mean(&close))
    }

    fn find(&self, is_wanted: impl Fn(&Flag) -> bool) -> Option<&'static Flag> {
        self.entries.iter().map(|entry| entry.flag).find(|flag| is_wanted(flag))
    }

    /// Gives a flag a value, from the command line or from the environment.
    ///
    /// # Errors
    /// The value is not of the flag's kind; in pflag's words.
    pub fn set(&mut self, flag: &'static Flag, value: &str) -> Result<(), String> {
        let checked = flag.check(value).map_err(|error| {
            let value = flag.shown(value);
            // The reason repeats the value.
            let error = flag.check(&value).err().unwrap_or(error);
            let short = flag.short.map_or(String::new(), |short| format!("-{short}, "));
            format!(
                "invalid argument {} for \"{short}--{}\" flag: {error}",
                quote(value.as_bytes()),
                flag.name
            )
        })?;
        let entry = self.entry_mut(flag.name);
        if flag.kind == FlagType::List && entry.is_changed {
            entry.value = format!("{},{checked}", entry.value);
        } else {
            entry.earlier =
                Some(std::mem::replace(&mut entry.value, checked)).filter(|_| entry.is_changed);
        }
        entry.is_changed = true;
        Ok(())
    }

    /// Gives a flag its default, as if it had not been given.
    pub fn reset(&mut self, name: &str) {
        let entry = self.entry_mut(name);
        *entry = Entry::new(entry.flag);
    }

    /// Takes one of the last two values of a flag, which the other one keeps: the last one, unless `prefers` wants the one before.
    pub fn take(&mut self, name: &str, prefers: impl FnOnce(&str, &str) -> bool) -> Option<String> {
        let entry = Some(self.entry_mut(name)).filter(|entry| entry.is_changed)?;
        let earlier = entry.earlier.take();
        entry.is_changed = earlier.is_some();
        match earlier {
            Some(earlier) if prefers(&earlier, &entry.value) => Some(earlier),
            earlier => Some(std::mem::replace(
                &mut entry.value,
                earlier.unwrap_or_else(|| entry.flag.default.to_owned()),
            )),
        }
    }

    fn entry(&self, name: &str) -> &Entry {
        self.entries
            .iter()
            .find(|entry| entry.flag.name == name)
            .expect("commands ask for flags they declare")
    }

    fn entry_mut(&mut self, name: &str) -> &mut Entry {
        self.entries
            .iter_mut()
            .find(|entry| entry.flag.name == name)
            .expect("commands ask for flags they declare")
    }

    /// The error for required flags that were not given.
    pub(crate) fn missing(&self) -> Option<String> {
        let missing =
            self.entries.iter().filter(|entry| entry.flag.is_required && !entry.is_changed);
        let mut names: Vec<String> =
            missing.map(|entry| format!("{:?}", entry.flag.name)).collect();
        names.sort();
        (!names.is_empty()).then(|| format!("required flag(s) {} not set", names.join(", ")))
    }

    pub fn is_changed(&self, name: &str) -> bool {
        self.entry(name).is_changed
    }

    pub fn text(&self, name: &str) -> &str {
        &self.entry(name).value
    }

    pub fn bool(&self, name: &str) -> bool {
        self.text(name) == "true"
    }

    pub fn int(&self, name: &str) -> i64 {
        self.text(name).parse().expect("checked when it was set")
    }

    pub fn uint(&self, name: &str) -> u64 {
        self.text(name).parse().expect("checked when it was set")
    }

    pub fn duration(&self, name: &str) -> Duration {
        duration::parse(self.text(name)).expect("checked when it was set")
    }

    pub fn list(&self, name: &str) -> Vec<String> {
        let items = split_list(self.text(name));
        items.iter().map(|item| item.trim().to_owned()).filter(|item| !item.is_empty()).collect()
    }
}

/// Splits at commas, but not within double quotes, which are taken off: env files of containers leave them in values.
fn split_list(text: &str) -> Vec<String> {
    let mut items = vec![String::new()];
    let mut is_quoted = false;
    for c in text.chars() {
        match c {
            '"' => is_quoted = !is_quoted,
            ',' if !is_quoted => items.push(String::new()),
            c => items.last_mut().expect("there is always one").push(c),
        }
    }
    items
}

fn lossy(arg: Option<&Vec<u8>>) -> Option<String> {
    arg.map(|arg| String::from_utf8_lossy(arg).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    static FLAGS: [Flag; 5] = [
        Flag::bool("prefix", ""),
        Flag::int("rev", ""),
        Flag::text("write-out", "simple", "").short('w'),
        Flag::duration("dial-timeout", "2s", ""),
        Flag::list("endpoints", "127.0.0.1:2379", ""),
    ];

    fn parse_line(line: &str) -> Result<Parsed, String> {
        let args: Vec<Vec<u8>> =
            line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect();
        parse(&FLAGS, &args)
    }

    #[test]
    fn flags_and_arguments_mix() {
        let parsed =
            parse_line("foo --prefix --rev 3 bar -w=json --endpoints a --endpoints=b,c -- --rev")
                .unwrap();
        assert_eq!(parsed.args, [b"foo".to_vec(), b"bar".to_vec(), b"--rev".to_vec()]);
        assert_eq!(parsed.dash, Some(2));
        let flags = parsed.flags;
        assert!(flags.bool("prefix"));
        assert_eq!((flags.int("rev"), flags.text("write-out")), (3, "json"));
        assert_eq!(flags.list("endpoints"), ["a", "b", "c"]);
        assert_eq!(flags.duration("dial-timeout"), Duration::from_secs(2));
        assert!(!flags.is_changed("dial-timeout"));
    }

    #[test]
    fn quotes_around_items_of_a_list_are_taken_off() {
        let parsed = parse_line("--endpoints=\"http://a:1\",\"b,c\",d").unwrap();
        assert_eq!(parsed.flags.list("endpoints"), ["http://a:1", "b,c", "d"]);
    }

    #[test]
    fn short_flags_take_glued_values() {
        assert_eq!(parse_line("-wjson").unwrap().flags.text("write-out"), "json");
        assert_eq!(parse_line("-w fields").unwrap().flags.text("write-out"), "fields");
        assert!(parse_line("-h").unwrap().flags.bool("help"));
        assert_eq!(parse_line("-").unwrap().args, [b"-".to_vec()]);
    }

    #[test]
    fn boolean_flags_take_values_only_with_equals() {
        let parsed = parse_line("--prefix false").unwrap();
        assert!(parsed.flags.bool("prefix"));
        assert_eq!(parsed.args, [b"false".to_vec()]);
        assert!(!parse_line("--prefix=F").unwrap().flags.bool("prefix"));
    }

    #[test]
    fn secrets_are_not_shown() {
        let flag = || Flag::text("flag", "", "");
        assert_eq!(flag().shown("a:b"), "a:b");
        assert_eq!(flag().shown("--password=b"), "--password=(hidden)");
        assert_eq!(["a:b", ""].map(|it| flag().secret().shown(it)), ["(hidden)", ""]);
        let login = flag().secret_after_colon();
        assert_eq!(["a:b:c", "a"].map(|it| login.shown(it)), ["a:(hidden)", "a"]);
    }

    #[test]
    fn errors_have_pflags_words() {
        let error = |line| parse_line(line).unwrap_err();
        assert_eq!(error("--foo"), "unknown flag: --foo");
        assert_eq!(error("--prefx"), "unknown flag: --prefx\n\nDid you mean this?\n\t--prefix\n");
        assert_eq!(error("-z"), "unknown shorthand flag: 'z' in -z");
        assert_eq!(error("--rev"), "flag needs an argument: --rev");
        assert_eq!(error("-w"), "flag needs an argument: 'w' in -w");
        assert_eq!(error("---x"), "bad flag syntax: ---x");
        assert_eq!(
            error("--rev x"),
            r#"invalid argument "x" for "--rev" flag: strconv.ParseInt: parsing "x": invalid syntax"#
        );
        assert_eq!(
            error("--dial-timeout 5"),
            r#"invalid argument "5" for "--dial-timeout" flag: time: missing unit in duration "5""#
        );
    }
}
