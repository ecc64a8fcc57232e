//! Runs a command line.

use crate::command::{Action, Command, Invocation, declared};
use crate::failure::{Exit, Failure};
use crate::flags::{HELP, Parsed, parse_with};
use crate::resolve::resolve;
use crate::{complete, help, write_out};

/// Runs the command that the arguments name.
///
/// # Errors
/// The command line cannot be read, or the command fails.
pub fn run(root: &'static Command, args: &[Vec<u8>]) -> Result<(), Failure> {
    let (path, rest) = resolve(root, args)?;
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
        Action::Run(run) => run(&Invocation { path, flags, args, dash }),
        Action::Help => print_help(root, &args),
        Action::Group | Action::Complete => write_out(help::text(&path).as_bytes()),
    }
}

fn print_help(root: &'static Command, topic: &[Vec<u8>]) -> Result<(), Failure> {
    match resolve(root, topic) {
        Ok((path, rest)) if rest.is_empty() => write_out(help::text(&path).as_bytes()),
        _ => {
            let words: Vec<String> =
                topic.iter().map(|word| format!("`{}`", String::from_utf8_lossy(word))).collect();
            eprintln!("Unknown help topic [{}]\n{}", words.join(" "), help::usage(&[root]));
            Ok(())
        }
    }
}
