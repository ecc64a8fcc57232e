//! A prefix in a cluster, as of the start of a command.

use retcd_api::etcdserverpb::ResponseHeader;
use retcd_client::{Error, RpcError};
use retcd_command_line::Failure;
use retcd_key_file::{Header, Record};

use super::command_text::with_operand;
use crate::session::Session;
use crate::transfer::calls::{Calls, denied};
use crate::transfer::changes::Changes;
use crate::transfer::plan::Target;
use crate::transfer::source::{Scan, Source};

pub(super) struct Place<'a> {
    pub(super) session: &'a Session,
    pub(super) calls: Calls,
    pub(super) prefix: &'a [u8],
    /// From a linearizable read.
    pub(super) now: ResponseHeader,
}

impl<'a> Place<'a> {
    pub(super) fn open(session: &'a Session, prefix: &'a [u8]) -> Result<Self, Failure> {
        let mut calls = Calls::new(session);
        let now = session.block_on(async {
            calls.check_endpoints(session, prefix).await?;
            calls.first_header(prefix).await
        });
        Ok(Place { session, calls, prefix, now: now.map_err(|it| denied(&it, "read", prefix))? })
    }

    pub(super) fn changes(&self) -> Changes {
        self.session.block_on(Changes::open(
            self.session,
            &self.calls,
            self.prefix,
            self.now.revision,
        ))
    }

    /// As the destination of its own keys.
    pub(super) fn target(&self) -> Target<'_> {
        let (calls, header) = (&self.calls, self.now);
        Target { calls, header, new_prefix: None, is_source: Some(true), may_have_namespace: false }
    }

    pub(super) fn header_at(&self, revision: i64) -> Header {
        Header { prefix: self.prefix.to_vec().into(), cluster: Some(self.now.cluster_id), revision }
    }

    /// Passes the keys at a revision to `visit`, a page at a time. Fails if there are none.
    pub(super) fn scan(
        &self,
        revision: i64,
        needs_ttls: bool,
        mut visit: impl FnMut(Vec<Record>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let header = self.header_at(revision);
        let mut scan = Scan::new(&self.calls, &header, needs_ttls);
        let failed = |error: Error| match error.rpc() {
            Some(RpcError::Compacted) => self.compacted(revision),
            _ => denied(&error, "read", self.prefix),
        };
        // The runtime stands still during a visit, so a slow reader of stdout causes no timeout.
        while let Some(records) = self.session.block_on(scan.next()).map_err(failed)? {
            if scan.count == 0 {
                return Err(Failure::error(&header.no_keys()));
            }
            visit(records)?;
        }
        Ok(())
    }

    pub(super) fn read(&self, revision: i64, needs_ttls: bool) -> Result<Source, Failure> {
        let mut source = Source::of(self.header_at(revision));
        self.scan(revision, needs_ttls, |records| {
            records.into_iter().try_for_each(|it| source.push(it, 0))
        })?;
        Ok(source)
    }

    pub(super) fn future(&self, revision: i64) -> Failure {
        let now = self.now.revision;
        Failure::error(&format!(
            "the cluster has not reached {revision}; its newest revision is {now}"
        ))
    }

    pub(super) fn compacted(&self, revision: i64) -> Failure {
        self.only_in_backup(
            &format!("revision {revision} is compacted"),
            &format!("--to-revision {revision}"),
        )
    }

    /// `moment` is the flag that selects the wanted state.
    pub(super) fn only_in_backup(&self, problem: &str, moment: &str) -> Failure {
        let export = |flags: &str| with_operand("etcdutl kv export", self.prefix, flags);
        Failure::error(&format!(
            "{problem}. A backup or an earlier snapshot may have the keys:\n  {} >keys.jsonl\n  {} >keys.jsonl",
            export(&format!(" --from BACKUP {moment}")),
            export(" --from SNAPSHOT")
        ))
    }
}
