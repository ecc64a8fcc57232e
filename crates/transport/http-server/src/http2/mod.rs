//! HTTP/2 server for client connections: gRPC, the JSON gateway and the admin endpoints.
//!
//! General HTTP/2 libraries pass every request through channels and tasks of its own. Here one task does everything for a
//! connection, in turns: it reads what is there, carries out all requests that are complete, and writes all answers that
//! are ready with one system call.
//!
//! ```text
//!  socket ──► receive ──► streams ──► calls        serve.rs     the task: socket, timer, wake-ups
//!             frames      one slot    futures      connection.rs state between bytes in and bytes out
//!             HPACK       each          │          receive.rs   frames of the client
//!  socket ◄── output ◄── respond ◄──────┘          respond.rs   responses, as windows and socket allow
//! ```
//!
//! **Calls are polled by the connection's task.** Each slot has a waker of its own, so the task knows which calls can go on
//! (`wakeups`). The answers to a whole batch of proposals leave together.
//!
//! **Known header fields cost a comparison.** The same block of packed fields means the same request as long as the client's
//! table does not change, so the fields that were read last are kept with their block.
//!
//! **An idle connection holds no buffers.** Those for reading, writing and unpacking belong to the thread.
//!
//! | a client that… | meets |
//! |---|---|
//! | opens streams without end | a limit; more are refused, and may be sent again |
//! | takes streams back as fast as it opens them | the cost of a dropped call, after its neighbours' turn |
//! | sends header fields without end | a limit in bytes and in frames, then the end of the connection |
//! | sends fields that unpack to huge lists | a limit for the unpacked size |
//! | sends pings or settings without end, and reads no answers | the end of the connection |
//! | opens tiny windows, or reads slowly | responses and new calls that wait (`back_pressure`) |
//! | does not read the output before a stream's error | a reset after a timeout |
//! | stops within a frame or a request | the member's memory budget, and keepalive |

#![allow(
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    clippy::cast_sign_loss,
    reason = "lengths, windows and numbers of streams have 31 bits at most"
)]

mod back_pressure;
mod connection;
mod output;
mod receive;
mod request_body;
mod request_fields;
mod respond;
mod response_fields;
mod serve;
mod service;
mod stalls;
mod streams;
#[cfg(test)]
mod tests;
mod wakeups;

pub use request_body::RequestBody;
pub use retcd_api::http2::hpack::Fields;
use retcd_api::http2::{frame, hpack};
pub use serve::{Options, serve};
pub use service::{Call, Input, Reading, Response, Service};
