//! `Maintenance.Snapshot`: streams the database file to a client.
//!
//! The file is sent in blobs of 32 KiB, followed by one with the SHA-256 of the whole file, which `etcdctl snapshot
//! save` appends to it. It contains the state at the start of the call. Each message has the number of remaining bytes.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use aws_lc_rs::digest;
use bytes::{Bytes, BytesMut};
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb as pb;
use retcd_conversion::needed_quota;
use retcd_http_server::grpc::{MessageStream, Metadata, push_message};
use retcd_peer::Chunks;
use retcd_state_machine::auth::Action;
use retcd_storage_thread::{Destination, Export};

use super::Services;
use crate::calls::{CallContext, StreamAccess, decode};

/// Bytes of the file in one message.
const BLOB_BYTES: usize = 32 << 10;

/// The response stream.
pub(super) struct Snapshot {
    stage: Stage,
    /// Set once the call is authorized.
    access: Option<(StreamAccess, Arc<CallContext>)>,
}

type Opened = (Box<Sending>, (StreamAccess, Arc<CallContext>));

enum Stage {
    Opening(Pin<Box<dyn Future<Output = Result<Opened, RpcError>> + Send>>),
    Sending(Box<Sending>),
    Done,
}

impl Snapshot {
    pub(super) fn open(
        services: &Arc<Services>,
        metadata: &Metadata,
        message: Bytes,
    ) -> Result<Self, RpcError> {
        let pb::SnapshotRequest {} = decode(message)?;
        let (services, credentials) = (services.clone(), metadata.credentials());
        let opening = async move {
            let (_, access) =
                StreamAccess::authorize(&services.calls, &credentials, Action::Administer).await?;
            let export = services.node.database.exporter().for_client(Destination::Client).await?;
            if services.encryption.is_on() {
                tracing::warn!(
                    "a snapshot is sent to a client; unlike the data directory it is not encrypted"
                );
            }
            let needed = needed_quota(export.bytes);
            if let Some(quota_bytes) = services.config.quota_backend_bytes.filter(|it| needed > *it)
            {
                tracing::warn!(
                    snapshot_bytes = export.bytes,
                    quota_bytes,
                    "the snapshot exceeds the quota, since its values are not compressed; etcd needs a larger quota to run on it"
                );
            }
            let header = services.header_message(services.reader.revision());
            Ok((Sending::start(header, export), (access, services.calls.clone())))
        };
        Ok(Snapshot { stage: Stage::Opening(Box::pin(opening)), access: None })
    }
}

impl MessageStream for Snapshot {
    fn poll_messages(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        loop {
            let result = match &mut self.stage {
                Stage::Opening(opening) => match ready!(opening.as_mut().poll(context)) {
                    Ok((sending, access)) => {
                        (self.stage, self.access) = (Stage::Sending(sending), Some(access));
                        continue;
                    }
                    Err(error) => Err(error),
                },
                Stage::Sending(sending) => {
                    let check = |(access, calls): &mut (StreamAccess, Arc<CallContext>)| {
                        access.check(calls, [Action::Administer])
                    };
                    match self.access.as_mut().map(check) {
                        Some(Err(error)) => Err(error),
                        Some(Ok(())) | None => ready!(sending.poll_messages(context)),
                    }
                }
                Stage::Done => return Poll::Ready(None),
            };
            if !matches!(&self.stage, Stage::Sending(sending) if sending.bytes_left > 0)
                || result.is_err()
            {
                self.stage = Stage::Done;
            }
            return Poll::Ready(Some(result));
        }
    }
}

struct Sending {
    chunks: Chunks,
    /// Data that does not fill a blob yet.
    buffer: BytesMut,
    /// The bytes of the file that are not in any message yet.
    bytes_left: u64,
    hash: digest::Context,
    header: pb::ResponseHeader,
    version: String,
    bytes: u64,
    started: Instant,
}

impl Sending {
    fn start(header: pb::ResponseHeader, export: Export) -> Box<Self> {
        let Export { bytes, chunks, storage_version, .. } = export;
        tracing::info!(total_bytes = bytes, storage_version, "sending database snapshot to client");
        Box::new(Sending {
            chunks,
            buffer: BytesMut::new(),
            bytes_left: bytes,
            hash: digest::Context::new(&digest::SHA256),
            header,
            version: storage_version,
            bytes,
            started: Instant::now(),
        })
    }

