//! How long a client may stall while it holds memory, in all protocols.

use std::time::Duration;

/// A client that neither sends nor reads for this long loses the memory that others wait for. They
/// wait for 7 s by default.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(4);
