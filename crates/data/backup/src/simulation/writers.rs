//! Writers under faults of the store, takeovers and key changes.

use super::*;

#[test]
fn what_a_store_has_lost_is_replaced_at_once() {
    simulate(async {
        let mut cluster = Cluster::new();
        for id in 1..=3 {
            cluster.start(id, &[]).await;
        }
        cluster.run(MINUTE * 10, Duration::from_secs(5)).await;
        cluster.expect_whole(None).await;
        let older = cluster.store.copy_of_all();
        for objects in [InMemory::new(), older] {
            cluster.run(MINUTE * 70, Duration::from_secs(20)).await;
            assert_eq!(cluster.problem(1), None);
            let copies = cluster.snapshots();
            cluster.store.replace_by(objects);
            cluster.store.has(Faults { refuses: vec!["/copies/"], ..Faults::default() });
            cluster.run(MINUTE * 2, Duration::from_secs(5)).await;
            let problem = cluster.problem(1).unwrap();
            assert!(problem.contains("gone") && problem.contains("AccessDenied"), "{problem}");
            assert!(cluster.lag(1) > MINUTE, "{:?}", cluster.lag(1));
            cluster.store.has(Faults::default());
            cluster.run(MINUTE * 2, Duration::from_secs(5)).await;
            assert_eq!((cluster.problem(1), cluster.snapshots()), (None, copies + 1));
            assert!(cluster.lag(1) < Duration::from_secs(6));
            cluster.expect_whole(None).await;
        }
    });
}

#[test]
fn a_copy_that_has_lost_an_object_is_replaced() {
    for object in ["000000", COMPLETE] {
        simulate(async {
            let mut cluster = Cluster::new();
            cluster.start(1, &[]).await;
            cluster.run(MINUTE / 2, Duration::from_secs(5)).await;
            let (store, history) =
                (cluster.store(), HistoryName { cluster_id: CLUSTER_ID, earlier: 0 });
            let copy = Catalog::read(&store, history).await.unwrap().copies[0].name;
            store.remove(&format!("{history}/copies/{copy}/{object}")).await.unwrap();
            cluster.run(MINUTE * 5, Duration::from_secs(5)).await;
            assert_eq!((cluster.problem(1), cluster.snapshots()), (None, 2));
            cluster.expect_whole(None).await;
        });
    }
}

#[test]
fn a_store_that_keeps_nothing_does_not_get_copy_after_copy() {
    simulate(async {
        let mut cluster = Cluster::new();
        cluster.store.has(Faults { keeps_nothing: true, ..Faults::default() });
        cluster.start(1, &[]).await;
        cluster.run(HOUR, Duration::from_secs(5)).await;
        assert_eq!(cluster.snapshots(), 0, "the database was read for nothing");
        assert!(cluster.problem(1).is_some());
        cluster.store.has(Faults::default());
        // It takes everything, and soon forgets it.
        for _ in 0..100 {
            cluster.store.replace_by(InMemory::new());
            cluster.run(MINUTE * 3, Duration::from_secs(5)).await;
        }
        assert!((3..=12).contains(&cluster.snapshots()), "{} copies", cluster.snapshots());
        assert!(cluster.problem(1).is_some());
        cluster.run(HOUR * 2, Duration::from_secs(5)).await;
        assert_eq!(cluster.problem(1), None);
        cluster.expect_whole(None).await;
    });
}

