//! Watch: clients receive every change of the keys they name, in order, without gaps or duplicates.
//!
//! There is no queue of events. The store keeps its newest records anyway; a [`Hub`] reads them from there, at the
//! pace at which it is woken, and a watcher that cannot follow reads them again later:
//!
//! ```text
//!              history of the store (RAM tail, then disk)
//!   2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19
//!       ↑               ↑              ↑        ↑
//!   catch_up        catch_up        advance   current revision
//!   (started at 4)  (was parked)    (all synced watchers)
//! ```
//!
//! There is one hub on each runtime thread, with the streams of that thread. It is pure: the thread
//! calls it, and passes the store ([`History`]) and the time. The bytes for the client collect in one buffer per
//! stream; the response body of the stream takes them from there. A [`Router`] tells the commit loop
//! which hubs to wake.
//!
//! A watcher is in one of four states:
//!
//! - *synced*: it has everything below the hub's next revision. [`Hub::advance`] gives it each new revision at once;
//! - *behind*: it has everything below a revision of its own. [`Hub::catch_up`] gives it history, slice by slice,
//!   until that revision is the hub's. Nothing happens between the last slice and the change to *synced*, since
//!   there is only one thread: no gap, no duplicate, nothing to merge;
//! - *parked*: as *behind*, but its stream's buffer is full. It goes on when the buffer was read, and what it
//!   misses costs no memory. If unread buffers fill the whole hub, the server closes [`Hub::stalled_streams`];
//! - *compacted*: its next events were compacted, or do not fit into the memory. The client was
//!   notified, and gets nothing more.
//!
//! All output of a stream, control responses and progress notifications included, goes through its one ordered buffer.
//! So the `created` response precedes the watcher's events, and a progress notification for revision R follows all
//! events up to R.
//!
//! Invariants
//! - the hub's next revision never falls;
//! - a watcher is *behind* or *parked* only at a revision below the hub's next one;
//! - all events of a revision for one watcher are in one response (or its fragments), and no
//!   later response has more;
//! - after a response with events, the watcher has all events up to the revision of its header.

mod catch_up;
mod delivery;
mod encode;
mod history;
mod hub;
mod interests;
mod interval_tree;
mod output;
mod progress;
mod prompts;
mod requests;
mod router;
mod slab;
mod stream;
mod turns;
mod watcher;

pub use history::{History, HistoryError};
pub use hub::{Config, Counters, Hub, StreamId};
pub use prompts::Topic;
pub use router::Router;
pub(crate) use turns::SLICE_BYTES;
