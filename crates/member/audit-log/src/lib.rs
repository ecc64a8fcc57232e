//! Audit log (`--access-log`): one JSON line per call, and per change of the cluster's state.
//!
//! The serving thread extracts a request's keys, names and ids (`subject.rs`), and copies them (`calls.rs`) into a buffer
//! (`queue.rs`). Another thread formats the lines (`line.rs`) and writes them. So a call never waits for the disk: if the
//! buffer is full, the line is dropped and counted.
//!
//! Call lines say who asked for what. They cannot give the result: a cancelled call may be applied,
//! and other members propose changes too. So the commit loop also queues each new
//! [`Inventory`], and the writer (`writer.rs`) logs its difference to the previous one.
//!
//! No value, password or token is taken from a request or a response.

mod calls;
mod details;
mod fields;
mod line;
mod prefetch;
mod queue;
mod subject;
mod text;
mod writer;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use retcd_config::logging::{self, LineOutput};
use retcd_routes::{Effect, Rpc};
use retcd_state_machine::Reader;
use retcd_state_machine::inventory::Inventory;

pub use self::details::Details;
pub use self::line::Line;
pub use self::prefetch::prefetch;
pub use self::queue::Queue;
pub use self::subject::{KEYS_BYTES_MAX, Subject};

pub struct AccessLog {
    pub settings: retcd_config::AccessLog,
    pub queue: Arc<Queue>,
    /// `None` once the writer thread has taken the output.
    output: Mutex<Option<LineOutput>>,
    /// The commit index at the start. Earlier states are replayed ones, and are not logged.
    first_index: u64,
    last_queued: Mutex<Option<Inventory>>,
}

impl AccessLog {
    pub fn open(settings: &retcd_config::AccessLog) -> Result<Self, logging::Error> {
        let output = Mutex::new(Some(LineOutput::open(&settings.output)?));
        Ok(AccessLog {
            settings: settings.clone(),
            queue: Arc::default(),
            output,
            first_index: 0,
            last_queued: Mutex::default(),
        })
    }

    #[must_use]
    pub fn with_first_index(self, first_index: u64) -> Self {
        AccessLog { first_index, ..self }
    }

    /// Logs the changes of members, users, roles and limits. Call this between batches of entries.
    pub fn note_state(&self, reader: &Reader) {
        let (inventory, mut last) = (reader.inventory(), self.last_queued.lock());
        if inventory.index >= self.first_index
            && !last.as_ref().is_some_and(|last| last.shares_data_with(&inventory))
        {
            self.queue.push_inventory(last.insert(inventory).clone());
        }
    }

    /// Logs a change that this member has made because of the flag `source`, as the equivalent call.
    pub fn note_own_change(&self, source: &str, rpc: Rpc, request: &impl prost::Message) {
        let request = Bytes::from(request.encode_to_vec());
        let details = Details::of_call(rpc, &request, None).text("source", source);
        let subject = &Subject::of(rpc, &request, None);
        self.queue.push(&Line { subject, ..Line::event(rpc.method(), &details) });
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
