//! The [state hash](retcd_state_machine::state_hash) of a pinned database.

use std::ops::ControlFlow;

use retcd_state_machine::backend::Failure;
use retcd_state_machine::state_hash::{StateHash, state_hash};
use retcd_storage::backend::Pinned;

use crate::buckets::TRIM_BYTES;

/// # Errors
/// Damage; I/O; `is_cancelled` has returned true.
pub fn hash_pinned(state: &Pinned, is_cancelled: &dyn Fn() -> bool) -> Result<StateHash, Failure> {
    state_hash(&|bucket, from, visit| {
        let (mut touched_bytes, mut outcome) = (0, Ok(()));
        state.scan(bucket, from, &mut |key, value| {
            touched_bytes += key.len() + value.len();
            if touched_bytes >= TRIM_BYTES {
                touched_bytes = 0;
                outcome = if is_cancelled() {
                    Err(Failure::new("the hash was cancelled"))
                } else {
                    state.trim_resident()
                };
            }
            if outcome.is_ok() { visit(key, value) } else { ControlFlow::Break(()) }
        })?;
        outcome
    })
}
