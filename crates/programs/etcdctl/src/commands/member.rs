//! `member`: lists, adds, removes, updates and promotes members, and makes tokens to join with.

mod settings;

use std::io::IsTerminal;

use std::time::{Duration, Instant};

use retcd_api::etcdserverpb::{MemberListResponse, MemberRemoveResponse};
use retcd_client::{Client, Code, Consistency, Error, RpcError, Suffrage};
use retcd_net::Url;

use super::access::no_arguments;
use super::member_list::MemberList;
use super::{is_serializable, member_id, text};
use crate::failure;
use crate::print::{Format, Kinds, MemberChange, Reply, write_out};
use crate::session::Session;
use retcd_command_line::{Action, Command, Exit, Failure, Flag, Invocation};

pub(super) const COMMAND: Command = Command {
    operands: "<subcommand>",
    short: "Membership related commands. Use `etcdctl member --help` to see subcommands",
    long: "Membership related commands",
    subcommands: &[ADD, REMOVE, UPDATE, LIST, PROMOTE, TOKEN],
    ..Command::new("member", "cluster", Action::Group)
};

const PEER_URLS: Flag = Flag::text("peer-urls", "", "comma-separated peer URLs of the member");

const CLIENT_URLS: Flag =
    Flag::text("client-urls", "", "comma-separated client URLs of the member");

const ADD: Command = Command {
    operands: "<memberName> [options]",
    short: "Adds a member into the cluster",
    long: "Adds a member into the cluster.\n\nIt prints the environment variables with which to start the member. With \
           --client-urls they include the URLs to listen on and to advertise. Without it, flags for those are suggested on stderr.",
    flags: &[
        PEER_URLS,
        CLIENT_URLS,
        Flag::bool("learner", "add it as a learner, which has no vote"),
        Flag::bool("observer", "add it as an observer, which serves clients and never votes"),
    ],
    ..Command::new("add", "", Action::Run(add))
};

const REMOVE: Command = Command {
    operands: "<memberID>",
    short: "Removes a member from the cluster",
    long: "Removes a member from the cluster.\n\n\
           With --peer-urls instead of an ID it removes the members that have one of these URLs, one after the other. A \
           URL that no member has is not an error, so the command can be repeated. While a removal is unsafe, it \
           retries until --command-timeout.",
    flags: &[Flag::text(
        "peer-urls",
        "",
        "remove the members with these URLs (separated by commas)",
    )],
    ..Command::new("remove", "", Action::Run(remove))
};

const UPDATE: Command = Command {
    operands: "<memberID> [options]",
    short: "Updates a member in the cluster",
    flags: &[PEER_URLS],
    ..Command::new("update", "", Action::Run(update))
};

const PROMOTE: Command = Command {
    operands: "<memberID>",
    short: "Promotes a non-voting member in the cluster",
    long: "Promotes a non-voting learner member to a voting one in the cluster.",
    ..Command::new("promote", "", Action::Run(promote))
};

const LIST: Command = Command {
    short: "Lists all members in the cluster",
    long: "Lists all members in the cluster.\n\nThe simple format has one line per member: \
           ID, status, name, peer addresses, client addresses, is learner. A cluster with observers or an arbiter adds the kind.\n\n\
           Without a quorum it prints the list as one member knows it, names the missing members, and fails. With an explicit \
           --consistency=l it prints no list then; with --consistency=s it succeeds.",
    flags: &[super::CONSISTENCY],
    ..Command::new("list", "", Action::Run(list))
};

const TOKEN: Command = Command {
    short: "Prints a token that lets hosts join the cluster",
    long: "Prints a token for `etcd --join-token`. A cluster needs one if it has authentication but no peer mTLS. The \
           token expires early if the member that issued it stops.",
    flags: &[Flag::duration("ttl", "15m0s", "lifetime of the token, at most 24h")],
    ..Command::new("token", "", Action::Run(token))
};

fn token(invocation: &Invocation) -> Result<(), Failure> {
    no_arguments(invocation, "member token takes no arguments")?;
    let session = Session::open(invocation)?;
    session.printer.simple_only()?;
    let token = session
        .block_on(session.client().join_token(invocation.flags.duration("ttl")))
        .map_err(|error| of_own_request(&error))?;
    write_out(format!("{token}\n").as_bytes())
}

