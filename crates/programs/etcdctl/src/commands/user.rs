//! `user`: users, their passwords and roles.

use retcd_api::authpb::UserAddOptions;
use retcd_api::etcdserverpb::{
    AuthRoleGetRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
    AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest,
    AuthenticateRequest,
};
use retcd_client::{Error, RpcError};

use super::access::{change, names, no_arguments, only_name};
use super::text;
use crate::failure;
use crate::password;
use crate::print::{Done, Reply, write_out};
use crate::session::Session;
use retcd_command_line::{Action, Command, Exit, Failure, Flag, Flags, Invocation};

pub(super) const COMMAND: Command = Command {
    operands: "<subcommand>",
    short: "User related commands. Use `etcdctl user --help` to see subcommands",
    long: "User related commands",
    subcommands: &[ADD, DELETE, GET, LIST, PASSWD, GRANT_ROLE, REVOKE_ROLE],
    ..Command::new("user", "auth", Action::Group)
};

const INTERACTIVE: Flag =
    Flag::on("interactive", "prompt for the password, instead of reading stdin");

const ADD: Command = Command {
    operands: "<user name or user:password> [options]",
    short: "Adds a new user",
    flags: &[
        INTERACTIVE,
        Flag::text("new-user-password", "", "password of the new user").secret(),
        Flag::bool(
            "no-password",
            "add a user without a password, for certificate authentication only",
        ),
    ],
    ..Command::new("add", "", Action::Run(add))
};

const DELETE: Command = Command {
    operands: "<user name>",
    short: "Deletes a user",
    ..Command::new("delete", "", Action::Run(delete))
};

const GET: Command = Command {
    operands: "<user name> [options]",
    short: "Gets detailed information of a user",
    flags: &[Flag::bool("detail", "show the permissions of the user's roles")],
    ..Command::new("get", "", Action::Run(get))
};

const LIST: Command =
    Command { short: "Lists all users", ..Command::new("list", "", Action::Run(list)) };

const PASSWD: Command = Command {
    operands: "<user name> [options]",
    short: "Changes password of user",
    flags: &[INTERACTIVE],
    ..Command::new("passwd", "", Action::Run(change_password))
};

const GRANT_ROLE: Command = Command {
    operands: "<user name> <role name>",
    short: "Grants a role to a user",
    ..Command::new("grant-role", "", Action::Run(grant_role))
};

const REVOKE_ROLE: Command = Command {
    operands: "<user name> <role name>",
    short: "Revokes a role from a user",
    ..Command::new("revoke-role", "", Action::Run(revoke_role))
};

fn add(invocation: &Invocation) -> Result<(), Failure> {
    let [argument] = invocation.args.as_slice() else {
        return Err(Failure::bad_args("user add command requires user name as its argument"));
    };
    let request = new_user(&text(argument)?, &invocation.flags)?;
    change(invocation, format!("User {} created", request.name), async |client| {
        Ok(client.user_add(request).await?.header)
    })
}

/// The password comes from a flag, from the argument after a colon, or from stdin.
fn new_user(argument: &str, flags: &Flags) -> Result<AuthUserAddRequest, Failure> {
    let no_password = flags.bool("no-password");
    let from_flag = flags.text("new-user-password");
    let (name, password) = if no_password && !from_flag.is_empty() {
        return Err(Failure::bad_args("--no-password and --new-user-password exclude each other"));
    } else if no_password {
        (argument, String::new())
    } else if !from_flag.is_empty() {
        (argument, from_flag.to_owned())
    } else if let Some((name, password)) = argument.split_once(':') {
        if name.is_empty() {
            return Err(Failure::bad_args("empty user name is not allowed"));
        }
        (name, password.to_owned())
    } else {
        (argument, read_password(argument, flags)?)
    };
    // No etcd client logs in with it, but anybody could at the JSON gateway.
    if password.is_empty() && !no_password {
        return Err(Failure::bad_args("empty password; --no-password adds a user without one"));
    }
    let options = Some(UserAddOptions { no_password });
    Ok(AuthUserAddRequest { name: name.to_owned(), password, options, ..Default::default() })
}

fn read_password(user: &str, flags: &Flags) -> Result<String, Failure> {
    if flags.bool(INTERACTIVE.name) {
        password::prompt_for_new(user)
    } else {
        password::read_from_stdin()
    }
}

fn delete(invocation: &Invocation) -> Result<(), Failure> {
    let name = only_name(invocation, "user delete command requires user name as its argument")?;
    change(invocation, format!("User {name} deleted"), async |client| {
        Ok(client.user_delete(AuthUserDeleteRequest { name }).await?.header)
    })
}

fn get(invocation: &Invocation) -> Result<(), Failure> {
    let name = only_name(invocation, "user get command requires user name as its argument")?;
    let session = Session::open(invocation)?;
    let client = session.client_without_default_timeout();
    let reply = session.call(client.user_get(AuthUserGetRequest { name: name.clone() }))?;
    if !invocation.flags.bool("detail") {
        return session.print(&Reply::UserGet(&name, &reply));
    }
    write_out(format!("User: {name}\n").as_bytes())?;
    for role in reply.roles {
        write_out(b"\n")?;
        let permissions =
            session.call(client.role_get(AuthRoleGetRequest { role: role.clone() }))?;
        session.print(&Reply::RoleGet(&role, &permissions))?;
    }
    Ok(())
}

fn list(invocation: &Invocation) -> Result<(), Failure> {
    no_arguments(invocation, "user list command requires no arguments")?;
    let session = Session::open(invocation)?;
    let reply =
        session.call(session.client_without_default_timeout().user_list(AuthUserListRequest {}))?;
    session.print(&Reply::UserList(&reply))
}

fn change_password(invocation: &Invocation) -> Result<(), Failure> {
    let name = only_name(invocation, "user passwd command requires user name as its argument")?;
    let password = read_password(&name, &invocation.flags)?;
    if password.is_empty() {
        return Err(Failure::bad_args("empty password"));
    }
    let login = AuthenticateRequest { name: name.clone(), password: password.clone() };
    let request = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    let session = Session::open(invocation)?;
    let client = session.client_without_default_timeout();
    let changed = session.block_on(async {
        let header = client.user_change_password(request).await?.header;
        // An etcd member reports success for a user who cannot have a password.
        match session.client().authenticate(login).await {
            Err(error @ Error::Rpc(RpcError::NoPasswordUser)) => Err(error),
            _ => Ok(header),
        }
    });
    let header = changed.map_err(|error| match error {
        Error::Rpc(RpcError::NoPasswordUser) => Failure::new(
            Exit::Error,
            "the user was created with --no-password and cannot get one; delete it and add it again",
        ),
        error => failure::request(&error),
    })?;
    session.print(&Reply::Done(&Done { header, sentence: "Password updated".into() }))
}

fn grant_role(invocation: &Invocation) -> Result<(), Failure> {
    let otherwise = "user grant command requires user name and role name as its argument";
    let [user, role] = names(invocation, otherwise)?;
    change(invocation, format!("Role {role} is granted to user {user}"), async |client| {
        Ok(client.user_grant_role(AuthUserGrantRoleRequest { user, role }).await?.header)
    })
}

fn revoke_role(invocation: &Invocation) -> Result<(), Failure> {
    let otherwise = "user revoke-role requires user name and role name as its argument";
    let [name, role] = names(invocation, otherwise)?;
    change(invocation, format!("Role {role} is revoked from user {name}"), async |client| {
        Ok(client.user_revoke_role(AuthUserRevokeRoleRequest { name, role }).await?.header)
    })
}
