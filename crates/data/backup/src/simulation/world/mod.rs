//! Writers, upkeep, the planner and restores in one world, from one seed.
//!
//! The members have real state machines, and clocks that jump. The store is slow, full, write-once
//! or away, archives objects and flips bits. Writers and tools are killed at any request, and are
//! run again.
//!
//! | oracle | where |
//! |---|---|
//! | a restore that succeeds has the model's state at its target | `drills.rs` |
//! | a restore succeeds if the store has intact objects for it | `drills.rs` |
//! | no step makes a restorable state unrestorable, except by retention | `ledger.rs` |
//! | an encrypted location gets no plain object | `ledger.rs` |
//! | when the faults end, the backup catches up and says so | here |
//!
//! `SEEDS` sets how many seeds run, and `SEED` the first one.

mod cluster;
mod drills;
mod ledger;

use std::panic::catch_unwind;
use std::time::Duration;

use retcd_mutants::{Mutant, switch};
use retcd_testkit::fixture::Numbers;
use tokio::time::{Instant, sleep};

use self::cluster::{Cluster, true_ms};
use self::ledger::Ledger;
use super::faulty_store::{Faults, FaultyStore};
use super::{MINUTE, keys, simulate};
use crate::Identity;
use crate::plan::Location;
use crate::restore::Moment;
use crate::writer::{Retention, Settings};

const STEPS: usize = 14;
const SECOND: Duration = Duration::from_secs(1);

struct World {
    numbers: Numbers,
    store: FaultyStore,
    /// The last one is the present cluster.
    clusters: Vec<Cluster>,
    settings: Settings,
    ledger: Ledger,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut numbers = Numbers(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let retention = Retention {
            age: MINUTE * [0, 2, 4, 60][numbers.index(4)],
            copies: [0, 0, 1, 2, 3][numbers.index(5)],
        };
        let settings = Settings {
            identity: Identity { cluster_id: 1, peer_urls: Vec::new() },
            member_id: 0,
            keys: keys([&[][..], &[1]][numbers.index(2)]),
            copy_interval: SECOND * [20, 60, 150][numbers.index(3)],
            retention,
        };
        let store = FaultyStore::default();
        store.has(Faults { is_write_once: numbers.below(5) == 0, ..Faults::default() });
        let cluster = Cluster::bootstrap([1, 3, 3][numbers.index(3)], &store, &settings);
        let ledger = Ledger::new(&settings);
        World { numbers, store, clusters: vec![cluster], settings, ledger }
    }

    fn cluster(&mut self) -> &mut Cluster {
        self.clusters.last_mut().unwrap()
    }

    fn check(&mut self) {
        self.ledger.follow(&self.store, &self.clusters);
    }

    fn change_faults(&self, change: impl FnOnce(&mut Faults)) {
        change(&mut self.store.0.lock().faults);
    }

    /// Lets up to so many seconds pass, with a client that writes.
    async fn work(&mut self, seconds_max: u64) {
        let end = Instant::now() + Duration::from_secs(1 + self.numbers.below(seconds_max));
        while Instant::now() < end {
            self.clusters.last().unwrap().write(&mut self.numbers);
            sleep(Duration::from_millis(self.numbers.below(1500))).await;
        }
    }

    /// Works for a while under a fault of the store.
    async fn suffer(&mut self, change: impl FnOnce(&mut Faults)) {
        let before = self.store.0.lock().faults.clone();
        self.change_faults(change);
        self.work(60).await;
        self.store.has(before);
    }

    async fn step(&mut self) {
        let size = self.cluster().size();
        let member = self.numbers.index(size);
        let kind = self.numbers.below(16);
        println!("{}: step {kind}, member {member}", true_ms());
        match kind {
            0 => self.work(150).await,
            1 => sleep(Duration::from_secs(self.numbers.below(90))).await,
            2 => self.cluster().lead(member),
            3 => {
                let requests = self.numbers.below(100);
                self.cluster().kill_after(member, requests);
                self.work(70).await;
                self.cluster().start(member);
            }
            4 if size > 1 => self.fetch_late(member).await,
            4 | 5 => {
                let offset_ms = [-86_400_000, -40_000, 40_000, 86_400_000][self.numbers.index(4)];
                self.cluster().set_clock(member, offset_ms);
                // A restart hides the jump from the member.
                let restarts = self.numbers.below(3) == 0 && (size > 1 || offset_ms < -40_000);
                if restarts {
                    self.cluster().start(member);
                }
                if self.numbers.below(2) == 0 {
                    self.cluster().lead(member);
                }
                self.work(80).await;
                self.cluster().set_clock(member, 0);
                if restarts {
                    self.cluster().start(member);
                }
                // Only a single member's jumps can age its copies.
                self.ledger.clock_jumps += u32::from(size == 1);
            }
            6 => self.suffer(|faults| faults.is_away = true).await,
            7 => self.suffer(|faults| faults.flips_writes = true).await,
            8 => {
                let latency = Duration::from_millis([0, 30, 400][self.numbers.index(3)]);
                self.change_faults(|faults| faults.latency = latency);
            }
            9 => self.store.flip_a_bit(&mut self.numbers).await,
            10 => {
                self.store.archive_oldest_copy();
                self.check();
            }
            11 if self.numbers.below(3) == 0 => self.fill_store().await,
            12 if self.numbers.below(2) == 0 => Box::pin(self.lose_cluster()).await,
            _ => Box::pin(self.drill()).await,
        }
        self.work(20).await;
        self.check();
    }

