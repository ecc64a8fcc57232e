//! A request: its messages, and how its response is read.

use bytes::BufMut;
use prost::Message;

use super::fields::Metadata;
use super::incoming::{HEAD_BYTES, Reading};

/// One or more messages in gRPC's frames.
pub(crate) trait Payload: Sync {
    /// In bytes, with frames.
    fn size(&self) -> usize;
    fn write(&self, output: &mut Vec<u8>);
}

/// The head of a frame. Larger messages were refused before.
fn write_head(output: &mut Vec<u8>, len: usize) {
    output.put_u8(0);
    output.put_u32(len as u32);
}

impl<M: Message> Payload for M {
    fn size(&self) -> usize {
        HEAD_BYTES + self.encoded_len()
    }

    fn write(&self, output: &mut Vec<u8>) {
        write_head(output, self.encoded_len());
        self.encode(output).expect("a vector has room for everything");
    }
}

/// A message that is encoded already.
pub(crate) struct Encoded<'a>(pub(crate) &'a [u8]);

impl Payload for Encoded<'_> {
    fn size(&self) -> usize {
        HEAD_BYTES + self.0.len()
    }

    fn write(&self, output: &mut Vec<u8>) {
        write_head(output, self.0.len());
        output.put_slice(self.0);
    }
}

/// Any number of messages, with which a request begins that is a stream.
pub(crate) struct First<'a, M>(pub(crate) &'a [M]);

impl<M: Message> Payload for First<'_, M> {
    fn size(&self) -> usize {
        self.0.iter().map(Payload::size).sum()
    }

    fn write(&self, output: &mut Vec<u8>) {
        self.0.iter().for_each(|message| message.write(output));
    }
}

/// Whether a call may be ended at an unhealthy member, because its caller retries it at another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failover {
    Never,
    UntilAnswered,
    /// The same for a call that goes through Raft.
    Proposal,
    /// At any time. Silence is normal on such a stream, so its member is probed periodically.
    Watch,
}

pub(crate) struct Request<'a> {
    /// `/package.Service/Method`
    pub(crate) path: &'static str,
    pub(crate) metadata: &'a Metadata,
    pub(crate) message: &'a dyn Payload,
    /// No messages follow.
    pub(crate) is_complete: bool,
    pub(crate) reading: Reading,
    pub(crate) failover: Failover,
}
