//! The search for a connection that replaces an unhealthy one at the same endpoint.
//!
//! Behind a load balancer or a Service, each dial may reach another member. So the search dials at
//! growing intervals and probes all candidates at once: a member that hangs delays no other one,
//! and a member that waits for an election passes as soon as there is a leader.
//!
//! Several connections usually reach several members. If all of them are unhealthy, the cluster is
//! electing a leader or is overloaded, and a burst of TLS handshakes from every client would
//! prolong that. So only a client's sole connection is replaced with a burst of dials.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::probe::{Probe, identify};
use super::slot::Health;
use super::source::{Connected, Source};
use crate::backoff::jittered;
use crate::connection::http2::Connection;

/// The pauses within a burst. Eight dials fit into a call's deadline of 5 s, and at most one in
/// 6,000 searches then reaches only the same one of three members.
const BURST_PAUSES_MS: [u64; 9] = [200, 200, 200, 300, 400, 600, 900, 1500, 2500];
/// The pause after any other dial.
const DIAL_PAUSE: Duration = Duration::from_secs(4);
/// How long a connected candidate may take to pass a probe: the longest time for two elections.
const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(4);
/// The interval of a candidate's probes, and of the checks whether a dial is needed.
const POLL_PAUSE: Duration = Duration::from_millis(200);

/// The members that the unhealthy connection and the candidates are known to reach.
type Members = Arc<Mutex<HashSet<u64>>>;

/// Dials `source` while `is_needed` returns true. Returns the first connection that passes a probe.
pub(super) async fn find(
    source: &Arc<Source>,
    unhealthy: &Arc<Connection>,
    is_sole_connection: bool,
    mut is_needed: impl FnMut() -> bool,
) -> Connected {
    let mut burst = BURST_PAUSES_MS.into_iter().filter(|_| is_sole_connection);
    let (members, mut candidates) = (Members::default(), JoinSet::new());
    // Asked only now: a connection that does not answer may be at fault, rather than its member.
    let identifying = async {
        let member = member_of(unhealthy).await;
        members.lock().unwrap_or_else(PoisonError::into_inner).extend(member);
        std::future::pending().await
    };
    let search = async {
        let mut next = Instant::now();
        loop {
            tokio::select! {
                Some(ended) = candidates.join_next() => {
                    if let Ok(Some(connected)) = ended {
                        return connected;
                    }
                }
                () = sleep_until(next) => {
                    let mut pause = POLL_PAUSE;
                    if is_needed() {
                        candidates.spawn(candidate(source.clone(), members.clone()));
                        pause = burst.next().map_or(DIAL_PAUSE, Duration::from_millis);
                    }
                    next = Instant::now() + jittered(pause);
                }
            }
        }
    };
    tokio::select! {
        connected = search => connected,
        never = identifying => never,
    }
}

async fn member_of(connection: &Arc<Connection>) -> Option<u64> {
    Some(identify(connection).await.ok()??.member_id)
}

/// Connects and probes. Gives up at once if another connection already reaches the same member.
async fn candidate(source: Arc<Source>, members: Members) -> Option<Connected> {
    let connected = source.connect().await.ok()?;
    let (connection, mut reached) = (&connected.connection, None);
    let lock = || members.lock().unwrap_or_else(PoisonError::into_inner);
    let passes = async {
        let mut probe = Probe::new(connection);
        while probe.send().await != Health::Healthy {
            sleep(POLL_PAUSE).await;
        }
    };
    let is_duplicate = async {
        let member = member_of(connection).await?;
        reached = lock().insert(member).then_some(member);
        reached.is_none().then_some(())
    };
    let outcome = async {
        tokio::select! {
            biased;
            () = passes => true,
            Some(()) = is_duplicate => false,
        }
    };
    let is_healthy = timeout(CANDIDATE_TIMEOUT, outcome).await == Ok(true);
    lock().retain(|member| Some(*member) != reached);
    is_healthy.then_some(connected)
}
