//! Probes of a peer: the round-trip time and the clock drift.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use retcd_go_format::time;
use retcd_http_server::http_response::{TEXT, respond};
use retcd_net::http_connection as connection;
use retcd_net::url::Url;
use retcd_routes::PeerRoute;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::connection_pool::Purpose;
use super::pipeline;
use super::shared::{Peer, Shared};

/// The probe interval. Shorter than the idle timeout, so that the connection is reused.
const INTERVAL: Duration = Duration::from_secs(4);
/// How often the local status of the peer is checked before the first probe.
const ACTIVE_POLL: Duration = Duration::from_millis(100);
/// A larger drift is logged.
const DRIFT_MAX: Duration = Duration::from_secs(1);
/// Minimum interval between warnings about one peer.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// The name of the probe in etcd's logs.
const NAME: &str = "ROUND_TRIPPER_RAFT_MESSAGE";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Health {
    #[serde(rename = "OK")]
    ok: bool,
    now: String,
}

/// Answers a probe.
pub(crate) fn answer() -> Response<Bytes> {
    let health = Health { ok: true, now: time::format_rfc3339(SystemTime::now()) };
    let mut body = serde_json::to_string(&health).expect("plain data has a JSON form");
    body.push('\n');
    respond(StatusCode::OK, TEXT, body)
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Request(#[from] connection::Error),
    #[error("unexpected status {0}")]
    Status(StatusCode),
    #[error("unreadable answer")]
    Unreadable,
}

struct Measured {
    round_trip: Duration,
    /// A lower bound of the offset between the peer's clock and the local clock.
    drift: Duration,
}

/// Probes a peer until it is removed or the transport stops.
pub(crate) async fn run(shared: Arc<Shared>, peer: Arc<Peer>) {
    // The peer may still be starting. Probe as soon as it connects, because elections need its round-trip time.
    let began = Instant::now();
    while !peer.status.is_active() && began.elapsed() < INTERVAL {
        tokio::time::sleep(ACTIVE_POLL).await;
    }
    let mut interval = tokio::time::interval(INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut last_warning = None;
    loop {
        interval.tick().await;
        let url = peer.urls.pick();
        let limit = shared.settings.request_timeout();
        let measured = timeout(limit, probe(&shared, &peer, &url)).await;
        let measured = measured.unwrap_or(Err(connection::Error::Timeout(limit).into()));
        let may_warn = last_warning.is_none_or(|at: Instant| at.elapsed() >= WARNING_INTERVAL);
        let has_warned = note(&peer, measured, may_warn);
        if has_warned {
            last_warning = Some(Instant::now());
        }
    }
}

async fn probe(shared: &Shared, peer: &Peer, url: &Url) -> Result<Measured, Error> {
    let (slot, kept) = peer.pool.take(Purpose::Probe, url);
    let mut connection = match kept {
        Some(connection) => connection,
        None => pipeline::dial(shared, url, shared.settings.request_timeout()).await?,
    };
    let mut request = Request::new(connection::empty_body());
    *request.method_mut() = Method::GET;
    *request.uri_mut() = http::Uri::from_static(PeerRoute::Probing.path());
    let (sent_at, started) = (SystemTime::now(), Instant::now());
    let answer = connection.call(request).await?;
    let round_trip = started.elapsed();
    if answer.status() != StatusCode::OK {
        return Err(Error::Status(answer.status()));
    }
    let health: Health = serde_json::from_slice(answer.body()).map_err(|_| Error::Unreadable)?;
    let theirs = time::parse_rfc3339(&health.now).filter(|_| health.ok).ok_or(Error::Unreadable)?;
    slot.keep(connection);
    if round_trip <= DRIFT_MAX * 2 {
        peer.status.set_clock(theirs, started + round_trip / 2);
    }
    Ok(Measured { round_trip, drift: minimum_drift(sent_at, round_trip, theirs) })
}

/// The peer may have read its clock at any time during the round trip, for example after a pause.
/// Only the distance from that interval proves a drift.
fn minimum_drift(sent_at: SystemTime, round_trip: Duration, theirs: SystemTime) -> Duration {
    match theirs.duration_since(sent_at) {
        Ok(ahead) => ahead.saturating_sub(round_trip),
        Err(behind) => behind.duration(),
    }
}

/// Records the result of a probe. Returns whether a warning was logged.
fn note(peer: &Peer, measured: Result<Measured, Error>, may_warn: bool) -> bool {
    let remote_peer_id = format!("{:x}", peer.id);
    match measured {
        Ok(Measured { round_trip, drift }) => {
            peer.metrics.round_trip.observe_duration(round_trip);
            peer.status.set_round_trip(round_trip);
            let warns = may_warn && drift > DRIFT_MAX;
            if warns {
                tracing::warn!(
                    round_tripper_name = NAME,
                    remote_peer_id,
                    clock_drift = ?drift,
                    rtt = ?round_trip,
                    "prober found high clock drift"
                );
            }
            warns
        }
        Err(error) => {
            if may_warn {
                tracing::warn!(
                    round_tripper_name = NAME,
                    remote_peer_id,
                    rtt = "0s",
                    %error,
                    "prober detected unhealthy status"
                );
            }
            may_warn
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_time_outside_the_round_trip_is_a_drift() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let drift = |theirs| minimum_drift(at(100), Duration::from_secs(4), at(theirs)).as_secs();
        assert_eq!([97, 100, 102, 104, 106].map(drift), [3, 0, 0, 0, 2]);
    }
}
