//! The JSON gateway: serves etcd's gRPC API to clients that use HTTP and JSON.
//!
//! Every route is a POST whose body is the request message as JSON, under each of etcd's path prefixes ([`routes`]).
//! [`handle`] encodes the body as a protobuf message, calls the method through [`Services`], and converts the response
//! to JSON. It does not connect to the server's port, and this crate does not depend on the server.
//!
//! A unary call reads one JSON value and responds with one. A streaming call reads any number of values, and writes a
//! line `{"result":…}` for each response. The end of the request body ends the requests, but not the call. Both
//! directions are driven by the client's reads: the connection polls the response body, which polls the call, which
//! polls the requests ([`Requests`]). So a slow client delays only itself, and when it disconnects, dropping the body
//! cancels the call.
//!
//! Unknown paths get the same response as from etcd's gateway, a gRPC status as JSON. Over WebSocket ([`Upgrade`]) the
//! same calls exchange messages instead of lines. [`openapi`] is the `OpenAPI` document of all routes.

mod call;
mod headers;
mod json_splitter;
mod openapi;
mod requests;
mod response;
mod routes;
mod websocket;

pub use call::{Answers, Limits, Message, Pieces, Services, handle, serves};
pub use openapi::document as openapi;
pub use requests::Requests;
pub use response::{Body, Large, Lines};
pub use routes::{Route, all as routes};
pub use websocket::{Upgrade, is_upgrade, refuse as refuse_upgrade};
