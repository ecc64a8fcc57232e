//! `limit`: how much users and prefixes may use.

use std::net::IpAddr;

use retcd_api::etcdserverpb::AuthUserListRequest;
use retcd_api::retcdpb::{Amounts, Limit, LimitUse, SetLimitResponse};
use retcd_client::{Client, Code, Error};
use retcd_command_line::{Action, Command, EXTRA, Exit, Failure, Flag, Invocation};

use crate::failure;
use crate::print::{limits, write_out};
use crate::session::Session;

pub(super) const COMMAND: Command = Command {
    operands: "<subcommand>",
    short: "Manages quotas and rate limits of users and prefixes",
    subcommands: &[SET, LIST, REMOVE],
    ..Command::new("limit", EXTRA, Action::Group)
};

const FOR_USER: Flag = Flag::text("for-user", "", "user, certificate name or IP address to limit");
const PREFIX: Flag = Flag::text("prefix", "", "key prefix to limit");

const SET: Command = Command {
    operands: "(--for-user <name> | --prefix <prefix>) [options]",
    short: "Sets or changes a limit",
    long: "Sets or changes the limit of a user or a prefix. Omitted amounts are unchanged, and 0 removes one. Sizes may \
           have a unit: 500MB, 1.5GiB.\n\n\
           --for-user names a user, or for clients without one the name in their certificate, else their IP address. Without \
           --for-user and --prefix, the last --user has that meaning, and an earlier one logs in.",
    flags: &[
        FOR_USER,
        PREFIX,
        Flag::text("writes", "", "writes per second, across the cluster"),
        Flag::text("reads", "", "reads per second, at each member"),
        Flag::text("throughput", "", "bytes written or read per second"),
        Flag::text("watches", "", "open watches at each member"),
        Flag::text("keys", "", "number of keys under the prefix"),
        Flag::text("bytes", "", "size of the keys under the prefix, without their history"),
    ],
    ..Command::new("set", "", Action::Run(set))
};

const LIST: Command = Command {
    short: "Lists the limits, with their usage at one member",
    ..Command::new("list", "", Action::Run(list))
};

const REMOVE: Command = Command {
    operands: "(--for-user <name> | --prefix <prefix>)",
    short: "Removes a limit",
    flags: &[FOR_USER, PREFIX],
    ..Command::new("remove", "", Action::Run(remove))
};

/// An amount that stays as it is.
const KEPT: i64 = -1;

fn set(invocation: &Invocation) -> Result<(), Failure> {
    let amount = |name: &str, is_size| {
        if !invocation.flags.is_changed(name) {
            return Ok(KEPT);
        }
        let text = invocation.flags.text(name);
        let example = if is_size { "size such as 500MB" } else { "whole number" };
        parse_amount(text, is_size)
            .ok_or_else(|| Failure::bad_args(format!("--{name} {text:?} is not a {example}")))
    };
    let (writes, reads, watches, keys) = (
        amount("writes", false)?,
        amount("reads", false)?,
        amount("watches", false)?,
        amount("keys", false)?,
    );
    let (throughput, bytes) = (amount("throughput", true)?, amount("bytes", true)?);
    if [writes, reads, throughput, watches, keys, bytes] == [KEPT; 6] {
        return Err(Failure::bad_args(
            "limit set needs one of --writes, --reads, --throughput, --watches, --keys and --bytes",
        ));
    }
    let limit = send(invocation, Amounts { writes, reads, throughput, watches, keys, bytes })?
        .limit
        .unwrap_or_default();
    let amounts = Some(limits::amounts(&limit, None)).filter(|amounts| !amounts.is_empty());
    write_out(
        format!("Limit of {}: {}\n", limits::subject(&limit), amounts.as_deref().unwrap_or("none"))
            .as_bytes(),
    )
}

fn remove(invocation: &Invocation) -> Result<(), Failure> {
    let reply = send(invocation, Amounts::default())?;
    let subject = limits::subject(&reply.limit.unwrap_or_default());
    if !reply.existed {
        return Err(Failure::new(Exit::Error, format!("there is no limit of {subject}")));
    }
    write_out(format!("Limit of {subject} removed\n").as_bytes())
}

