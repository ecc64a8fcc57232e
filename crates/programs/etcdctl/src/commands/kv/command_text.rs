//! Commands that are printed for the user to run.

use std::fmt::Write;

use crate::print::printable;
use crate::session::Session;
use crate::transfer::revisions::Revisions;

/// The flags that select the cluster. They are repeated from variables too, since a variable may
/// have been set for one command only.
const CLUSTER_FLAGS: [&str; 4] = ["context", "endpoints", "discovery-srv", "discovery-srv-name"];
/// What a transfer may need beyond the flags that all printed commands repeat.
const OTHER_FLAGS: [&str; 4] =
    ["insecure-discovery", "command-timeout", "max-request-bytes", "max-recv-bytes"];

/// An argument can have 128 KiB.
const RANGES_PER_COMMAND: usize = 2_000;

/// The context and the endpoints of a session, for people.
pub(super) fn cluster(session: &Session) -> String {
    let endpoints = session.endpoints().join(",");
    match session.flags.text("context") {
        "" => endpoints,
        context => format!("{context} ({endpoints})"),
    }
}

/// `kv revert`, several times if the list is long. The revisions must change different keys then.
pub(super) fn revert(
    session: &Session,
    revisions: &Revisions,
    prefix: &[u8],
    flags: &str,
) -> String {
    let command = |ranges: &[String]| {
        with_operand(&format!("{} {}", etcdctl(session, "revert"), ranges.join(",")), prefix, flags)
    };
    revisions.ranges().chunks(RANGES_PER_COMMAND).map(command).collect::<Vec<_>>().join("; ")
}

pub(super) fn export(session: &Session, prefix: &[u8], revision: i64) -> String {
    with_operand(&etcdctl(session, "export"), prefix, &format!(" --rev {revision}"))
        + " >keys.jsonl"
}

/// The start of a `kv` command that reaches the session's cluster as its user.
pub(super) fn etcdctl(session: &Session, subcommand: &str) -> String {
    command(session, &["kv", subcommand])
}

pub(super) fn snapshot(session: &Session) -> String {
    command(session, &["snapshot", "save", "snapshot.db"])
}

fn command(session: &Session, words: &[&str]) -> String {
    let mut shell = session.connector().shell.clone();
    let is_variable =
        |flag: &str| shell.variables.contains(&flag) && session.flags.is_changed(flag);
    let is_repeated =
        |flag: &&str| session.is_given(flag) || CLUSTER_FLAGS.contains(flag) && is_variable(flag);
    let repeated = CLUSTER_FLAGS.into_iter().chain(OTHER_FLAGS).filter(is_repeated);
    let options: Vec<_> = repeated.map(|flag| (flag, session.flags.text(flag))).collect();
    // The command prompts for the password. One in a variable is for another user or cluster.
    if let Some(password) = shell.secret_flag.take_if(|flag| *flag == "password") {
        shell.removed.extend(shell.variables.contains(&password).then_some(password));
    }
    shell.etcdctl(&options, words)
}

/// `flags` begin with a space. They come last if possible, so that the user can add more.
pub(super) fn with_operand(command: &str, operand: &[u8], flags: &str) -> String {
    match operand {
        [b'-', _, ..] => format!("{command}{flags} -- {}", quote(operand)),
        _ => format!("{command} {}{flags}", quote(operand)),
    }
}

/// A word for bash or zsh with exactly these bytes, and without control characters.
pub(super) fn quote(word: &[u8]) -> String {
    let text = printable(word);
    if text.as_bytes() == word
        && let Ok(quoted) = shlex::try_quote(&text)
    {
        return quoted.into_owned();
    }
    let mut quoted = "$'".to_owned();
    for byte in word {
        if byte.is_ascii_alphanumeric() || b"/._-".contains(byte) {
            quoted.push(char::from(*byte));
        } else {
            let _ = write!(quoted, "\\x{byte:02x}");
        }
    }
    quoted + "'"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operands_keep_their_bytes() {
        let command = |operand: &[u8]| with_operand("c", operand, " --rev 1");
        assert_eq!(command(b"app/"), "c app/ --rev 1");
        assert_eq!(command(b""), "c '' --rev 1");
        assert_eq!(command(b"a b;"), "c 'a b;' --rev 1");
        assert_eq!(command(b"-\x1b'\xff"), r"c --rev 1 -- $'-\x1b\x27\xff'");
    }
}
