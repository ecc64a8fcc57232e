//! Full disk handling: refuses entries from other members, and transfers the leadership.

use retcd_http_server::memory_budget::Use;
use retcd_storage_thread::DiskSpace;

use super::handle::NodeHandle;

impl NodeHandle {
    pub(crate) fn disk_space(&self) -> &DiskSpace {
        self.shared.storage.disk_space()
    }

    /// Whether this member can write more entries, or at least keep them in memory.
    pub(super) fn accepts_entries(&self) -> bool {
        !self.disk_space().is_log_full() && !self.memory().is_used_up_by(Use::Unwritten)
    }

    /// Transfers the leadership if the disk is full: this leader refuses writes, while other members may have free space.
    pub(super) fn transfer_if_disk_is_full(&self) {
        if self.is_sole_voter() || !self.disk_space().may_hand_over() {
            return;
        }
        if let Some(to) = self.transferee(&self.replica().status()) {
            tracing::warn!(to = %format!("{to:x}"), "the disk is full, transferring leadership");
            self.disk_space().handed_over();
            self.transfer_leader(to);
        }
    }
}
