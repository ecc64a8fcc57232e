//! `version`: prints the versions of etcdutl and of the API that this program corresponds to.

use retcd_api::tool_versions;
use retcd_command_line::{Action, Command, Failure, Invocation, write_out};

pub(super) const COMMAND: Command = Command {
    short: "Prints the version of etcdutl",
    ..Command::new("version", "", Action::Run(run))
};

fn run(_: &Invocation) -> Result<(), Failure> {
    write_out(tool_versions("etcdutl").as_bytes())
}
