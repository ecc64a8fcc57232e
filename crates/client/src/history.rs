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
use crate::seen::Seen;
use crate::{Client, Error};

const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// A restore of a single member adds about 100,000 for each second since the previous restore, so
/// smaller jumps are taken for writes.
const JUMP_TO_CHECK: i64 = 10_000;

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
