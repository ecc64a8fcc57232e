//! gRPC messages over HTTP/2: framing, metadata, bodies, status.
//!
//! A request is a path, metadata and messages; a response is messages and a status. A unary call is a function from
//! bytes to bytes. A streaming call is a [`MessageStream`], which the connection polls for output when HTTP/2 flow
//! control allows more. It reads its requests in the same poll. So a stream needs no task and no channel, and
//! back-pressure reaches it directly. Who serves a connection reads the calls.

mod body;
mod framing;
mod metadata;

pub use body::{Body, MessageStream, add_status};
pub use framing::{FRAME_PREFIX_BYTES, MessageLengths, MessageReader, frame_prefix, push_message};
pub use metadata::{Credentials, Metadata, Origin};
