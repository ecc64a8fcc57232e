//! The search for a connection that replaces an unhealthy one at the same endpoint.
//!
//! Behind a load balancer or a Service, each dial may reach another member. So the search dials at
//! growing intervals and probes all candidates at once: a member that hangs delays no other one,
//! and a member that waits for an election passes as soon as there is a leader.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::probe::{Probe, identify};
use super::slot::Health;
use super::source::Connected;
use super::source::Source;
use crate::backoff::jittered;
use crate::http2::Connection;

/// The pauses after the first dials. Eight dials fit into a call's deadline of 5 s, and at most one
/// in 6,000 searches then reaches only the same one of three members.
const PAUSES_MS: [u64; 10] = [200, 200, 200, 300, 400, 600, 900, 1500, 2500, 4000];
/// How long a connected candidate may take to pass a probe: the longest time for two elections.
const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(4);
const PROBE_PAUSE: Duration = Duration::from_millis(200);

/// The members that the unhealthy connection and the candidates are known to reach.
type Members = Arc<Mutex<HashSet<u64>>>;

/// Dials `source` while `is_needed` returns true. Returns the first connection that passes a probe.
pub(super) async fn find(
    source: &Arc<Source>,
    unhealthy: &Arc<Connection>,
    mut is_needed: impl FnMut() -> bool,
) -> Connected {
    let (members, mut candidates) = (Members::default(), JoinSet::new());
    // Asked only now: a connection that does not answer may be at fault, rather than its member.
    let identifying = async {
        let member = member_of(unhealthy).await;
        members.lock().unwrap_or_else(PoisonError::into_inner).extend(member);
        std::future::pending().await
    };
    let search = async {
        let (mut dials, mut next) = (0, Instant::now());
        loop {
            tokio::select! {
                Some(ended) = candidates.join_next() => {
                    if let Ok(Some(connected)) = ended {
                        return connected;
                    }
                }
                () = sleep_until(next) => {
                    let mut pause = PAUSES_MS[0];
                    if is_needed() {
                        candidates.spawn(candidate(source.clone(), members.clone()));
                        pause = PAUSES_MS[dials.min(PAUSES_MS.len() - 1)];
                        dials += 1;
                    }
                    next = Instant::now() + jittered(Duration::from_millis(pause));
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
            sleep(PROBE_PAUSE).await;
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
