//! [`Threads`]: the threads that write a member's files, and the order in which they stop.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::Mutex;
use retcd_state_machine::backend::Failure;

use crate::backup::Backup;
use crate::node::commit_thread::{self, Committer};
use crate::node::{NodeHandle, slow_disk};
use crate::storage_thread::StorageLoop;

/// Dropping this stops the threads once all accepted requests are applied and written. After a failure they write nothing more.
pub(super) struct Threads {
    node: NodeHandle,
    commit: Option<JoinHandle<()>>,
    slow_disk: Option<JoinHandle<()>>,
    storage: Option<JoinHandle<()>>,
    pub(super) backup: Option<Backup>,
}

impl Threads {
    pub(super) fn new(node: NodeHandle) -> Self {
        Threads { node, commit: None, slow_disk: None, storage: None, backup: None }
    }

    pub(super) fn start(
        &mut self,
        committer: Arc<Mutex<Committer>>,
        storage_loop: StorageLoop,
    ) -> io::Result<()> {
        let commit_loop = committer.lock().commit_loop();
        // First, since the commit thread may wait for it.
        self.storage = Some(self.spawn("storage", move |_| storage_loop.run())?);
        self.commit = Some(self.spawn("commit", move |node| commit_thread::run(node, &committer))?);
        self.slow_disk =
            Some(self.spawn("slow-disk", move |node| slow_disk::run(node, &commit_loop))?);
        Ok(())
    }

    /// Starts a thread whose failure ends the member.
    fn spawn(
        &self,
        name: &str,
        run: impl FnOnce(&NodeHandle) -> Result<(), Failure> + Send + 'static,
    ) -> io::Result<JoinHandle<()>> {
        let node = self.node.clone();
        std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            let _guard = node.fail_on_panic();
            if let Err(failure) = run(&node) {
                node.fail(&failure);
            }
        })
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.node.close();
        if let Some(commit) = self.commit.take() {
            let _ = commit.join();
        }
        if let Some(slow_disk) = self.slow_disk.take() {
            slow_disk::stop(&self.node, slow_disk.thread());
            let _ = slow_disk.join();
        }
        if let Some(backup) = self.backup.take() {
            backup.stop();
        }
        if let Some(storage) = self.storage.take() {
            self.node.stop_storage();
            let _ = storage.join();
        }
    }
}
