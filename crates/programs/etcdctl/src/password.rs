//! Password prompts without echo.
//!
//! On a terminal the line is read letter by letter in raw mode, in which Ctrl-C is a letter and not a signal: a signal
//! would end the program with the echo still off. From a pipe a password is a line like any other.

use std::io::{Read, Write};

use crate::terminal::{END, INTERRUPT, Raw};
use retcd_command_line::{Exit, Failure};
use retcd_go_format::stray::HIDDEN;

const CLEAR: u8 = 0x15; // Ctrl-U
const BACKSPACES: [u8; 2] = [0x08, 0x7f];

/// The text of a prompt, and where it is shown.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Prompt<'a> {
    /// As in etcd.
    Stdout(&'a str),
    Stderr(&'a str),
}

/// Shows the prompt and reads a line. Empty at the end of the input.
pub(crate) fn prompt(prompt: Prompt<'_>) -> Result<String, Failure> {
    let (text, out): (_, &mut dyn Write) = match prompt {
        Prompt::Stdout(text) => (text, &mut std::io::stdout()),
        Prompt::Stderr(text) => (text, &mut std::io::stderr()),
    };
    // The password is read even if the prompt cannot be shown.
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    let raw = Raw::begin();
    let line = read_line(&mut std::io::stdin().lock(), raw.is_some());
    drop(raw);
    let _ = out.write_all(b"\n").and_then(|()| out.flush());
    line
}

/// Prompts twice for the new password of a user.
pub(crate) fn prompt_for_new(user: &str) -> Result<String, Failure> {
    // Unlike `user add`, `user passwd` takes all of `name:password` as the name.
    let user = user
        .split_once(':')
        .map_or_else(|| user.to_owned(), |(name, _)| format!("{name}:{HIDDEN}"));
    let refused = |failure: Failure| {
        let words = |error: &str| format!("failed to ask password: {error}");
        failure.in_words(words).with_exit(Exit::BadArgs)
    };
    let password = prompt(Prompt::Stdout(&format!("Password of {user}: "))).map_err(refused)?;
    if password.is_empty() {
        return Err(Failure::bad_args("empty password"));
    }
    let again =
        prompt(Prompt::Stdout(&format!("Type password of {user} again for confirmation: ")));
    if again.map_err(refused)? != password {
        return Err(Failure::bad_args("given passwords are different"));
    }
    Ok(password)
}

/// Reads a line from stdin, for scripts, without surrounding white space.
pub(crate) fn read_from_stdin() -> Result<String, Failure> {
    Ok(read_line(&mut std::io::stdin().lock(), false)?.trim().to_owned())
}

fn read_line(input: &mut impl Read, is_edited: bool) -> Result<String, Failure> {
    let mut line = Vec::new();
    let mut byte = [0];
    loop {
        let read = input.read(&mut byte).map_err(|error| failed(error.to_string()))?;
        match byte[0] {
            _ if read == 0 => break,
            b'\n' => break,
            b'\r' | END if is_edited => break,
            INTERRUPT if is_edited => return Err(failed("interrupted")),
            CLEAR if is_edited => line.clear(),
            letter if is_edited && BACKSPACES.contains(&letter) => remove_letter(&mut line),
            letter => line.push(letter),
        }
    }
    if !is_edited && line.last() == Some(&b'\r') {
        line.pop();
    }
    retcd_text::decode(&line).map(String::from).map_err(|_| failed("the password is not UTF-8"))
}

/// Removes the last letter, with all its bytes.
fn remove_letter(line: &mut Vec<u8>) {
    while let Some(byte) = line.pop() {
        let continues = byte & 0xc0 == 0x80;
        if !continues {
            return;
        }
    }
}

fn failed(reason: impl Into<String>) -> Failure {
    Failure::new(Exit::Error, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_edited_on_a_terminal_only() {
        let read = |text: &str, is_edited| read_line(&mut text.as_bytes(), is_edited);
        assert_eq!(read("secret\nmore", true), Ok("secret".to_owned()));
        assert_eq!(read("sex\u{7f}cré\u{7f}e\u{8}et\n", true), Ok("secret".to_owned()));
        assert_eq!(read("wrong\u{15}right\r", true), Ok("right".to_owned()));
        assert_eq!(read("half\u{4}", true), Ok("half".to_owned()));
        assert_eq!(read("x\u{3}\n", true), Err(failed("interrupted")));
        assert_eq!(read("a\u{7f}b\r\n", false), Ok("a\u{7f}b".to_owned()));
        assert_eq!(read("\u{feff}a\n", false), Ok("a".to_owned()));
        assert_eq!(read("a\0\n\0", false), Err(failed("the password is not UTF-8")));
        assert_eq!(read("", false), Ok(String::new()));
    }
}
