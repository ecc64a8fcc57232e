//! Audit log (`--access-log`): one JSON line per call.
//!
//! The serving thread extracts a request's keys, names and ids (`subject.rs`), and copies them (`calls.rs`) into a buffer
//! (`queue.rs`). Another thread formats the lines (`line.rs`) and writes them. So a call never waits for the disk: if the
//! buffer is full, the line is dropped and counted.
//!
//! Only keys, names and ids are taken from requests, and only revisions and ids from answers.

mod calls;
mod line;
mod prefetch;
mod queue;
mod subject;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use retcd_config::logging::{self, LineOutput};
use retcd_telemetry::rpc::{Effect, Rpc};

pub use self::line::Line;
pub use self::prefetch::prefetch;
pub use self::queue::Queue;
pub use self::subject::Subject;

pub struct AccessLog {
    pub settings: retcd_config::AccessLog,
    pub queue: Arc<Queue>,
    /// `None` once the writer thread has taken the output.
    output: Mutex<Option<LineOutput>>,
}

impl AccessLog {
    pub fn open(settings: &retcd_config::AccessLog) -> Result<Self, logging::Error> {
        let output = Mutex::new(Some(LineOutput::open(&settings.output)?));
        Ok(AccessLog { settings: settings.clone(), queue: Arc::default(), output })
    }

    /// Starts the writer thread.
    pub fn start(&self) -> io::Result<()> {
        let Some(mut output) = self.output.lock().take() else { return Ok(()) };
        let queue = self.queue.clone();
        let write = move || queue.write_to(&mut |lines| output.write(lines));
        std::thread::Builder::new().name("access-log".to_owned()).spawn(write).map(drop)
    }

    /// Stops the writer thread after it has written the queued lines.
    pub fn finish(&self) {
        self.queue.finish();
    }

    /// The number of lines lost to a full queue or a failed write.
    pub fn dropped(&self) -> u64 {
        self.queue.dropped()
    }

    #[inline]
    pub fn wants(&self, rpc: Rpc, request: &Bytes) -> bool {
        match subject::effect(rpc, request) {
            Effect::Change => true,
            Effect::Read => self.settings.has_reads,
            Effect::Probe => false,
        }
    }
}