#[test]
fn copies_that_are_refused_are_tried_less_and_less_often() {
    simulate(async {
        let mut cluster = Cluster::new();
        cluster.store.has(Faults { refuses: vec!["/copies/"], ..Faults::default() });
        cluster.start(1, &[]).await;
        cluster.run(MINUTE / 2, Duration::from_secs(1)).await;
        assert!((2..=5).contains(&cluster.store.0.lock().refused_puts));
        cluster.run(HOUR * 2, Duration::from_secs(5)).await;
        let refused = cluster.store.0.lock().refused_puts;
        assert!((24..=45).contains(&refused), "{refused} tries");
        assert_eq!(cluster.snapshots(), 0, "the database was read for nothing");
        assert!(cluster.problem(1).unwrap().contains("403 AccessDenied"));
        // The quota is full in the middle of a copy.
        cluster.store.has(Faults { refuses: vec!["complete"], ..Faults::default() });
        cluster.run(MINUTE * 10, Duration::from_secs(5)).await;
        assert!(cluster.snapshots() > 0);
        let store = cluster.store();
        let history = Catalog::histories(&store).await.unwrap()[0];
        assert_eq!(Catalog::read(&store, history).await.unwrap().incomplete, []);
        cluster.store.has(Faults::default());
        cluster.run(MINUTE * 6, Duration::from_secs(5)).await;
        assert_eq!(cluster.problem(1), None);
        cluster.expect_whole(None).await;
    });
}

#[test]
fn who_has_no_key_or_another_one_writes_nothing() {
    for wrong in [&[][..], &[9][..]] {
        simulate(async {
            let mut cluster = Cluster::new();
            let key = keys(&[1]);
            cluster.start(1, &[1]).await;
            cluster.start(2, &[1]).await;
            cluster.run(MINUTE, Duration::from_secs(1)).await;
            cluster.start(3, wrong).await;
            cluster.run(MINUTE, Duration::from_secs(1)).await;
            assert!(cluster.problem(3).is_some(), "it says so before it leads");
            for leader in [3, 1, 3] {
                cluster.lead(leader);
                cluster.run(MINUTE * 3, Duration::from_secs(1)).await;
                assert_eq!(cluster.problem(1), None);
                let problem = cluster.problem(3).unwrap();
                assert!(problem.contains("--backup-key-file"), "{problem}");
                assert!(cluster.lag(1) < Duration::from_secs(6), "another member writes");
            }
            cluster.expect_whole(key.as_deref()).await;
            let store = cluster.store();
            assert_eq!(Catalog::histories(&store).await.unwrap().len(), 1);
            assert_eq!(cluster.unencrypted().await, [""; 0]);
            assert_eq!(cluster.snapshots(), 1);
            // With the key it takes part.
            cluster.start(3, &[1]).await;
            cluster.run(MINUTE, Duration::from_secs(1)).await;
            assert_eq!(cluster.problem(3), None);
        });
    }
}

#[test]
fn a_leader_without_the_key_does_not_begin_the_first_backup() {
    simulate(async {
        let mut cluster = Cluster::new();
        // The others are members, but have not said yet that they have a key.
        for id in 2..=3 {
            let tail = Arc::new(Tail::new(Position::default(), 1));
            cluster.shared.lock().tails.insert(id, tail);
        }
        cluster.start(1, &[]).await;
        cluster.run(Duration::from_secs(5), Duration::from_millis(100)).await;
        for id in 2..=3 {
            cluster.start(id, &[1]).await;
        }
        cluster.run(MINUTE * 2, Duration::from_secs(1)).await;
        assert_eq!(cluster.unencrypted().await, [""; 0]);
        cluster.expect_whole(keys(&[1]).as_deref()).await;
    });
}

/// Two followers find that their leader does not begin the backup. Returns how often the database was copied.
async fn take_over_by(followers: [u64; 2], write_time: Duration) -> usize {
    let mut cluster = Cluster::new();
    cluster.store.has(Faults { write_time, ..Faults::default() });
    for id in followers {
        cluster.start(id, &[]).await;
    }
    cluster.run(MINUTE * 3, Duration::from_secs(1)).await;
    let histories = Catalog::histories(&cluster.store()).await.unwrap();
    assert_eq!(histories.len(), 1, "{followers:?}, {write_time:?}");
    tokio::time::sleep(MINUTE).await;
    cluster.expect_whole(None).await;
    cluster.snapshots()
}

#[test]
fn members_that_take_over_together_write_one_history() {
    for other in [3, 20, 60, 200] {
        for write_time in [10, 700, 4000].map(Duration::from_millis) {
            simulate(async {
                take_over_by([2, other], write_time).await;
            });
        }
    }
}

