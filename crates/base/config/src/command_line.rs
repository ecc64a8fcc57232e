//! Flags on the command line, by the rules of Go's `flag` package.
//!
//! One or two dashes; the value follows `=` or is the next argument; a boolean without `=` is true and never takes
//! the next argument. An argument that is not a flag, or that follows `--`, is an error.

use retcd_go_format::stray;

use super::error::Error;
use super::flags::Known;
use super::value::ValueType;

/// The flags that were given.
#[derive(Debug, Default)]
pub(super) struct CommandLine {
    pub(super) given: Vec<(Known, String)>,
    pub(super) wants_help: bool,
}

/// Reads the arguments behind the program's name. Stops at a request for help. Invalid arguments go to `errors`.
pub(super) fn read(
    arguments: impl IntoIterator<Item = String>,
    errors: &mut Vec<Error>,
) -> CommandLine {
    let all: Vec<String> = arguments.into_iter().collect();
    let shown = |at: usize| stray::shown(&all[..at], &all[at]);
    let mut arguments = all.iter().cloned().peekable();
    let mut read = CommandLine::default();
    while let Some(argument) = arguments.next() {
        let at = all.len() - arguments.len() - 1;
        if argument == "--" {
            errors.extend(arguments.next().map(|_| Error::UnexpectedArgument(shown(at + 1))));
            break;
        }
        let Some(flag) = argument.strip_prefix('-').filter(|flag| !flag.is_empty()) else {
            errors.push(Error::UnexpectedArgument(shown(at)));
            continue;
        };
        let flag = flag.strip_prefix('-').unwrap_or(flag);
        if flag.starts_with(['-', '=']) {
            errors.push(Error::FlagSyntax(shown(at)));
            continue;
        }
        let (name, value) = match flag.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (flag, None),
        };
        let Some(known) = Known::find(name) else {
            if name == "h" || name == "help" {
                read.wants_help = true;
                break;
            }
            let shown = shown(at);
            let name = shown.trim_start_matches('-').split('=').next().unwrap_or_default();
            errors.push(Error::UnknownFlag(name.to_owned()));
            // Skip the flag's value, if it seems to have one.
            arguments.next_if(|next| value.is_none() && !next.starts_with('-'));
            continue;
        };
        let implied = || (known.kind() == ValueType::Bool).then(|| "true".to_owned());
        match value.or_else(implied).or_else(|| arguments.next()) {
            Some(value) => read.given.push((known, value)),
            None => errors.push(Error::MissingArgument(known.name())),
        }
    }
    read
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(line: &str) -> Result<Vec<(&'static str, String)>, String> {
        let mut errors = Vec::new();
        let read = read(line.split_whitespace().map(str::to_owned), &mut errors);
        let given = read.given.into_iter().map(|(known, value)| (known.name(), value)).collect();
        errors.first().map_or(Ok(given), |error| Err(error.to_string()))
    }

    #[test]
    fn one_or_two_dashes_with_or_without_equals() {
        for line in ["--name a", "-name a", "--name=a", "-name=a"] {
            assert_eq!(given(line), Ok(vec![("name", "a".to_owned())]), "{line}");
        }
        assert_eq!(given("--name=a=b"), Ok(vec![("name", "a=b".to_owned())]));
        assert_eq!(given("--name -x"), Ok(vec![("name", "-x".to_owned())]));
        assert_eq!(given("--name="), Ok(vec![("name", String::new())]));
    }

    #[test]
    fn booleans_take_no_argument() {
        assert_eq!(given("--pre-vote"), Ok(vec![("pre-vote", "true".to_owned())]));
        assert_eq!(given("--pre-vote=false"), Ok(vec![("pre-vote", "false".to_owned())]));
        assert_eq!(given("--pre-vote false"), Err("\"false\" is not a valid flag".to_owned()));
        assert_eq!(given("-v --force"), Ok(vec![("v", "true".into()), ("force", "true".into())]));
    }

    #[test]
    fn errors_have_gos_words() {
        for (line, message) in [
            ("--nope", "flag provided but not defined: -nope"),
            ("-nope=1", "flag provided but not defined: -nope"),
            ("---name a", "bad flag syntax: ---name"),
            ("--=a", "bad flag syntax: --=a"),
            ("--name", "flag needs an argument: -name"),
            ("--join-token= x", "\"(hidden)\" is not a valid flag"),
            ("---join-token=x", "bad flag syntax: ---join-token=(hidden)"),
            ("-psecret", "flag provided but not defined: -p(hidden)"),
            ("serve", "\"serve\" is not a valid flag"),
            ("- --name a", "\"-\" is not a valid flag"),
            ("-- x", "\"x\" is not a valid flag"),
        ] {
            assert_eq!(given(line), Err(message.to_owned()), "{line}");
        }
        assert_eq!(given("--name a --"), Ok(vec![("name", "a".to_owned())]));
    }

    #[test]
    fn help_ends_reading() {
        for line in ["-h", "--help", "-help --nope"] {
            assert!(read(line.split(' ').map(str::to_owned), &mut Vec::new()).wants_help, "{line}");
        }
    }
}
