//! [`HistoryDir`]: the directory of one history in a store.

use crate::{HistoryName, Keys, Store};

/// Where the objects of a history are, and the keys that they are read and written with.
#[derive(Clone, Copy)]
pub(crate) struct HistoryDir<'a> {
    pub(crate) store: &'a Store,
    pub(crate) keys: Option<&'a Keys>,
    pub(crate) history: HistoryName,
}
