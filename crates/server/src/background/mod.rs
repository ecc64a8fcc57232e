//! Background tasks of a member: lease expiry, compaction, the version monitor, clocks, publication.

mod alarms;
mod arbiter;
pub(crate) mod backup;
mod catch_up;
mod clock;
mod compactor;
mod history_mark;
mod leases;
mod member_repair;
mod publish;
mod shadow;
mod space;
mod start;
mod versions;

pub(crate) use leases::advance_lease_clock;
pub(crate) use publish::{keep_rules_published, publish};
pub(crate) use start::start;
pub(crate) use versions::held_version;
