//! `endpoint`: health, status and hashes of endpoints.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{AlarmResponse, AlarmType, MemberListResponse, RangeRequest};
use retcd_api::retcdpb::{ConditionSeverity, ConditionsRequest};
use retcd_client::{Client, Consistency, Error};
use retcd_health::facts::Scope;
use retcd_health::notes::lacks_majority;
use retcd_health::shadow_name::decode_list;
use tokio::task::JoinSet;

use super::member_list::{Fallback, MemberList};
use crate::diagnosis::{all_notes, cause, explain_by};
use crate::failure::{self, last_attempt};
use crate::log;
use crate::print::{
    EndpointStatus, Format, FromEndpoint, Health, Kinds, Reply, migration, status_columns,
    without_controls,
};
use crate::session::Session;
use crate::survey::overview;
use crate::survey::{self, Surveyor};
use retcd_command_line::progress::Progress;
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

pub(super) const CLUSTER: Flag = Flag::bool("cluster", "use all endpoints from the member list");

const HEALTH: Command = Command {
    short: "Checks that the endpoints answer linearizable reads and have no alarms",
    long: "Checks that the endpoints answer linearizable reads and have no alarms.\n\n\
           With --cluster it also checks whether the next member may be restarted. It fails if a voter or arbiter is \
           missing, lags or is unfit to serve, if a member could not start again, if broken links leave no voter to \
           spare, or if the endpoints belong to different clusters. Other problems, and what is unknown, are warnings on \
           stderr. With one or two voters, every restart stops writes.",
    ..Command::new("health", "", Action::Run(health))
};

const STATUS: Command = Command {
    short: "Prints the status of the endpoints",
    long: concat!(
        "Prints the status of the endpoints.\n\nThe simple format has one line per endpoint: ",
        status_columns!(),
        ". A cluster with observers or an arbiter adds the kind. Notices follow the errors; they do not make a member unfit to serve."
    ),
    ..Command::new("status", "", Action::Run(status))
};

const HASH_KV: Command = Command {
    short: "Prints the hash of the endpoints' key-value history",
    flags: &[Flag::int("rev", "newest revision to hash (0 means the latest)")],
    ..Command::new("hashkv", "", Action::Run(hash_kv))
};

/// The endpoints of the command: the given ones, or with `--cluster` the client URLs of all members, as a majority confirms them.
pub(super) fn endpoints(session: &Session, is_cluster: bool) -> Result<Vec<String>, Failure> {
    if !is_cluster {
        return Ok(session.endpoints().to_vec());
    }
    let reply = session.block_on(session.client().members(Consistency::Linearizable));
    Ok(client_urls(reply.map_err(|error| no_list(failure::request(&error)))?))
}

/// As [`endpoints`], for commands that only look: without a majority they get what one member knows.
fn known_endpoints(session: &Session) -> Result<(Vec<String>, Option<Fallback>), Failure> {
    if !session.flags.bool(CLUSTER.name) {
        return Ok((session.endpoints().to_vec(), None));
    }
    let MemberList { reply, fallback } = MemberList::read(session).map_err(no_list)?;
    Ok((client_urls(reply), fallback))
}

fn client_urls(list: MemberListResponse) -> Vec<String> {
    decode_list(list).members.into_iter().flat_map(|member| member.client_ur_ls).collect()
}

fn no_list(failure: Failure) -> Failure {
    failure.in_words(|error| {
        format!("failed to fetch endpoints from etcd cluster member list: {error}")
    })
}

