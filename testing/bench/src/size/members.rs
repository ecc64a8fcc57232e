//! The three members of a run: calls that wait out an election, and messages in their logs.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use tokio::time::sleep;

use crate::cluster::Cluster;

pub(super) const MEMBERS: usize = 3;
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the cluster may refuse a request whose duration does not depend on the size.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

impl Cluster {
    pub(super) async fn member_id(&self, member: usize) -> Result<u64> {
        Ok(self.status(member).await?.header.context("a response has no header")?.member_id)
    }

    /// The index of the leader, and its term.
    pub(super) async fn leader(&self) -> Result<(usize, u64)> {
        retry(async || self.find_leader().await).await
    }

    /// Counts the lines with `message` that a member logs from now on.
    pub(super) fn count_in_log(&self, member: usize, message: &'static str) -> Result<LogCount> {
        let mut log = File::open(self.log(member))?;
        log.seek(SeekFrom::End(0))?;
        Ok(LogCount { log: BufReader::new(log), message, line: Vec::new(), count: 0 })
    }
}

pub(super) struct LogCount {
    log: BufReader<File>,
    message: &'static str,
    /// The last line, while it is incomplete.
    line: Vec<u8>,
    count: u64,
}

impl LogCount {
    pub(super) fn get(&mut self) -> Result<u64> {
        while self.log.by_ref().read_until(b'\n', &mut self.line)? > 0 && self.line.ends_with(b"\n")
        {
            self.count += u64::from(String::from_utf8_lossy(&self.line).contains(self.message));
            self.line.clear();
        }
        Ok(self.count)
    }
}

/// Repeats a request that the cluster may refuse for a while, such as during an election.
pub(super) async fn retry<T>(request: impl AsyncFn() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        match request().await {
            Err(_) if begun.elapsed() < RETRY_TIMEOUT => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}
