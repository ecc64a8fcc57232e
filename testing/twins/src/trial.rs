//! A trial: one scenario on two new clusters. They run side by side, under the same host load.

use std::path::PathBuf;

use crate::deployment::Deployment;
use crate::schedule::{Fault, Scenario, name};
use crate::verdict::Twins;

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
    // Starting a container takes time, which must not count against the other twin. The threads
    // last until the reports, because a container ends with the thread that has started it.
    let [etcd, retcd] = std::thread::scope(|scope| {
        let threads = both.each_mut().map(|twin| scope.spawn(|| twin.run_fault()));
        threads.map(|it| it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    let mut twins = Twins { etcd: etcd?, retcd: retcd? };
    if scenario.fault == Fault::DeletedDirectory {
        twins.expect_refused_restart()?;
    }
    Ok(twins)
}

fn wait_for(both: &mut [Deployment], phase: &str) {
    for twin in both {
        twin.wait_for(phase);
    }
}
