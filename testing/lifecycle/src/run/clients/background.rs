//! Background clients, which keep working while steps run. They pick any host, also one with a fault.

use std::time::Duration;

use retcd_checkers::Rng;
use retcd_client::{Client, Delete, Put};
use tokio::task::JoinSet;

use super::registers::Registers;
use super::{FEW_KEYS, FEW_PREFIX, Ledger};
use crate::run::Run;
use crate::run::host::Host;
use crate::run::stop::Outcome;
use crate::story::Limit;

/// Short, so that a host that is away holds a client up only briefly.
const CALL_TIMEOUT: Duration = Duration::from_millis(700);
/// Between two calls of a client. Several stories share a machine, so the load is light.
const PAUSE: Duration = Duration::from_millis(40);
const REGISTER_CLIENTS: usize = 3;

/// The clients end when this is dropped.
#[derive(Debug)]
pub(in crate::run) struct Background {
    tasks: JoinSet<()>,
    registers: Registers,
}

/// The clients of all hosts.
#[derive(Debug, Clone)]
struct Targets {
    clients: Vec<Client>,
    rng: Rng,
}

impl Targets {
    /// Waits until the next call is due, and picks a host for it.
    async fn next(&mut self) -> &Client {
        tokio::time::sleep(PAUSE).await;
        &self.clients[self.rng.index(self.clients.len())]
    }
}

impl Run {
    /// Starts the background clients, in place of earlier ones. `revision` is one that the store has reached.
    pub(in crate::run) fn start_background(&mut self, revision: i64) {
        let hosts = self.slots(Host::serves_keys).into_iter().map(|slot| &self.hosts[slot]);
        let clients: Vec<_> = hosts.map(|host| host.client.with_timeout(CALL_TIMEOUT)).collect();
        let targets = || Targets { clients: clients.clone(), rng: Rng::random() };
        // A write without a response may still arrive, so each set of clients has keys of its own.
        let period = self.begun.elapsed().as_millis();
        let registers = Registers::new(format!("registers/{period}/"), revision);
        let mut tasks = JoinSet::new();
        tasks.spawn(write_keys(targets(), self.ledger.clone(), format!("kept/ack/{period}/")));
        for client in 0..REGISTER_CLIENTS {
            let (mut targets, registers, mut rng) = (targets(), registers.clone(), Rng::random());
            tasks.spawn(async move {
                loop {
                    registers.call(client, targets.next().await, &mut rng).await;
                }
            });
        }
        if self.expected.limits.contains(&Limit::Keys) {
            tasks.spawn(overfill_prefix(targets()));
        }
        self.background = Some(Background { tasks, registers });
    }

    /// Starts only the writer of the ledger, for these hosts. It ends when the result is dropped.
    pub(in crate::run) fn start_writer(&self, slots: &[usize]) -> JoinSet<()> {
        let clients = slots.iter().map(|slot| self.hosts[*slot].client.with_timeout(CALL_TIMEOUT));
        let targets = Targets { clients: clients.collect(), rng: Rng::random() };
        let prefix = format!("kept/writer/{}/", self.begun.elapsed().as_micros());
        JoinSet::from_iter([write_keys(targets, self.ledger.clone(), prefix)])
    }

    /// Stops the background clients, and checks that their operations were linearizable.
    pub(in crate::run) async fn check_background(&mut self, slot: usize) -> Outcome {
        let Some(background) = &mut self.background else { return Ok(()) };
        background.tasks.shutdown().await;
        background.registers.check(&self.hosts[slot].client).await?;
        self.background = None;
        Ok(())
    }
}

async fn write_keys(mut targets: Targets, ledger: Ledger, prefix: String) {
    for number in 0..u64::MAX {
        // Only acknowledged writes matter.
        let _ = ledger.put(targets.next().await, &format!("{prefix}{number}")).await;
    }
}

/// Empties the limited prefix, and then puts too many keys at once, so that some are refused only when they are applied.
async fn overfill_prefix(mut targets: Targets) {
    loop {
        let client = targets.next().await.clone();
        if client.delete_range(Delete::prefix(FEW_PREFIX)).await.is_ok() {
            let mut puts = JoinSet::new();
            for number in 0..2 * FEW_KEYS {
                let client = client.clone();
                puts.spawn(async move {
                    client.put(Put::new(format!("{FEW_PREFIX}{number}"), "")).await
                });
            }
            puts.join_all().await;
            tokio::time::sleep(4 * PAUSE).await;
        }
    }
}
