//! `lease`: grants, renews, revokes and shows leases.

use retcd_api::etcdserverpb::LeaseGrantResponse;
use retcd_client::{Error, RpcError};

use super::lease_id;
use crate::failure;
use crate::print::{Format, Reply, WithKeys, write_out};
use crate::session::Session;
use retcd_command_line::{Action, Command, Exit, Failure, Flag, Invocation};
use retcd_go_format::number::parse_int;

pub(super) const COMMAND: Command = Command {
    operands: "<subcommand>",
    short: "Lease related commands. Use `etcdctl lease --help` to see subcommands",
    long: "Lease related commands",
    subcommands: &[GRANT, REVOKE, TIME_TO_LIVE, LIST, KEEP_ALIVE],
    ..Command::new("lease", "kv", Action::Group)
};

const GRANT: Command = Command {
    operands: "<ttl>",
    short: "Creates leases",
    ..Command::new("grant", "", Action::Run(grant))
};

const REVOKE: Command = Command {
    operands: "<leaseID>",
    short: "Revokes leases",
    ..Command::new("revoke", "", Action::Run(revoke))
};

const TIME_TO_LIVE: Command = Command {
    operands: "<leaseID> [options]",
    short: "Get lease information",
    flags: &[Flag::bool("keys", "get the keys that are attached to the lease")],
    ..Command::new("timetolive", "", Action::Run(time_to_live))
};

const LIST: Command =
    Command { short: "List all active leases", ..Command::new("list", "", Action::Run(list)) };

const KEEP_ALIVE: Command = Command {
    operands: "[options] <leaseID>",
    short: "Keeps leases alive (renew)",
    flags: &[Flag::bool("once", "renew the lease once and exit")],
    ..Command::new("keep-alive", "", Action::Run(keep_alive))
};

fn grant(invocation: &Invocation) -> Result<(), Failure> {
    let [ttl] = invocation.args.as_slice() else {
        return Err(Failure::bad_args("lease grant command needs TTL argument"));
    };
    let ttl = parse_int(&String::from_utf8_lossy(ttl), 10)
        .map_err(|error| Failure::bad_args(format!("bad TTL ({error})")))?;
    let session = Session::open(invocation)?;
    let lease = session.block_on(session.client().grant_lease(ttl)).map_err(|error| {
        failure::request(&error).in_words(|error| format!("failed to grant lease ({error})"))
    })?;
    let reply = LeaseGrantResponse {
        header: Some(lease.header),
        id: lease.id.into(),
        ttl: lease.ttl.as_secs().try_into().unwrap_or(i64::MAX),
        ..Default::default()
    };
    session.print(&Reply::LeaseGrant(&reply))
}

fn revoke(invocation: &Invocation) -> Result<(), Failure> {
    let id = only_id(invocation, "lease revoke command needs 1 argument")?;
    let session = Session::open(invocation)?;
    let reply = session.block_on(session.client().lease_revoke(id)).map_err(|error| {
        failure::request(&error).in_words(|error| format!("failed to revoke lease ({error})"))
    })?;
    session.print(&Reply::LeaseRevoke(id, &reply))
}

fn time_to_live(invocation: &Invocation) -> Result<(), Failure> {
    let id = only_id(invocation, "lease timetolive command needs lease ID as argument")?;
    let with_keys = WithKeys(invocation.flags.bool("keys"));
    let session = Session::open(invocation)?;
    let reply = session
        .block_on(session.client_without_default_timeout().lease_time_to_live(id, with_keys.0))
        .map_err(|error| bad_connection(&error))?;
    session.print(&Reply::LeaseTimeToLive(&reply, with_keys))
}

fn list(invocation: &Invocation) -> Result<(), Failure> {
    let session = Session::open(invocation)?;
    let reply = session
        .block_on(session.client_without_default_timeout().lease_leases())
        .map_err(|error| bad_connection(&error))?;
    session.print(&Reply::LeaseLeases(&reply))
}

fn keep_alive(invocation: &Invocation) -> Result<(), Failure> {
    let id = only_id(invocation, "lease keep-alive command needs lease ID as argument")?;
    let session = Session::open(invocation)?;
    if invocation.flags.bool("once") {
        let reply = session
            .block_on(session.client_without_default_timeout().lease_keep_alive_once(id))
            .map_err(|error| bad_connection(&error))?;
        return session.print(&Reply::LeaseKeepAlive(&reply));
    }
    session.block_on(renew_until_gone(&session, id))?;
    if let Format::Simple { .. } = session.printer.format {
        write_out(format!("lease {id:016x} expired or revoked.\n").as_bytes())?;
    }
    Err(bad_connection(&Error::Rpc(RpcError::LeaseNotFound)))
}

/// Renews a lease and prints the responses. As in etcdctl, responses are dropped while the output
/// is not read.
async fn renew_until_gone(session: &Session, id: i64) -> Result<(), Failure> {
    const UNPRINTED_MAX: usize = 16;
    let (sender, mut unprinted) = tokio::sync::mpsc::channel(UNPRINTED_MAX);
    let renew = async move {
        let mut renewals = session.stream_client().lease_keep_alive(id);
        while let Some(reply) = renewals.next().await? {
            let _ = sender.try_send(reply);
        }
        Ok(())
    };
    let print = async {
        while let Some(reply) = unprinted.recv().await {
            session.printer.print_async(&Reply::LeaseKeepAlive(&reply)).await?;
        }
        Ok::<_, Failure>(())
    };
    // An error of the renewals is reported after the responses before it.
    let (renewed, ()) = tokio::try_join!(async { Ok(renew.await) }, print)?;
    renewed.map_err(|error| bad_connection(&error))
}

/// The id that is the only argument.
fn only_id(invocation: &Invocation, otherwise: &str) -> Result<i64, Failure> {
    match invocation.args.as_slice() {
        [id] => lease_id(id, "lease ID arg"),
        _ => Err(Failure::bad_args(otherwise)),
    }
}

/// etcdctl has this exit code for all errors of these requests.
fn bad_connection(error: &Error) -> Failure {
    failure::request_with(Exit::BadConnection, error)
}
