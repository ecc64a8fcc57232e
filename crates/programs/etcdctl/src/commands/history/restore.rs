//! `history --restore`: writes an earlier value of a key again.
//!
//! The value goes from one reply into the next request, so every byte of it stays as it was. It is written only if the key is still as it
//! was when the command began.

use std::collections::HashSet;
use std::fmt::Write;

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::PutResponse;
use retcd_api::mvccpb::event::EventType;
use retcd_api::mvccpb::{Event, KeyValue};
use retcd_api::retcdpb::HistoryRequest;
use retcd_client::{Client, Code, Error, Get};
use retcd_key_file::is_queued;

use crate::failure;
use crate::print::{Format, Reply, size, write_out};
use crate::session::Session;
use crate::transfer::calls::Calls;
use crate::transfer::writer::{CHANGED, Writer};
use crate::transfer::{Action, Entry};
use retcd_command_line::{Exit, Failure};

/// An earlier value.
struct Earlier {
    kv: KeyValue,
    /// If the wanted revision is that of a deletion. The value is the one before it.
    deletion: Option<i64>,
}

/// `revision`: when the key had the value; 0 for the newest. `other`: an endpoint of another cluster that has the value; empty for this
/// one.
pub(super) fn run(
    session: &Session,
    key: &[u8],
    revision: i64,
    other: &str,
) -> Result<(), Failure> {
    let client = session.client();
    let source = if other.is_empty() {
        client.clone()
    } else {
        session.client_of_restored_cluster(other)?
    };
    let (earlier, put) = session.block_on(async {
        // First of all: what is written after this is not overwritten.
        let current = read(&client, key, 0).await.map_err(|error| failure::request(&error))?;
        let earlier = find(&source, key, revision).await?;
        let put = write(session, &earlier.kv, current).await?;
        Ok((earlier, put))
    })?;
    match session.printer.format {
        Format::Simple { .. } => write_out(describe(&earlier, &put, other).as_bytes()),
        Format::Fields | Format::Json | Format::Protobuf | Format::Table => {
            session.print(&Reply::Put(&put))
        }
    }
}

async fn write(
    session: &Session,
    earlier: &KeyValue,
    current: Option<KeyValue>,
) -> Result<PutResponse, Failure> {
    if current.is_none() && is_queued(&earlier.key, earlier.lease) {
        return Err(Failure::error(
            &"the key belonged to a lock or an election, which it would block without its lease",
        ));
    }
    // Without its lease, a deleted key such as Patroni's leader key would stay for ever.
    let (mod_revision, lease) =
        current.as_ref().map_or((0, earlier.lease), |kv| (kv.mod_revision, kv.lease));
    if lease != 0 && earlier.lease != 0 && lease != earlier.lease {
        return Err(Failure::error(
            &"the key has another lease now, whose owner did not write this value",
        ));
    }
    let action = if current.is_some() { Action::Overwrite } else { Action::Create }.into();
    let (key, value) = (earlier.key.clone(), earlier.value.clone());
    let calls = Calls::new(session);
    let writer = Writer::new(&calls, HashSet::new());
    writer
        .write(vec![Entry { key, value, lease, action, mod_revision, ..Entry::default() }])
        .await?;
    let outcome = writer.outcome.into_inner();
    match outcome.conflicts.entries().next()?.map(|step| step.notes.concat()).as_deref() {
        None => Ok(PutResponse { header: outcome.header, prev_kv: current }),
        Some(CHANGED) => Err(Failure::error(
            &"the key was modified concurrently and was not restored: check its history and try again",
        )),
        Some(reason) => Err(Failure::error(&format!("the key was not restored ({reason})"))),
    }
}

async fn read(client: &Client, key: &[u8], revision: i64) -> Result<Option<KeyValue>, Error> {
    let reply = client.range(Get::key(key.to_vec()).at(revision)).await?;
    Ok(reply.kvs.into_iter().next())
}

