//! [`Turns`]: the queue of handshakes for the CPU.
//!
//! A signature takes milliseconds, on a thread that also serves established connections. So only a
//! few dozen handshakes run at a time, and each first lets the thread's other tasks run.
//!
//! A handshake that has had a turn goes first, since its cost would be wasted otherwise. New ones
//! alternate between the oldest and the newest. The oldest alone would, in a long queue, always be
//! about to time out at its client. The newest alone would let others wait forever.

use std::collections::BTreeMap;
use std::num::NonZero;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Established connections wait for at most this many signatures. With fewer turns, busy connections
/// would starve the handshakes: a turn lasts while the thread serves all of them twice.
const TURNS_PER_CORE: usize = 32;

#[derive(Debug)]
pub(super) struct Turns(Mutex<State>);

#[derive(Debug)]
struct State {
    /// Positive only while nothing waits.
    free: usize,
    /// Dropping a sender grants the turn. The limit of connections bounds the entries.
    waiting: BTreeMap<(Stage, u64), oneshot::Sender<()>>,
    tickets: u64,
    takes_newest: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Started,
    New,
}

/// A place in the queue, and then the turn itself. Dropping it gives up either.
pub(super) struct Turn<'a> {
    turns: &'a Turns,
    ticket: (Stage, u64),
}

impl Turns {
    pub(super) fn for_all_cores() -> Self {
        Self::new(TURNS_PER_CORE * std::thread::available_parallelism().map_or(1, NonZero::get))
    }

    fn new(free: usize) -> Self {
        Turns(Mutex::new(State { free, waiting: BTreeMap::new(), tickets: 0, takes_newest: false }))
    }

    pub(super) async fn next(&self, stage: Stage) -> Turn<'_> {
        let (turn, granted) = {
            let (sender, granted) = oneshot::channel();
            let mut state = self.0.lock();
            state.tickets += 1;
            let ticket = (stage, state.tickets);
            match state.free.checked_sub(1) {
                Some(free) => state.free = free,
                None => drop(state.waiting.insert(ticket, sender)),
            }
            (Turn { turns: self, ticket }, granted)
        };
        let _ = granted.await;
        // Tokio resumes this task after it has polled the sockets and run the other tasks.
        tokio::task::yield_now().await;
        turn
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut state = self.turns.0.lock();
        if state.waiting.remove(&self.ticket).is_some() {
            return;
        }
        let Some((&(stage, _), _)) = state.waiting.first_key_value() else {
            return state.free += 1;
        };
        assert_eq!(state.free, 0, "a handshake waits only while no turn is free");
        state.takes_newest ^= stage == Stage::New;
        if stage == Stage::New && state.takes_newest {
            state.waiting.pop_last();
        } else {
            state.waiting.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn handshakes_and_a_busy_connection_both_make_progress() {
        let (turns, done) = (Arc::new(Turns::new(TURNS_PER_CORE)), Arc::new(Mutex::new(0)));
        for _ in 0..200 {
            let (turns, done) = (turns.clone(), done.clone());
            tokio::spawn(async move {
                let _turn = turns.next(Stage::New).await;
                *done.lock() += 1;
            });
        }
        let mut seen = vec![0];
        while seen.last() < Some(&200) {
            tokio::task::yield_now().await;
            seen.push(*done.lock());
        }
        assert!(seen.len() < 50, "{seen:?}");
        assert!(seen.windows(2).all(|pair| pair[1] - pair[0] <= TURNS_PER_CORE), "{seen:?}");
    }

    #[tokio::test]
    async fn started_handshakes_go_first_and_new_ones_alternate() {
        let (turns, order) = (Turns::new(1), Mutex::new(Vec::new()));
        let stages = [Stage::New; 5].into_iter().chain([Stage::Started]);
        let abandoned = async {
            tokio::select! {
                biased;
                _ = turns.next(Stage::New) => unreachable!("the first handshake has the turn"),
                () = async {} => {}
            }
        };
        let all = join_all(stages.enumerate().map(async |(number, stage)| {
            let _turn = turns.next(stage).await;
            order.lock().push(number);
        }));
        tokio::join!(biased; all, abandoned);
        assert_eq!(*order.lock(), [0, 5, 4, 1, 3, 2]);
        assert_eq!(turns.0.lock().free, 1);
    }
}
