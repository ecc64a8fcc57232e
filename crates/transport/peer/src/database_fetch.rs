//! Database fetch: a member downloads the raw database file that its leader has [offered](super::database_offer).
//!
//! ```text
//!   leader ── offer, again and again ──► receiver ── open, read, read …, close ──► a follower, or else the leader
//! ```
//!
//! Nothing is converted, so the transfer runs at disk and network speed, and a follower as the source takes the load off the leader. A
//! source keeps the file pinned for a while after the last read, and the receiver keeps its partial file, so an interrupted download
//! resumes. If no source delivers, for example because no file is encrypted with the receiver's key, the leader sends a record stream.
//!
//! An arbiter gets no file: the response to "open" contains all rows that it stores.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, Response, StatusCode};
use retcd_api::raftpb::{Message, MessageType};
use retcd_http_server::http_response::error;
use retcd_net::url::Url;
use retcd_routes::PeerRoute;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::AbortOnDropHandle;

use super::callbacks::{DatabaseFiles, Download};
use super::chunks::ChunkSender;
use super::own_requests::{Caller, PIECE_BYTES, decoded, encoded, successful};
use super::record_pull;
use super::server::forbidden;
use super::shared::Shared;
use super::snapshot_stream::{IncomingTransfer, ReceiveError, snapshot_index};
use super::urls::{UrlPicker, parse_urls};
use super::wire::own::{self, Stage};

/// How long the response to an offer waits for the fetch to end (a long poll). The leader adds this to its request timeout.
pub(crate) const ANSWER_WAIT: Duration = Duration::from_secs(1);
/// Added to the request timeout for reading a piece of 1 MiB. Allows for a link of 50 KiB/s per read.
const PIECE_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of concurrent reads, so that neither disk waits for the network.
const READS_MAX: usize = 3;
/// How long after the last received piece the source of a partial download is retried, before the download restarts from the
/// next source. Long enough for the source to restart. In-flight requests are not aborted.
const SOURCE_RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Retries stop after this long without a piece from any source; the leader then sends the database. In-flight requests are not aborted.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The pause after a fetch has failed on a damaged file, which the leader would offer again at once.
const DAMAGE_PAUSE: Duration = Duration::from_secs(2);

/// The fetch for the latest offer. Dropping it cancels the download.
pub(crate) struct Fetch {
    id: u64,
    term: u64,
    progress: watch::Receiver<Result<own::Progress, String>>,
    _stop: DropGuard,
}

/// Starts the fetch if the offer is new, and responds with its progress.
pub(crate) async fn answer(
    shared: &Arc<Shared>,
    headers: &HeaderMap,
    offer: own::Offer,
) -> Response<Bytes> {
    if offer.message.r#type() != MessageType::MsgSnap {
        return error(StatusCode::BAD_REQUEST, &ReceiveError::WrongType.to_string());
    }
    if let Err(refusal) = shared.check_received(&offer.message) {
        return forbidden(refusal, headers);
    }
    let Some(mut progress) = start_or_subscribe(shared, offer, false) else {
        return error(StatusCode::CONFLICT, "a later leader has offered a database");
    };
    let has_ended = |progress: &Result<own::Progress, String>| {
        !progress.as_ref().is_ok_and(|progress| progress.stage() == Stage::Running)
    };
    let is_stopped =
        timeout(ANSWER_WAIT, progress.wait_for(has_ended)).await.is_ok_and(|ended| ended.is_err());
    let progress = progress.borrow().clone();
    match progress {
        Ok(_) if is_stopped => error(StatusCode::INTERNAL_SERVER_ERROR, "the transfer was stopped"),
        Ok(progress) => encoded(&own::Progress { takes_records: true, ..progress }),
        Err(reason) => error(StatusCode::INTERNAL_SERVER_ERROR, &reason),
    }
}

