//! `status`: the verdict and the members of a cluster, on one screen.
//!
//! It takes one sample of the monitor. `summary.rs` keeps what that sample proves, which is
//! the JSON output, and `text.rs` lays it out.

mod summary;
mod text;

use retcd_command_line::{Action, Command, EXTRA, Failure, Invocation, window};

use self::summary::Summary;
use crate::password::Prompt;
use crate::print::{write_json, write_lines};
use crate::session::Session;
use crate::survey::monitor::Monitor;
use crate::{doctor, survey};

pub(super) const COMMAND: Command = Command {
    short: "Shows the cluster's verdict and members on one screen",
    long: "Shows the cluster's verdict and members on one screen.\n\n\
           One endpoint is enough, and so is any user. Each member has its role, release, database size and share of the quota, and \
           the log entries that it has yet to apply. Revision, alarms, backup and problems follow. Unlike doctor, it does not \
           check hashes, space, compaction, clocks, certificates and versions. The output formats are simple and json.\n\n\
           The exit code is 0 without problems, 6 with warnings or an unknown verdict, 7 with a critical problem, and 2 if no \
           member answers.",
    ..Command::new("status", EXTRA, Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    if !invocation.args.is_empty() {
        return Err(invocation.wrong_count("0"));
    }
    let mut session = Session::open_without_login(invocation, Prompt::Stderr)?;
    let is_json = session.printer.simple_or_json()?;
    // A login needs a quorum. Without one, the metrics still tell which members have a leader.
    let login_error = session.log_in().err();
    let timeout = if session.is_timeout_given() {
        session.command_timeout()
    } else {
        survey::time_limit(session.connector())
    };
    let (mut facts, states) = session.block_on(async {
        let monitor = Monitor::new(session.connector(), true, timeout);
        let request = survey::overview::request(&["keys"]);
        let (mut survey, mut states) = monitor.sample(&request).await;
        if survey::needs_recheck(&survey.facts) {
            tokio::time::sleep(survey::RECHECK_PAUSE).await;
            (survey, states) = monitor.sample(&request).await;
        }
        (survey.facts, states)
    });
    facts.login_error = login_error.map(|error| error.message().into_owned());

    let report = retcd_health::examine(&facts);
    let summary = Summary::of(&facts, &states, &report, session.flags.text("context"));
    if is_json {
        write_json(&serde_json::json!(summary))?;
    } else {
        write_lines(&text::lines(&summary, window::size().0))?;
    }
    doctor::outcome(&facts, summary.findings.first().map(|it| it.severity))
}
