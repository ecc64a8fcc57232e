//! A member that receives a database while writes go on needs no second one.

use super::DWELL;
use crate::run::Run;
use crate::run::host::{Host, State};
use crate::run::stop::{Answer, Outcome, finding, require};
use crate::story::{Choice, Kind, Pick, Program, Values};

/// More than the leader keeps with `truncated-log`.
const MISSED_ENTRIES: usize = 200;

impl Run {
    pub(super) async fn copy_under_writes(&mut self, host: Pick, megabytes: u32) -> Outcome {
        require(self.settings.has(Choice::TruncatedLog), "a truncated log")?;
        self.make_writable().await?;
        let leader = self.leader().await.filter(|it| self.hosts[*it].program == Program::Current);
        require(leader.is_some(), "a leader that runs the programs under test")?;
        let leader = leader.unwrap_or_default();
        let leader_name = self.hosts[leader].name.clone();
        let is_follower = |host: &Host| {
            host.is_working() && host.kind != Kind::Arbiter && host.name != leader_name
        };
        let slot = self.choose(host, is_follower).await?;
        require(self.tolerates(&[slot]), "a quorum without the host")?;
        self.cover(Choice::CopyUnderWrites);
        let (term, before) = (self.term_at(leader).await?, self.installations(slot));
        self.stop(&[slot]).await?;
        self.write_entries(MISSED_ENTRIES).await?;
        self.end_outage(slot, State::Throttled);
        self.dwell(2 * DWELL).await?;
        self.write(Values::Random, megabytes).await?;
        self.write_entries(MISSED_ENTRIES).await?;
        self.end_outage(slot, State::Up);
        self.await_serving(&[slot]).await?;
        // A new leader has not kept the log.
        let copies = self.installations(slot) - before;
        if copies > 1 && self.term_at(leader).await? == term {
            let detail = format!("{} has installed {copies}", self.hosts[slot].name);
            self.record(finding("a member needs several databases to catch up", detail));
        }
        Ok(())
    }

    async fn term_at(&self, slot: usize) -> Outcome<u64> {
        Ok(self.hosts[slot].client.status().await.or_unmet("status")?.raft_term)
    }

    /// How many databases a host has received and installed.
    fn installations(&self, slot: usize) -> usize {
        let path = self.log_dir.join(format!("{}.log", self.hosts[slot].name));
        std::fs::read_to_string(path).unwrap_or_default().matches("\"applying snapshot\"").count()
    }
}
