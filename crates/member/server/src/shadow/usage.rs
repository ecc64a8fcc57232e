//! Measures the CPU, memory and database size of the shadow and of the voters, whose figures come from `/metrics` at their client URLs.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use retcd_config::Config;
use retcd_health::metrics::Metrics;
use retcd_net::{Dialer, Url};
use retcd_peer::client::Client;
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::Member;
use retcd_telemetry::metrics;

use super::identities::identities;
use super::report::{Shadow, Usage, voters};
use super::request_timeout;
use crate::node::Node;

/// The pause between two measurements grows from the first to the second of these.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq)]
struct Sample {
    cpu_seconds: f64,
    memory_bytes: u64,
    database_bytes: u64,
}

pub(crate) async fn measure(
    node: &Node,
    reader: &Reader,
    config: &Config,
    shadow: Option<&Shadow>,
) {
    let Some(shadow) = shadow else { return };
    let Node { local, database, reads, .. } = node;
    let mut dialers = dialers(config);
    let (mut earlier, mut pause) = (BTreeMap::new(), PAUSE_MIN);
    let mut note = |id, sample: Sample| {
        let Sample { cpu_seconds, memory_bytes, database_bytes } = sample;
        // The CPU time falls if the member has restarted.
        if let Some((at, before)) = earlier.insert(id, (Instant::now(), cpu_seconds))
            && before <= cpu_seconds
        {
            let cpu_cores = (cpu_seconds - before) / at.elapsed().as_secs_f64();
            shadow.note_usage(id, Ok(Usage { cpu_cores, memory_bytes, database_bytes }));
        }
    };
    while reads.read_barrier().await.is_err() {
        tokio::time::sleep(local.election_timeout()).await;
    }
    loop {
        database.storage().measure().await;
        let (memory_bytes, ..) = metrics::memory_and_files();
        let database_bytes = reader.size().total_bytes;
        note(
            local.member_id(),
            Sample { cpu_seconds: metrics::cpu_seconds(), memory_bytes, database_bytes },
        );
        for voter in voters(reader, local.member_id()) {
            match fetch(&mut dialers, &voter, request_timeout(local), parse).await {
                Ok(sample) => note(voter.id, sample),
                Err(error) => shadow.note_usage(voter.id, Err(error)),
            }
        }
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(5 * pause);
    }
}

/// The value of a metric of `member`, if it serves clients and accepts a certificate of this member.
pub(crate) async fn fetch_metric(
    config: &Config,
    member: &Member,
    name: &str,
    limit: Duration,
) -> Option<f64> {
    let (mut dialers, parse) = (dialers(config), |text: &str, id| metrics_of(text, id)?.sum(name));
    tokio::time::timeout(limit, fetch(&mut dialers, member, limit, parse)).await.ok()?.ok()
}

fn dialers(config: &Config) -> Vec<Dialer> {
    identities(config).into_iter().flat_map(|it| Dialer::new(it, None)).collect()
}

/// Leaves the dialer that has worked in first place, since a voter logs each rejected handshake.
async fn fetch<T>(
    dialers: &mut [Dialer],
    voter: &Member,
    limit: Duration,
    parse: impl Fn(&str, u64) -> Option<T>,
) -> Result<T, String> {
    let mut error = "the member has no client URL".to_owned();
    for _ in 0..dialers.len() {
        for url in voter.client_urls.iter().filter_map(|url| Url::parse(url).ok()) {
            let text = Client::new(&dialers[0], &url, limit).metrics().await;
            error = match text.map(|text| parse(&text, voter.id)) {
                Ok(Some(sample)) => return Ok(sample),
                Ok(None) => format!("{url} does not serve the metrics of this member"),
                Err(error) => error.to_string(),
            };
        }
        dialers.rotate_left(1);
    }
    Err(error)
}

/// `None` unless these are the metrics of `member`: a client URL on localhost leads to another process.
fn metrics_of(text: &str, member: u64) -> Option<Metrics> {
    let (metrics, id) = (Metrics::parse(text), format!("{member:x}"));
    let is_of_member = metrics.active("etcd_server_id", "server_id").any(|it| *it == id);
    is_of_member.then_some(metrics)
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "sizes are whole numbers"
)]
fn parse(text: &str, member: u64) -> Option<Sample> {
    let metrics = metrics_of(text, member)?;
    let value = |name| metrics.sum(name).filter(|value| value.is_finite());
    Some(Sample {
        cpu_seconds: value("process_cpu_seconds_total")?,
        memory_bytes: value("process_resident_memory_bytes")? as u64,
        database_bytes: value("etcd_mvcc_db_total_size_in_bytes")? as u64,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_metrics_of_the_expected_member_count() {
        let text = "etcd_server_id{server_id=\"ab\"} 1\nprocess_cpu_seconds_total 1.5\n\
                    process_resident_memory_bytes 3.2e+07\netcd_mvcc_db_total_size_in_bytes 20480\n";
        let expected = Sample { cpu_seconds: 1.5, memory_bytes: 32_000_000, database_bytes: 20480 };
        assert_eq!(parse(text, 0xab), Some(expected));
        assert_eq!(parse(text, 0xac), None);
    }
}
