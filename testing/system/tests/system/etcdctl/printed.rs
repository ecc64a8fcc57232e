//! What a command has printed, for tests of its errors and notes.

use retcd_testkit::wait::until_blocking;
use retcd_testkit::{TIMEOUT, Tool};

#[derive(Debug)]
pub(crate) struct Printed {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Printed {
    pub(crate) fn by(tool: &Tool, line: &str) -> Self {
        let outcome = tool.run(&line.split_whitespace().collect::<Vec<_>>());
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Printed { code: outcome.code, stdout: text(outcome.stdout), stderr: text(outcome.stderr) }
    }

    /// Repeats a command until it prints what is expected: on a busy machine a member may be too late for a survey.
    #[track_caller]
    pub(crate) fn until(tool: &Tool, line: &str, is_expected: impl Fn(&Self) -> bool) -> Self {
        until_blocking(TIMEOUT, || {
            let printed = Self::by(tool, line);
            if is_expected(&printed) { Ok(printed) } else { Err(format!("{line}: {printed:#?}")) }
        })
    }

    /// The last line of stderr.
    pub(crate) fn last_line(&self) -> &str {
        self.stderr.lines().last().unwrap_or_default()
    }
}