#[test]
fn members_that_were_started_together_do_not_both_copy_the_database() {
    simulate(async {
        for other in [60, 100, 200] {
            assert_eq!(take_over_by([30, other], Duration::from_millis(100)).await, 1, "{other}");
        }
    });
}

#[test]
fn the_next_leader_of_an_idle_cluster_goes_on_with_its_history() {
    simulate(async {
        let mut cluster = Cluster::new();
        for id in 1..=3 {
            cluster.start(id, &[]).await;
        }
        // The first copy has all entries, so no restore needs the log.
        cluster.put();
        tokio::time::sleep(MINUTE * 5).await;
        cluster.lead(2);
        cluster.run(MINUTE * 3, Duration::from_secs(1)).await;
        assert_eq!(Catalog::histories(&cluster.store()).await.unwrap().len(), 1);
        assert_eq!(cluster.snapshots(), 1);
        cluster.expect_whole(None).await;
    });
}

#[test]
fn without_a_key_nothing_is_written_beside_any_encrypted_object() {
    simulate(async {
        let mut cluster = Cluster::new();
        let key = keys(&[1]);
        // There are parts of the first copy alone.
        let refuses = vec!["complete"];
        cluster.store.has(Faults { refuses, deletes_nothing: true, ..Faults::default() });
        cluster.start(1, &[1]).await;
        tokio::time::sleep(MINUTE).await;
        cluster.kill(1).await;
        cluster.store.has(Faults::default());
        cluster.start(1, &[]).await;
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        assert!(cluster.problem(1).is_some());
        assert_eq!(cluster.unencrypted().await, [""; 0]);

        // An older release has begun an unencrypted history behind the encrypted one.
        cluster.start(1, &[1]).await;
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        cluster.stop(1).await;
        let (store, history) =
            (cluster.store(), HistoryName { cluster_id: CLUSTER_ID, earlier: 1 });
        let member = FakeMember { id: 1, shared: cluster.shared.clone() };
        let snapshot = member.snapshot().await.unwrap();
        let (_sender, logged_index) = tokio::sync::watch::channel(snapshot.index);
        let dir = HistoryDir { store: &store, keys: None, history };
        copy::write(dir, (snapshot, 1 << 20), now_ms(), &copy::CopyEnd::default(), &logged_index)
            .await
            .unwrap();
        let unencrypted = cluster.unencrypted().await;
        cluster.start(1, &[]).await;
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        assert!(cluster.problem(1).is_some());
        cluster.start(1, &[1]).await;
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        assert_eq!(cluster.problem(1), None);
        assert_eq!(cluster.unencrypted().await, unencrypted);
        cluster.expect_whole(key.as_deref()).await;
    });
}

#[test]
fn a_key_is_changed_by_restarting_one_member_after_the_other() {
    simulate(async {
        let mut cluster = Cluster::new();
        for id in 1..=3 {
            cluster.start(id, &[1]).await;
        }
        cluster.run(MINUTE * 10, Duration::from_secs(1)).await;
        for id in 1..=3 {
            cluster.start(id, &[2, 1]).await;
            for leader in 1..=3 {
                cluster.lead(leader);
                cluster.run(MINUTE * 2, Duration::from_secs(1)).await;
            }
        }
        for id in 1..=3 {
            assert_eq!(cluster.problem(id), None);
        }
        assert_eq!(Catalog::histories(&cluster.store()).await.unwrap().len(), 1);
        assert_eq!(cluster.snapshots(), 1, "the copy can still be read");
        cluster.expect_whole(keys(&[2, 1]).as_deref()).await;
        // Without the old key a new copy is needed, and one is enough.
        for id in 1..=3 {
            cluster.start(id, &[2]).await;
        }
        cluster.run(MINUTE * 10, Duration::from_secs(1)).await;
        assert_eq!((cluster.problem(3), cluster.snapshots()), (None, 2));
        cluster.expect_whole(keys(&[2]).as_deref()).await;
    });
}

