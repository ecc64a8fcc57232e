//! The conditions of a comparison: delays and TLS, which apply to both servers.

use std::fmt;
use std::time::Duration;

use serde::{Serialize, Serializer};

use crate::cli::duration;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, clap::Args)]
pub(crate) struct Conditions {
    /// Time added to every sync of the servers, such as 2ms (Linux only)
    #[arg(long, value_parser = delay)]
    #[serde(rename = "sync_delay_ms", serialize_with = "as_millis")]
    pub(crate) sync_delay: Option<Duration>,
    /// Time added to every round trip between members, such as 2ms (Linux only)
    #[arg(long, value_parser = delay)]
    #[serde(rename = "round_trip_ms", serialize_with = "as_millis")]
    pub(crate) round_trip: Option<Duration>,
    /// Use mutual TLS between members, with generated certificates
    #[arg(long)]
    pub(crate) peer_tls: bool,
    /// Use mutual TLS between clients and members, with generated certificates
    #[arg(long)]
    pub(crate) client_tls: bool,
}

impl Conditions {
    pub(crate) fn is_default(&self) -> bool {
        *self == Conditions::default()
    }

    /// A flag in use that has an effect only between members.
    pub(crate) fn peer_flag(&self) -> Option<&'static str> {
        self.round_trip.map(|_| "--round-trip").or_else(|| self.peer_tls.then_some("--peer-tls"))
    }

    /// A flag in use that changes the URLs of members.
    pub(crate) fn url_flag(&self) -> Option<&'static str> {
        self.peer_flag().or_else(|| self.client_tls.then_some("--client-tls"))
    }
}

impl fmt::Display for Conditions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            self.sync_delay.map(|delay| format!("sync delay {} ms", millis(delay))),
            self.round_trip.map(|time| format!("round trip between members {} ms", millis(time))),
            self.peer_tls.then(|| "mutual TLS between members".to_owned()),
            self.client_tls.then(|| "mutual TLS for clients".to_owned()),
        ];
        f.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}

/// The default election timeout. The limit also catches a forgotten unit: `2` means seconds.
const DELAY_LIMIT: Duration = Duration::from_secs(1);

fn delay(text: &str) -> Result<Duration, String> {
    let delay = duration(text)?;
    if delay.is_zero() || delay >= DELAY_LIMIT {
        return Err(format!("a delay must be above 0 and below {DELAY_LIMIT:?}, such as 2ms"));
    }
    Ok(delay)
}

fn millis(time: Duration) -> f64 {
    time.as_nanos() as f64 / 1e6
}

#[allow(clippy::ref_option, reason = "serde passes a reference to the field")]
fn as_millis<S: Serializer>(time: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(time.map_or(0.0, millis))
}
