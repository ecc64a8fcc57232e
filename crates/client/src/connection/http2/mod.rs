//! HTTP/2 client connection, made for gRPC's calls.
//!
//! General HTTP/2 libraries pass every request through channels and tasks of its own. Here a call writes its frames into the
//! output of the connection by itself; one task moves bytes between there and the socket, and hands answers to the calls.
//!
//! ```text
//!   Call ── open, send ──▶ State ◀── bytes in and out ── Driver ◀──▶ socket     driver.rs    the task
//!    ▲                       │                                                  state/       frames, windows, streams
//!    └─── messages, status ──┘                                                  stream.rs    one call
//!                                                                               fields.rs    header fields, packed
//!                                                                               incoming.rs  messages of a response
//! ```
//!
//! Many calls that begin at the same time leave with one system call, and so do their answers come.
//!
//! **How far a request came is always known**, because retries depend on it: [`Failure::Unsent`](crate::error::Failure)
//! is returned only when no byte of it was given to the socket, or the server says that it has not looked at it.

#![allow(
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    clippy::cast_sign_loss,
    reason = "lengths, windows and numbers of streams have 31 bits at most"
)]

mod call;
mod driver;
mod fields;
mod incoming;
mod request;
mod state;
mod stream;
#[cfg(test)]
mod tests;

pub(crate) use call::{Call, Connection};
pub(crate) use driver::Pings;
#[cfg(feature = "naming")]
pub(crate) use fields::timeout_value;
pub(crate) use fields::{CustomMetadata, Metadata};
pub(crate) use incoming::{HEAD_BYTES as FRAME_BYTES, Reading};
pub(crate) use request::{Encoded, Failover, First, Payload, Request};
