//! Constant delays of syncs and of links between members, for unmodified servers.
//!
//! Each member's delays run in *injectors*: child processes that execute a hidden command of this program. Their CPU time
//! therefore counts for neither the server nor the load generator.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(not(target_os = "linux"))]
mod unsupported;

#[cfg(target_os = "linux")]
pub(crate) use linux::{Injector, kill_with_parent};
#[cfg(not(target_os = "linux"))]
pub(crate) use unsupported::{Injector, kill_with_parent};

/// The command line of an injector.
#[derive(Debug, Clone, Copy, clap::Subcommand)]
pub(crate) enum Injection {
    /// Delay the syncs that the seccomp listener on standard input reports
    Syncs { delay_ns: u64 },
    /// Relay connections from the listening socket on standard input to a loopback port
    Link { delay_ns: u64, port: u16 },
}
