//! [`Seen`]: a point of a cluster's history, by which a client notices a restore.

use std::time::Duration;

use retcd_api::etcdserverpb::ResponseHeader;

/// More revisions than any member lags.
const JUMP_MIN: u128 = 10_000_000;
/// Half of the fixed step by which a restore raises the revision. It counts after any time.
const JUMP_CERTAIN: u128 = 500_000_000;

/// The newest known point of a cluster's history. The default is consistent with any history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) cluster_id: u64,
    pub(crate) revision: i64,
}

/// Headers without a cluster ID are ignored: etcd's gRPC proxy makes up their revisions.
impl Seen {
    pub(crate) fn of(header: &ResponseHeader) -> Self {
        let mut seen = Seen::default();
        seen.advance(header);
        seen
    }

    pub(crate) fn advance(&mut self, header: &ResponseHeader) {
        if header.cluster_id != 0 && !self.is_other_cluster(header) {
            self.cluster_id = header.cluster_id;
            self.revision = self.revision.max(header.revision);
        }
    }

    pub(crate) fn is_other_cluster(self, header: &ResponseHeader) -> bool {
        self.cluster_id != 0 && header.cluster_id != 0 && header.cluster_id != self.cluster_id
    }

    /// Whether the member that sent `header` lacks this point.
    pub(crate) fn is_missing_from(self, header: &ResponseHeader) -> bool {
        self.is_other_cluster(header) || header.cluster_id != 0 && header.revision < self.revision
    }

    /// Whether only a restore explains the revision of `header`, which has come `elapsed` after
    /// this point. No cluster makes a revision each microsecond.
    pub(crate) fn has_jumped(self, header: &ResponseHeader, elapsed: Duration) -> bool {
        let ahead = u128::try_from(header.revision.saturating_sub(self.revision)).unwrap_or(0);
        self.cluster_id != 0
            && header.cluster_id != 0
            && ahead > JUMP_CERTAIN.min(JUMP_MIN + elapsed.as_micros())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_revision_or_another_cluster_lacks_what_was_seen() {
        let header =
            |cluster_id, revision| ResponseHeader { cluster_id, revision, ..Default::default() };
        let mut seen = Seen::of(&header(1, 5));
        for ignored in [header(1, 3), header(0, 9), header(2, 9)] {
            seen.advance(&ignored);
        }
        assert!(seen.is_missing_from(&header(1, 4)) && seen.is_missing_from(&header(2, 9)));
        assert!(!seen.is_missing_from(&header(1, 5)) && !seen.is_missing_from(&header(0, 0)));
        assert!(!Seen::default().is_missing_from(&header(2, 1)));
        let jumps =
            |revision, secs| seen.has_jumped(&header(1, revision), Duration::from_secs(secs));
        assert!(jumps(1_000_000_000, 3600) && jumps(100_000_000, 60));
        assert!(!jumps(100_000_000, 3600) && !jumps(1_000_000, 0));
    }
}