/// The failure of a request that etcd does not know.
fn of_own_request(error: &Error) -> Failure {
    if matches!(error, Error::Rpc(error) if error.code() == Code::Unimplemented) {
        let text = "this member is etcd or an older release, and supports neither observers nor join tokens";
        return Failure::new(Exit::Error, text);
    }
    failure::request(error)
}

fn list(invocation: &Invocation) -> Result<(), Failure> {
    let is_serializable = is_serializable(invocation.flags.text("consistency"))?;
    let consistency =
        if is_serializable { Consistency::Serializable } else { Consistency::Linearizable };
    let session = Session::open(invocation)?;
    let MemberList { reply, fallback } = if invocation.flags.is_changed("consistency") {
        MemberList { reply: session.call(session.client().members(consistency))?, fallback: None }
    } else {
        MemberList::read(&session)?
    };
    // Observers are learners, and arbiters have no client URLs.
    let may_have_kinds = reply.members.iter().any(|it| it.is_learner || it.client_ur_ls.is_empty());
    let kinds = if may_have_kinds {
        session.block_on(Kinds::ask(&session.client()))
    } else {
        Kinds::default()
    };
    let reply = Reply::MemberList(&reply, &kinds);
    // Scripts wait for a quorum with `member list | grep -q started`.
    if fallback.is_some() && !std::io::stdout().is_terminal() {
        session.printer.print_unconfirmed(&reply)?;
    } else {
        session.print(&reply)?;
    }
    fallback.map_or(Ok(()), |fallback| Err(fallback.failure()))
}

fn add(invocation: &Invocation) -> Result<(), Failure> {
    let name = match invocation.args.as_slice() {
        [] => return Err(Failure::bad_args("member name not provided")),
        [name] => text(name)?,
        all => return Err(too_many_arguments(all)),
    };
    let urls = peer_urls(invocation)?;
    let client_urls = parsed_urls(invocation, &CLIENT_URLS)?;
    let is_learner = invocation.flags.bool("learner");
    let suffrage = if is_learner { Suffrage::Learner } else { Suffrage::Voter };
    let is_observer = invocation.flags.bool("observer");
    if is_observer && is_learner {
        return Err(Failure::bad_args("choose one of --learner and --observer"));
    }
    let session = Session::open(invocation)?;
    let mut kinds = Kinds::default();
    let reply = if is_observer {
        let reply = session.block_on(session.client().add_observer(urls));
        let reply = reply.map_err(|error| of_own_request(&error))?;
        kinds = session.block_on(Kinds::ask(&session.client()));
        // Another endpoint may not know it yet.
        kinds.0.observers.extend(reply.member.as_ref().map(|member| member.id));
        reply
    } else {
        session.call(session.client().add_member(urls, suffrage))?
    };
    session.print(&Reply::MemberAdd(&reply, &kinds))?;
    match session.printer.format {
        Format::Simple { .. } => {
            let given = invocation.flags.text(PEER_URLS.name);
            write_out(settings::environment(&name, given, &reply).as_bytes())?;
            // The cluster has accepted them.
            let peer_urls = parsed_urls(invocation, &PEER_URLS).unwrap_or_default();
            if client_urls.is_empty() {
                retcd_command_line::write_err(
                    settings::suggestion(&peer_urls, &reply.members).as_bytes(),
                );
                return Ok(());
            }
            write_out(settings::addresses(&peer_urls, &client_urls).as_bytes())
        }
        Format::Fields | Format::Json | Format::Protobuf | Format::Table => Ok(()),
    }
}

/// Suggests the flag when URLs were given as arguments.
fn too_many_arguments(args: &[Vec<u8>]) -> Failure {
    let mut message = "too many arguments".to_owned();
    for arg in args {
        let arg = String::from_utf8_lossy(arg);
        if arg.to_lowercase().starts_with("http") {
            message = message + ", did you mean --peer-urls=" + &arg;
        }
    }
    Failure::bad_args(message)
}

