//! `etcd gateway`: its command line, read by the rules of cobra, and its help texts.

use std::process::ExitCode;
use std::time::Duration;

use retcd_config::{Value, ValueType};
use retcd_go_format::stray::shown_value;
use retcd_go_format::{duration, number};
use retcd_proxy::tcp_proxy::{self, Domain, Error, Settings};

const USAGE: &str = "Usage:
  etcd gateway [command]

Available Commands:
  start       start the gateway

Flags:
  -h, --help   help for gateway

Use \"etcd gateway [command] --help\" for more information about a command.
";

pub(crate) const START_USAGE: &str = "Usage:
  etcd gateway start [flags]

Flags:
      --discovery-srv string        DNS domain used to bootstrap initial cluster; its SRV records _etcd-client-ssl._tcp and _etcd-client._tcp replace --endpoints
      --discovery-srv-name string   service name to query when using DNS discovery, appended as -NAME
      --endpoints strings           comma separated etcd cluster endpoints, as host:port or URLs (default [127.0.0.1:2379])
  -h, --help                        help for start
      --insecure-discovery          accept insecure SRV records, without checking for TLS or a valid certificate
      --listen-addr string          listen address (default \"127.0.0.1:23790\")
      --retry-delay duration        duration of delay before retrying failed endpoints (default 1m0s)
      --trusted-ca-file string      path to the client server TLS CA file for verifying the discovered endpoints when discovery-srv is provided. Without it, the system's trust store is used.
";

/// What the command line requests.
#[derive(Debug, PartialEq, Eq)]
enum Command {
    Help,
    StartHelp,
    Start(Settings),
}

/// An error in the command line, and the usage that is printed below it.
#[derive(Debug, PartialEq, Eq)]
struct UsageError {
    message: String,
    usage: &'static str,
}

/// Runs with the arguments behind `gateway`.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    let settings = match read(arguments) {
        Ok(Command::Help) => return crate::print(&format!("gateway related command\n\n{USAGE}")),
        Ok(Command::StartHelp) => {
            return crate::print(&format!("start the gateway\n\n{START_USAGE}"));
        }
        Ok(Command::Start(settings)) => settings,
        Err(UsageError { message, usage }) => {
            crate::print_error(&format!("Error: {message}\n{usage}\n{message}\n"));
            return ExitCode::FAILURE;
        }
    };
    crate::log_with_defaults();
    crate::log_arguments();
    let Err(error) = tcp_proxy::run(&settings);
    let text = format!("{error}\n");
    match error {
        Error::Discovery(_) | Error::Tls(_) | Error::Bind(..) | Error::Runtime(_) => {
            crate::print_error(&text);
        }
        _ => drop(crate::print(&text)),
    }
    ExitCode::FAILURE
}

fn read(arguments: &[String]) -> Result<Command, UsageError> {
    let Some(place) = subcommand(arguments).filter(|place| arguments[*place] == "start") else {
        return read_without_subcommand(arguments);
    };
    let arguments = arguments[..place].iter().chain(&arguments[place + 1..]);
    read_start(arguments).map_err(|message| UsageError { message, usage: START_USAGE })
}

/// The first argument that is neither a flag nor, behind one that may take a value, its value.
fn subcommand(arguments: &[String]) -> Option<usize> {
    let mut is_value = false;
    arguments.iter().position(|argument| {
        if std::mem::take(&mut is_value) {
            return false;
        }
        let is_flag = argument.starts_with('-');
        let takes_none = argument.contains('=') || argument == "-h" || argument == "--help";
        is_value = is_flag && !takes_none && (argument.starts_with("--") || argument.len() == 2);
        !is_flag
    })
}

fn read_without_subcommand(arguments: &[String]) -> Result<Command, UsageError> {
    for argument in arguments {
        let message = match Argument::of(argument) {
            Argument::End | Argument::Flag("help", _) => break,
            Argument::Other if ["help", "start"].contains(&&**argument) => continue,
            Argument::Other => format!("unknown command {argument:?} for \"etcd gateway\""),
            Argument::Flag(name, _) => format!("unknown flag: --{name}"),
            Argument::Invalid(message) => message,
        };
        return Err(UsageError { message, usage: USAGE });
    }
    Ok(Command::Help)
}