/// Like [`read`], but also finds the version that a compaction after `revision` has kept.
async fn read_stored(
    source: &Client,
    key: &[u8],
    revision: i64,
) -> Result<Option<KeyValue>, Error> {
    match read(source, key, revision).await {
        Err(Error::Rpc(RpcError::Compacted)) => {}
        result => return result,
    }
    let kept = match version_before(source, key, revision.saturating_add(1)).await {
        Ok(event) => event.filter(|it| it.r#type() == EventType::Put).and_then(|it| it.kv),
        // An etcd member serves no history, but its current version may be old enough.
        Err(Error::Rpc(error)) if error.code() == Code::Unimplemented => {
            read(source, key, 0).await?
        }
        Err(error) => return Err(error),
    };
    // The kept version was current from its own revision up to the compaction.
    kept.filter(|kv| kv.mod_revision <= revision).map(Some).ok_or(Error::Rpc(RpcError::Compacted))
}

async fn find(source: &Client, key: &[u8], revision: i64) -> Result<Earlier, Failure> {
    let refused = |error: Error| match error {
        Error::Rpc(RpcError::Compacted) => Failure::new(
            Exit::Error,
            format!("revision {revision} is compacted: only a backup may still have the value"),
        ),
        error => failure::request(&error),
    };
    if let Some(kv) = read_stored(source, key, revision).await.map_err(refused)? {
        return Ok(Earlier { kv, deletion: None });
    }
    if revision == 0 {
        return Err(Failure::new(Exit::Error, "the key does not exist there"));
    }
    // The state at a deletion no longer has the key. Revision 1 is that of an empty store, and 0 would be the newest.
    if revision > 1
        && let Some(kv) = read_stored(source, key, revision - 1).await.map_err(refused)?
    {
        return Ok(Earlier { kv, deletion: Some(revision) });
    }
    let mut text = format!("the key did not exist at revision {revision}");
    if let Some(deletion) = deletion_before(source, key, revision).await {
        write!(text, ": it was deleted at revision {deletion}, and --restore {deletion} brings back the value before that")
            .expect("a string takes everything");
    }
    Err(Failure::new(Exit::Error, text))
}

/// Members of etcd do not tell.
async fn deletion_before(source: &Client, key: &[u8], revision: i64) -> Option<i64> {
    let newest = version_before(source, key, revision).await.ok()??;
    let is_deletion = newest.r#type() == EventType::Delete;
    newest.kv.filter(|_| is_deletion).map(|kv| kv.mod_revision)
}

/// The newest stored put or deletion before `revision`.
async fn version_before(
    source: &Client,
    key: &[u8],
    revision: i64,
) -> Result<Option<Event>, Error> {
    let request = HistoryRequest {
        key: key.to_vec().into(),
        before_revision: revision,
        limit: 1,
        keys_only: false,
    };
    Ok(source.inspection().history(request).await?.versions.into_iter().next())
}

fn describe(earlier: &Earlier, put: &PutResponse, other: &str) -> String {
    let Earlier { kv, deletion } = earlier;
    let bytes = size(i64::try_from(kv.value.len()).unwrap_or(i64::MAX));
    let now = put.header.as_ref().map_or(0, |header| header.revision);
    let of = if other.is_empty() { String::new() } else { format!(" of {other}") };
    let mut lines = vec![format!(
        "restored the value of revision {}{of} ({bytes}) as revision {now}",
        kv.mod_revision
    )];
    if let Some(deletion) = deletion {
        lines.push(format!("it is the value before the deletion at revision {deletion}"));
    }
    if let Some(replaced) = &put.prev_kv {
        lines.push(format!("it replaces the value of revision {}", replaced.mod_revision));
    }
    if let Some(lease) = put.prev_kv.as_ref().map(|kv| kv.lease).filter(|lease| *lease != 0) {
        lines.push(format!("the key keeps its lease, {lease:x}"));
    } else if kv.lease != 0 && put.prev_kv.is_none() {
        lines.push(format!("the key has its lease again, {:x}", kv.lease));
    } else if kv.lease != 0 {
        lines.push(format!("the lease that it had then, {:x}, is not restored", kv.lease));
    }
    lines.join("\n") + "\n"
}
