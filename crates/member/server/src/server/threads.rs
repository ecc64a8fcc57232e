//! [`Threads`]: the threads that write a member's files, and the order in which they stop.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use retcd_storage_thread::StorageLoop;

use crate::backup::Backup;
use crate::node::Node;
use crate::node::committer::Committer;

/// Dropping this stops the threads once all accepted requests are applied and written. After a failure they write nothing more.
pub(super) struct Threads {
    node: Node,
    commit: Option<JoinHandle<()>>,
    slow_disk: Option<JoinHandle<()>>,
    /// The first log thread, which joins the others.
    log: Option<(JoinHandle<()>, Arc<Committer>)>,
    storage: Option<JoinHandle<()>>,
    pub(super) backup: Option<Backup>,
}

impl Threads {
    pub(super) fn new(node: Node) -> Self {
        Threads { node, commit: None, slow_disk: None, log: None, storage: None, backup: None }
    }

    pub(super) fn start(
        &mut self,
        committer: Arc<Committer>,
        storage_loop: StorageLoop,
    ) -> io::Result<()> {
        // Start the storage thread first: the commit thread may wait for it.
        self.storage = Some(self.spawn("storage", move |node| {
            if let Err(failure) = storage_loop.run() {
                node.failures.fail(&failure);
            }
        })?);
        let member = committer.clone();
        let run = move |_: &Node| std::thread::scope(|scope| member.run_log_thread(scope));
        self.log = Some((self.spawn("log", run)?, committer.clone()));
        let member = committer.clone();
        let run = move |node: &Node| node.channels.scheduler().run_commit_thread(&*member);
        self.commit = Some(self.spawn("commit", run)?);
        let run = move |node: &Node| node.channels.scheduler().run_slow_disk_thread(&*committer);
        self.slow_disk = Some(self.spawn("slow-disk", run)?);
        Ok(())
    }

    /// Starts a thread whose panic ends the member.
    fn spawn(
        &self,
        name: &str,
        run: impl FnOnce(&Node) + Send + 'static,
    ) -> io::Result<JoinHandle<()>> {
        let node = self.node.clone();
        std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            let _guard = node.failures.fail_on_panic();
            run(&node);
        })
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.node.channels.close();
        if let Some(commit) = self.commit.take() {
            let _ = commit.join();
        }
        if let Some(slow_disk) = self.slow_disk.take() {
            self.node.channels.scheduler().stop();
            let _ = slow_disk.join();
        }
        if let Some((log, committer)) = self.log.take() {
            committer.log_threads.stop();
            let _ = log.join();
        }
        if let Some(backup) = self.backup.take() {
            backup.stop();
        }
        if let Some(storage) = self.storage.take() {
            self.node.database.storage().stop();
            let _ = storage.join();
        }
    }
}
