//! The policy as a table, and the scheduler under the model checker `shuttle`.

mod model;
mod policy;
pub(crate) mod sync;
mod wake_ups;