fn read_start<'a>(mut arguments: impl Iterator<Item = &'a String>) -> Result<Command, String> {
    let mut settings = Settings {
        listen_addr: "127.0.0.1:23790".to_owned(),
        endpoints: vec!["127.0.0.1:2379".to_owned()],
        domain: Domain::default(),
        retry_delay: Duration::from_secs(60),
    };
    let mut has_endpoints = false;
    while let Some(argument) = arguments.next() {
        let (name, value) = match Argument::of(argument) {
            Argument::End => break,
            Argument::Other => continue,
            Argument::Flag("help", _) => return Ok(Command::StartHelp),
            Argument::Flag(name, value) => (name, value),
            Argument::Invalid(message) => return Err(message),
        };
        let mut text = || {
            let value = value.or_else(|| arguments.next().map(String::as_str));
            value.map(str::to_owned).ok_or_else(|| format!("flag needs an argument: --{name}"))
        };
        let wrong = |value: &str, why: String| {
            format!("invalid argument {value:?} for \"--{name}\" flag: {why}")
        };
        match name {
            "listen-addr" => settings.listen_addr = text()?,
            "discovery-srv" => settings.domain.name = text()?,
            "discovery-srv-name" => settings.domain.service_name = text()?,
            "trusted-ca-file" => settings.domain.trusted_ca_file = text()?.into(),
            "endpoints" => {
                let Ok(Value::List(list)) = ValueType::List.parse(&text()?) else { continue };
                if !std::mem::replace(&mut has_endpoints, true) {
                    settings.endpoints.clear();
                }
                settings.endpoints.extend(list);
            }
            "insecure-discovery" => {
                let value = value.unwrap_or("true");
                settings.domain.accepts_insecure =
                    number::parse_bool(value).map_err(|error| wrong(value, error.to_string()))?;
            }
            "retry-delay" => {
                let value = text()?;
                settings.retry_delay =
                    duration::parse(&value).map_err(|error| wrong(&value, error))?;
            }
            _ => return Err(format!("unknown flag: --{name}")),
        }
    }
    Ok(Command::Start(settings))
}

/// One argument of the command line.
enum Argument<'a> {
    /// Name, and value behind an equals sign.
    Flag(&'a str, Option<&'a str>),
    /// No flags any more.
    End,
    Other,
    Invalid(String),
}

impl<'a> Argument<'a> {
    fn of(argument: &'a str) -> Self {
        if argument == "--" {
            return Self::End;
        }
        if let Some(flag) = argument.strip_prefix("--") {
            if flag.starts_with(['-', '=']) {
                return Self::Invalid(format!("bad flag syntax: {}", shown_value(argument)));
            }
            return match flag.split_once('=') {
                Some((name, value)) => Self::Flag(name, Some(value)),
                None => Self::Flag(flag, None),
            };
        }
        match argument.strip_prefix('-').and_then(|letters| letters.chars().next()) {
            Some('h') => Self::Flag("help", None),
            Some(letter) => Self::Invalid(format!(
                "unknown shorthand flag: {letter:?} in {}",
                shown_value(argument)
            )),
            None => Self::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_line(line: &str) -> Result<Command, UsageError> {
        read(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    fn start(line: &str) -> Settings {
        match read_line(line) {
            Ok(Command::Start(settings)) => settings,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn flags_stand_before_and_behind_start() {
        let default = start("start");
        assert_eq!(default.listen_addr, "127.0.0.1:23790");
        assert_eq!(default.endpoints, ["127.0.0.1:2379"]);
        assert_eq!(default.retry_delay, Duration::from_secs(60));
        assert_eq!(start("start word --trusted-ca-file= -- --nope"), default);
        for line in [
            "--endpoints=a:1,b:2 start --endpoints c:3 --listen-addr=d:4",
            "--endpoints a:1,b:2 --listen-addr d:4 start --endpoints=c:3",
        ] {
            let settings = start(line);
            assert_eq!(settings.endpoints, ["a:1", "b:2", "c:3"], "{line}");
            assert_eq!(settings.listen_addr, "d:4", "{line}");
        }
        let settings = start(
            "start --discovery-srv=a --discovery-srv-name b --insecure-discovery --retry-delay 2s",
        );
        assert_eq!((&*settings.domain.name, &*settings.domain.service_name), ("a", "b"));
        assert!(settings.domain.accepts_insecure && settings.retry_delay == Duration::from_secs(2));
        assert!(start("start --endpoints=").endpoints.is_empty());
    }

    #[test]
    fn help_can_be_requested_in_several_ways() {
        assert!(read_line("strat").is_err());
        for line in ["", "-h", "--help", "help start", "-h --nope"] {
            assert_eq!(read_line(line), Ok(Command::Help), "{line}");
        }
        for line in ["start -h", "start --help --nope", "-h start", "start --listen-addr=a -h"] {
            assert_eq!(read_line(line), Ok(Command::StartHelp), "{line}");
        }
    }

    #[test]
    fn errors_have_cobras_words() {
        for (line, usage, message) in [
            ("--nope", USAGE, "unknown flag: --nope"),
            ("-x", USAGE, "unknown shorthand flag: 'x' in -x"),
            ("start --nope=1", START_USAGE, "unknown flag: --nope"),
            ("start -xy", START_USAGE, "unknown shorthand flag: 'x' in -xy"),
            ("start --=a", START_USAGE, "bad flag syntax: --=a"),
            ("start --retry-delay", START_USAGE, "flag needs an argument: --retry-delay"),
            (
                "start --retry-delay x",
                START_USAGE,
                "invalid argument \"x\" for \"--retry-delay\" flag: time: invalid duration \"x\"",
            ),
            (
                "start --insecure-discovery=maybe",
                START_USAGE,
                "invalid argument \"maybe\" for \"--insecure-discovery\" flag: \
                 strconv.ParseBool: parsing \"maybe\": invalid syntax",
            ),
        ] {
            assert_eq!(
                read_line(line),
                Err(UsageError { message: message.to_owned(), usage }),
                "{line}"
            );
        }
    }
}
