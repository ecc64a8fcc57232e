//! `version`: prints the version of etcd whose etcdctl this program matches.

use retcd_api::tool_versions;

use crate::print::write_out;
use retcd_command_line::{Action, Command, Failure, Invocation};

pub(super) const COMMAND: Command = Command {
    short: "Prints the version of etcdctl",
    ..Command::new("version", "utility", Action::Run(run))
};

fn run(_: &Invocation) -> Result<(), Failure> {
    write_out(tool_versions("etcdctl").as_bytes())
}
