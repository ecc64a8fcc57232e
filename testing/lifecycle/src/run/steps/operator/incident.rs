//! The state of an incident: what the operator knows, and what has really happened.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::Duration;

use retcd_client::{Client, Consistency};
use tokio::task::JoinSet;

use crate::run::Run;
use crate::run::host::{Host, State};
use crate::run::settings::program_command;
use crate::story::{Program, Trouble};

pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Incident {
    pub(super) uses_flags: bool,
    /// The hosts that the operator passes as endpoints.
    pub(super) endpoints: Vec<usize>,
    /// The member IDs for `--lost`.
    pub(super) lost: BTreeSet<u64>,

    /// The injected faults, with their hosts.
    pub(super) faults: Vec<(Trouble, usize)>,
    /// The host of each member ID seen so far.
    pub(super) slots: BTreeMap<u64, usize>,
    /// The IDs of the members whose data is lost or wrong.
    pub(super) spoiled: BTreeSet<u64>,
    /// The hosts whose key file is still overwritten.
    pub(super) wrong_keys: BTreeSet<usize>,
    /// The hosts whose CA file is still missing.
    pub(super) missing_files: BTreeSet<usize>,
    /// The hosts that are configured with a wrong flag.
    pub(super) wrong_flags: BTreeSet<usize>,
    /// The hosts that still run with a flag that has been corrected.
    pub(super) corrected_flags: BTreeSet<usize>,
    /// Whether the voters with intact data are no quorum, so that no plan can help.
    pub(super) needs_recovery: bool,
    pub(super) unstarted_voters: usize,
    /// The hosts on which the operator has stopped another cluster or a removed member.
    pub(super) stopped_strays: BTreeSet<usize>,
    pub(super) has_saved: bool,
    pub(super) failed_commands: usize,
    pub(super) writer: JoinSet<()>,
}

impl Incident {
    pub(super) fn hosts_with(&self, condition: impl Fn(Trouble) -> bool) -> Vec<usize> {
        self.faults.iter().filter(|(fault, _)| condition(*fault)).map(|(_, slot)| *slot).collect()
    }

    /// The hosts that have become clusters of their own.
    pub(super) fn strays(&self) -> Vec<usize> {
        self.hosts_with(|it| matches!(it, Trouble::OwnCluster | Trouble::ForcedCluster))
    }

    pub(super) fn has(&self, trouble: Trouble) -> bool {
        self.faults.iter().any(|(fault, _)| *fault == trouble)
    }
}

pub(super) fn is_responsive(host: &Host) -> bool {
    host.running.is_some() && host.state != State::Paused
}

impl Run {
    /// `etcdctl`, as the operator runs it.
    pub(super) fn operator_command(&self, incident: &Incident, args: &[&str]) -> Command {
        let mut command = program_command(Program::Current, "etcdctl");
        command.args(args).envs(self.operator_variables(incident));
        if incident.uses_flags {
            let options = self.settings.etcdctl_options(&self.endpoint_urls(incident));
            command.args(options.iter().map(|(name, value)| format!("--{name}={value}")));
        }
        command
    }

    pub(super) fn operator_variables(&self, incident: &Incident) -> Vec<(String, String)> {
        if incident.uses_flags {
            return Vec::new();
        }
        self.settings.etcdctl_variables(&self.endpoint_urls(incident))
    }

    fn endpoint_urls(&self, incident: &Incident) -> Vec<String> {
        assert!(!incident.endpoints.is_empty(), "etcdctl would use its default address");
        incident.endpoints.iter().map(|slot| self.hosts[*slot].addresses.client_url()).collect()
    }

    pub(super) fn probe(&self, slot: usize) -> Client {
        self.hosts[slot].client.with_timeout(PROBE_TIMEOUT)
    }

    /// Records the host of each member that a running host lists. Returns the highest Raft term.
    pub(super) async fn survey_members(&self, incident: &mut Incident) -> u64 {
        let mut calls = JoinSet::new();
        for slot in self.slots(|host| is_responsive(host) && host.serves_keys()) {
            let client = self.probe(slot);
            calls.spawn(async move { client.members(Consistency::Serializable).await });
        }
        let mut term = 0;
        for list in calls.join_all().await.into_iter().flatten() {
            term = term.max(list.header.unwrap_or_default().raft_term);
            for member in &list.members {
                let slot = self.hosts.iter().position(|host| host.has_url_of(member));
                incident.slots.extend(slot.map(|slot| (member.id, slot)));
            }
        }
        term
    }
}
