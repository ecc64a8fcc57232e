//! Runs a command line.

use retcd_go_format::quote::quote;
use retcd_go_format::stray;

use crate::command::{Action, Command, Invocation, declared};
use crate::failure::{Exit, Failure};
use crate::flags::{HELP, Parsed, parse_with};
use crate::resolve::resolve;
use crate::{complete, help, write_out};

/// Runs the command that the arguments name.
///
/// # Errors
/// The command line cannot be read, or the command fails.
pub fn run(root: &'static Command, line: &[Vec<u8>]) -> Result<(), Failure> {
    let (path, rest) = resolve(root, line)?;
    let command = *path.last().expect("a path begins with the program");
    if matches!(command.action, Action::Complete) {
        // An unfinished line must not be checked.
        return write_out(complete::answer(root, &rest).as_bytes());
    }
    let Parsed { flags, args, dash } =
        parse_with(declared(&path), &rest, command.takes_other_flags)
            .map_err(|error| Failure::new(Exit::Error, error).with_usage(help::usage(&path)))?;
    if flags.bool(HELP.name) {
        return write_out(help::text(&path).as_bytes());
    }
    if let Some(missing) = flags.missing() {
        return Err(Failure::new(Exit::Error, missing).with_usage(help::usage(&path)));
    }
    match command.action {
        Action::Run(run) => {
            let invocation = Invocation { path, flags, args, dash };
            run(&invocation).map_err(|failure| {
                failure.in_words(|message| without_passwords(message, line, &invocation.args))
            })
        }
        Action::Help => print_help(root, line, &args),
        // Operands after `--` are no subcommands.
        Action::Group if !args.is_empty() => {
            Err(Failure::new(Exit::Error, "a subcommand is required")
                .with_usage(help::usage(&path)))
        }
        Action::Group | Action::Complete => write_out(help::text(&path).as_bytes()),
    }
}

/// Hides the operands that a message cites, if they stand where a password is missing.
fn without_passwords(message: &str, line: &[Vec<u8>], operands: &[Vec<u8>]) -> String {
    let mut message = message.to_owned();
    for (at, word) in line.iter().enumerate() {
        if word.is_empty() || !stray::lacks_password(&line[..at]) || !operands.contains(word) {
            continue;
        }
        let text = String::from_utf8_lossy(word);
        for quoted in [quote(word), format!("{text:?}"), format!("`{text}`")] {
            message = message.replace(&quoted, stray::HIDDEN);
        }
        // Without quotes only next to a colon: the operand may be a common word.
        if let Some(start) = message.strip_suffix(&format!(": {text}")) {
            message = format!("{start}: {}", stray::HIDDEN);
        }
        if let Some(end) = message.strip_prefix(&format!("{text}: ")) {
            message = format!("{}: {end}", stray::HIDDEN);
        }
    }
    message
}

fn print_help(root: &'static Command, line: &[Vec<u8>], topic: &[Vec<u8>]) -> Result<(), Failure> {
    match resolve(root, topic) {
        Ok((path, rest)) if rest.is_empty() => write_out(help::text(&path).as_bytes()),
        _ => {
            let words: Vec<String> =
                topic.iter().map(|word| format!("`{}`", String::from_utf8_lossy(word))).collect();
            let words = without_passwords(&words.join(" "), line, topic);
            let failure = Failure::new(Exit::Error, format!("Unknown help topic [{words}]"));
            Err(failure.with_usage(help::usage(&[root])))
        }
    }
}
