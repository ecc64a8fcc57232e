//! Compactions by apiservers, which have no leader: all try, and one succeeds.
//!
//! The version of the key `compact_rev_key` counts the compactions. After each interval every apiserver tries to write the key
//! if it still has the version that the apiserver knows. Who succeeds compacts the history up to the revision of its last
//! attempt, an interval ago. The others learn the new version.

use std::time::{Duration, Instant};

use bytes::Bytes;
use retcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use retcd_api::etcdserverpb::{
    CompactionRequest, Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
    request_op, response_op,
};

use super::tally::{Kind, Tallies};
use crate::client::{CallError, Channel, Method};
use crate::workload::txn::put_op;
use crate::workload::unexpected;

const KEY: Bytes = Bytes::from_static(b"compact_rev_key");

/// What one apiserver knows from its last attempt.
#[derive(Debug, Default)]
pub(super) struct Compactor {
    version: i64,
    revision: i64,
}

impl Compactor {
    /// Tries to compact once in an interval. Returns only if the connection fails.
    pub(super) async fn run(
        mut self,
        mut channel: Channel,
        first: Duration,
        interval: Duration,
        tallies: &Tallies,
    ) -> CallError {
        let mut pause = first;
        loop {
            tokio::time::sleep(pause).await;
            pause = interval;
            let begun = Instant::now();
            let result = self.compact(&mut channel).await;
            // Attempts after those of other apiservers count as nothing.
            if let Some(result) = result.transpose() {
                tallies.record(Kind::Compaction, begun.elapsed(), &result);
                if let Err(error) = result
                    && !error.is_response()
                {
                    return error;
                }
            }
        }
    }

    /// Compacts if it is this apiserver's turn.
    async fn compact(&mut self, channel: &mut Channel) -> Result<Option<()>, CallError> {
        let response = channel.call_decoded(Method::Txn, &self.request()).await?;
        let Some(revision) = self.learn(&response)? else { return Ok(None) };
        channel.call(Method::Compact, &CompactionRequest { revision, physical: false }).await?;
        Ok(Some(()))
    }

    fn request(&self) -> TxnRequest {
        let value = self.revision.to_string().into();
        let get = RangeRequest { key: KEY, ..RangeRequest::default() };
        TxnRequest {
            compare: vec![Compare {
                result: CompareResult::Equal.into(),
                target: CompareTarget::Version.into(),
                key: KEY,
                target_union: Some(TargetUnion::Version(self.version)),
                ..Compare::default()
            }],
            success: vec![put_op(PutRequest { key: KEY, value, ..PutRequest::default() })],
            failure: vec![RequestOp { request: Some(request_op::Request::RequestRange(get)) }],
        }
    }

    /// Returns the revision to compact if the attempt has succeeded.
    fn learn(&mut self, response: &TxnResponse) -> Result<Option<i64>, CallError> {
        let header = response.header.as_ref();
        let revision = header.ok_or_else(|| unexpected("a transaction without a header"))?.revision;
        let last = std::mem::replace(&mut self.revision, revision);
        if response.succeeded {
            self.version += 1;
            // Nothing is known to be old before the second attempt.
            return Ok((last > 0).then_some(last));
        }
        let current = response.responses.first().and_then(|op| match &op.response {
            Some(response_op::Response::ResponseRange(range)) => range.kvs.first(),
            _ => None,
        });
        self.version = current.ok_or_else(|| unexpected("compact_rev_key is missing"))?.version;
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use retcd_api::etcdserverpb::{RangeResponse, ResponseHeader, ResponseOp};
    use retcd_api::mvccpb::KeyValue;

    use super::*;

    /// Answers as a store whose key has this version, at this revision.
    fn store(request: &TxnRequest, version: &mut i64, revision: i64) -> TxnResponse {
        let expected = request.compare[0].target_union.clone();
        let succeeded = expected == Some(TargetUnion::Version(*version));
        *version += i64::from(succeeded);
        let kv = KeyValue { key: KEY, version: *version, ..KeyValue::default() };
        let range = RangeResponse { kvs: vec![kv], ..RangeResponse::default() };
        let response = Some(response_op::Response::ResponseRange(range));
        TxnResponse {
            header: Some(ResponseHeader { revision, ..ResponseHeader::default() }),
            succeeded,
            responses: if succeeded { Vec::new() } else { vec![ResponseOp { response }] },
        }
    }

    #[test]
    fn one_of_several_apiservers_compacts_what_is_an_interval_old() {
        let mut version = 0;
        let mut apiservers = [Compactor::default(), Compactor::default()];
        let mut compacted = Vec::new();
        for revision in (100..700).step_by(100) {
            for (offset, apiserver) in (0..).zip(&mut apiservers) {
                let response = store(&apiserver.request(), &mut version, revision + offset);
                compacted.push(apiserver.learn(&response).unwrap());
            }
        }
        let compacted: Vec<_> = compacted.into_iter().flatten().collect();
        assert_eq!(compacted, [100, 200, 300, 400, 500]);
    }
}
