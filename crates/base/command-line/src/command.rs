//! Commands: their declaration, and what is known when one runs.

use crate::failure::Failure;
use crate::flags::{Flag, Flags, HELP};

/// The section of commands that etcd's own tool does not have.
pub const EXTRA: &str = "extra";

/// A command, or a group of them.
#[derive(Debug)]
pub struct Command {
    pub name: &'static str,
    /// What follows the name in the usage line.
    pub operands: &'static str,
    pub short: &'static str,
    /// Shown instead of `short` in the command's own help, if not empty.
    pub long: &'static str,
    /// Under which heading the command is listed.
    pub section: &'static str,
    /// Of a program with many commands and flags: the headings, by section. The flags are listed apart then.
    pub headings: &'static [(&'static str, &'static str)],
    pub flags: &'static [Flag],
    /// Flags that the commands below take, too.
    pub inherited_flags: &'static [Flag],
    pub subcommands: &'static [Command],
    /// The possible values of the first argument, for completion.
    pub words: &'static [&'static str],
    /// Finds further such values, which are known only at run time.
    pub find_words: fn() -> Vec<String>,
    /// Whether arguments name files.
    pub takes_files: bool,
    /// Whether undeclared flags are arguments, for a command that takes another program's command line.
    pub takes_other_flags: bool,
    pub action: Action,
}

/// What a command does.
#[derive(Debug, Clone, Copy)]
pub enum Action {
    Run(fn(&Invocation) -> Result<(), Failure>),
    /// Prints the help of the command that the arguments name.
    Help,
    /// Nothing by itself.
    Group,
    /// Answers a shell that wants to complete a command line.
    Complete,
}

impl Command {
    /// A command without flags and texts; the place to start a declaration from.
    pub const fn new(name: &'static str, section: &'static str, action: Action) -> Self {
        Command {
            name,
            operands: "",
            short: "",
            long: "",
            section,
            headings: &[],
            flags: &[],
            inherited_flags: &[],
            subcommands: &[],
            words: &[],
            find_words: Vec::new,
            takes_files: false,
            takes_other_flags: false,
            action,
        }
    }

    /// Whether help and completion leave it out.
    pub fn is_hidden(&self) -> bool {
        matches!(self.action, Action::Complete)
    }
}

/// One use of a command.
#[derive(Debug, Clone)]
pub struct Invocation {
    /// From the program down to the command.
    pub(crate) path: Vec<&'static Command>,
    pub flags: Flags,
    pub args: Vec<Vec<u8>>,
    /// How many arguments came before `--`, if there was one.
    pub dash: Option<usize>,
}

impl Invocation {
    pub fn command(&self) -> &'static Command {
        self.path.last().expect("a path begins with the program")
    }

    pub fn program(&self) -> &'static str {
        self.path[0].name
    }

    /// The flags that the commands above handed down; those that have an environment variable.
    pub fn inherited_flags(&self) -> impl Iterator<Item = &'static Flag> + use<> {
        inherited(&self.path[..self.path.len() - 1])
    }
}

/// Every flag that the last command of the path understands.
pub(crate) fn declared<'a>(
    path: &'a [&'static Command],
) -> impl Iterator<Item = &'static Flag> + use<'a> {
    let own = path.last().map_or(&[][..], |command| command.flags);
    own.iter().chain(inherited(path)).chain(std::iter::once(&HELP))
}

fn inherited(path: &[&'static Command]) -> impl Iterator<Item = &'static Flag> + use<> {
    let lists: Vec<&'static [Flag]> =
        path.iter().rev().map(|command| command.inherited_flags).collect();
    lists.into_iter().flatten()
}
