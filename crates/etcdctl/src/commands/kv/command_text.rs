//! Commands that are printed for the user to run.

use std::fmt::Write;

use retcd_health::Shell;

use crate::print::printable;
use crate::session::Session;

/// The start of a `kv` command that reaches the session's cluster as its user.
pub(super) fn etcdctl(session: &Session, subcommand: &str) -> String {
    const REPEATED: [&str; 5] = [
        "endpoints",
        "discovery-srv",
        "discovery-srv-name",
        "insecure-discovery",
        "command-timeout",
    ];
    let given = REPEATED.into_iter().filter(|flag| session.is_given(flag));
    let options: Vec<_> = given.map(|flag| (flag, session.flags.text(flag))).collect();
    // Variables stay as they are. Without the password, the command prompts for it.
    let shell = Shell { variables: Vec::new(), ..session.connector().shell.clone() };
    let secret_flag = shell.secret_flag.filter(|flag| *flag != "password");
    Shell { secret_flag, ..shell }.etcdctl(&options, &["kv", subcommand])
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
