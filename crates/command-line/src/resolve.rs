//! Finds the command that a command line names.

use retcd_go_format::stray;

use crate::command::{Command, EXTRA, declared};
use crate::failure::{Exit, Failure};
use crate::flags::{Flag, FlagType};
use crate::suggest::{closest, did_you_mean};

/// Goes down the tree as far as the arguments name commands; returns the path and the arguments without the names.
pub fn resolve(
    root: &'static Command,
    args: &[Vec<u8>],
) -> Result<(Vec<&'static Command>, Vec<Vec<u8>>), Failure> {
    let mut path = vec![root];
    let mut rest = args.to_vec();
    loop {
        let command = *path.last().expect("a path begins with the program");
        let Some(position) = first_plain(&rest, &path).filter(|_| !command.subcommands.is_empty())
        else {
            return Ok((path, rest));
        };
        let word = String::from_utf8_lossy(&rest[position]).into_owned();
        match find(command, &word) {
            Some(subcommand) => {
                path.push(subcommand);
                rest.remove(position);
            }
            None if path.len() == 1 => return Err(unknown_command(root, &rest[..position], &word)),
            None => return Ok((path, rest)),
        }
    }
}

/// Where the first argument is that is neither a flag nor the value of one. Flags that are not known yet are taken to
/// have a value.
fn first_plain(args: &[Vec<u8>], path: &[&'static Command]) -> Option<usize> {
    let is_switch = |wanted: &dyn Fn(&Flag) -> bool| {
        declared(path).any(|flag| flag.kind == FlagType::Bool && wanted(flag))
    };
    let mut position = 0;
    while position < args.len() {
        let arg = String::from_utf8_lossy(&args[position]);
        if arg == "--" {
            return None;
        }
        let takes_next = if let Some(name) = arg.strip_prefix("--") {
            !name.contains('=') && !is_switch(&|flag| flag.name == name)
        } else if let Some(letter) =
            arg.strip_prefix('-').filter(|letters| letters.chars().count() == 1)
        {
            !is_switch(&|flag| flag.short == letter.chars().next())
        } else if arg.is_empty() || arg.starts_with('-') {
            false
        } else {
            return Some(position);
        };
        position += if takes_next { 2 } else { 1 };
    }
    None
}

/// The subcommand that `word` names: in full, or by a prefix that no other shares. Commands that etcd does not have
/// stand back, so every prefix means what it means there.
fn find(command: &'static Command, word: &str) -> Option<&'static Command> {
    if let Some(exact) = command.subcommands.iter().find(|subcommand| subcommand.name == word) {
        return Some(exact);
    }
    let matching = |section_is_extra: bool| {
        let mut named = command.subcommands.iter().filter(move |subcommand| {
            subcommand.name.starts_with(word) && (subcommand.section == EXTRA) == section_is_extra
        });
        (named.next(), named.next())
    };
    let (first, second) = match matching(false) {
        (None, _) => matching(true),
        of_etcd => of_etcd,
    };
    first.filter(|_| second.is_none())
}

fn unknown_command(root: &'static Command, before: &[Vec<u8>], word: &str) -> Failure {
    let shown = stray::shown(before, word);
    let mut message = format!("unknown command {shown:?} for {:?}", root.name);
    let names = root.subcommands.iter().map(|command| command.name);
    let close: Vec<&str> = closest(word, names).collect();
    message.push_str(&did_you_mean(&close));
    Failure::new(Exit::Error, message).with_usage(format!("Run '{} --help' for usage.", root.name))
}
