//! Limits of users and prefixes.
//!
//! | amount | counted | checked |
//! |---|---|---|
//! | writes, throughput | by each member: its own calls, and those of others when it applies them | before the proposal |
//! | reads, watches | by each member for its own clients | when the call is served |
//! | keys, bytes | from the log, so equally everywhere | when the entry is applied |
//!
//! Only the last row changes what members compute, and needs all to have the same limits. A member of etcd or of an older release
//! may have missed some. So an entry always replaces *all* limits, and they count as *agreed* only from such an entry at
//! [rules level](crate::rules) 3 until a member publishes another level. Members propose their limits again whenever they are not
//! agreed. Meanwhile keys and bytes are only checked before the proposal.

mod meter;
mod table;

pub use meter::Call;
pub use table::{CallLimits, Limit, LimitTable, Subject, amounts};

/// Why a call is refused. Only the text for a rate ends with a time in `ms`, by which the client port knows it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}{} is limited to {allowed}; try again {when}", Exceeded::BEGINNING, Subject::of(limit))]
pub struct Exceeded {
    limit: Box<retcd_api::retcdpb::Limit>,
    allowed: String,
    when: String,
}

impl Exceeded {
    /// Of its text. It is that of etcd's error with the same code.
    pub const BEGINNING: &str = "etcdserver: too many requests: ";
}

impl From<Exceeded> for retcd_api::error::RpcError {
    fn from(exceeded: Exceeded) -> Self {
        Self::other(retcd_api::error::Code::ResourceExhausted, exceeded.to_string())
    }
}
