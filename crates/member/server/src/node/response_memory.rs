//! [`ResponseMemory`]: keeps the apply from building responses faster than they are sent.
//!
//! A write reserves the response that it would have before it is proposed. Earlier entries can make
//! the real one far larger: all losers of a compare-and-swap get the winner's value. The apply then
//! waits briefly. If clients still do not read, it goes on and builds no large responses.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use retcd_http_server::memory_budget::{SMALL_BYTES, Use};

use super::handle::Node;
use super::mailbox::Mailbox;

/// Well below the election timeout, since reads wait for the apply.
const WAIT_MAX: Duration = Duration::from_millis(250);
const POLL: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(super) struct ResponseMemory {
    /// A wait has timed out, and the memory has not been freed since.
    is_exhausted: AtomicBool,
}

impl ResponseMemory {
    /// Whether the next apply has to [`wait`](Self::wait) first.
    #[inline]
    pub(super) fn must_wait(&self, node: &Node) -> bool {
        let is_full = is_full(node);
        if !self.is_exhausted.load(Ordering::Relaxed) {
            return is_full;
        }
        self.is_exhausted.store(is_full, Ordering::Relaxed);
        let usual_bytes = node.local.account().plan().write_response_bytes;
        node.reader.limit_answers(if is_full { SMALL_BYTES } else { usual_bytes });
        false
    }

    /// Blocks, so it must not run on a client thread.
    pub(super) fn wait(&self, node: &Node) {
        let deadline = Instant::now() + WAIT_MAX;
        while self.must_wait(node) {
            if Instant::now() >= deadline {
                self.is_exhausted.store(true, Ordering::Relaxed);
            }
            std::thread::sleep(POLL);
        }
    }
}

/// Reservations take at most half of the request budget. The threshold is higher, so that mainly
/// responses beyond their estimates reach it.
#[inline]
fn is_full(node: &Node) -> bool {
    let memory = node.local.memory();
    let posted: usize = node.channels.mailboxes.iter().map(Mailbox::response_bytes).sum();
    posted + memory.held(Use::WriteResponses) > memory.limit() / 4 * 3
}