#[test]
fn after_the_loss_of_a_key_a_new_backup_begins_only_if_it_is_wanted() {
    simulate(async {
        let mut cluster = Cluster::new();
        cluster.start(1, &[1]).await;
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        cluster.start(1, &[2]).await;
        cluster.run(MINUTE * 5, Duration::from_secs(1)).await;
        assert!(cluster.problem(1).unwrap().contains("another key"));
        assert_eq!(cluster.snapshots(), 1);
        place::invite_to(&cluster.store()).await.unwrap();
        for _ in 0..2 {
            cluster.run(MINUTE * 2, Duration::from_secs(1)).await;
            assert_eq!((cluster.problem(1), cluster.snapshots()), (None, 2));
            cluster.expect_whole(keys(&[2]).as_deref()).await;
            cluster.start(1, &[2]).await;
        }
    });
}

#[test]
fn an_unencrypted_backup_is_followed_by_an_encrypted_one() {
    simulate(async {
        let mut cluster = Cluster { max_age: MINUTE * 10, ..Cluster::new() };
        for id in 1..=3 {
            cluster.start(id, &[]).await;
        }
        cluster.run(MINUTE * 10, Duration::from_secs(1)).await;
        let before = cluster.unencrypted().await;
        for id in [3, 2, 1] {
            cluster.start(id, &[1]).await;
            cluster.run(MINUTE, Duration::from_secs(1)).await;
        }
        for id in 1..=3 {
            assert_eq!(cluster.problem(id), None);
        }
        let key = keys(&[1]);
        cluster.expect_whole(key.as_deref()).await;
        assert_eq!(cluster.snapshots(), 2);
        let added = cluster.unencrypted().await.len() - before.len();
        assert!(added <= 1, "{added} objects of the last moment before the change");
        // What was before can be restored by who wants that.
        let store = cluster.store();
        let mut location = Location::read(&store, key.as_deref()).await.unwrap();
        assert!(location.is_chain().await.unwrap() && location.histories[0].unreadable.is_some());
        let both = Keys::new(&[[1; 32]]).unwrap().allow_unencrypted();
        assert!(
            Location::read(&store, Some(&both)).await.unwrap().histories[0].unreadable.is_none()
        );
        cluster.run(MINUTE * 12, MINUTE).await;
        assert_eq!(cluster.unencrypted().await, [""; 0], "it expires");
    });
}

#[test]
fn an_outage_within_the_wal_leaves_no_gap() {
    simulate(async {
        let mut cluster = Cluster::new();
        cluster.start(1, &[]).await;
        for restarts in [false, true] {
            cluster.run(MINUTE, Duration::from_secs(1)).await;
            cluster.shared.lock().tails[&1].resize(0);
            cluster.store.has(Faults { is_away: true, ..Faults::default() });
            cluster.run(MINUTE, Duration::from_secs(4)).await;
            if restarts {
                cluster.start(1, &[]).await;
            }
            cluster.store.has(Faults::default());
            cluster.run(MINUTE * 2, MINUTE).await;
            cluster.expect_whole(None).await;
            assert_eq!(cluster.snapshots(), 1);
        }
    });
}

#[test]
fn idle_members_notice_a_store_that_fails() {
    let failing = [
        Faults { is_away: true, ..Faults::default() },
        Faults { never_answers: true, ..Faults::default() },
        Faults { refuses: vec!["/"], ..Faults::default() },
    ];
    for faults in failing {
        simulate(async {
            let mut cluster = Cluster::new();
            for id in 1..=2 {
                cluster.start(id, &[]).await;
            }
            let last_success = |id| cluster.running[&id].status.last_success.lock().unwrap();
            let are_stopped = || [1, 2].map(|id| last_success(id).elapsed() > LAG_MAX);
            cluster.put();
            for _ in 0..600 {
                tokio::time::sleep(Duration::from_secs(1)).await;
                assert_eq!(are_stopped(), [false; 2]);
            }
            cluster.store.has(faults.clone());
            tokio::time::sleep(LAG_MAX + Duration::from_secs(2)).await;
            assert_eq!(are_stopped(), [true, faults.is_away], "the others only fail writes");
        });
    }
}

