//! The keys and values of a run, and their initial load.

use std::cell::Cell;
use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use retcd_api::etcdserverpb::PutRequest;
use retcd_api::etcdserverpb::request_op::Request;

use super::members::{MEMBERS, retry};
use crate::client::Method;
use crate::cluster::Cluster;
use crate::keys::KeySpace;
use crate::requests::{check_count, noise, pod, repeat, txn};

const KEY_BYTES: usize = 43;
const VALUE_BYTES: usize = 100;
/// The mean size of a pod's key and value.
const POD_BYTES: u64 = 6_550;
/// Larger transactions are hardly faster, and etcd keeps up to 15,000 of them in memory.
pub(super) const TXN_BYTES: u64 = 100_000;
const CONCURRENT_TXNS: u64 = 24;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
pub(super) enum DataSet {
    Keys(KeySpace),
    Pods { count: u64 },
}

impl DataSet {
    pub(super) fn keys(count: u64) -> Result<DataSet> {
        Ok(DataSet::Keys(KeySpace::new(KEY_BYTES, count)?))
    }

    pub(super) fn pods(gigabytes: f64) -> Result<DataSet> {
        ensure!(gigabytes > 0.0 && gigabytes <= 1e6, "--pods-gb must be between 0 and 1,000,000");
        Ok(DataSet::Pods { count: (gigabytes * 1e9 / POD_BYTES as f64).ceil() as u64 })
    }

    pub(super) fn count(self) -> u64 {
        match self {
            DataSet::Keys(space) => space.count(),
            DataSet::Pods { count } => count,
        }
    }

    /// The mean size of a key and its value.
    pub(super) fn put_bytes(self) -> u64 {
        match self {
            DataSet::Keys(_) => (KEY_BYTES + VALUE_BYTES) as u64,
            DataSet::Pods { .. } => POD_BYTES,
        }
    }

    pub(super) fn bytes(self) -> u64 {
        self.count() * self.put_bytes()
    }

    pub(super) fn put(self, number: u64) -> PutRequest {
        match self {
            DataSet::Keys(space) => PutRequest {
                key: space.key(number),
                value: noise(number, VALUE_BYTES),
                ..PutRequest::default()
            },
            DataSet::Pods { .. } => pod(number),
        }
    }

    fn puts_per_txn(self) -> u64 {
        TXN_BYTES / self.put_bytes()
    }

    /// The limits that a server needs for this data set and its history.
    pub(super) fn server_flags(self) -> [String; 2] {
        [
            format!("--quota-backend-bytes={}", self.bytes() * 4 + (8 << 30)),
            format!("--max-txn-ops={}", self.puts_per_txn()),
        ]
    }

    /// Writes every key, and returns when all members have applied the writes.
    pub(super) async fn load(self, cluster: &Cluster) -> Result<()> {
        let mut channels = Vec::new();
        for member in 0..MEMBERS {
            channels.push(cluster.connect(member).await?);
        }
        let per_txn = self.puts_per_txn();
        let txns = self.count().div_ceil(per_txn);
        let (begun, next_report) = (Instant::now(), Cell::new(PROGRESS_INTERVAL));
        let write = async |n| {
            let numbers = n * per_txn..self.count().min((n + 1) * per_txn);
            let txn = txn(numbers.map(|number| Request::RequestPut(self.put(number))));
            // The members take turns, so the slowest sets the pace and never needs a snapshot.
            retry(async || channels[n as usize % MEMBERS].send(Method::Txn, &txn).await).await?;
            let (elapsed, share) = (begun.elapsed(), (n + 1) as f64 / txns as f64);
            if elapsed >= next_report.get() {
                next_report.set(elapsed + PROGRESS_INTERVAL);
                let left = elapsed.as_secs_f64() * (1.0 - share) / share;
                eprintln!("loading {self}: {:.0}%, {left:.0} s left", share * 100.0);
            }
            Ok(())
        };
        repeat(txns, CONCURRENT_TXNS, write).await?;
        let prefix = match self {
            DataSet::Keys(_) => "k",
            DataSet::Pods { .. } => "/registry/pods/",
        };
        for channel in &channels {
            check_count("keys", retry(async || channel.count(prefix).await).await?, self.count())?;
        }
        Ok(())
    }
}

impl fmt::Display for DataSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = match self {
            DataSet::Keys(_) => "keys",
            DataSet::Pods { .. } => "pods",
        };
        write!(f, "{} {noun} ({:.2} GB)", self.count(), self.bytes() as f64 / 1e9)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_data_set_has_its_stated_size() {
        for data in [DataSet::keys(1_000).unwrap(), DataSet::pods(0.03).unwrap()] {
            let puts = (0..data.count()).map(|number| data.put(number));
            let bytes: usize = puts.map(|put| put.key.len() + put.value.len()).sum();
            assert!((bytes as f64 / data.bytes() as f64 - 1.0).abs() < 0.02, "{bytes} in {data}");
        }
    }
}
