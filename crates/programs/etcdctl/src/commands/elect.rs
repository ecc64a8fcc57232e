//! `elect`: campaigns in a named election, or observes its leaders.

use retcd_api::etcdserverpb::{RangeResponse, WatchCreateRequest};
use retcd_api::mvccpb::{KeyValue, event::EventType};
use retcd_client::concurrency::Election;
use retcd_client::{Client, Get, cancellation, prefix_end};

use crate::failure;
use crate::interrupts::Interrupts;
use crate::lease_session::{self, read_key, revision};
use crate::print::{Printer, Reply};
use crate::session::Session;
use retcd_command_line::{Action, Command, Exit, Failure, Flag, Invocation};

/// Seconds after which the leadership of a process that died ends.
const TTL: i64 = 60;
const EXPIRED: &str = "elect: session expired";

pub(super) const COMMAND: Command = Command {
    operands: "<election-name> [proposal]",
    short: "Observes and participates in leader election",
    flags: &[Flag::bool("listen", "show the leaders, without campaigning").short('l')],
    ..Command::new("elect", "concurrency", Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let listens = invocation.flags.bool("listen");
    match invocation.args.as_slice() {
        [name] if listens => {
            let session = Session::open(invocation)?;
            session.block_on(listen(&session, name))
        }
        [_] => Err(Failure::bad_args("no proposal argument but -l not set")),
        [_, _] if listens => Err(Failure::bad_args("proposal given but -l is set")),
        [name, proposal] => {
            let session = Session::open(invocation)?;
            session.block_on(campaign(&session, name, proposal))
        }
        _ => Err(Failure::bad_args(
            "elect takes one election name argument and an optional proposal argument",
        )),
    }
}

async fn campaign(session: &Session, name: &[u8], proposal: &[u8]) -> Result<(), Failure> {
    let mut interrupts = Interrupts::listen()?;
    let lease = lease_session::start(session.connector(), TTL, &mut interrupts).await?;
    let attempt = Box::pin(async {
        let leadership = Election::from_bytes(&lease, name).campaign(proposal).await?;
        Ok((read_key(&lease, leadership.key(), leadership.create_revision()).await?, leadership))
    });
    let lead = async {
        let (own, leadership) =
            lease_session::acquire(&lease, &mut interrupts, EXPIRED, attempt).await?;
        lease_session::hold(leadership.lost(), &mut interrupts, EXPIRED, session.printer, &own)
            .await
    };
    lead.await.and(lease_session::close(&lease, session.connector()).await)
}

async fn listen(session: &Session, name: &[u8]) -> Result<(), Failure> {
    let mut interrupts = Interrupts::listen()?;
    let client = session.stream_client();
    tokio::select! {
        failure = observe(&client, session.printer, name) => Err(failure),
        () = interrupts.next() => Ok(()),
    }
}

/// Prints each leader, until that fails.
async fn observe(client: &Client, printer: Printer, name: &[u8]) -> Failure {
    let prefix = [name, b"/"].concat();
    loop {
        let observed = async {
            let reply = client.range(Get::prefix(&prefix).oldest_first().limit(1)).await;
            let reply = reply.map_err(|error| failure::caused_by(lost(), &error))?;
            observe_leader(client, printer, &prefix, reply).await
        };
        if let Err(failure) = observed.await {
            return failure;
        }
    }
}

fn lost() -> Failure {
    Failure::new(Exit::Error, "elect: observer lost")
}

/// Prints the leader in `reply`, or the next one if there is none, and its proclamations until it resigns.
async fn observe_leader(
    client: &Client,
    printer: Printer,
    prefix: &[u8],
    mut reply: RangeResponse,
) -> Result<(), Failure> {
    let mut seen_at = revision(reply.header.as_ref());
    let leader = if let Some(kv) = reply.kvs.first() {
        kv.clone()
    } else {
        let Some(kv) = next_candidate(client, prefix, seen_at + 1).await? else { return Ok(()) };
        seen_at = kv.mod_revision;
        kv
    };
    // The first line has only the key. Later ones also have the count of the range.
    let mut header = reply.header;
    if let Some(header) = &mut header {
        header.revision = seen_at;
    }
    let shown = RangeResponse { header, kvs: vec![leader.clone()], ..Default::default() };
    printer.print(&Reply::Range(&shown))?;

    let mut watcher = client.watcher();
    let key = leader.key.clone();
    let request = WatchCreateRequest { key, start_revision: seen_at + 1, ..Default::default() };
    watcher.create(request).await;
    loop {
        let news = watcher.next().await.map_err(|_| lost())?;
        if cancellation(&news).is_some() {
            // The events are compacted: the present leader is read again.
            return if news.compact_revision == 0 { Err(lost()) } else { Ok(()) };
        }
        for event in news.events {
            if event.r#type() == EventType::Delete {
                return Ok(());
            }
            reply.header = news.header;
            reply.kvs = event.kv.into_iter().collect();
            printer.print(&Reply::Range(&reply))?;
        }
    }
}

/// Waits for a key in an empty queue. `None` if the events are compacted.
async fn next_candidate(
    client: &Client,
    prefix: &[u8],
    start_revision: i64,
) -> Result<Option<KeyValue>, Failure> {
    let mut watcher = client.watcher();
    let request = WatchCreateRequest {
        key: prefix.to_vec().into(),
        range_end: prefix_end(prefix).into(),
        start_revision,
        ..Default::default()
    };
    watcher.create(request).await;
    loop {
        let news = watcher.next().await.map_err(|_| lost())?;
        if cancellation(&news).is_some() {
            return if news.compact_revision == 0 { Err(lost()) } else { Ok(None) };
        }
        let mut puts = news.events.into_iter().filter(|event| event.r#type() == EventType::Put);
        if let Some(kv) = puts.next().and_then(|event| event.kv) {
            return Ok(Some(kv));
        }
    }
}
