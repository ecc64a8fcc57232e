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
            None => return Err(unknown_command(&path, &rest[..position], &word)),
        }
    }
}

/// Where the first argument is that is neither a flag nor the value of one. Flags that are not known yet are taken to
/// have a value.
pub(crate) fn first_plain(args: &[Vec<u8>], path: &[&'static Command]) -> Option<usize> {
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

/// The subcommand that `word` names: in full, or by a prefix. etcd's commands come first, so that a
/// prefix means what it means to etcd's tool.
fn find(command: &'static Command, word: &str) -> Option<&'static Command> {
    let precedence = |it: &Command| (it.name != word, it.section == EXTRA);
    let matching = command.subcommands.iter().filter(|it| it.name.starts_with(word));
    let first = matching.clone().min_by_key(|it| precedence(it))?;
    (matching.filter(|it| precedence(it) == precedence(first)).count() == 1).then_some(first)
}

fn unknown_command(path: &[&'static Command], before: &[Vec<u8>], word: &str) -> Failure {
    let group = path.iter().map(|command| command.name).collect::<Vec<_>>().join(" ");
    let names = path[path.len() - 1].subcommands.iter().map(|command| command.name);
    let close = did_you_mean(&closest(word, names).collect::<Vec<_>>());
    let message = format!("unknown command {:?} for {group:?}{close}", stray::shown(before, word));
    Failure::new(Exit::Error, message).with_usage(format!("Run '{group} --help' for usage."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Action;

    const fn group(name: &'static str, section: &'static str) -> Command {
        Command::new(name, section, Action::Group)
    }

    const KEYS: Command = Command { subcommands: &[group("rotate", "")], ..group("keys", "") };
    static ROOT: Command = Command {
        subcommands: &[
            group("locks", EXTRA),
            Command { subcommands: &[KEYS], ..group("lock", "") },
            group("context", EXTRA),
            Command { subcommands: &[KEYS], ..group("console", EXTRA) },
        ],
        ..group("tool", "")
    };

    fn name(line: &str) -> Result<&'static str, Failure> {
        let args: Vec<Vec<u8>> = line.split(' ').map(Into::into).collect();
        resolve(&ROOT, &args).map(|(path, _)| path[path.len() - 1].name)
    }

    #[test]
    fn a_prefix_names_a_command_of_etcd_or_the_only_one_that_it_fits() {
        for (word, expected) in
            [("loc", "lock"), ("locks", "locks"), ("cons", "console"), ("cont", "context")]
        {
            assert_eq!(name(word), Ok(expected));
        }
        assert!(name("con").is_err());
    }

    #[test]
    fn groups_refuse_unknown_subcommands() {
        assert!(name("lock keys rotat3").is_err());
        let message = "unknown command \"rotat3\" for \"tool console keys\"\n\n\
                       Did you mean this?\n\trotate\n";
        let usage = "Run 'tool console keys --help' for usage.".to_owned();
        let failure = Failure::new(Exit::Error, message).with_usage(usage);
        assert_eq!(name("console keys rotat3"), Err(failure));
    }
}
