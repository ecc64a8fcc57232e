//! `auth`: turns authentication on and off.

mod apply;

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest,
    AuthUserGrantRoleRequest,
};
use retcd_client::{Client, Error};

use super::access::no_arguments;
use crate::print::{Reply, write_out};
use crate::session::Session;
use retcd_command_line::{Action, Command, Failure, Invocation};

const ROOT: &str = "root";

pub(super) const COMMAND: Command = Command {
    operands: "<enable or disable>",
    short: "Enable or disable authentication. Use `etcdctl auth --help` to see subcommands",
    long: "Enable or disable authentication",
    subcommands: &[
        Command {
            short: "Enables authentication",
            ..Command::new("enable", "", Action::Run(enable))
        },
        Command {
            short: "Disables authentication",
            ..Command::new("disable", "", Action::Run(disable))
        },
        Command {
            short: "Returns authentication status",
            ..Command::new("status", "", Action::Run(status))
        },
        apply::COMMAND,
    ],
    ..Command::new("auth", "auth", Action::Group)
};

fn enable(invocation: &Invocation) -> Result<(), Failure> {
    let session = open(invocation, "auth enable")?;
    session.call(enable_with_role(&session.client()))?;
    write_out(b"Authentication Enabled\n")
}

/// Turns authentication on. Needs a user `root` with the role `root`; creates and grants the role if that is missing.
async fn enable_with_role(client: &Client) -> Result<(), Error> {
    match client.auth_enable(AuthEnableRequest {}).await {
        Err(Error::Rpc(RpcError::RootRoleNotExist)) => {}
        result => return result.map(|_| ()),
    }
    client.role_add(AuthRoleAddRequest { name: ROOT.to_owned() }).await?;
    let grant = AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() };
    client.user_grant_role(grant).await?;
    client.auth_enable(AuthEnableRequest {}).await?;
    Ok(())
}

fn disable(invocation: &Invocation) -> Result<(), Failure> {
    let session = open(invocation, "auth disable")?;
    session.call(session.client().auth_disable(AuthDisableRequest {}))?;
    write_out(b"Authentication Disabled\n")
}

fn status(invocation: &Invocation) -> Result<(), Failure> {
    let session = open(invocation, "auth status")?;
    let reply = session.call(session.client().auth_status(AuthStatusRequest {}))?;
    session.print(&Reply::AuthStatus(&reply))
}

fn open(invocation: &Invocation, name: &str) -> Result<Session, Failure> {
    no_arguments(invocation, &format!("{name} command does not accept any arguments"))?;
    Session::open(invocation)
}
