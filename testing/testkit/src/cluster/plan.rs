//! Describes the members of a cluster before it is started.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::server_binary;

/// The members of a cluster, where they run, and how they are connected.
#[derive(Debug, Clone)]
pub struct Plan {
    pub(super) members: Vec<MemberPlan>,
    pub(super) links: Option<Senders>,
    pub(super) uses_join: bool,
    /// `None` on loopback.
    pub(super) pod_name_lag: Option<Duration>,
    pub(super) mtls: Mtls,
}

/// How the links identify the sender of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) enum Senders {
    ByHeaders,
    ByProcess,
}

/// The listeners that require mutual TLS.
#[derive(Debug, Clone, Copy, Default)]
pub struct Mtls {
    pub clients: bool,
    pub peers: bool,
}

/// How to start one member.
#[derive(Debug, Clone)]
pub struct MemberPlan {
    pub binary: PathBuf,
    /// Flags beyond those that every member of a cluster needs.
    pub args: Vec<String>,
    /// Variables beyond those of the test.
    pub environment: Vec<(String, String)>,
    /// The words before the command, for a program such as `env` that replaces itself with it.
    pub launcher: Vec<String>,
    /// The directories that its pod may write to, besides its own.
    pub volumes: Vec<PathBuf>,
    /// The memory limit of its pod in bytes, if it differs from the default.
    pub memory_limit: Option<u64>,
    /// Its peer URL is https.
    pub(super) has_peer_tls: bool,
}

impl MemberPlan {
    /// The server under test, without additional flags.
    pub fn new() -> Self {
        Self::of(&server_binary())
    }

    /// A server program that accepts etcd's flags.
    pub fn of(binary: &Path) -> Self {
        MemberPlan {
            binary: binary.to_owned(),
            args: Vec::new(),
            environment: Vec::new(),
            launcher: Vec::new(),
            volumes: Vec::new(),
            memory_limit: None,
            has_peer_tls: false,
        }
    }

    /// Makes the peer URL an https one, and adds flags with its certificates.
    #[must_use]
    pub fn with_peer_tls(self, args: &[&str]) -> Self {
        MemberPlan { has_peer_tls: true, ..self.with_args(args) }
    }

    /// Adds flags.
    #[must_use]
    pub fn with_args(mut self, args: &[&str]) -> Self {
        self.args.extend(args.iter().map(ToString::to_string));
        self
    }

    pub(super) fn has_flag(&self, flag: &str) -> bool {
        self.args.iter().any(|arg| arg == flag)
    }
}

impl Default for MemberPlan {
    fn default() -> Self {
        Self::new()
    }
}

impl Plan {
    /// `size` members, each the server under test.
    pub fn new(size: usize) -> Self {
        Self::of(vec![MemberPlan::new(); size])
    }

    pub fn three_of(binary: &Path) -> Self {
        Self::of(vec![MemberPlan::of(binary); 3])
    }

    /// Members that may differ.
    pub fn of(members: Vec<MemberPlan>) -> Self {
        Plan { members, links: None, uses_join: false, pod_name_lag: None, mtls: Mtls::default() }
    }

    /// Adds flags to every member.
    #[must_use]
    pub fn with_args(mut self, args: &[&str]) -> Self {
        self.members = self.members.into_iter().map(|member| member.with_args(args)).collect();
        self
    }

    /// Sets variables for every member.
    #[must_use]
    pub fn with_environment(mut self, variables: &[(&str, String)]) -> Self {
        for member in &mut self.members {
            let variables =
                variables.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
            member.environment.extend(variables);
        }
        self
    }

    /// The members find each other by `--join` with the addresses of all, and not by `--initial-cluster`.
    #[must_use]
    pub fn with_join(mut self) -> Self {
        self.uses_join = true;
        self
    }

    /// Connects the members through [`crate::Links`], which can inject faults.
    #[must_use]
    pub fn with_links(mut self) -> Self {
        self.links = Some(Senders::ByHeaders);
        self
    }

    /// Like [`Self::with_links`], but every connection has a sender, also with TLS. Needs Linux.
    #[must_use]
    pub fn with_links_by_process(mut self) -> Self {
        self.links = Some(Senders::ByProcess);
        self
    }

    /// Runs the members in [`crate::Pods`]. The name of a restarted pod stays stale for `name_lag`.
    #[must_use]
    pub fn in_pods(mut self, name_lag: Duration) -> Self {
        self.pod_name_lag = Some(name_lag);
        self
    }

    /// Requires the certificates of [`crate::Cluster::authority`].
    #[must_use]
    pub fn with_mtls(mut self, mtls: Mtls) -> Self {
        self.mtls = mtls;
        self
    }
}
