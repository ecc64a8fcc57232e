//! `doctor`: examines a cluster and reports its problems.

use std::io::IsTerminal;

use retcd_command_line::{Action, Command, EXTRA, Exit, Failure, Flag, Invocation, window};
use retcd_go_format::os_error;

use super::access::no_arguments;
use super::member_id;
use crate::doctor;
use crate::password::Prompt;
use crate::print::{write_json, write_lines};
use crate::session::Session;

pub(super) const COMMAND: Command = Command {
    operands: "[options]",
    short: "Examines the cluster and says how to fix its problems",
    long: "Examines the cluster and says how to fix its problems.\n\n\
           Checks quorum, members, member lists, hashes, alarms, space, compaction, disks, links, clocks, certificates, backup \
           and versions, for etcd and retcd members. One endpoint is enough. It changes nothing, and prints one plan for all findings. A check that cannot run is \
           listed as skipped, with the reason. The output formats are simple and json.\n\n\
           The exit code is 0 without findings, 6 with warnings, 7 with a critical finding, and 2 if no member answers.",
    flags: &[
        Flag::text(
            "bundle",
            "",
            "new file for status, metrics and settings, without keys or secrets",
        ),
        Flag::bool(
            "no-hashes",
            "do not compare hashes, for which members read their whole database",
        ),
        Flag::bool("hash-large", "compare hashes even if each pauses a large etcd member"),
        Flag::text(
            "lost",
            "",
            "comma-separated IDs of members whose data is lost or wrong; the plan replaces them",
        ),
    ],
    ..Command::new("doctor", EXTRA, Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    no_arguments(invocation, "doctor command does not accept any arguments")?;
    let lost = lost_members(invocation.flags.text("lost"))?;
    let mut session = Session::open_without_login(invocation, Prompt::Stdout)?;
    let is_json = session.printer.simple_or_json()?;
    // A login needs a quorum. Metrics and certificates are readable without one.
    let login_error = session.log_in().err();
    let hash_timeout = session.is_timeout_given().then(|| session.command_timeout());
    let (connector, flags) = (session.connector(), &invocation.flags);
    let mut facts = session.block_on(doctor::collect(connector, &lost));
    for id in lost.iter().filter(|id| facts.member(**id).is_none()) {
        eprintln!("Warning: --lost {id:x} is ignored: no known member has this ID");
    }
    facts.request.allows_large_hashes = flags.bool("hash-large");
    if !flags.bool("no-hashes") {
        session.block_on(doctor::add_hashes(connector, &mut facts, hash_timeout));
    }
    facts.login_error = login_error.map(|error| error.message().into_owned());

    let report = retcd_health::examine(&facts);
    let printed = if is_json {
        write_json(&report.to_json(&facts))
    } else {
        let columns = std::io::stdout().is_terminal().then(|| window::size().0);
        write_lines(&doctor::text(&facts, &report, columns))
    };
    let path = invocation.flags.text("bundle");
    if !path.is_empty() {
        doctor::save_bundle(path, &facts, &report).map_err(|error| {
            Failure::new(
                Exit::Error,
                format!("cannot save the bundle {path}: {}", os_error(&error)),
            )
        })?;
        eprintln!("Bundle saved at {path}");
    }
    printed?;
    doctor::outcome(&facts, report.severity())
}

fn lost_members(list: &str) -> Result<Vec<u64>, Failure> {
    let parse = |id: &str| {
        member_id(id.as_bytes()).map_err(|_| {
            Failure::bad_args(format!("--lost takes hexadecimal member IDs, not {id:?}"))
        })
    };
    list.split(',').map(str::trim).filter(|id| !id.is_empty()).map(parse).collect()
}