/// Starts the fetch for a new offer in a stream from `leader`. Raft's acknowledgement of the
/// snapshot is the only response.
pub(crate) fn accept_streamed(shared: &Arc<Shared>, leader: u64, message: Message) {
    if let Ok(offer) = <own::Offer as prost::Message>::decode(message.context)
        && (offer.message.r#type(), offer.message.from) == (MessageType::MsgSnap, leader)
        && shared.check_received(&offer.message).is_ok()
    {
        start_or_subscribe(shared, offer, true);
    }
}

fn start_or_subscribe(
    shared: &Arc<Shared>,
    offer: own::Offer,
    is_streamed: bool,
) -> Option<watch::Receiver<Result<own::Progress, String>>> {
    let mut latest = shared.fetch.lock();
    let (id, term) = (offer.id, offer.message.term);
    match &*latest {
        Some(fetch) if fetch.id == id => return Some(fetch.progress.clone()),
        Some(fetch) if fetch.term > term => return None,
        _ => {}
    }
    let files = shared.callbacks().database_files.clone()?;
    let (sender, progress) = watch::channel(Ok(own::Progress::default()));
    let stop: CancellationToken = shared.stopped().child_token();
    let task = Task { shared: shared.clone(), files, progress: sender, delivered: Instant::now() };
    shared.spawn(&stop, task.run(offer, is_streamed));
    *latest = Some(Fetch { id, term, progress: progress.clone(), _stop: stop.drop_guard() });
    Some(progress)
}

/// Why a fetch from one source failed.
enum Failed {
    /// A connection error; a retry may succeed.
    Connection(String),
    /// The source has no usable database.
    Source(String),
    /// The file was downloaded completely, but its checksums are wrong.
    Damaged(String),
    /// A failure on this member; another source would not help.
    Local(io::Error),
}

struct Task {
    shared: Arc<Shared>,
    files: Arc<dyn DatabaseFiles>,
    progress: watch::Sender<Result<own::Progress, String>>,
    /// When the last piece arrived; initially, when the fetch started.
    delivered: Instant,
}

impl Task {
    async fn run(mut self, offer: own::Offer, is_streamed: bool) {
        let shared = self.shared.clone();
        let transfer = IncomingTransfer::begin(&shared, &offer.message);
        let mut fetched = self.fetch_from_any(&offer).await;
        if matches!(fetched, Ok(None))
            && is_streamed
            && !offer.message.context.is_empty()
            && self.files.holds_keys()
            && let Some(leader) = offer.sources.last()
        {
            for url in parse_urls(leader.id, &leader.urls) {
                fetched = record_pull::pull(&shared, &url, &offer.message).await.map(Some);
                if fetched.is_ok() {
                    break;
                }
            }
        }
        let stage = match fetched {
            Ok(Some((message, bytes))) => transfer.saved(message, bytes).map(|()| Stage::Done),
            Ok(None) if self.files.holds_keys() => Ok(Stage::Unavailable),
            Ok(None) => {
                Err(transfer.failed(io::Error::other("no member has a state for an arbiter")))
            }
            Err(error) => Err(transfer.failed(error)),
        };
        self.progress.send_modify(|progress| match stage {
            Ok(stage) => progress.iter_mut().for_each(|progress| progress.set_stage(stage)),
            Err(error) => *progress = Err(error.to_string()),
        });
    }

    /// Returns the snapshot message for Raft and the size of the database, which is now durable. `None` if no source delivered one.
    async fn fetch_from_any(&mut self, offer: &own::Offer) -> io::Result<Option<(Message, u64)>> {
        let usable = |source: &own::Source| {
            let urls = parse_urls(source.id, &source.urls);
            (!urls.is_empty()).then(|| (source.id, UrlPicker::new(urls)))
        };
        let mut sources: VecDeque<_> = offer.sources.iter().filter_map(usable).collect();
        // Only the first connection failure since the last received piece is logged.
        let mut reported = None;
        let (mut was_refused, mut pause) = (false, Duration::ZERO);
        while let Some((source, urls)) = sources.pop_front() {
            let url = urls.pick();
            let source_member_id = format!("{source:x}");
            let fetched = self.fetch_from(source, &url, &offer.message).await;
            match fetched {
                Err(Failed::Source(_)) => was_refused = true,
                Err(Failed::Damaged(_)) => pause = DAMAGE_PAUSE,
                Ok(_) | Err(Failed::Connection(_) | Failed::Local(_)) => {}
            }
            match fetched {
                Ok(fetched) => return Ok(Some(fetched)),
                Err(Failed::Local(error)) => return Err(error),
                Err(Failed::Source(error) | Failed::Damaged(error)) => {
                    tracing::warn!(
                        source_member_id,
                        error,
                        "a member has no usable database for this one"
                    );
                }
                Err(Failed::Connection(error)) => {
                    if reported.replace(self.delivered) != Some(self.delivered) {
                        tracing::warn!(
                            source_member_id,
                            error,
                            "could not fetch a database, trying again"
                        );
                    }
                    let waited = self.delivered.elapsed();
                    if waited > STALL_TIMEOUT {
                        break;
                    }
                    urls.avoid(&url);
                    let has_begun = self
                        .progress
                        .borrow()
                        .as_ref()
                        .is_ok_and(|progress| progress.source == source);
                    // Once any source has refused, only the source of a partial download is retried: the leader can export instead.
                    if has_begun && waited < SOURCE_RETRY_TIMEOUT {
                        sources.push_front((source, urls));
                    } else if has_begun || !was_refused {
                        sources.push_back((source, urls));
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
        tokio::time::sleep(pause).await;
        Ok(None)
    }

    async fn fetch_from(
        &mut self,
        source: u64,
        url: &Url,
        offered: &Message,
    ) -> Result<(Message, u64), Failed> {
        let caller = Caller::default();
        let (format_max, without_keys) = (self.files.format_max(), !self.files.holds_keys());
        let open = own::Open {
            message: offered.clone(),
            format_max,
            without_keys,
            key_id: self.files.key_id(),
            as_records: false,
        };
        // The source flushes its applied changes to the file before it responds, so the timeout must allow for a disk write.
        let limit = self.shared.settings.request_timeout();
        let answer = caller.call(&self.shared, (url, PeerRoute::DatabaseOpen), &open, limit).await;
        let answer = answer.map_err(|error| Failed::Connection(error.to_string()))?;
        // A source issues its credential when it connects to this member, which may have just
        // started. A slower source is skipped; the leader's credential is in the offer.
        if answer.status() == StatusCode::UNAUTHORIZED
            && self.delivered.elapsed() < self.shared.settings.dial_timeout
        {
            tokio::time::sleep(RETRY_PAUSE).await;
            return Box::pin(self.fetch_from(source, url, offered)).await;
        }
        let own::Opened { id, bytes, snapshot, rows, .. } =
            decoded(&answer).map_err(Failed::Source)?;
        drop(caller);
        let message =
            Message { snapshot: Some(snapshot), context: Bytes::new(), ..offered.clone() };
        let index = snapshot_index(&message);
        if without_keys {
            self.files.save_rows(rows, index).await.map_err(Failed::Local)?;
            return Ok((message, answer.body().len() as u64));
        }
        let download = self.files.download(id, bytes, index).await.map_err(Failed::Local)?;
        let Download { offset, sender, saved } = download;
        let stage = Stage::Running.into();
        drop(self.progress.send_replace(Ok(own::Progress {
            stage,
            index,
            bytes,
            source,
            ..Default::default()
        })));
        tracing::info!(
            source_member_id = %format!("{source:x}"),
            incoming_snapshot_index = index,
            incoming_snapshot_size_bytes = bytes,
            offset,
            "fetching the database of another member"
        );
        let read = self.read(url, id, offset..bytes, sender).await;
        if !matches!(read, Err(Failed::Connection(_))) {
            self.close(url, id);
        }
        match (read, saved.await) {
            (_, Ok(())) => Ok((message, bytes)),
            (Err(failed), Err(_)) => Err(failed),
            (Ok(()), Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                Err(Failed::Damaged(error.to_string()))
            }
            (Ok(()), Err(error)) => Err(Failed::Local(error)),
        }
    }

    /// Reads a range of the file into `sender`. A closed channel does not count as a failure of the source.
    async fn read(
        &mut self,
        url: &Url,
        id: u64,
        part: std::ops::Range<u64>,
        sender: ChunkSender,
    ) -> Result<(), Failed> {
        let end = part.end;
        let mut offsets = part.step_by(PIECE_BYTES as usize);
        let shared = self.shared.clone();
        let start = |caller: Caller, offset: u64| {
            let (shared, url) = (shared.clone(), url.clone());
            let len = u32::try_from(end - offset).map_or(PIECE_BYTES, |rest| rest.min(PIECE_BYTES));
            AbortOnDropHandle::new(tokio::spawn(async move {
                let read = own::Read { id, offset, len };
                let limit = shared.settings.request_timeout() + PIECE_TIMEOUT;
                let answer =
                    caller.call(&shared, (&url, PeerRoute::DatabaseRead), &read, limit).await;
                let answer = answer.map_err(|error| Failed::Connection(error.to_string()))?;
                match successful(&answer).map_err(Failed::Source)? {
                    piece if piece.len() == len as usize => Ok((caller, piece)),
                    _ => Err(Failed::Source("its file is shorter than announced".to_owned())),
                }
            }))
        };
        let first = offsets.by_ref().take(READS_MAX);
        let mut reads: VecDeque<_> = first.map(|offset| start(Caller::default(), offset)).collect();
        while let Some(read) = reads.pop_front() {
            let (caller, piece) =
                read.await.map_err(|error| Failed::Local(io::Error::other(error)))??;
            reads.extend(offsets.next().map(|offset| start(caller, offset)));
            if sender.send(piece).await.is_err() {
                return Ok(());
            }
            self.delivered = Instant::now();
        }
        let _ = sender.finish().await;
        Ok(())
    }

    /// Lets the source release its file now, instead of a minute later.
    fn close(&self, url: &Url, id: u64) {
        let (shared, url) = (self.shared.clone(), url.clone());
        self.shared.spawn(self.shared.stopped(), async move {
            let close = own::Close { id };
            drop(
                Caller::default()
                    .call(
                        &shared,
                        (&url, PeerRoute::DatabaseClose),
                        &close,
                        shared.settings.request_timeout(),
                    )
                    .await,
            );
        });
    }
}
