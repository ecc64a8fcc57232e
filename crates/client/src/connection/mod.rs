//! Connections to members: how they are made, and which one gets the next attempt of a call.
//!
//! ```text
//!   balancer/                  the endpoints' connections, their health, and redialing
//!   handshake  responses       a connection up to the server's SETTINGS; typed streams
//!   http2/                     frames, windows, streams
//!   dial                       TCP or a unix socket, with TLS or without
//!   addresses  proxy  tls  io  what a dial needs
//! ```
//!
//! Nothing here knows the [`Client`](crate::Client).

pub(crate) mod addresses;
pub(crate) mod balancer;
pub(crate) mod dial;
pub(crate) mod end;
mod handshake;
pub(crate) mod http2;
pub(crate) mod io;
mod proxy;
pub(crate) mod responses;
#[cfg(feature = "srv")]
pub(crate) mod srv;
#[cfg(feature = "tls")]
pub(crate) mod tls;
#[cfg(not(feature = "tls"))]
#[path = "no_tls.rs"]
pub(crate) mod tls;

/// The method of all watches.
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// For fuzzing: reads `text` as an endpoint, a proxy and a list of exceptions. Not part of the API.
#[doc(hidden)]
pub fn fuzz_addresses(text: &str) {
    let _ = (proxy::Proxy::parse(text), dial::Address::parse(text));
    for host in ["a.example.com", "192.0.2.1", "2001:db8::1"] {
        proxy::is_excepted(text, host, 2379);
    }
}
