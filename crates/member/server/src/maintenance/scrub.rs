//! Scrubbing: reads all records slowly, to find damage in those that no client and no hash reads.
//!
//! Compactions remember the sums of unchanged records, so their hashes do not notice such damage.

use std::time::{Duration, Instant};

use retcd_state_machine::Reader;
use retcd_state_machine::mvcc::Revision;

use crate::node::Node;

/// The pause after each slice of at most 4 MiB.
const SLICE_PAUSE: Duration = Duration::from_secs(2);
/// The pause between two passes is this many times the duration of a pass, within the bounds below.
const PASS_PAUSE_FACTOR: u32 = 100;
const PASS_PAUSE_MIN: Duration = Duration::from_secs(60);
const PASS_PAUSE_MAX: Duration = Duration::from_hours(24);

pub(crate) async fn run(node: &Node, reader: &Reader) {
    let mut pause = PASS_PAUSE_MIN;
    loop {
        tokio::time::sleep(pause).await;
        let (began, mut next) = (Instant::now(), Some(Revision::default()));
        while let Some(from) = next {
            let reader = reader.clone();
            let read = tokio::task::spawn_blocking(move || reader.verify_records(from)).await;
            next = match read {
                Ok(Ok(next)) => next,
                // No response depends on the record, so the member serves until it is replaced.
                Ok(Err(failure)) if failure.is_damage => {
                    return node.failures.damage().report(failure.to_string());
                }
                Ok(Err(failure)) => {
                    tracing::warn!(error = %failure, "could not verify the database");
                    None
                }
                Err(_) => return,
            };
            tokio::time::sleep(SLICE_PAUSE).await;
        }
        pause = (PASS_PAUSE_FACTOR * began.elapsed()).clamp(PASS_PAUSE_MIN, PASS_PAUSE_MAX);
    }
}