fn remove(invocation: &Invocation) -> Result<(), Failure> {
    if invocation.flags.is_changed(PEER_URLS.name) {
        return remove_by_urls(invocation);
    }
    let id = only_id(invocation)?;
    let session = Session::open(invocation)?;
    let reply = session.call(session.client().member_remove(id))?;
    print_removal(&session, id, reply)
}

fn remove_by_urls(invocation: &Invocation) -> Result<(), Failure> {
    no_arguments(invocation, "give either a member ID or --peer-urls")?;
    let urls = parsed_urls(invocation, &PEER_URLS)?;
    // Also while the cluster is down.
    if urls.is_empty() {
        return Ok(());
    }
    let session = Session::open(invocation)?;
    for url in &urls {
        let removed = session.call(remove_at(&session.client(), url, session.command_timeout()))?;
        if let Some((id, reply)) = removed {
            print_removal(&session, id, reply)?;
        }
    }
    Ok(())
}

/// Removes the member with this peer URL, if there is one.
async fn remove_at(
    client: &Client,
    url: &Url,
    patience: Duration,
) -> Result<Option<(u64, MemberRemoveResponse)>, Error> {
    const PAUSE: Duration = Duration::from_millis(200);
    let begun = Instant::now();
    loop {
        let mut members = client.members(Consistency::Linearizable).await?.members.into_iter();
        let is_url = |other: &String| other.eq_ignore_ascii_case(url.as_str());
        let Some(member) = members.find(|member| member.peer_ur_ls.iter().any(is_url)) else {
            return Ok(None);
        };
        let error = match client.member_remove(member.id).await {
            Ok(reply) => return Ok(Some((member.id, reply))),
            Err(error) => error,
        };
        let may_pass = error.may_have_happened()
            || matches!(error, Error::Rpc(RpcError::Unhealthy | RpcError::MemberNotFound));
        if !may_pass || begun.elapsed() >= patience {
            return Err(error);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn print_removal(session: &Session, id: u64, reply: MemberRemoveResponse) -> Result<(), Failure> {
    let reply = MemberListResponse { header: reply.header, members: reply.members };
    session.print(&Reply::MemberChange(&MemberChange { id, done: "removed from", reply }))
}

fn update(invocation: &Invocation) -> Result<(), Failure> {
    let id = only_id(invocation)?;
    let urls = peer_urls(invocation)?;
    let session = Session::open(invocation)?;
    let reply = session.call(session.client().member_update(id, urls))?;
    let reply = MemberListResponse { header: reply.header, members: reply.members };
    session.print(&Reply::MemberChange(&MemberChange { id, done: "updated in", reply }))
}

fn promote(invocation: &Invocation) -> Result<(), Failure> {
    let id = only_id(invocation)?;
    let session = Session::open(invocation)?;
    let reply = session.call(session.client().member_promote(id))?;
    let reply = MemberListResponse { header: reply.header, members: reply.members };
    session.print(&Reply::MemberChange(&MemberChange { id, done: "promoted in", reply }))
}

fn only_id(invocation: &Invocation) -> Result<u64, Failure> {
    let [id] = invocation.args.as_slice() else {
        return Err(Failure::bad_args("member ID is not provided"));
    };
    member_id(id).map_err(|error| {
        Failure::bad_args(format!("bad member ID arg ({error}), expecting ID in Hex"))
    })
}

fn peer_urls(invocation: &Invocation) -> Result<Vec<String>, Failure> {
    let urls = invocation.flags.text(PEER_URLS.name);
    if urls.is_empty() {
        return Err(Failure::bad_args("member peer urls not provided"));
    }
    Ok(urls.split(',').map(ToOwned::to_owned).collect())
}

fn parsed_urls(invocation: &Invocation, flag: &Flag) -> Result<Vec<Url>, Failure> {
    let urls = invocation.flags.text(flag.name).split(',').filter(|url| !url.trim().is_empty());
    let urls: Result<Vec<Url>, _> = urls.map(Url::parse).collect();
    urls.map_err(|error| Failure::bad_args(format!("--{}: {error}", flag.name)))
}
