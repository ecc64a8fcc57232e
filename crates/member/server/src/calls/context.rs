//! [`CallContext`]: the state that the steps of a call need.

use std::sync::Arc;

use retcd_audit_log::AccessLog;
use retcd_config::Config;
use retcd_state_machine::Reader;
use retcd_tokens::Tokens;

use crate::load::Load;
use crate::node::{Database, LocalMember, Proposer, Reads, Status};
use crate::shadow::Shadow;

/// Shared by all calls of a member.
pub(crate) struct CallContext {
    pub(crate) config: Arc<Config>,
    pub(crate) local: Arc<LocalMember>,
    pub(crate) database: Arc<Database>,
    pub(crate) status: Arc<Status>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) reads: Arc<Reads>,
    pub(crate) reader: Reader,
    pub(crate) tokens: Tokens,
    pub(crate) access_log: Option<Arc<AccessLog>>,
    /// The findings of this member, if it is a shadow.
    pub(crate) shadow: Option<Arc<Shadow>>,
    pub(crate) load: Arc<Load>,
}
