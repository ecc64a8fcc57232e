//! HTTP/1.1 server (RFC 9112) that needs little memory for an idle connection.
//!
//! Every watch over the JSON gateway occupies a connection, and most of them are idle, possibly ten thousand. An idle
//! connection here holds its state and no buffers: input is read into the stack of the thread and kept only until it is
//! used, and an output buffer is freed with the write that empties it.
//!
//! One task serves one connection, one request after the other:
//!
//! ```text
//!   next_head ──► service(request) ──► head and body of the response ──► rest of the request body ──► next_head
//!                     │  ▲                   │  ▲
//!                     ▼  │ polls             ▼  │ polls
//!                    RequestBody ────────► Wire ◄──── has the client disconnected?
//! ```
//!
//! - `Wire` is the socket with its unread input. The call reads its request body from it on demand, also
//!   while the response is being written. There is no read-ahead, so back-pressure reaches the client.
//! - Once a call has its whole request body, the socket is read to detect a disconnected client, which drops the call.
//!   As in etcd, a client that half-closes the connection counts as disconnected. A pipelined request stays in the
//!   input buffer; until it is served, a disconnect behind it is not detected.
//! - The response body is polled for more only when its previous output is written.
//!
//! `head` reads request heads and writes response heads, `body` decodes request bodies, `connection` is the task.

pub mod body;
mod connection;
mod head;
mod wire;

pub use connection::serve;

#[cfg(test)]
mod tests;
