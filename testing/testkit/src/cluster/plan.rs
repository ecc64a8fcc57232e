//! Describes the members of a cluster before it is started.

use std::path::{Path, PathBuf};

use crate::server_binary;

/// The members of a cluster, and whether faults can be injected between them.
#[derive(Debug, Clone)]
pub struct Plan {
    pub(super) members: Vec<MemberPlan>,
    pub(super) has_links: bool,
    pub(super) uses_join: bool,
}

/// How to start one member.
#[derive(Debug, Clone)]
pub struct MemberPlan {
    pub binary: PathBuf,
    /// Flags beyond those that every member of a cluster needs.
    pub args: Vec<String>,
    /// Variables beyond those of the test.
    pub environment: Vec<(String, String)>,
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

    /// Members that may differ.
    pub fn of(members: Vec<MemberPlan>) -> Self {
        Plan { members, has_links: false, uses_join: false }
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
        self.has_links = true;
        self
    }
}