fn send(invocation: &Invocation, allowed: Amounts) -> Result<SetLimitResponse, Failure> {
    if !invocation.args.is_empty() {
        return Err(invocation.wrong_count("0"));
    }
    let mut invocation = invocation.clone();
    let flags = &mut invocation.flags;
    let mut limit = Limit {
        prefix: flags.text(PREFIX.name).to_owned().into(),
        allowed: Some(allowed),
        ..Limit::default()
    };
    let has_password = flags.is_changed("password") || flags.is_changed("password-command");
    let missing = || Failure::bad_args("a limit needs either --for-user or --prefix");
    if flags.is_changed(FOR_USER.name) {
        flags.text(FOR_USER.name).clone_into(&mut limit.user);
        if limit.user.is_empty() || flags.is_changed(PREFIX.name) {
            return Err(missing());
        }
    } else if !flags.is_changed(PREFIX.name) {
        // Of two, the first one logs in, unless only the second one has a password.
        let user = flags.take("user", |first, second| {
            !has_password && !first.contains(':') && second.contains(':')
        });
        limit.user = user.filter(|user| !user.is_empty()).ok_or_else(missing)?;
    }
    let session = Session::open(&invocation)?;
    if has_password && session.user().is_none() {
        // The only --user was meant as the login.
        return Err(missing());
    }
    session.printer.simple_only()?;
    let is_explicit = invocation.flags.is_changed(FOR_USER.name);
    let masked = session.block_on(masked(&session.client(), &limit.user, is_explicit));
    // An earlier release may have stored such a name, so its limit can still be removed.
    if let Some(masked) = masked.as_ref().filter(|_| allowed != Amounts::default()) {
        return Err(Failure::bad_args(format!(
            "the name \"{masked}\" seems to contain a password: name the limited user with --for-user, and log in with --user"
        )));
    }
    let reply = session.block_on(session.client().set_limit(limit));
    let mut reply = reply.map_err(|error| explained(&error))?;
    if let Some((limit, masked)) = reply.limit.as_mut().zip(masked) {
        limit.user = masked;
    }
    Ok(reply)
}

/// `name:...` for what seems to be `name:password`. IPv6 addresses have colons too, and so do names such as `system:node:a`.
async fn masked(client: &Client, name: &str, is_explicit: bool) -> Option<String> {
    let (first, _) = name.split_once(':').filter(|_| name.parse::<IpAddr>().is_err())?;
    let users = client.user_list(AuthUserListRequest {}).await.unwrap_or_default().users;
    let is_user = |name: &str| name == "root" || users.iter().any(|user| user == name);
    (!is_user(name) && (!is_explicit || is_user(first))).then(|| format!("{first}:..."))
}

/// Masks the passwords that an earlier release has stored as names.
pub(super) async fn hide_passwords(client: &Client, limits: &mut [LimitUse]) {
    for limit in limits.iter_mut().filter_map(|it| it.limit.as_mut()) {
        if let Some(masked) = masked(client, &limit.user, true).await {
            limit.user = masked;
        }
    }
}

fn list(invocation: &Invocation) -> Result<(), Failure> {
    if !invocation.args.is_empty() {
        return Err(invocation.wrong_count("0"));
    }
    let session = Session::open(invocation)?;
    let reply = session.block_on(session.client().inspection().limits());
    let mut reply = reply.map_err(|error| explained(&error))?;
    session.block_on(hide_passwords(&session.client(), &mut reply.limits));
    session.printer.print_limits(&reply)
}

fn explained(error: &Error) -> Failure {
    match error {
        Error::Rpc(error) if error.code() == Code::Unimplemented => Failure::new(
            Exit::Error,
            "this member does not support limits: it is etcd, an older release or a proxy with a namespace",
        ),
        error => failure::request(error),
    }
}

/// A number that is not negative; a size may have decimals and a unit, in any letter case.
pub(crate) fn parse_amount(text: &str, is_size: bool) -> Option<i64> {
    let text = text.trim().replace('_', "").to_ascii_lowercase();
    let text = text.strip_suffix("/s").unwrap_or(&text);
    let (number, unit) = text.split_at(
        text.find(|letter: char| !letter.is_ascii_digit() && letter != '.').unwrap_or(text.len()),
    );
    let unit = unit.trim_start();
    let scale = match unit.strip_suffix('b').unwrap_or(unit).as_bytes() {
        _ if !is_size && !unit.is_empty() => return None,
        [] => 1,
        [letter, rest @ ..] if matches!(rest, [] | [b'i']) => {
            let power = b"kmgt".iter().zip(1..).find(|(known, _)| *known == letter)?.1;
            if rest.is_empty() { 1000_i64 } else { 1024 }.pow(power)
        }
        _ => return None,
    };
    let (whole, decimals) = number.split_once('.').filter(|_| scale > 1).unwrap_or((number, ""));
    let digits: i64 = format!("{whole}{decimals}").parse().ok()?;
    Some(digits.checked_mul(scale)? / 10_i64.checked_pow(u32::try_from(decimals.len()).ok()?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_read_as_people_write_them() {
        for (text, bytes) in [
            ("500MB", 500_000_000),
            ("1.5 gib", 3 << 29),
            ("2Ki", 2048),
            ("10mb/s", 10_000_000),
            ("1_000", 1000),
            ("7B", 7),
        ] {
            assert_eq!(parse_amount(text, true), Some(bytes), "{text}");
        }
        for text in ["", "-1", "MB", "1.5", "1,5MB", "1.2.3MB", "5 apples", "99999999TB"] {
            assert_eq!(parse_amount(text, true), None, "{text}");
        }
        assert_eq!(
            ["200", "200/s", "2k"].map(|text| parse_amount(text, false)),
            [Some(200), Some(200), None]
        );
    }
}
