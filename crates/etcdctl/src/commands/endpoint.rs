//! `endpoint`: health, status and hashes of endpoints.

use std::time::Instant;

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{AlarmResponse, AlarmType, RangeRequest};
use retcd_client::{Client, Consistency, Error};
use tokio::task::JoinSet;

use crate::failure::{self, last_attempt};
use crate::log;
use crate::print::{EndpointStatus, Format, FromEndpoint, Health, Kinds, Reply, status_columns};
use crate::session::Session;
use retcd_command_line::{Action, Command, Flag, Invocation};
use retcd_command_line::{Exit, Failure};

pub(super) const COMMAND: Command = Command {
    operands: "<subcommand>",
    short: "Endpoint related commands. Use `etcdctl endpoint --help` to see subcommands",
    long: "Endpoint related commands",
    inherited_flags: &[CLUSTER],
    subcommands: &[HEALTH, STATUS, HASH_KV],
    ..Command::new("endpoint", "cluster", Action::Group)
};

pub(super) const CLUSTER: Flag = Flag::bool("cluster", "ask every endpoint of the member list");

const HEALTH: Command = Command {
    short: "Checks that the endpoints answer linearizable reads and have no alarms",
    ..Command::new("health", "", Action::Run(health))
};

const STATUS: Command = Command {
    short: "Prints the status of the endpoints",
    long: concat!(
        "Prints the status of the endpoints.\n\nThe simple format has one line per endpoint: ",
        status_columns!(),
        ". A cluster with observers or an arbiter adds the kind."
    ),
    ..Command::new("status", "", Action::Run(status))
};

const HASH_KV: Command = Command {
    short: "Prints the hash of the endpoints' key-value history",
    flags: &[Flag::int("rev", "newest revision to hash (0 means the latest)")],
    ..Command::new("hashkv", "", Action::Run(hash_kv))
};

/// The endpoints of the command: the given ones, or with `--cluster` the client URLs of all members.
pub(super) fn endpoints(session: &Session, is_cluster: bool) -> Result<Vec<String>, Failure> {
    if !is_cluster {
        return Ok(session.endpoints().to_vec());
    }
    let reply =
        session.block_on(session.client().members(Consistency::Linearizable)).map_err(|error| {
            failure::request(&error).in_words(|error| {
                format!("failed to fetch endpoints from etcd cluster member list: {error}")
            })
        })?;
    Ok(reply.members.into_iter().flat_map(|member| member.client_ur_ls).collect())
}

fn health(invocation: &Invocation) -> Result<(), Failure> {
    let session = Session::open(invocation)?;
    let endpoints = endpoints(&session, session.flags.bool(CLUSTER.name))?;
    let all = session.block_on(async {
        let mut checks = JoinSet::new();
        for endpoint in endpoints {
            let client = session.client_of(&endpoint);
            checks.spawn(check(endpoint, client));
        }
        // In the order in which they finish.
        checks.join_all().await
    });
    session.print(&Reply::EndpointHealth(&all))?;
    if all.iter().any(|health| health.error.is_some()) {
        return Err(Failure::new(Exit::Error, "unhealthy cluster"));
    }
    Ok(())
}

async fn check(endpoint: String, client: Result<Client, Error>) -> Health {
    let start = Instant::now();
    let client = match client {
        Ok(client) => client,
        Err(error) => {
            return Health { endpoint, took: start.elapsed(), error: Some(error.to_string()) };
        }
    };
    // The key need not exist: a linearizable read needs a quorum in any case.
    let read = client.range(RangeRequest { key: "health".into(), ..Default::default() }).await;
    let took = start.elapsed();
    let error = match read {
        // The refusal, too, needs a quorum.
        Ok(_) | Err(Error::Rpc(RpcError::PermissionDenied)) => match client.alarm_list().await {
            Ok(alarms) => describe(&alarms),
            Err(_) => Some("Unable to fetch the alarm list".to_owned()),
        },
        Err(error) => {
            last_attempt(&error).into_iter().for_each(log::retry);
            Some(error.message().into_owned())
        }
    };
    Health { endpoint, took, error }
}

fn describe(reply: &AlarmResponse) -> Option<String> {
    let names = reply.alarms.iter().map(|member| match AlarmType::try_from(member.alarm) {
        Ok(AlarmType::Nospace) => "NOSPACE ",
        Ok(AlarmType::Corrupt) => "CORRUPT ",
        Ok(AlarmType::None) | Err(_) => "UNKNOWN ",
    });
    let names: String = names.collect();
    (!names.is_empty()).then(|| format!("Active Alarm(s): {names}"))
}

fn status(invocation: &Invocation) -> Result<(), Failure> {
    let session = Session::open(invocation)?;
    let prints_rules = session.printer.format == Format::Fields;
    let (all, failure) = call_each(&session, "status", async |client| {
        let status = client.status().await?;
        // Members of etcd do not know this question.
        let rules = if prints_rules { client.inspection().rules().await.ok() } else { None };
        let kind = Kinds::ask(&client).await.of(status.header.unwrap_or_default().member_id);
        Ok((status, rules.map_or(0, |rules| rules.level), kind))
    })?;
    let all: Vec<_> = all
        .into_iter()
        .map(|FromEndpoint { endpoint, reply: (reply, rules_level, kind) }| EndpointStatus {
            endpoint,
            reply,
            rules_level,
            kind,
        })
        .collect();
    session.print(&Reply::EndpointStatus(&all))?;
    // Each failure has been reported.
    failure.map_or(Ok(()), |_| Err(Failure::silent(Exit::Error)))
}

fn hash_kv(invocation: &Invocation) -> Result<(), Failure> {
    let revision = invocation.flags.int("rev");
    let session = Session::open(invocation)?;
    let hash = async |client: Client| client.hash_kv(revision).await;
    let (all, failure) = call_each(&session, "hash", hash)?;
    session.print(&Reply::EndpointHashKv(&all))?;
    failure.map_or(Ok(()), |error| Err(Failure::new(Exit::Error, error.message())))
}

/// Calls one endpoint after the other; returns the answers and the last error.
fn call_each<T>(
    session: &Session,
    what: &str,
    call: impl AsyncFn(Client) -> Result<T, Error>,
) -> Result<(Vec<FromEndpoint<T>>, Option<Error>), Failure> {
    let (mut answers, mut last_failure) = (Vec::new(), None);
    for endpoint in endpoints(session, session.flags.bool(CLUSTER.name))? {
        let client =
            session.client_of(&endpoint).map_err(|error| Failure::bad_args(error.to_string()))?;
        match session.block_on(call(client)) {
            Ok(reply) => answers.push(FromEndpoint { endpoint, reply }),
            Err(error) => {
                last_attempt(&error).into_iter().for_each(log::retry);
                let text = error.message();
                eprintln!("Failed to get the {what} of endpoint {endpoint} ({text})");
                last_failure = Some(error);
            }
        }
    }
    Ok((answers, last_failure))
}
