//! [`CheckedReceiver`]: refuses the snapshots of etcd members that have v2 API keys.

use std::io;
use std::sync::Arc;

use retcd_peer::{BoxFuture, IncomingSnapshot, SnapshotReceiver};
use retcd_storage_thread::Importer;

use crate::node::Failures;

/// Receives snapshots, but fails the member instead of accepting one that contains v2 API keys.
pub(crate) struct CheckedReceiver {
    pub(crate) importer: Importer,
    pub(crate) failures: Arc<Failures>,
}

impl SnapshotReceiver for CheckedReceiver {
    fn receive(&self, incoming: IncomingSnapshot) -> BoxFuture<io::Result<()>> {
        let snapshot = incoming.message.snapshot.as_ref();
        let Some(Err(error)) = snapshot.map(retcd_conversion::check_snapshot) else {
            return self.importer.receive(incoming);
        };
        let refusal = io::Error::other(error.to_string());
        self.failures.fail(&error.into());
        Box::pin(std::future::ready(Err(refusal)))
    }
}
