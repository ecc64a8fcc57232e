//! Read-your-writes for serializable reads: any member may serve them, also one that lags.

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::ResponseHeader;

/// The revision of the newest write through this proxy.
#[derive(Default)]
pub(super) struct OwnWrites(Mutex<Written>);

#[derive(Clone, Copy, Default)]
struct Written {
    revision: i64,
    /// The number of writes. After a restore they do not raise `revision`.
    count: u64,
}

/// The first field of every response.
#[derive(Message)]
struct AnyResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
}

impl OwnWrites {
    /// Records the response to a write, before its client gets it.
    pub(super) fn record(&self, response: &Bytes) {
        let revision = revision(response);
        let mut written = self.0.lock();
        *written = Written { revision: written.revision.max(revision), count: written.count + 1 };
    }

    /// Runs the first read, and the second if the first one lacks a recorded write.
    pub(super) async fn read(
        &self,
        serializable: impl Future<Output = Result<Bytes, RpcError>>,
        linearizable: impl Future<Output = Result<Bytes, RpcError>>,
    ) -> Result<Bytes, RpcError> {
        let before = *self.0.lock();
        let response = serializable.await?;
        if revision(&response) >= before.revision {
            return Ok(response);
        }
        let response = linearizable.await?;
        // The current revision is lower only after a restore. A concurrent write may be above it.
        let current = revision(&response);
        let mut written = self.0.lock();
        if written.count == before.count {
            written.revision = written.revision.min(current);
        }
        Ok(response)
    }
}

fn revision(response: &[u8]) -> i64 {
    AnyResponse::decode(response).ok().and_then(|it| it.header).map_or(0, |it| it.revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(revision: i64) -> Bytes {
        let header = Some(ResponseHeader { revision, ..Default::default() });
        AnyResponse { header }.encode_to_vec().into()
    }

    #[tokio::test]
    async fn a_write_during_the_first_read_after_a_restore_is_not_forgotten() {
        let writes = OwnWrites::default();
        writes.record(&at(70));
        let overtaken = async {
            writes.record(&at(4));
            Ok(at(3))
        };
        writes.read(async { Ok(at(3)) }, overtaken).await.unwrap();
        assert_eq!(writes.read(async { Ok(at(3)) }, async { Ok(at(4)) }).await, Ok(at(4)));
    }

    #[tokio::test]
    async fn only_a_read_that_lacks_a_write_is_repeated() {
        let writes = OwnWrites::default();
        writes.record(&at(7));
        // The third cluster is restored.
        for (member, cluster, expected) in [(7, 9, 7), (6, 9, 9), (2, 3, 3), (3, 4, 3)] {
            let read = writes.read(async { Ok(at(member)) }, async { Ok(at(cluster)) }).await;
            assert_eq!(read, Ok(at(expected)));
        }
    }
}