#[test]
fn a_store_that_never_answers_does_not_keep_a_member_from_stopping() {
    simulate(async {
        let mut cluster = Cluster::new();
        cluster.start(1, &[]).await;
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        cluster.store.has(Faults { never_answers: true, ..Faults::default() });
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        assert!(cluster.lag(1) >= Duration::from_secs(59));
        let begin = tokio::time::Instant::now();
        cluster.stop(1).await;
        assert!(begin.elapsed() < Duration::from_secs(10), "{:?}", begin.elapsed());
    });
}

#[test]
fn followers_leave_a_slow_copy_to_its_writer() {
    simulate(async {
        let mut cluster = Cluster::new();
        // The log lacks these entries, so the followers lag until there is a copy.
        (0..3 * LOG_ENTRIES).for_each(|_| cluster.put());
        cluster.store.has(Faults { part_time: MINUTE, ..Faults::default() });
        for id in 1..=3 {
            cluster.start(id, &[]).await;
        }
        cluster.put();
        tokio::time::sleep(MINUTE * 3).await;
        assert_eq!(cluster.snapshots(), 1);
        cluster.expect_whole(None).await;
    });
}

#[test]
fn an_idle_cluster_whose_leader_does_not_write_replaces_its_writer() {
    simulate(async {
        let mut cluster = Cluster::new();
        for id in [2, 200] {
            cluster.start(id, &[]).await;
        }
        cluster.run(MINUTE * 2, MINUTE).await;
        let is_writing =
            |cluster: &Cluster, id| cluster.running[&id].status.is_writing.load(Ordering::Relaxed);
        tokio::time::sleep(MINUTE * 5).await;
        assert!(is_writing(&cluster, 2) && !is_writing(&cluster, 200));
        cluster.kill(2).await;
        tokio::time::sleep(MINUTE * 5).await;
        assert!(is_writing(&cluster, 200));
    });
}

#[test]
fn an_invitation_is_used_once_also_without_the_right_to_delete() {
    simulate(async {
        let mut cluster = Cluster::new();
        cluster.store.has(Faults { deletes_nothing: true, ..Faults::default() });
        place::invite_to(&cluster.store()).await.unwrap();
        for key in [1, 2] {
            cluster.start(1, &[key]).await;
            cluster.run(MINUTE, Duration::from_secs(1)).await;
        }
        assert!(cluster.problem(1).unwrap().contains("another key"));
    });
}

#[test]
fn a_bucket_costs_little() {
    for (pause, dollars_max) in [(HOUR, 2.6), (Duration::from_millis(200), 19.0)] {
        simulate(async {
            let mut cluster = Cluster::new();
            for id in 1..=3 {
                cluster.start(id, &[]).await;
            }
            cluster.run(MINUTE * 2, MINUTE).await;
            cluster.store.0.lock().requests.clear();
            cluster.run(HOUR, pause).await;
            let requests = cluster.store.0.lock().requests.clone();
            let count = |kind| f64::from(u32::try_from(requests[kind]).unwrap());
            // S3's prices for a million requests, and the hours of a month.
            let dollars = (5.0 * (count("PUT") + count("LIST")) + 0.4 * count("GET")) * 730.0 / 1e6;
            println!("{requests:?}: {dollars:.2} dollars a month");
            assert!(dollars < dollars_max, "{requests:?}");
        });
    }
}

#[test]
fn credentials_that_cannot_delete_are_enough_to_write() {
    simulate(async {
        let mut cluster = Cluster::new();
        cluster.store.has(Faults { deletes_nothing: true, ..Faults::default() });
        cluster.start(1, &[]).await;
        cluster.run(HOUR * 4, Duration::from_secs(20)).await;
        assert_eq!((cluster.failures(1), cluster.problem(1)), (0, None));
        let refused = cluster.store.0.lock().refused_deletes;
        assert!((2..=10).contains(&refused), "{refused} tries");
        cluster.expect_whole(None).await;
    });
}

