//! Stream readers: the streams that this member opens at its peers.
//!
//! A reader dials, decodes messages, steps them into Raft, and redials when the stream breaks. The first redials come in quick
//! succession: if the port refuses connections, the peer's process has exited, and Raft may start an election without waiting
//! for its timeout. A dial that times out proves nothing.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use http::StatusCode;
use retcd_api::raftpb::MessageType;
use retcd_net::http_connection as connection;
use retcd_net::url::Url;
use retcd_state_machine::history::HistoryRecord;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use super::shared::{Peer, Shared};
use super::stream_response::StreamResponse;
use super::wire::append;
use super::wire::frame::{self, Item, MESSAGE_BYTES_MAX};
use super::wire::headers::{self, Mismatch, RAFT_TO, REMOVED_MEMBER, Removed};
use super::wire::stream_kind::StreamKind;
use super::{credentials, database_fetch, histories};

/// Pause after an attempt to dial has failed, however long that took.
const REDIAL_PAUSE: Duration = Duration::from_millis(100);
/// Pauses before the first attempts after a stream broke. They cover the exit of a process, which closes its port last.
const PAUSES_AFTER_LOSS: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(5),
    Duration::from_millis(10),
    Duration::from_millis(25),
];
/// Only a stream that lasted this long is redialed with [`PAUSES_AFTER_LOSS`]; others use [`REDIAL_PAUSE`].
const STEADY_AFTER: Duration = Duration::from_secs(1);

/// How many times per read timeout a stream is checked for silence. One periodic timer is cheaper than a new timer for each message.
const SILENCE_CHECKS: u32 = 4;

/// Why a stream could not be opened, or ended.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("dial: {0}")]
    Dial(#[source] io::Error),
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(transparent)]
    Removed(#[from] Removed),
    #[error("the peer does not know this member")]
    Unknown,
    #[error("{0}")]
    Mismatch(Mismatch),
    /// With the member that has answered, if it tells.
    #[error("the peer has {0}")]
    OtherHistory(Box<HistoryRecord>, Option<u64>),
    #[error("the cluster at {0} has replaced this member's cluster")]
    Fenced(String),
    #[error("unexpected status {0}")]
    Status(StatusCode),
    #[error("received nothing for {0:?}")]
    Silent(Duration),
    #[error("the peer ended the stream")]
    Ended,
    #[error(transparent)]
    Frame(#[from] frame::Error),
}

impl Error {
    fn is_refused(&self) -> bool {
        matches!(self, Self::Dial(error) if connection::is_refused(error))
    }
}

/// Keeps one stream from a peer open until the peer is removed or the transport stops.
pub(crate) async fn run(shared: Arc<Shared>, peer: Arc<Peer>, kind: StreamKind) {
    let reader = Reader { shared: &shared, peer: &peer, kind };
    let mut pauses = [].iter();
    let mut last_failure = None;
    let mut refused_in_a_row = 0;
    loop {
        match reader.open().await {
            Ok(stream) => {
                refused_in_a_row = 0;
                last_failure = None;
                let was_steady = reader.serve(stream).await;
                pauses = if was_steady { PAUSES_AFTER_LOSS.iter() } else { [].iter() };
            }
            Err(error) => {
                // A persistent failure is logged once, not ten times a second.
                let failure = Some(std::mem::discriminant(&error));
                reader.note_failure(&error, failure != last_failure);
                last_failure = failure;
                refused_in_a_row = if error.is_refused() { refused_in_a_row + 1 } else { 0 };
                if refused_in_a_row >= peer.urls.len() {
                    reader.note_refusal();
                    pauses = [].iter();
                } else if refused_in_a_row > 0 {
                    // The peer may listen at another of its URLs.
                    continue;
                }
            }
        }
        tokio::time::sleep(pauses.next().copied().unwrap_or(REDIAL_PAUSE)).await;
    }
}

struct Reader<'a> {
    shared: &'a Arc<Shared>,
    peer: &'a Peer,
    kind: StreamKind,
}

