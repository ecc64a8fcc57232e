//! The interface of delays on systems other than Linux, where they are refused.

use std::net::TcpListener;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Result, bail};

use super::Injection;

pub(crate) struct Injector;

impl Injector {
    pub(crate) fn link(_: TcpListener, _: u16, _: Duration) -> Result<Injector> {
        bail!("--round-trip needs Linux")
    }

    pub(crate) fn syncs(_: Command, _: Duration) -> Result<(Child, Injector)> {
        bail!("--sync-delay needs Linux")
    }

    pub(crate) fn run(_: Injection) -> Result<()> {
        bail!("delays need Linux")
    }
}

pub(crate) fn kill_with_parent(_: &mut Command) {}
