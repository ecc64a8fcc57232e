//! `elect`: campaigns in a named election, or observes its leaders.

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{RangeResponse, WatchCreateRequest};
use retcd_api::mvccpb::{KeyValue, event::EventType};
use retcd_client::{Client, cancellation, concurrency, prefix_end};

use crate::failure;
use crate::interrupts::Interrupts;
use crate::lock_queue::{LockQueue, QueuedKey, grant_lease, revision};
use crate::print::{Printer, Reply};
use crate::session::Session;
use retcd_command_line::{Action, Command, Flag, Invocation};
use retcd_command_line::{Exit, Failure};

/// Seconds after which the leadership of a process that died ends.
const TTL: i64 = 60;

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
    let client = session.connector().client.clone();
    let mut interrupts = Interrupts::listen()?;
    let lease = grant_lease(session.connector(), TTL, &mut interrupts).await?;
    let keep_alive = concurrency::Session::with_lease(&client, lease);
    let joined = LockQueue::new(name).join(&client, proposal, lease).await;
    let key = joined.map_err(|error| failure::request(&error))?;
    let elected = tokio::select! {
        elected = wait_until_elected(&client, &key) => elected,
        () = keep_alive.done() => Err(expired()),
        () = interrupts.next() => Err(Failure::new(Exit::Error, RpcError::ContextCanceled.message())),
    };
    let result = match elected.and_then(|own| session.print(&Reply::Range(&own))) {
        Ok(()) => tokio::select! {
            () = interrupts.next() => Ok(()),
            () = keep_alive.done() => Err(expired()),
        },
        Err(failure) => Err(failure),
    };
    let resigned = key.release(&session.client(), lease).await;
    // The first error is the one to report.
    result?;
    resigned.map_err(|error| failure::request(&error))
}

async fn wait_until_elected(client: &Client, key: &QueuedKey) -> Result<RangeResponse, Failure> {
    key.wait_until_first(client).await.map_err(|error| failure::request(&error))?;
    let own = key.read(client).await.map_err(|error| failure::request(&error))?;
    own.ok_or_else(expired)
}

fn expired() -> Failure {
    Failure::new(Exit::Error, "elect: session expired")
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
    let queue = LockQueue::new(name);
    loop {
        let observed = async {
            let reply =
                queue.first(client).await.map_err(|error| failure::caused_by(lost(), &error))?;
            observe_leader(client, printer, &queue, reply).await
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
    queue: &LockQueue,
    mut reply: RangeResponse,
) -> Result<(), Failure> {
    let mut seen_at = revision(reply.header.as_ref());
    let leader = if let Some(kv) = reply.kvs.first() {
        kv.clone()
    } else {
        let kv = next_candidate(client, &queue.prefix, seen_at + 1).await?;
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

/// Waits for a key in an empty queue.
async fn next_candidate(
    client: &Client,
    prefix: &[u8],
    start_revision: i64,
) -> Result<KeyValue, Failure> {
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
            return Err(lost());
        }
        let mut puts = news.events.into_iter().filter(|event| event.r#type() == EventType::Put);
        if let Some(kv) = puts.next().and_then(|event| event.kv) {
            return Ok(kv);
        }
    }
}
