//! Durable state: up to which log entry a database is complete, and Raft's configuration at that entry.

use retcd_api::raftpb::ConfState;

use crate::backend::Failure;
use crate::schema::{meta, parse_conf_state, parse_number};

/// The last entry whose effects a database has, and Raft's configuration at it. A Raft snapshot can be made of it.
#[derive(Debug, Clone, PartialEq)]
pub struct DurableState {
    pub index: u64,
    pub term: u64,
    pub conf_state: ConfState,
}

impl DurableState {
    /// Reads it from a database; `get` looks up a key of bucket `meta`. `None` before the first flush, or before Raft
    /// has members.
    ///
    /// # Errors
    /// Those of `get`, or a damaged value.
    pub fn read(
        get: impl Fn(&[u8]) -> Result<Option<Vec<u8>>, Failure>,
    ) -> Result<Option<Self>, Failure> {
        let Some(conf_state) = get(meta::CONF_STATE)? else { return Ok(None) };
        let number = |key: &[u8]| get(key)?.map_or(Ok(0), |value| parse_number(&value));
        Ok(Some(DurableState {
            index: number(meta::CONSISTENT_INDEX)?,
            term: number(meta::TERM)?,
            conf_state: parse_conf_state(&conf_state)?,
        }))
    }
}
