//! The steps of every call, whichever service it belongs to.
//!
//! | when | step | module |
//! |---|---|---|
//! | before | leader, kind of member, quota, authentication, authorization | [`guard`] |
//! | before | requests that etcd members would apply differently | [`mixed_cluster`] |
//! | before and after | limits of users and prefixes | [`metering`] |
//! | during | the encoded response | [`answer`], [`large_answers`], [`header`] |
//! | during | changed rights of an open stream | [`stream_access`] |
//! | after | audit log, client load, warnings | [`logged_calls`], [`attribution`], [`slow_calls`] |

mod answer;
pub(crate) mod attribution;
mod context;
pub(crate) mod growth;
pub(crate) mod guard;
pub(crate) mod header;
pub(crate) mod large_answers;
pub(crate) mod logged_calls;
pub(crate) mod metering;
pub(crate) mod mixed_cluster;
pub(crate) mod slow_calls;
mod stream_access;

pub(crate) use answer::{Answer, decode};
pub(crate) use context::CallContext;
pub(crate) use header::HeaderKind;
pub(crate) use stream_access::StreamAccess;
