//! A trial: one scenario on two new clusters. They run side by side, under the same host load.

use std::path::PathBuf;
use std::time::Duration;

use crate::deployment::Deployment;
use crate::schedule::{Scenario, name};
use crate::verdict::Twins;

const RESTART_POLL: Duration = Duration::from_millis(10);

/// The programs of a run, and the directory for their output.
pub(crate) struct Setup {
    pub(crate) retcd: PathBuf,
    pub(crate) etcd: PathBuf,
    pub(crate) workload: PathBuf,
    pub(crate) logs: Option<PathBuf>,
}

pub(crate) fn run(setup: &Setup, scenario: &Scenario, number: usize) -> anyhow::Result<Twins> {
    let trial = format!("{number}-{}-{}", name(&scenario.fault), name(&scenario.target));
    let logs = |twin| setup.logs.as_ref().map(|dir| dir.join(&trial).join(twin));
    let mut both = [
        Deployment::start(&setup.etcd, &setup.workload, scenario, logs("etcd"))?,
        Deployment::start(&setup.retcd, &setup.workload, scenario, logs("retcd"))?,
    ];
    wait_for(&mut both, "prepared");
    // The clients start together, so that the fault finds their leases equally old.
    both.iter_mut().for_each(Deployment::start_clients);
    wait_for(&mut both, "running");
    std::thread::sleep(scenario.delay);
    both.iter_mut().try_for_each(Deployment::inject)?;
    while !(both[0].advance()? & both[1].advance()?) {
        std::thread::sleep(RESTART_POLL);
    }
    wait_for(&mut both, "elapsed");
    both.iter_mut().try_for_each(Deployment::heal)?;
    let [etcd, retcd] = &mut both;
    Ok(Twins { etcd: etcd.report()?, retcd: retcd.report()? })
}

fn wait_for(both: &mut [Deployment], phase: &str) {
    for twin in both {
        twin.wait_for(phase);
    }
}