fn health(invocation: &Invocation) -> Result<(), Failure> {
    super::no_endpoint_operands(invocation)?;
    let session = Session::open(invocation)?;
    let (endpoints, fallback) = known_endpoints(&session)?;
    let all = session.block_on(async {
        let mut checks = JoinSet::new();
        for endpoint in endpoints {
            if let Some(known) = fallback.as_ref().and_then(|it| known_health(it, &endpoint)) {
                checks.spawn(std::future::ready(known));
            } else {
                let client = session.client_of(&endpoint);
                checks.spawn(check(endpoint, client));
            }
        }
        // In the order in which they finish.
        checks.join_all().await
    });
    session.print(&Reply::EndpointHealth(&all))?;
    let causes: Vec<String> = all.iter().filter_map(cause_of).collect();
    let is_healthy = causes.is_empty();
    let unhealthy = Failure::new(Exit::Error, "unhealthy cluster")
        .with_cause((!is_healthy).then(|| causes.join("; ")));
    if let Some(fallback) = fallback {
        return Err(fallback.explain(unhealthy));
    }
    let is_cluster = session.flags.bool(CLUSTER.name);
    if !is_cluster && is_healthy {
        return Ok(());
    }
    // No endpoint can be connected to, so there is nobody to ask.
    if !is_cluster && all.iter().all(|health| health.cause.is_some()) {
        return Err(unhealthy);
    }
    if !is_healthy {
        let facts = session.block_on(survey::quick(session.connector())).facts;
        return Err(explain_by(&facts, unhealthy));
    }
    let (connector, timeout) = (session.connector(), session.command_timeout());
    let timeout = timeout.max(survey::time_limit(connector));
    let facts = session
        .block_on(async { Surveyor::new(connector, Scope::Service, timeout).take_settled().await });
    let (verdict, notes) = (retcd_health::examine(&facts).verdict, all_notes(&facts));
    if let Some(cause) = verdict.objection(&facts) {
        return Err(unhealthy.with_note(notes).with_cause(Some(without_controls(&cause))));
    }
    let warnings =
        verdict.warnings.iter().filter(|it| !notes.iter().any(|note| note.contains(*it)));
    for warning in notes.iter().chain(warnings) {
        eprintln!("Warning: {}", without_controls(warning));
    }
    if !verdict.unknown.is_empty() && verdict.spare == 0 {
        let gaps = without_controls(&verdict.unknown.join("; "));
        eprintln!("Warning: it is unknown whether a member may be restarted. Missing: {gaps}");
    }
    Ok(())
}

/// The health of an endpoint whose check could only run into its timeout.
fn known_health(fallback: &Fallback, endpoint: &str) -> Option<Health> {
    let survey = &fallback.survey;
    let cause = survey
        .silence_of(endpoint)
        .or_else(|| lacks_majority(&survey.facts).then_some("no quorum"))?;
    Some(Health {
        endpoint: endpoint.to_owned(),
        took: Duration::ZERO,
        error: Some(fallback.error.message().into_owned()),
        cause: Some(cause.to_owned()),
    })
}

/// What is wrong with an endpoint, for the last line.
fn cause_of(health: &Health) -> Option<String> {
    let error = health.error.as_ref()?.trim_end();
    Some(health.cause.clone().unwrap_or_else(|| format!("{}: {error}", health.endpoint)))
}

