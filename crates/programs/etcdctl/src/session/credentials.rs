//! The name and the password of a login: from flags, from a command, or from a prompt.

use std::path::Path;
use std::process::{Command, Stdio};

use retcd_command_line::{Exit, Failure, Flags};
use retcd_go_format::os_error;
use retcd_tokens::auth_file::password_in_file;

use crate::password::{self, Prompt};

const SHELL: &str = "/bin/sh";

/// A user's name and password.
pub(crate) struct Credentials {
    pub(crate) name: String,
    pub(crate) password: String,
}

impl Credentials {
    /// `user` is `name` or `name:password`. A missing password is read after `prompt`.
    pub(crate) fn read(
        user: &str,
        password: &str,
        prompt: Prompt<'_>,
    ) -> Result<Option<Self>, Failure> {
        if user.is_empty() {
            return Ok(None);
        }
        let (name, password) = match user.split_once(':') {
            _ if !password.is_empty() => (user, password.to_owned()),
            Some((name, password)) => (name, password.to_owned()),
            None => (user, password::prompt(prompt)?),
        };
        Ok(Some(Credentials { name: name.to_owned(), password }))
    }

    /// The login of the global flags.
    pub(super) fn of_flags(flags: &Flags, prompt: Prompt<'_>) -> Result<Option<Self>, Failure> {
        let [user, password, command] =
            ["user", "password", "password-command"].map(|name| flags.text(name));
        if user.is_empty() || command.is_empty() {
            return Self::read(user, password, prompt);
        }
        if !password.is_empty() {
            return Err(Failure::bad_args(
                "--password and --password-command cannot be used together",
            ));
        }
        let password = run_password_command(command).map_err(|problem| {
            Failure::new(Exit::Error, format!("--password-command {problem}"))
        })?;
        Self::read(user, &password, prompt)
    }
}

/// Returns the first line of the output. Without a shell, as in minimal images, the command is
/// split into words and run directly.
fn run_password_command(line: &str) -> Result<String, String> {
    let words = if Path::new(SHELL).exists() {
        [SHELL, "-c", line].map(str::to_owned).to_vec()
    } else {
        shlex::split(line).unwrap_or_default()
    };
    let (program, arguments) = words.split_first().ok_or("is not a valid command line")?;
    let output = Command::new(program)
        .args(arguments)
        // With these, an etcdctl in the command would run the command again, without end.
        .env_remove("ETCDCTL_CONTEXT")
        .env_remove("ETCDCTL_PASSWORD_COMMAND")
        // Stdin may hold a value or a transaction. Password managers prompt on /dev/tty.
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| format!("cannot be started: {}", os_error(&error)))?;
    if !output.status.success() {
        return Err(format!("has failed: {}", output.status));
    }
    let text = password_in_file(&output.stdout).map_err(|_| "did not print UTF-8")?;
    let password = text.lines().next().unwrap_or_default();
    if password.is_empty() {
        return Err("printed no password in its first line".to_owned());
    }
    Ok(password.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_of_a_successful_command_is_the_password() {
        for (line, expected) in [
            (r"printf ' a b '", Ok(" a b ")),
            (r"printf '\357\273\277a\r\nurl: b\r\n'", Ok("a")),
            ("echo a; exit 3", Err("has failed: exit status: 3")),
            ("echo; echo a", Err("printed no password in its first line")),
            (r"printf '\377'", Err("did not print UTF-8")),
        ] {
            assert_eq!(run_password_command(line).as_deref().map_err(String::as_str), expected);
        }
    }
}
