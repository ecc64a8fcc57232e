//! [`LocalMember`]: this member's ids, settings, clock and metrics.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use retcd_audit_log::AccessLog;
use retcd_http_server::memory_budget::MemoryBudget;
use retcd_peer::Ids;
use retcd_startup::member_profile::MemberProfile;
use retcd_storage::directories::Directories;
use retcd_telemetry::metrics::Metrics;

use super::memory_account::MemoryAccount;

/// The node's part of the configuration.
pub(crate) struct NodeSettings {
    pub(crate) profile: Arc<MemberProfile>,
    pub(crate) directories: Directories,
    pub(crate) is_shadow: bool,
    /// When this member bootstrapped its cluster; `None` if it has joined or was restored.
    pub(crate) bootstrapped: Option<SystemTime>,
    pub(crate) access_log: Option<Arc<AccessLog>>,
    pub(crate) quota_bytes: Option<u64>,
    pub(crate) request_bytes_max: usize,
    pub(crate) request_timeout: Duration,
    /// See [`Config::peer_timeout`](retcd_config::Config::peer_timeout).
    pub(crate) peer_timeout: Duration,
    pub(crate) heartbeat_interval: Duration,
    pub(crate) election_timeout: Duration,
    /// An apply that takes longer is logged.
    pub(crate) apply_warning: Duration,
    /// Whether lease revocations are still accepted when the proposal queue refuses other requests as too many.
    pub(crate) revokes_under_overload: bool,
    pub(crate) memory: Arc<MemoryBudget>,
    pub(crate) account: MemoryAccount,
}

pub(crate) struct LocalMember {
    pub(super) ids: Ids,
    pub(super) settings: NodeSettings,
    pub(super) metrics: Arc<Metrics>,
    pub(super) started: Instant,
    pub(super) started_since_boot: Duration,
}

impl LocalMember {
    /// How long a call waits at a [blocked](retcd_replica::Replica::is_blocked) member. The wait
    /// keeps a client without other endpoints from using up its retries during a short stall.
    pub(crate) fn blocked_timeout(&self) -> Duration {
        self.election_timeout() / 2
    }

    pub(crate) fn directories(&self) -> &Directories {
        &self.settings.directories
    }

    pub(crate) fn cluster_id(&self) -> u64 {
        self.ids.cluster
    }

    pub(crate) fn member_id(&self) -> u64 {
        self.ids.member
    }

    pub(crate) fn profile(&self) -> &MemberProfile {
        &self.settings.profile
    }

    pub(crate) fn is_shadow(&self) -> bool {
        self.settings.is_shadow
    }

    pub(crate) fn access_log(&self) -> Option<&Arc<AccessLog>> {
        self.settings.access_log.as_ref()
    }

    pub(crate) fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    pub(crate) fn memory(&self) -> &Arc<MemoryBudget> {
        &self.settings.memory
    }

    pub(crate) fn account(&self) -> &MemoryAccount {
        &self.settings.account
    }

    pub(crate) fn election_timeout(&self) -> Duration {
        self.settings.election_timeout
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        self.settings.request_timeout
    }

    pub(crate) fn peer_timeout(&self) -> Duration {
        self.settings.peer_timeout
    }

    /// How often a call that waits for other members checks the leader and the connections.
    pub(crate) fn poll_interval(&self) -> Duration {
        self.settings.heartbeat_interval / 2
    }

    /// The member's monotonic clock, used for leases and deadlines.
    pub(crate) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// A cheaper [`now`](Self::now), accurate to a few milliseconds.
    pub(crate) fn coarse_now(&self) -> Duration {
        super::coarse_clock::since_boot().saturating_sub(self.started_since_boot)
    }

    /// Converts a time on the node's clock.
    pub(super) fn instant(&self, time: Duration) -> Instant {
        self.started + time
    }

    /// The time left until `time` on the node's clock; zero if it has passed.
    pub(super) fn until(&self, time: Duration) -> Duration {
        time.saturating_sub(self.now())
    }
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
