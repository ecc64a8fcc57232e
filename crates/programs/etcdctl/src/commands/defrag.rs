//! `defrag`: defragments the databases of members.

use std::time::Instant;

use super::endpoint::{CLUSTER, endpoints};
use super::snapshot::moved;
use crate::diagnosis::cause;
use crate::failure::last_attempt;
use crate::log;
use crate::print::write_out;
use crate::session::Session;
use retcd_command_line::progress::{Progress, Unit};
use retcd_command_line::{Action, Command, Flag, Invocation};
use retcd_command_line::{Exit, Failure};
use retcd_go_format::duration;

pub(super) const COMMAND: Command = Command {
    short: "Defragments the storage of the etcd members with given endpoints",
    flags: &[Flag::text("data-dir", "", "moved: use `etcdutl defrag --data-dir`")],
    inherited_flags: &[CLUSTER],
    ..Command::new("defrag", "cluster", Action::Run(run))
};

/// One member after the other, because a member answers nothing else during its defragmentation.
fn run(invocation: &Invocation) -> Result<(), Failure> {
    super::no_endpoint_operands(invocation)?;
    if !invocation.flags.text("data-dir").is_empty() {
        return Err(moved::to_etcdutl("defrag --data-dir"));
    }
    let session = Session::open(invocation)?;
    let is_cluster = session.flags.bool(CLUSTER.name);
    let mut has_failed = false;
    let endpoints = endpoints(&session, is_cluster)?;
    let mut progress = Progress::new("defrag", Unit::Of("members"), endpoints.len() as u64);
    for endpoint in endpoints {
        let client =
            session.client_of(&endpoint).map_err(|error| Failure::bad_args(error.to_string()))?;
        let start = Instant::now();
        let call = async |client: retcd_client::Client| client.defragment().await;
        let result = session.block_on(session.while_responsive(&client, call));
        let took = duration::format(start.elapsed());
        match result {
            Ok(_) => write_out(
                format!("Finished defragmenting etcd member[{endpoint}]. took {took}\n").as_bytes(),
            )?,
            Err(error) => {
                last_attempt(&error).into_iter().for_each(log::retry);
                let error = cause::after_message(&error);
                let line = format!(
                    "Failed to defragment etcd member[{endpoint}]. took {took}. ({error})\n"
                );
                retcd_command_line::write_err(line.as_bytes());
                has_failed = true;
            }
        }
        progress.add(1);
    }
    if has_failed { Err(Failure::silent(Exit::Error)) } else { Ok(()) }
}