async fn check(endpoint: String, client: Result<Client, Error>) -> Health {
    let start = Instant::now();
    let client = match client {
        Ok(client) => client,
        Err(error) => {
            return Health {
                endpoint,
                took: start.elapsed(),
                error: Some(error.to_string()),
                cause: None,
            };
        }
    };
    // The key need not exist: a linearizable read needs a quorum in any case.
    let read = client.range(RangeRequest { key: "health".into(), ..Default::default() }).await;
    let took = start.elapsed();
    let cause = read.as_ref().err().and_then(cause::of);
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
    Health { endpoint, took, error, cause }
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
    super::no_endpoint_operands(invocation)?;
    let session = Session::open(invocation)?;
    let prints_fields = session.printer.format == Format::Fields;
    let (all, failure) = call_each(&session, "status", async |client| {
        let status = client.status().await?;
        // Members of etcd do not know this question.
        let rules = if prints_fields { client.inspection().rules().await.ok() } else { None };
        let release = if prints_fields { overview::release(&client, &status).await } else { None };
        let inspection = client.inspection();
        let (kinds, migration, notices) =
            tokio::join!(Kinds::ask(&client), inspection.migration(), notices(&client));
        Ok(EndpointStatus {
            endpoint: String::new(),
            kind: kinds.of(status.header.unwrap_or_default().member_id),
            reply: status,
            rules_level: rules.map_or(0, |rules| rules.level),
            migration: migration.unwrap_or_default(),
            release,
            notices,
        })
    })?;
    let all = all.into_iter().map(|it| EndpointStatus { endpoint: it.endpoint, ..it.reply });
    let all: Vec<_> = all.collect();
    session.print(&Reply::EndpointStatus(&all))?;
    if matches!(session.printer.format, Format::Simple { .. } | Format::Table) {
        retcd_command_line::write_err(
            migration::notes(&all, std::io::stdout().is_terminal()).as_bytes(),
        );
    }
    // Each failure has been reported. Only a cause adds something.
    let explained =
        |failure: Failure| if failure.has_cause() { failure } else { Failure::silent(Exit::Error) };
    failure.map(explained).map_or(Ok(()), Err)
}

/// The conditions that are not among the errors of the member's status.
async fn notices(client: &Client) -> Vec<String> {
    let view = client.inspection().conditions(ConditionsRequest::default()).await;
    let reports = view.unwrap_or_default().members.into_iter().filter_map(|it| it.report);
    let conditions = reports.flat_map(|report| report.conditions);
    let notices = conditions.filter(|it| it.severity() != ConditionSeverity::Unfit);
    notices.map(|it| without_controls(&it.evidence)).collect()
}

fn hash_kv(invocation: &Invocation) -> Result<(), Failure> {
    super::no_endpoint_operands(invocation)?;
    let revision = invocation.flags.int("rev");
    let session = Session::open(invocation)?;
    let hash = async |client: Client| {
        let _progress = Progress::elapsed("hashkv");
        session.while_responsive(&client, async |client| client.hash_kv(revision).await).await
    };
    let (all, failure) = call_each(&session, "hash", hash)?;
    session.print(&Reply::EndpointHashKv(&all))?;
    failure.map_or(Ok(()), Err)
}

/// Calls one endpoint after the other; returns the answers, and the failure with which the command ends after it has printed them.
fn call_each<T>(
    session: &Session,
    what: &str,
    call: impl AsyncFn(Client) -> Result<T, Error>,
) -> Result<(Vec<FromEndpoint<T>>, Option<Failure>), Failure> {
    let (endpoints, fallback) = known_endpoints(session)?;
    let (mut answers, mut last_error, mut is_anyone_there) = (Vec::new(), None, false);
    for endpoint in endpoints {
        let report =
            |text: &str| eprintln!("Failed to get the {what} of endpoint {endpoint} ({text})");
        if let Some((fallback, cause)) =
            fallback.as_ref().and_then(|it| Some((it, it.survey.silence_of(&endpoint)?)))
        {
            report(&format!("{}: {cause}", fallback.error.message()));
            continue;
        }
        let client =
            session.client_of(&endpoint).map_err(|error| Failure::bad_args(error.to_string()))?;
        let answer = session.block_on(call(client.clone()));
        is_anyone_there |= client.has_connected();
        match answer {
            Ok(reply) => answers.push(FromEndpoint { endpoint, reply }),
            Err(error) => {
                last_attempt(&error).into_iter().for_each(log::retry);
                report(&cause::after_message(&error));
                last_error = Some(error);
            }
        }
    }
    let failure = match (fallback, last_error) {
        (Some(fallback), _) => Some(fallback.failure()),
        (None, Some(error)) => {
            let failure = failure::caused_by(Failure::error(&error.message()), &error);
            Some(if failure.is_unanswered && is_anyone_there {
                explain_by(&session.block_on(survey::quick(session.connector())).facts, failure)
            } else {
                failure
            })
        }
        (None, None) => None,
    };
    Ok((answers, failure))
}
