//! Runtimes of one thread, which keep another one for work that blocks, such as reading a database.
//!
//! tokio starts threads for such work when it comes, and panics if the system allows no thread and there is none that could
//! take the work later. So the first one is started together with the runtime, and stays.

use std::io;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

/// Longer than any process lives.
const FOREVER: Duration = Duration::from_hours(100 * 365 * 24);

/// # Errors
/// There are not enough threads or file descriptors.
pub fn new() -> io::Result<Runtime> {
    let runtime = Builder::new_current_thread().enable_all().thread_keep_alive(FOREVER).build()?;
    // An error here, where tokio would panic.
    let probe = std::thread::Builder::new().spawn(|| ())?;
    let _ = probe.join();
    runtime.spawn_blocking(|| ());
    Ok(runtime)
}
