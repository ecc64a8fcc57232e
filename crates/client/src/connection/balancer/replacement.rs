//! The search for a connection that replaces an unhealthy one at the same endpoint.
//!
//! Behind a load balancer, each dial may reach another member. But the whole cluster may be paused,
//! overloaded or electing a leader instead, and then every client searches. So a client has one
//! [tentative](crate::connection::dial::Dialer::tentative) dial at a time, gives up soon, and does
//! not search at an endpoint that has [just been slow](Source::rest).

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::probe::{Probe, identify};
use super::source::{Connected, SLOW, Source};
use crate::backoff::jittered;
use crate::connection::handshake::REPLY_FACTOR;
use crate::connection::http2::Connection;

/// The intervals of the first six dials, which fit into a session's margin. Only one in 729 searches
/// then reaches nothing but the same one of three members.
const PAUSES_MS: [u64; 5] = [200, 300, 450, 650, 1000];
const PAUSE_MAX: Duration = Duration::from_secs(30);
pub(super) const POLL_PAUSE: Duration = Duration::from_millis(200);
/// The usual time for an election, from the moment when a member becomes suspect.
const ELECTION: Duration = Duration::from_secs(1);
/// How long a connected candidate may take to pass a probe: the longest time for two elections.
const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(4);

/// Returns the first connection that passes a probe. `is_sole`: the client has one address, or all
/// its connections reach this member, which has been healthy. Otherwise dials are rare.
pub(super) async fn find(
    source: &Source,
    unhealthy: &Arc<Connection>,
    turn: &Mutex<()>,
    is_sole: bool,
    is_needed: &(dyn Fn() -> bool + Sync),
) -> Connected {
    let search = |delay: Duration, suspect: Option<u64>| async move {
        let mut pauses = PAUSES_MS.into_iter().filter(|_| is_sole).map(Duration::from_millis);
        sleep(jittered(delay).max(source.rest())).await;
        loop {
            let _turn = turn.lock().await;
            if !is_needed() {
                sleep(POLL_PAUSE).await;
                continue;
            }
            let (started, mut pause) = (Instant::now(), pauses.next().unwrap_or(PAUSE_MAX));
            if let Ok(connected) = source.connect(Some(pause.min(SLOW))).await {
                pause = if started.elapsed() > SLOW { PAUSE_MAX } else { pause };
                // A proxy completes handshakes also for a member that hangs.
                let limit = pause.min(SLOW) + REPLY_FACTOR * started.elapsed();
                let mut probe = Probe::new(&connected.connection);
                if let Ok(member) = timeout(limit, member_of(&connected.connection)).await
                    && (member.is_none() || member != suspect)
                    && timeout(CANDIDATE_TIMEOUT, probe.until_healthy(drop)).await.is_ok()
                {
                    source.set_slow(false);
                    return connected;
                }
            }
            sleep_until(started + jittered(pause)).await;
        }
    };
    if !is_sole {
        return search(2 * ELECTION, None).await;
    }
    tokio::select! {
        // A member that responds may only be waiting for an election.
        member = member_of(unhealthy) => search(ELECTION, member).await,
        connected = search(POLL_PAUSE, None) => connected,
        never = async { sleep(SLOW).await; source.set_slow(true); pending().await } => never,
    }
}

pub(super) async fn member_of(connection: &Arc<Connection>) -> Option<u64> {
    Some(identify(connection).await.ok()??.member_id)
}
