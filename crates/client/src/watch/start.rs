//! [`Start`], which subscriptions, their hub and its watcher pass on.

use retcd_api::etcdserverpb::WatchCreateRequest;

use crate::seen::Seen;

/// Where a watch starts or resumes.
#[derive(Debug, Default)]
pub(crate) struct Start {
    pub(crate) request: WatchCreateRequest,
    /// The history that the start revision belongs to.
    pub(crate) seen: Seen,
}
