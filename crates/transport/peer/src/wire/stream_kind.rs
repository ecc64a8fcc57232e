//! [`StreamKind`]: the two streams that a member opens at each peer.

/// A stream, by the messages that it carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamKind {
    /// A leader's appends.
    Append,
    /// Everything else.
    Message,
}

impl StreamKind {
    pub const BOTH: [Self; 2] = [Self::Append, Self::Message];

    /// The path without the id of the member that dials.
    pub fn path(self) -> &'static str {
        match self {
            Self::Append => "/raft/stream/msgapp",
            Self::Message => "/raft/stream/message",
        }
    }

    /// The name in etcd's logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Append => "stream MsgApp v2",
            Self::Message => "stream Message",
        }
    }
}
