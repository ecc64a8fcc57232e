//! Outsiders: hosts that run another cluster, or have the files of another history.
//!
//! They have the state `Removed`, so the checks of members do not apply to them.

use std::time::{Duration, Instant};

use retcd_client::Get;

use super::contents::{Contents, PULSE_KEY};
use crate::run::commands::Output;
use crate::run::host::{Affiliation, Bootstrap, State};
use crate::run::steps::DWELL;
use crate::run::steps::teardown::identity_flags;
use crate::run::stop::{Outcome, finding, violated};
use crate::run::{PATIENCE, Run};
use crate::story::{Kind, Program};

pub(super) const ANOTHER_HISTORY: &str = "another history";
/// Several election timeouts, in which a host of another history could do harm.
pub(super) const EXPOSURE: Duration = Duration::from_secs(8);

const SERVES_OTHER_DATA: &str = "a member with the files of another history serves other data";

impl Run {
    /// Creates the only host of another cluster.
    pub(super) fn create_outsider(&mut self, affiliation: Affiliation) -> usize {
        let keys = self.keys.len();
        let slot = self.create_host(Kind::Voter, Program::Current);
        // No member ever needs its key.
        self.keys.truncate(keys);
        self.separate(slot, affiliation);
        slot
    }

    /// Configures a host as a cluster of its own.
    pub(super) fn separate(&mut self, slot: usize, affiliation: Affiliation) {
        let members = self.initial_cluster(&[slot]);
        let host = &mut self.hosts[slot];
        (host.state, host.kind, host.affiliation) = (State::Removed, Kind::Voter, affiliation);
        host.bootstrap = Bootstrap::Static { members, state: "new" };
    }

    /// Runs a command of `etcdutl` that creates the data directory of one of these `members`.
    pub(super) async fn create_data_dir(
        &self,
        args: &[String],
        slot: usize,
        members: &[usize],
    ) -> Outcome<Output> {
        let host = &self.hosts[slot];
        let identity = identity_flags(host, &self.initial_cluster(members));
        let args = [args, &self.settings.directory_flags(host), &identity].concat();
        self.etcdutl(Program::Current, &args, &self.keys_for(slot)).await
    }

    /// Starts a restored outsider, reads its contents, and deletes it.
    pub(super) async fn read_restored(&mut self, slot: usize) -> Outcome<Contents> {
        self.start(slot, State::Removed);
        let contents = self.contents_at(slot).await;
        self.hosts[slot].wipe();
        contents
    }

    /// Supervision does the same for members.
    pub(super) fn expect_running(&mut self, slot: usize) -> Outcome {
        if self.hosts[slot].is_member() || !self.has_exited(slot) {
            return Ok(());
        }
        Err(violated("a member of a second cluster exits", self.hosts[slot].complaint()))
    }

    /// Watches a running host with the files of another history. The cluster must keep serving the
    /// `expected` contents, and the host may serve nothing else. Returns whether it serves.
    pub(super) async fn watch_stray(
        &mut self,
        slot: usize,
        expected: &Contents,
        must_exit: bool,
    ) -> Outcome<bool> {
        let (voter, begun) = (self.any_voter()?, Instant::now());
        let (client, name) = (self.hosts[slot].client.clone(), self.hosts[slot].name.clone());
        let mut serves = false;
        while begun.elapsed() < EXPOSURE && !self.has_exited(slot) {
            let revision = self.pulse(voter).await?;
            let read = client.with_timeout(2 * DWELL).range(Get::key(PULSE_KEY)).await;
            serves = read.is_ok();
            if let Ok(read) = read {
                self.expect_undisturbed(expected).await?;
                let found = read.kvs.first().map_or(0, |kv| kv.mod_revision);
                let newest = self.until(PATIENCE, async |run| run.revision_at(voter).await).await?;
                if !(revision..=newest).contains(&found) {
                    let detail = format!("{name} has the put of revision {revision} at {found}");
                    return Err(violated(SERVES_OTHER_DATA, detail));
                }
                if let Ok(found) = Contents::read(&client).await {
                    expected.expect(&found, SERVES_OTHER_DATA, &name)?;
                }
            }
            self.dwell(DWELL).await?;
        }
        if must_exit {
            self.expect_exit(slot, ANOTHER_HISTORY).await?;
        }
        self.pulse(voter).await?;
        self.expect_undisturbed(expected).await?;
        Ok(serves && !self.has_exited(slot))
    }

    async fn expect_undisturbed(&mut self, expected: &Contents) -> Outcome {
        self.expect_everywhere(expected, "a member of another history changes the cluster's data")
            .await
    }

    /// Waits until an outsider exits with an error and these words. Its database must remain.
    pub(super) async fn expect_exit(&mut self, slot: usize, words: &str) -> Outcome {
        let begun = Instant::now();
        while !self.has_exited(slot) && begun.elapsed() < PATIENCE {
            self.dwell(DWELL / 10).await?;
        }
        let host = &mut self.hosts[slot];
        let process = &mut host.running.as_mut().expect("the host was started").process;
        let status = process.ended().map(|_| process.wait(Duration::ZERO));
        let has_failed = status.and_then(|it| it.code()).is_some_and(|code| code != 0);
        let has_words = process.lines_after(0).iter().any(|line| line.contains(words));
        let detail = format!("{}, {status:?}: {}", host.name, host.complaint());
        if !host.snap_dir().join("db").exists() {
            self.record(finding("a refused member discards its database", &detail));
        }
        if !(has_failed && has_words) {
            self.record(finding(format_args!("a member does not exit with {words:?}"), detail));
        }
        Ok(())
    }

    /// Removes the member of an outsider, and adds its host again with an empty disk.
    pub(super) async fn replace_stray(&mut self, slot: usize) -> Outcome {
        self.hosts[slot].wipe();
        self.hosts[slot].state = State::Failed;
        self.dismiss(slot).await?;
        self.readmit(&[slot]).await
    }
}
