//! The steps that `lock` and `elect` share around the client library's recipes.

use bytes::Bytes;
use retcd_client::concurrency::{Error, Session};
use retcd_client::{Get, RangeResponse, ResponseHeader, RpcError};
use retcd_command_line::{Exit, Failure};

use crate::connector::Connector;
use crate::interrupts::Interrupts;
use crate::print::{Printer, Reply};
use crate::{diagnosis, failure};

/// Starts a session. This waits for a cluster without a time limit, so it reports the reason for a
/// delay, and can be interrupted.
pub(crate) async fn start(
    connector: &Connector,
    ttl: i64,
    interrupts: &mut Interrupts,
) -> Result<Session, Failure> {
    let interrupted = async {
        tokio::select! {
            () = diagnosis::report_delay(connector.clone(), || true) => interrupts.next().await,
            () = interrupts.next() => {}
        }
    };
    tokio::select! {
        started = Session::with_ttl(&connector.client, ttl) => {
            started.map_err(|error| failure::request(&error))
        }
        () = interrupted => Err(canceled()),
    }
}

/// Waits for a lock or an election. `expired` is the message for a lost session.
pub(crate) async fn acquire<T>(
    session: &Session,
    interrupts: &mut Interrupts,
    expired: &str,
    attempt: impl Future<Output = Result<T, Error>>,
) -> Result<T, Failure> {
    let outcome = tokio::select! {
        outcome = attempt => outcome,
        () = session.done() => Err(Error::SessionExpired),
        () = interrupts.next() => return Err(canceled()),
    };
    outcome.map_err(|error| match error {
        Error::Client(error) => failure::request(&error),
        _ => Failure::new(Exit::Error, expired),
    })
}

/// Prints the key of a lock or a leadership, and holds it until an interrupt. `expired` is the
/// message if it is `lost` before.
pub(crate) async fn hold(
    lost: impl Future<Output = ()>,
    interrupts: &mut Interrupts,
    expired: &str,
    printer: Printer,
    key: &RangeResponse,
) -> Result<(), Failure> {
    let reply = Reply::Range(key);
    tokio::select! {
        biased;
        Err(failure) = printer.print_async(&reply) => Err(failure),
        () = interrupts.next() => Ok(()),
        () = lost => Err(Failure::new(Exit::Error, expired)),
    }
}

/// Reads the key of a lock or a leadership, for the output.
pub(crate) async fn read_key(
    session: &Session,
    key: &Bytes,
    create_revision: i64,
) -> Result<RangeResponse, Error> {
    let reply = session.client().range(Get::key(key)).await?;
    let is_own = reply.kvs.first().is_some_and(|kv| kv.create_revision == create_revision);
    if is_own { Ok(reply) } else { Err(Error::SessionExpired) }
}

/// Revokes the lease, which deletes the key.
pub(crate) async fn close(session: &Session, connector: &Connector) -> Result<(), Failure> {
    let closed = tokio::time::timeout(connector.command_timeout, session.close()).await;
    let closed =
        closed.unwrap_or(Err(retcd_client::Error::DeadlineExceeded { last_attempt: None }));
    closed.map_err(|error| failure::request(&error))
}

pub(crate) fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

fn canceled() -> Failure {
    Failure::error(&RpcError::ContextCanceled.message())
}
