//! The configuration of a member.
//!
//! It has three sources: the command line, `ETCD_*` variables and a file. [`flags`] is the one table of the settings
//! that they can give. [`load()`] reads the sources, each of which puts texts under the names of the table (`settings`),
//! and `check` makes a [`Config`] of them, in which every value has its type and nothing contradicts itself:
//!
//! ```text
//! command_line ─┐
//! environment  ─┼─► settings ─► check ─► Config
//! file         ─┘
//! ```
//!
//! A flag that has its variable set, too, is an error; with a file nothing else is read. What this server cannot do yet
//! is refused, never ignored.

mod allow_list;
mod cgroup;
mod check;
mod command_line;
pub mod console;
mod diagnosis;
mod environment;
mod error;
pub mod feature_gates;
mod file;
pub mod flags;
pub mod help;
pub mod host;
mod joining;
mod load;
pub mod logging;
mod member_config;
mod memory_plan;
mod protection;
mod safeguards;
mod secrets;
mod security;
mod settings;
mod startup_log;
mod tls;
mod value;
mod warnings;
mod yaml;

pub use allow_list::AllowList;
#[doc(hidden)]
pub use cgroup::fuzz_cgroup;
pub use diagnosis::{Diagnosis, diagnose};
pub use error::Error;
pub use feature_gates::{FeatureGates, Gate};
pub use joining::Joining;
pub use load::{Command, Sources, load};
pub use member_config::{
    AutoCompaction, Backup, Config, Discovery, DistributedTracing, Keepalive, Registry,
    RegistryEndpoint, User,
};
pub use memory_plan::{IndexLimits, MemoryPlan, MemorySettings, MemoryUse};
pub use protection::{AccessLog, Encryption};
pub use retcd_net::InitialCluster;
pub use secrets::{shown_arguments, without_secrets};
pub use security::{Security, UrlKind};
pub use value::{Value, ValueType};
pub use warnings::Warning;
pub use yaml::yaml_to_json;

#[cfg(test)]
mod tests;
