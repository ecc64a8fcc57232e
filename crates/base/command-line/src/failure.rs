//! How a command fails: the text on stderr and the exit code.

use std::process::ExitCode;

/// The exit codes of etcd's tools.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// A request failed, or the command line could not be read.
    Error,
    BadConnection,
    /// The input on stdin cannot be read.
    InvalidInput,
    /// A valid flag with a value that is not supported.
    BadFeature,
    /// The server ended the watch, or a snapshot could not be saved.
    Interrupted,
    BadArgs,
    /// That of a command that was run.
    Child(u8),
}

impl Exit {
    fn code(self) -> u8 {
        match self {
            Exit::Error => 1,
            Exit::BadConnection => 2,
            Exit::InvalidInput => 3,
            Exit::BadFeature => 4,
            Exit::Interrupted => 5,
            Exit::BadArgs => 128,
            Exit::Child(code) => code,
        }
    }
}

/// Why the program ends early.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    pub exit: Exit,
    /// `None` when it was printed already.
    message: Option<String>,
    /// The usage of the command whose line could not be read.
    usage: Option<String>,
    /// Lines that belong before the message: of the log, and notes.
    log_line: Option<String>,
    /// What follows the message, which scripts know, after a colon.
    cause: Option<String>,
    /// Whether a request got no answer, for a reason that is still to be found out.
    pub is_unanswered: bool,
}

impl Failure {
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Failure { message: Some(message.into()), ..Failure::silent(exit) }
    }

    /// Something went wrong that is no fault of the command line.
    pub fn error(error: &impl std::fmt::Display) -> Self {
        Failure::new(Exit::Error, error.to_string())
    }

    pub fn bad_args(message: impl Into<String>) -> Self {
        Failure::new(Exit::BadArgs, message)
    }

    /// A failure that has been reported where it happened.
    pub const fn silent(exit: Exit) -> Self {
        Failure {
            exit,
            message: None,
            usage: None,
            log_line: None,
            cause: None,
            is_unanswered: false,
        }
    }

    #[must_use]
    pub fn with_exit(self, exit: Exit) -> Self {
        Failure { exit, ..self }
    }

    #[must_use]
    pub fn with_usage(self, usage: String) -> Self {
        Failure { usage: Some(usage), ..self }
    }

    #[must_use]
    pub fn with_log_line(self, line: Option<String>) -> Self {
        Failure { log_line: line, ..self }
    }

    /// Adds lines right before the message.
    #[must_use]
    pub fn with_note(self, lines: Vec<String>) -> Self {
        let lines: Vec<String> = self.log_line.into_iter().chain(lines).collect();
        Failure { log_line: (!lines.is_empty()).then(|| lines.join("\n")), ..self }
    }

    /// Sets or replaces the cause; `None` keeps it.
    #[must_use]
    pub fn with_cause(self, cause: Option<String>) -> Self {
        Failure { cause: cause.or(self.cause), ..self }
    }

    pub fn has_cause(&self) -> bool {
        self.cause.is_some()
    }

    /// The same failure with its text put into a sentence.
    #[must_use]
    pub fn in_words(self, words: impl FnOnce(&str) -> String) -> Self {
        Failure { message: self.message.as_deref().map(words), ..self }
    }

    /// Prints it to stderr, in one piece: another thread may use the terminal.
    pub fn report(self) -> ExitCode {
        let cause = self.cause.map_or_default(|cause| format!(": {cause}"));
        let message = self.message.map(|message| format!("Error: {message}{cause}"));
        let parts = [self.log_line, message, self.usage];
        let text: String =
            parts.into_iter().flatten().flat_map(|part| [part, "\n".to_owned()]).collect();
        crate::write_err(text.as_bytes());
        ExitCode::from(self.exit.code())
    }
}