impl Reader<'_> {
    async fn open(&self) -> Result<StreamResponse, Error> {
        let url = self.peer.urls.pick();
        let limit = self.shared.settings.dial_timeout;
        let opened = timeout(limit, self.open_at(&url)).await;
        let opened = opened.unwrap_or(Err(Error::Silent(limit)));
        *self.peer.foreign_history.lock() = match &opened {
            Err(Error::OtherHistory(record, responder)) => {
                Some((responder.unwrap_or(self.peer.id), (**record).clone()))
            }
            _ => None,
        };
        if opened.is_err() {
            self.peer.urls.avoid(&url);
        }
        opened
    }

    async fn open_at(&self, url: &Url) -> Result<StreamResponse, Error> {
        let socket = self.shared.settings.dialer.dial(url).await.map_err(Error::Dial)?;
        let identity = &self.shared.identity;
        let path = format!("{}/{:x}", self.kind.path(), identity.member);
        let mut headers = identity.headers();
        headers.insert(RAFT_TO, headers::id_value(self.peer.id));
        headers.insert(credentials::HEADER, self.peer.credentials.issued.clone());
        histories::add_header(self.shared, &mut headers);
        let mut answer = StreamResponse::get(socket, url, &path, &headers).await?;
        match answer.status {
            StatusCode::OK => Ok(answer),
            StatusCode::GONE => match answer.into_text().await {
                Ok(text) if text.trim_end() == histories::FENCED => {
                    Err(Error::Fenced(url.to_string()))
                }
                Ok(text) if text.contains(REMOVED_MEMBER) => Err(Removed.into()),
                _ => Err(Error::Status(StatusCode::GONE)),
            },
            StatusCode::NOT_FOUND => Err(Error::Unknown),
            StatusCode::PRECONDITION_FAILED => {
                if let Some(record) = answer.history.take() {
                    return Err(Error::OtherHistory(record.into(), answer.responder));
                }
                let text = answer.into_text().await?;
                let reason = Mismatch::from_text(&text);
                Err(reason.map_or(Error::Status(StatusCode::PRECONDITION_FAILED), Error::Mismatch))
            }
            other => Err(Error::Status(other)),
        }
    }

    /// Reads a stream to its end. Returns whether it has lasted for [`STEADY_AFTER`].
    async fn serve(&self, stream: StreamResponse) -> bool {
        let since = Instant::now();
        if let Some(release) = stream.release {
            self.shared.callbacks().inbox.report_etcd_release(release);
        }
        self.peer.status.activate();
        self.peer.status.stream_opened();
        tracing::info!(
            stream_reader_type = self.kind.name(),
            local_member_id = %format!("{:x}", self.shared.identity.member),
            remote_peer_id = %format!("{:x}", self.peer.id),
            "established TCP streaming connection with remote peer"
        );
        let error = match self.kind {
            StreamKind::Append => {
                let mut decoder = append::Decoder::new(self.shared.identity.member, self.peer.id);
                self.read(stream, move |buffer| decoder.decode(buffer)).await
            }
            StreamKind::Message => {
                self.read(stream, |buffer| frame::decode(buffer, MESSAGE_BYTES_MAX)).await
            }
        };
        self.peer.status.stream_closed();
        self.peer.pool.clear();
        tracing::warn!(
            stream_reader_type = self.kind.name(),
            local_member_id = %format!("{:x}", self.shared.identity.member),
            remote_peer_id = %format!("{:x}", self.peer.id),
            %error,
            "lost TCP streaming connection with remote peer"
        );
        if !matches!(error, Error::Ended) {
            self.peer.metrics.receive_failures.increment();
        }
        self.peer.note_receive_failure(
            self.kind,
            "read",
            &error,
            self.shared.settings.read_timeout,
        );
        since.elapsed() >= STEADY_AFTER
    }

    /// Steps the messages until the stream ends. Returns why it ended.
    async fn read(
        &self,
        mut stream: StreamResponse,
        mut decode: impl FnMut(&mut BytesMut) -> Result<Option<Item>, frame::Error>,
    ) -> Error {
        let limit = self.shared.settings.read_timeout;
        let pause = limit / SILENCE_CHECKS;
        let mut check = interval_at(Instant::now() + pause, pause);
        check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut conflict = pin!(histories::until_conflict(self.shared, stream.history.take()));
        // The first messages may have come with the head of the response.
        let mut received = stream.buffer.len();
        loop {
            self.peer.metrics.received_bytes.add(received as u64);
            if let Err(error) = self.step_messages(&mut stream.buffer, &mut decode) {
                return error.into();
            }
            let mut silent_checks = 0;
            received = loop {
                tokio::select! {
                    biased;
                    () = &mut conflict => return Error::Mismatch(Mismatch::History),
                    result = stream.receive() => match result {
                        Ok(0) if stream.buffer.is_empty() => return Error::Ended,
                        Ok(0) => return frame::Error::Truncated.into(),
                        Ok(bytes) => break bytes,
                        Err(error) => return error.into(),
                    },
                    _ = check.tick() => silent_checks += 1,
                }
                // The first check may come right after the last data.
                if silent_checks > SILENCE_CHECKS {
                    return Error::Silent(limit);
                }
            };
        }
    }

    /// Steps all messages that are complete.
    fn step_messages(
        &self,
        buffer: &mut BytesMut,
        mut decode: impl FnMut(&mut BytesMut) -> Result<Option<Item>, frame::Error>,
    ) -> Result<(), frame::Error> {
        let mut has_stepped = false;
        let result = loop {
            match decode(buffer) {
                Ok(Some(Item::LinkHeartbeat)) => {}
                Ok(Some(Item::Message(message))) if message.r#type() == MessageType::MsgSnap => {
                    database_fetch::accept_streamed(self.shared, self.peer.id, message);
                }
                Ok(Some(Item::Message(message))) => {
                    has_stepped |= self.shared.step(message).is_ok();
                }
                Ok(None) => break Ok(()),
                Err(error) => break Err(error),
            }
        };
        if has_stepped {
            self.shared.inbox().stepped();
        }
        result
    }

    fn note_failure(&self, error: &Error, is_new: bool) {
        let local_member_id = format!("{:x}", self.shared.identity.member);
        let remote_peer_id = format!("{:x}", self.peer.id);
        match error {
            Error::Removed(_) => self.shared.inbox().local_removed(),
            Error::Fenced(by) => self.shared.inbox().local_fenced(by),
            Error::OtherHistory(..) => self.shared.inbox().history_refused(),
            Error::Mismatch(Mismatch::Version) if is_new => {
                tracing::warn!(
                    local_member_id,
                    remote_peer_id,
                    %error,
                    "request sent was ignored by remote peer due to server version incompatibility"
                );
            }
            Error::Mismatch(Mismatch::ClusterId) if is_new => {
                tracing::warn!(
                    local_member_id,
                    remote_peer_id,
                    local_member_cluster_id = %format!("{:x}", self.shared.identity.cluster),
                    %error,
                    "request sent was ignored by remote peer due to cluster ID mismatch"
                );
            }
            _ => {}
        }
        self.peer.note_receive_failure(self.kind, "dial", error, self.shared.settings.read_timeout);
    }

    /// Called when all URLs of the peer refuse connections. Reports the exit of its process, at most once per loss.
    fn note_refusal(&self) {
        if self.peer.status.detect_death() {
            tracing::info!(
                remote_peer_id = %format!("{:x}", self.peer.id),
                "remote peer closed its streams and refuses connections"
            );
            self.shared.inbox().peer_died(self.peer.id);
        }
    }
}
