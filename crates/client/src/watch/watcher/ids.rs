//! The ids that the watches of a [`Watcher`](crate::Watcher) have on its stream.
//!
//! The client chooses them, so that it can create all watches at once. etcd's `grpc-proxy` ignores that and chooses its own
//! ones. Then the watches are created one after the other, and the next answer to a creation is for the last of them.

use std::collections::{HashMap, VecDeque};

use retcd_api::etcdserverpb::WatchResponse;

/// Added to the caller's ids: no server comes to such numbers by itself.
const OFFSET: i64 = 1 << 32;

#[derive(Debug, Default)]
pub(crate) enum WatchIds {
    #[default]
    Chosen,
    Assigned(Assigned),
}

#[derive(Debug, Default)]
pub(crate) struct Assigned {
    /// The caller's ids, by those of the server.
    created: HashMap<i64, i64>,
    /// Watches that are to be created. The request for the first one is on its way.
    queue: VecDeque<i64>,
}

/// Whose id an answer has had.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// It is the caller's now, or none.
    Caller,
    Nobody,
    /// The server does not take ids from clients. The stream has to be opened again.
    Server,
}

impl WatchIds {
    /// Begins a stream. Returns the watches to create with it.
    pub(crate) fn begin(&mut self, watches: impl Iterator<Item = i64>) -> Vec<i64> {
        match self {
            WatchIds::Chosen => watches.collect(),
            WatchIds::Assigned(assigned) => {
                *assigned = Assigned { queue: watches.collect(), ..Assigned::default() };
                assigned.queue.front().copied().into_iter().collect()
            }
        }
    }

    /// Adds a watch. Returns whether it can be created at once.
    pub(crate) fn add(&mut self, id: i64) -> bool {
        match self {
            WatchIds::Chosen => true,
            WatchIds::Assigned(assigned) => {
                assigned.queue.push_back(id);
                assigned.queue.len() == 1
            }
        }
    }

    /// The id for the request to create a watch; 0 leaves it to the server.
    pub(crate) fn for_creation(&self, id: i64) -> i64 {
        if let WatchIds::Chosen = self { OFFSET + id } else { 0 }
    }

    /// Forgets a watch. Returns the id to cancel, if the server may know it.
    pub(crate) fn remove(&mut self, id: i64) -> Option<i64> {
        match self {
            WatchIds::Chosen => Some(OFFSET + id),
            WatchIds::Assigned(assigned) => {
                let place = assigned.queue.iter().position(|&queued| queued == id);
                if let Some(place @ 1..) = place {
                    assigned.queue.remove(place);
                }
                let known = assigned.created.iter().find(|(_, own)| **own == id);
                let known = known.map(|(servers, _)| *servers)?;
                assigned.created.remove(&known);
                Some(known)
            }
        }
    }

    /// Gives an answer the caller's id.
    pub(crate) fn translate(&mut self, reply: &mut WatchResponse) -> Owner {
        match self {
            WatchIds::Chosen if reply.watch_id >= OFFSET => reply.watch_id -= OFFSET,
            WatchIds::Chosen if reply.watch_id < 0 => {}
            WatchIds::Chosen if reply.created => {
                *self = WatchIds::Assigned(Assigned::default());
                return Owner::Server;
            }
            WatchIds::Chosen => return Owner::Nobody,
            WatchIds::Assigned(assigned) if reply.created => {
                let Some(id) = assigned.queue.pop_front() else { return Owner::Nobody };
                if !reply.canceled {
                    assigned.created.insert(reply.watch_id, id);
                }
                reply.watch_id = id;
            }
            WatchIds::Assigned(_) if reply.watch_id < 0 => {}
            WatchIds::Assigned(assigned) => match assigned.created.get(&reply.watch_id) {
                Some(id) => reply.watch_id = *id,
                None => return Owner::Nobody,
            },
        }
        Owner::Caller
    }

    /// The watch to create next, after the answer to a creation.
    pub(crate) fn next(&self) -> Option<i64> {
        if let WatchIds::Assigned(assigned) = self { assigned.queue.front().copied() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(watch_id: i64, created: bool) -> WatchResponse {
        WatchResponse { watch_id, created, ..WatchResponse::default() }
    }

    fn translated(ids: &mut WatchIds, mut reply: WatchResponse) -> Option<i64> {
        (ids.translate(&mut reply) == Owner::Caller).then_some(reply.watch_id)
    }

    #[test]
    fn ids_of_the_client_are_used_at_once() {
        let mut ids = WatchIds::default();
        assert_eq!(ids.begin([1, 2].into_iter()), [1, 2]);
        assert!(ids.add(3));
        let id = ids.for_creation(3);
        assert_eq!(translated(&mut ids, reply(id, true)), Some(3));
        assert_eq!(translated(&mut ids, reply(-1, false)), Some(-1), "progress of the stream");
        assert_eq!(ids.remove(3), Some(id));
        assert_eq!(ids.next(), None);
    }

    #[test]
    fn a_server_that_chooses_ids_gets_one_creation_at_a_time() {
        let mut ids = WatchIds::default();
        ids.begin([1, 2, 3, 4].into_iter());
        assert_eq!(ids.translate(&mut reply(0, true)), Owner::Server);

        assert_eq!(ids.begin([1, 2, 3, 4].into_iter()), [1]);
        assert_eq!(ids.for_creation(1), 0);
        assert!(!ids.add(5));
        assert_eq!(translated(&mut ids, reply(0, true)), Some(1));
        assert_eq!((ids.next(), ids.remove(3)), (Some(2), None), "3 was never created");
        let refused = WatchResponse { canceled: true, ..reply(-1, true) };
        assert_eq!(translated(&mut ids, refused), Some(2));
        assert_eq!((ids.next(), ids.remove(4)), (Some(4), None), "on its way");
        assert_eq!(translated(&mut ids, reply(1, true)), Some(4));
        assert_eq!(ids.remove(4), Some(1));
        assert_eq!(translated(&mut ids, reply(1, false)), None);
        assert_eq!(translated(&mut ids, reply(0, false)), Some(1));
        assert_eq!(ids.next(), Some(5));
    }
}
