//! The tree, the search and the history of the Keys page, from etcd's `Range`.
//!
//! etcd counts all keys of a range for each request, also with a limit. So each function makes few requests, and returns a partial
//! page when its time is up.

use std::time::{Duration, Instant};

use bytes::Bytes;
use retcd_api::error::{Code, RpcError};
use retcd_api::mvccpb::Event;
use retcd_api::retcdpb::{
    Child, ChildrenRequest, ChildrenResponse, FoundKey, HistoryRequest, HistoryResponse,
    SearchRequest, SearchResponse,
};
use retcd_client::{Client, Error, Get, prefix_range};

const TIME_MAX: Duration = Duration::from_secs(1);
const TREE_KEYS_PER_REQUEST: i64 = 500;
const SEARCH_KEYS_PER_REQUEST: i64 = 5000;
/// A response ends after this many bytes of names or values.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

pub(super) fn needs_retcd() -> Error {
    Error::Rpc(RpcError::other(Code::Unimplemented, "this needs a retcd member"))
}

/// Skips to the end of each large folder. The difference between the counts of two requests is the number of its keys.
pub(super) async fn children(
    client: &Client,
    request: ChildrenRequest,
) -> Result<ChildrenResponse, Error> {
    let (started, limit) = (Instant::now(), limit(request.limit, 1000));
    let separator = if request.separator.is_empty() { b"/" } else { &*request.separator };
    let folder = |key: &Bytes| {
        let rest = key.strip_prefix(&*request.prefix)?;
        let end =
            rest.windows(separator.len()).position(|window| window == separator)? + separator.len();
        Some(key.slice(..request.prefix.len() + end))
    };
    // The first key behind a name. `None` if no key can follow.
    let behind = |name: &Bytes| match folder(name) {
        Some(folder) => Some(prefix_range(folder.to_vec()).1).filter(|end| *end != [0]),
        None => Some([name, &b"\0"[..]].concat()),
    };
    let (start, end) = prefix_range(request.prefix.to_vec());
    let all =
        client.range(Get::range(start.clone(), end.clone()).serializable().count_only()).await?;
    let revision = all.header.unwrap_or_default().revision;
    let mut response =
        ChildrenResponse { header: all.header, keys: all.count, ..Default::default() };
    let mut from = if request.after.is_empty() {
        Some(start)
    } else {
        behind(&request.after).map(|key| key.max(start))
    };
    // Whether the last child is a folder whose count still includes all keys behind it.
    let mut is_open = false;
    let mut bytes = 0;
    while let Some(key) = from.take() {
        let get = Get::range(key, end.clone())
            .serializable()
            .keys_only()
            .limit(TREE_KEYS_PER_REQUEST)
            .at(revision);
        let page = client.range_bounded(get.into()).await?;
        if let Some(last) = response.children.last_mut() {
            last.keys -= if is_open { page.count } else { 0 };
            if started.elapsed() > TIME_MAX {
                response.more = page.count > 0;
                break;
            }
        }
        let mut remaining = page.count;
        for run in
            page.kvs.chunk_by(|a, b| folder(&a.key).is_some_and(|name| b.key.starts_with(&name)))
        {
            if response.children.len() == limit || bytes > RESPONSE_BYTES_MAX {
                response.more = true;
                return Ok(response);
            }
            let (first, length) = (&run[0], i64::try_from(run.len()).unwrap_or(i64::MAX));
            let is_cut = page.more && run.last() == page.kvs.last();
            let child = match folder(&first.key) {
                Some(name) => Child {
                    name,
                    keys: if is_cut { remaining } else { length },
                    ..Default::default()
                },
                None => Child {
                    name: first.key.clone(),
                    mod_revision: first.mod_revision,
                    lease: first.lease,
                    ..Default::default()
                },
            };
            if is_cut {
                (from, is_open) = (behind(&child.name), child.keys > 0);
            }
            remaining -= length;
            bytes += child.name.len();
            // A copy, so that the rest of the page is freed.
            response.children.push(Child { name: Bytes::copy_from_slice(&child.name), ..child });
        }
    }
    Ok(response)
}

/// Finds only keys that exist.
pub(super) async fn search(
    client: &Client,
    request: SearchRequest,
) -> Result<SearchResponse, Error> {
    if request.only_deleted {
        return Err(needs_retcd());
    }
    let (start, end) = prefix_range(request.prefix.to_vec());
    let from = start.max([&request.after, &b"\0"[..]].concat());
    let get = Get::range(from, end).serializable().keys_only().limit(SEARCH_KEYS_PER_REQUEST);
    let page = client.range_bounded(get.into()).await?;
    let mut response = SearchResponse { header: page.header, ..Default::default() };
    let text = &request.text;
    let matches = |key: &[u8]| {
        text.is_empty()
            || key[request.prefix.len()..]
                .windows(text.len())
                .any(|part| part.eq_ignore_ascii_case(text))
    };
    for (position, kv) in page.kvs.iter().enumerate() {
        if matches(&kv.key) {
            response.keys.push(FoundKey {
                key: kv.key.clone(),
                mod_revision: kv.mod_revision,
                deleted: false,
            });
        }
        let is_last = position + 1 == page.kvs.len();
        if if is_last { page.more } else { response.keys.len() == limit(request.limit, 100) } {
            response.next = kv.key.clone();
            break;
        }
    }
    Ok(response)
}

/// Follows the mod revisions back to the creation of the key. Deletions and earlier generations are not found.
pub(super) async fn history(
    client: &Client,
    request: HistoryRequest,
) -> Result<HistoryResponse, Error> {
    let (started, mut bytes) = (Instant::now(), 0);
    let (mut response, mut before) = (HistoryResponse::default(), request.before_revision);
    while before != 1 {
        let get = Get::key(request.key.clone()).serializable().at((before - 1).max(0));
        let found = match client.range(if request.keys_only { get.keys_only() } else { get }).await
        {
            Err(Error::Rpc(RpcError::Compacted)) => break,
            found => found?,
        };
        response.header = response.header.or(found.header);
        let Some(kv) = found.kvs.into_iter().next() else { break };
        let is_full =
            response.versions.len() == limit(request.limit, 100) || bytes > RESPONSE_BYTES_MAX;
        if is_full || !response.versions.is_empty() && started.elapsed() > TIME_MAX {
            response.more = true;
            break;
        }
        (before, bytes) = (
            if kv.version > 1 { kv.mod_revision } else { 1 },
            bytes + kv.key.len() + kv.value.len(),
        );
        response.versions.push(Event { kv: Some(kv), ..Event::default() });
    }
    Ok(response)
}

fn limit(requested: i64, default: usize) -> usize {
    usize::try_from(requested).ok().filter(|limit| *limit > 0).unwrap_or(default).min(10_000)
}
