//! One step of a plan.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::facts::MemberFacts;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Step {
    pub action: Action,
    pub risk: Risk,
    /// The member on whose host the step runs. `None` for the shell in which etcdctl ran.
    pub host: Option<String>,
    /// The ID of the member concerned, in hexadecimal.
    pub member: Option<String>,
    pub text: String,
    /// Lines for bash.
    pub commands: Vec<String>,
    /// The flags to set on a host without `--join`. The text names them too.
    pub settings: BTreeMap<&'static str, String>,
    pub settings_with_join: BTreeMap<&'static str, String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Reads a password or token into `$secret`.
    Login,
    /// The commands do all that the text says.
    Run,
    /// Saves snapshots.
    Save,
    /// The operator repairs a host or the network. The commands only read.
    Repair,
    /// Starts a member if it has data.
    Start,
    /// Applies only if the member could not be started.
    DeclareLost,
    /// The operator decides which data or which cluster is right.
    Decide,
    /// The operator changes a member's flags.
    Configure,
    /// The operator installs a newer release on a host.
    Upgrade,
    /// The cluster repairs itself.
    Wait,
    /// Maintenance that depends on the installation.
    Advice,
    /// Runs `doctor` again.
    Examine,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Risk {
    None,
    /// Stops or removes a member, discards history, or disarms the CORRUPT alarm.
    Destructive,
}

impl Step {
    pub(crate) fn new(
        action: Action,
        text: impl Into<String>,
        commands: impl IntoIterator<Item = String>,
    ) -> Self {
        Step {
            action,
            risk: Risk::None,
            host: None,
            member: None,
            text: text.into(),
            commands: commands.into_iter().collect(),
            settings: BTreeMap::new(),
            settings_with_join: BTreeMap::new(),
        }
    }

    pub(crate) fn advice(
        text: impl Into<String>,
        commands: impl IntoIterator<Item = String>,
    ) -> Self {
        Step::new(Action::Advice, text, commands)
    }

    pub(crate) fn destructive(
        text: impl Into<String>,
        commands: impl IntoIterator<Item = String>,
    ) -> Self {
        Step { risk: Risk::Destructive, ..Step::new(Action::Run, text, commands) }
    }

    pub(crate) fn about(self, member: &MemberFacts) -> Self {
        Step { member: Some(member.hex_id()), ..self }
    }

    pub(crate) fn on(self, member: &MemberFacts) -> Self {
        Step { host: Some(member.name.clone()), ..self.about(member) }
    }

    /// The text, after the place where the step runs.
    pub fn sentence(&self) -> String {
        match &self.host {
            Some(host) => format!("On the host of {host}: {}", self.text),
            None => self.text.clone(),
        }
    }
}