    /// A member is cut off while the store is away, catches up, and uploads what it has missed.
    async fn fetch_late(&mut self, late: usize) {
        self.cluster().deny_store(|_| true);
        self.cluster().cut_off(late);
        self.work(30).await;
        sleep(SECOND * 5).await;
        self.cluster().reconnect(late);
        self.cluster().lead(late);
        self.cluster().deny_store(|member| member != late);
        self.work(40).await;
        self.cluster().deny_store(|_| false);
    }

    /// The store runs full, and the operator lowers the retention.
    async fn fill_store(&mut self) {
        let capacity = self.store.bytes();
        self.change_faults(|faults| faults.capacity = Some(capacity));
        self.work(60).await;
        self.check();
        let (id, can_remove) = (self.cluster().id(), !self.store.0.lock().faults.is_write_once);
        let spare = self.ledger.spare_copy(id).filter(|_| can_remove);
        self.settings.retention.copies = 1;
        self.ledger.retention.copies = 1;
        let settings = self.settings.clone();
        self.cluster().restart_with(&settings);
        sleep(MINUTE * 4).await;
        self.check();
        assert!(
            !spare.is_some_and(|copy| self.ledger.has_copy(copy)),
            "a full store is not pruned"
        );
        self.change_faults(|faults| faults.capacity = None);
    }

    async fn run(&mut self) {
        self.work(30).await;
        for _ in 0..STEPS {
            Box::pin(self.step()).await;
        }
        self.change_faults(|faults| faults.latency = Duration::ZERO);
        // Damage that no member has read is replaced by the next regular copy.
        let settings = Settings { copy_interval: MINUTE * 2, ..self.settings.clone() };
        self.ledger.copy_interval = self.ledger.copy_interval.max(settings.copy_interval);
        self.cluster().restart_with(&settings);
        sleep(MINUTE * 3).await;
        self.work(5).await;
        let moment = Moment::Time(true_ms());
        self.work(5).await;
        sleep(MINUTE).await;
        self.check();
        self.cluster().kill_all();
        let (store, cluster) = (self.store.open(), self.clusters.last().unwrap());
        let location = Location::read(&store, self.settings.keys.as_deref()).await.unwrap();
        let own = location.histories.iter().filter(|it| it.plan.name().cluster_id == cluster.id());
        let own = own.max_by_key(|it| it.plan.name()).expect("the cluster has a backup");
        let end = own.extent.spans.last().unwrap();
        assert_eq!(end.last.revision, cluster.revision(), "the backup catches up");
        let lag_ms = true_ms() - end.last.time_ms;
        assert!(end.is_end_confirmed && (0..45_000).contains(&lag_ms), "the end is old: {end:?}");
        let history = Some(own.plan.name());
        self.restore(&Moment::Newest, history).await.unwrap();
        // The clock of a single member shows this time twice if it was ahead.
        let restored = self.restore(&moment, history).await;
        let is_excused =
            self.ledger.clock_jumps > 0 || !self.ledger.has_time(&moment, &self.clusters);
        assert!(restored.is_ok() || is_excused, "{:?}", restored.err());
    }
}

fn play(seed: u64) {
    println!("seed {seed}");
    simulate(async { Box::pin(World::new(seed).run()).await });
}

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |number| number.parse().unwrap())
}

#[test]
fn restores_are_right_and_nothing_restorable_is_lost() {
    let first = number("SEED", 0);
    let seeds = first..first + number("SEEDS", 12);
    let failed: Vec<u64> = seeds.filter(|seed| catch_unwind(|| play(*seed)).is_err()).collect();
    assert_eq!(failed, [0; 0], "these seeds have failed");
}

/// Where to begin, to save time: the bug was found there once.
fn first_seed(mutant: Mutant) -> u64 {
    match mutant {
        Mutant::TrustApplyTimes => 95,
        Mutant::TrustOwnClock => 55,
        Mutant::JoinUnchecked => 14,
        Mutant::ExpireUnchecked => 78,
        Mutant::EncryptionByClusterId => 7,
        Mutant::ObjectFailsAll => 26,
        Mutant::UpkeepWaitsForUpload => 23,
        Mutant::ListOnce => 76,
        _ => 0,
    }
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "a release build has no injected bugs")]
fn every_injected_bug_is_found() {
    for &mutant in Mutant::ALL.iter().filter(|mutant| mutant.is_of_backup()) {
        switch(Some(mutant));
        let first = first_seed(mutant);
        let found = (first..first + 300).find(|seed| catch_unwind(|| play(*seed)).is_err());
        switch(None);
        let seed = found.unwrap_or_else(|| panic!("{mutant:?} is not found"));
        println!("{mutant:?} is found by seed {seed}");
        play(seed);
    }
}
