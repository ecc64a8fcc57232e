//! Detects that the cluster was restored: it has another ID, or its revision went back or jumped.
//!
//! A lagging member also reports an older revision, so only a linearizable read decides.

use std::time::Duration;

use bytes::Bytes;
use retcd_api::HISTORY_SERVICE;
use retcd_api::error::Code;
use retcd_api::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use retcd_api::health::health_check_response::ServingStatus;
use retcd_api::health::{HealthCheckRequest, HealthCheckResponse};

use crate::attempts::Retry;
use crate::{Client, Error};

const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// More revisions than any member lags.
const JUMP_MIN: u128 = 10_000_000;
/// Half of the fixed step by which a restore raises the revision. It counts after any time.
const JUMP_CERTAIN: u128 = 500_000_000;
/// A restore of a single member adds about 100,000 for each second since the previous restore, so
/// smaller jumps are taken for writes.
const JUMP_TO_CHECK: i64 = 10_000;

/// The newest known point of a cluster's history. The default is consistent with any history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Seen {
    cluster_id: u64,
    revision: i64,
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

impl Client {
    /// Asks whether a restore has caused a jump from `seen` to `header` that writes could also
    /// explain. Only retcd members know that.
    pub(crate) async fn is_restored_since(
        &self,
        seen: Seen,
        header: &ResponseHeader,
    ) -> Result<bool, Error> {
        if seen.cluster_id == 0 || header.revision.saturating_sub(seen.revision) < JUMP_TO_CHECK {
            return Ok(false);
        }
        let request = HealthCheckRequest { service: format!("{HISTORY_SERVICE}{}", seen.revision) };
        match self.unary(Retry::Repeatable, "/grpc.health.v1.Health/Check", &request).await {
            Ok(HealthCheckResponse { status }) => Ok(status == ServingStatus::NotServing as i32),
            Err(Error::Rpc(it)) if matches!(it.code(), Code::NotFound | Code::Unimplemented) => {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// The header of a linearizable read of `key`, which includes the namespace. Waits for a quorum.
    pub(crate) async fn current_header(&self, key: Bytes) -> Result<ResponseHeader, Error> {
        let key = if key.is_empty() { Bytes::from_static(b"\0") } else { key };
        let request = RangeRequest { key, count_only: true, ..RangeRequest::default() };
        let client = self.without_timeout();
        loop {
            match client.unary(Retry::Repeatable, "/etcdserverpb.KV/Range", &request).await {
                Ok(RangeResponse { header, .. }) => return Ok(header.unwrap_or_default()),
                Err(Error::Rpc(error)) if error.code() == Code::ResourceExhausted => {}
                Err(error) if error.is_of_one_member() => {}
                Err(error) => return Err(error),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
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