#[test]
fn an_empty_directory_is_filled_while_the_member_runs_but_not_after_its_start() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("backup");
    simulate(async {
        let mut cluster = Cluster::new();
        cluster.directory = Some(path.clone());
        cluster.start(1, &[]).await;
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        cluster.expect_whole(None).await;

        // As if another file system were mounted on top.
        std::fs::rename(&path, parent.path().join("hidden")).unwrap();
        std::fs::create_dir(&path).unwrap();
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        assert_eq!(cluster.problem(1), None);
        cluster.expect_whole(None).await;

        std::fs::remove_dir_all(&path).unwrap();
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        assert!(cluster.problem(1).unwrap().contains("not at"), "{:?}", cluster.problem(1));
        assert!(!path.exists(), "nobody knows whether it belongs there");

        std::fs::create_dir(&path).unwrap();
        cluster.start(1, &[]).await;
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        assert!(cluster.problem(1).unwrap().contains("etcdutl backup init"));
        assert_eq!(std::fs::read_dir(&path).unwrap().count(), 0);
        crate::invite(path.to_str().unwrap()).await.unwrap();
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        assert_eq!(cluster.problem(1), None);
        cluster.expect_whole(None).await;
        assert_eq!(std::fs::read_dir(&path).unwrap().count(), 1, "the mark is removed");

        // The right one is back.
        std::fs::remove_dir_all(&path).unwrap();
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        std::fs::rename(parent.path().join("hidden"), &path).unwrap();
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        assert_eq!(cluster.problem(1), None);
        cluster.expect_whole(None).await;
    });
}

#[test]
fn after_any_sequence_of_faults_the_backup_becomes_whole() {
    let seeds = std::env::var("SEEDS").map_or(6, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        simulate(async {
            let mut numbers = Numbers(seed);
            let mut cluster = Cluster::new();
            let mut key = 1;
            for id in 1..=3 {
                cluster.start(id, &[key]).await;
            }
            let mut older = InMemory::new();
            for _ in 0..12 {
                let id = numbers.below(3) + 1;
                match numbers.below(13) {
                    0 => cluster.lead(id),
                    1 => cluster.start(id, &[key]).await,
                    2 => cluster.start(3, &[]).await,
                    3 => older = cluster.store.copy_of_all(),
                    4 => cluster.store.replace_by(older.fork()),
                    5 => cluster.store.replace_by(InMemory::new()),
                    6 => cluster.store.has(Faults { is_away: true, ..Faults::default() }),
                    7 => cluster.store.has(Faults { deletes_nothing: true, ..Faults::default() }),
                    8 => cluster.store.has(Faults { keeps_nothing: true, ..Faults::default() }),
                    9 => {
                        let refuses = vec![["/log/", "/copies/"][usize::from(id == 1)]];
                        cluster.store.has(Faults { refuses, ..Faults::default() });
                    }
                    10 => cluster.shared.lock().has_no_quorum = numbers.below(2) == 0,
                    11 => cluster.shared.lock().cannot_copy = numbers.below(2) == 0,
                    _ => {
                        key += 1;
                        for id in 1..=3 {
                            cluster.start(id, &[key, key - 1, 1]).await;
                        }
                    }
                }
                let minutes = u32::try_from(numbers.below(10)).unwrap();
                cluster.run(MINUTE * minutes, Duration::from_secs(3)).await;
            }
            cluster.store.has(Faults::default());
            {
                let mut shared = cluster.shared.lock();
                (shared.has_no_quorum, shared.cannot_copy) = (false, false);
            }
            let all: Vec<u8> = (1..=key).rev().collect();
            for id in 1..=3 {
                cluster.start(id, &all).await;
            }
            cluster.run(MINUTE * 10, Duration::from_secs(3)).await;
            for id in 1..=3 {
                assert_eq!(cluster.problem(id), None, "seed {seed}");
                assert!(cluster.lag(id) < Duration::from_secs(10), "seed {seed}");
            }
            assert_eq!(cluster.unencrypted().await, [""; 0], "seed {seed}");
            let keys = keys(&all);
            cluster.expect_whole(keys.as_deref()).await;
            let store = cluster.store();
            for mut history in Location::read(&store, keys.as_deref()).await.unwrap().histories {
                history.verify().await.unwrap();
                assert!(
                    history.plan.faults().is_empty(),
                    "seed {seed}: {:?}",
                    history.plan.faults()
                );
            }
        });
    }
}
