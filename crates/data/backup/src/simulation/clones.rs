//! Two running clusters from the same disks, with the same backup location.

use super::*;
use crate::plan::Role;

impl Cluster {
    /// A copy of the member's disk.
    fn clone_disk(&self) -> Cluster {
        let Shared { log, history, term, .. } = &*self.shared.lock();
        let (log, history) = (log.clone(), history.clone());
        let shared =
            Shared { log, history, term: *term, name: " of the clone", ..Shared::default() };
        Cluster {
            store: self.store.clone(),
            shared: Arc::new(Mutex::new(shared)),
            ..Cluster::new()
        }
    }

    async fn restart(&mut self) {
        self.lead(1);
        self.start(1, &[]).await;
        self.shared.lock().publish();
    }
}

#[test]
fn a_cluster_and_its_clone_settle_in_directories_of_their_own() {
    for seed in 0..std::env::var("SEEDS").map_or(8, |seeds| seeds.parse().unwrap()) {
        simulate(async {
            let mut numbers = Numbers(seed);
            let mut original = Cluster::new();
            let write_time = Duration::from_millis(numbers.below(3) * 150);
            original.store.has(Faults { write_time, ..Faults::default() });
            original.restart().await;
            original.run(MINUTE, Duration::from_secs(5)).await;
            tokio::time::sleep(Duration::from_millis(numbers.below(5000))).await;
            let mut clone = original.clone_disk();
            if numbers.below(3) == 0 {
                original.restart().await;
            }
            clone.restart().await;
            let is_busy = [0, 1].map(|_| numbers.below(2) == 0);
            for _ in 0..150 {
                for (cluster, _) in [&original, &clone].into_iter().zip(is_busy).filter(|it| it.1) {
                    cluster.put();
                }
                tokio::time::sleep(Duration::from_secs(2)).await;
            }
            for cluster in [&original, &clone] {
                cluster.expect_whole(None).await;
                assert!(cluster.snapshots() <= 3, "seed {seed}: {} copies", cluster.snapshots());
            }
            let store = clone.store();
            let mut location = Location::read(&store, None).await.unwrap();
            assert!(!location.is_chain().await.unwrap(), "seed {seed}");
            clone.kill(1).await;
            tokio::time::sleep(MINUTE).await;
            let roles = Location::read(&store, None).await.unwrap().roles();
            assert!(roles.iter().filter(|it| **it == Role::Current).count() > 1, "seed {seed}");
        });
    }
}

#[test]
fn files_from_the_backup_of_a_clone_do_not_continue_the_log() {
    simulate(async {
        let mut original = Cluster::new();
        original.restart().await;
        original.run(MINUTE / 4, Duration::from_secs(5)).await;
        let mut clone = Cluster { store: FaultyStore::default(), ..original.clone_disk() };
        clone.store.replace_by(original.store.copy_of_all());
        for (cluster, puts) in [(&mut original, 3), (&mut clone, 5)] {
            cluster.restart().await;
            cluster.run(Duration::from_secs(puts), Duration::from_secs(1)).await;
            cluster.stop(1).await;
        }
        let (from, to) = (clone.store(), original.store());
        for object in from.list("abc").await.unwrap() {
            let name = format!("abc/{}", object.name);
            if to.get(&name).await.unwrap().is_none() {
                to.put(&name, from.get(&name).await.unwrap().unwrap()).await.unwrap();
            }
        }
        let plan = Location::read(&to, None).await.unwrap().histories.remove(0).plan;
        assert_eq!(plan.reachable_end().index, original.shared.lock().log.len() as u64);
        assert_eq!(plan.faults().len(), 2, "{:?}", plan.faults());
    });
}

#[test]
fn a_rollback_after_the_last_head_is_no_continuation() {
    for is_rolled_back in [false, true] {
        simulate(async {
            let mut original = Cluster::new();
            original.restart().await;
            tokio::time::sleep(Duration::from_secs(2)).await;
            let image = original.clone_disk();
            original.run(Duration::from_secs(1), Duration::from_millis(100)).await;
            original.kill(1).await;
            let mut next = if is_rolled_back { image } else { original.clone_disk() };
            // The log overtakes the backup, and is compacted, before the writer starts.
            next.max_age = MINUTE;
            next.lead(1);
            next.shared.lock().publish();
            (0..3 * LOG_ENTRIES).for_each(|_| next.put());
            next.start(1, &[]).await;
            // Its first copy adds an entry.
            tokio::time::sleep(Duration::from_secs(2)).await;
            next.expect_whole(None).await;
            let store = next.store();
            let mut location = Location::read(&store, None).await.unwrap();
            assert_eq!(location.is_chain().await.unwrap(), !is_rolled_back);
            let role = if is_rolled_back { Role::Former } else { Role::Earlier };
            assert_eq!(location.roles(), [role, Role::Current]);
            next.run(MINUTE * 5, MINUTE).await;
            let histories = Catalog::histories(&store).await.unwrap();
            assert_eq!(
                histories.len(),
                1 + usize::from(is_rolled_back),
                "only its own past expires"
            );
        });
    }
}