    /// The next messages. The digest follows the last blob.
    fn poll_messages(&mut self, context: &mut Context<'_>) -> Poll<Result<Bytes, RpcError>> {
        loop {
            // The other fields of a message take far less than a sixteenth.
            let mut frames = BytesMut::with_capacity(self.buffer.len() / 16 * 17);
            while self.buffer.len() >= BLOB_BYTES || self.has_end() {
                let len = self.buffer.len().min(BLOB_BYTES);
                let blob = self.buffer.split_to(len).freeze();
                self.hash.update(&blob);
                self.bytes_left -= len as u64;
                self.push(blob, &mut frames);
                if self.bytes_left == 0 {
                    let digest = self.hash.clone().finish();
                    self.push(Bytes::copy_from_slice(digest.as_ref()), &mut frames);
                    let took = self.started.elapsed();
                    tracing::info!(
                        total_bytes = self.bytes,
                        storage_version = self.version,
                        ?took,
                        "successfully sent database snapshot to client"
                    );
                    return Poll::Ready(Ok(frames.freeze()));
                }
            }
            if !frames.is_empty() {
                return Poll::Ready(Ok(frames.freeze()));
            }
            match ready!(self.chunks.poll_next(context)) {
                Ok(Some(piece)) => self.buffer.extend_from_slice(&piece),
                Ok(None) => {
                    return Poll::Ready(Err(broken("the database is shorter than measured")));
                }
                Err(error) => return Poll::Ready(Err(broken(&error.to_string()))),
            }
        }
    }

    /// Whether the buffer contains the end of the file.
    fn has_end(&self) -> bool {
        self.bytes_left > 0 && self.buffer.len() as u64 == self.bytes_left
    }

    fn push(&self, blob: Bytes, frames: &mut BytesMut) {
        let response = pb::SnapshotResponse {
            header: Some(self.header),
            remaining_bytes: self.bytes_left,
            blob,
            version: self.version.clone(),
        };
        push_message(frames, &response);
    }
}

fn broken(reason: &str) -> RpcError {
    RpcError::other(Code::Unknown, reason.to_owned())
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use retcd_api::raftpb::ConfState;
    use retcd_http_server::grpc::MessageReader;
    use retcd_peer::{ChunkSender, chunks};
    use retcd_state_machine::DurableState;
    use sha2::{Digest, Sha256};

    use super::*;

    fn stream(bytes: u64) -> (ChunkSender, Snapshot) {
        let (sender, chunks) = chunks();
        let state = DurableState { index: 1, term: 1, conf_state: ConfState::default() };
        let storage_version = "3.7.0".to_owned();
        let export = Export { state, membership: Vec::new(), storage_version, bytes, chunks };
        (
            sender,
            Snapshot {
                stage: Stage::Sending(Sending::start(pb::ResponseHeader::default(), export)),
                access: None,
            },
        )
    }

    fn poll(stream: &mut Snapshot) -> Poll<Option<Result<Bytes, RpcError>>> {
        stream.poll_messages(&mut Context::from_waker(std::task::Waker::noop()))
    }

    #[test]
    fn blobs_have_etcds_size_and_the_digest_comes_last() {
        // Two blobs plus three pages, sent in pieces that align with neither.
        let file: Vec<u8> = (0..=250).cycle().take(2 * BLOB_BYTES + 3 * 4096).collect();
        let (sender, mut stream) = stream(file.len() as u64);
        let mut reader = MessageReader::new(BLOB_BYTES + 100, false);
        let mut responses = Vec::new();
        for piece in file.chunks(10_000) {
            sender.blocking_send(piece.to_vec().into()).unwrap();
            while let Poll::Ready(messages) = poll(&mut stream) {
                let Some(messages) = messages.transpose().unwrap() else { break };
                reader.push(messages);
                while let Some(message) = reader.next_message().unwrap() {
                    responses.push(pb::SnapshotResponse::decode(message).unwrap());
                }
            }
        }
        assert!(matches!(poll(&mut stream), Poll::Ready(None)));

        let shape: Vec<_> = responses
            .iter()
            .map(|response| (response.blob.len(), response.remaining_bytes))
            .collect();
        let rest = 3 * 4096;
        let expected = [(BLOB_BYTES, BLOB_BYTES + rest), (BLOB_BYTES, rest), (rest, 0), (32, 0)];
        assert_eq!(shape, expected.map(|(blob, left)| (blob, left as u64)));
        assert!(responses.iter().all(|response| response.version == "3.7.0"));
        let sent = responses.iter().flat_map(|response| response.blob.clone()).collect::<Vec<_>>();
        let (sent, digest) = sent.split_at(file.len());
        assert_eq!(sent, file);
        assert_eq!(digest, &Sha256::digest(&file)[..]);
    }

    #[test]
    fn an_incomplete_database_ends_the_call_with_an_error() {
        let (sender, mut broken) = stream(100_000);
        sender.blocking_send(vec![0; 50_000].into()).unwrap();
        sender.blocking_fail(std::io::Error::other("no disk"));
        assert!(matches!(poll(&mut broken), Poll::Ready(Some(Ok(_)))), "a whole blob");
        let Poll::Ready(Some(Err(error))) = poll(&mut broken) else { panic!("no error") };
        assert_eq!((error.code(), error.message()), (Code::Unknown, "no disk"));
        assert!(matches!(poll(&mut broken), Poll::Ready(None)));

        let (sender, mut short) = stream(100_000);
        sender.blocking_finish().unwrap();
        assert!(matches!(poll(&mut short), Poll::Ready(Some(Err(_)))));
    }
}
