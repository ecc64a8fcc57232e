//! What was written to a backup is restored as it was at each moment.

use retcd_backup::restore::Deleted;

use super::*;

#[test]
fn each_moment_comes_back_as_it_was() {
    let dir = tempfile::tempdir().unwrap();
    let key_file = dir.path().join("key");
    std::fs::write(&key_file, "00ff".repeat(16)).unwrap();
    let member = Member::new(dir.path());
    let store = Store::open(dir.path().join("backup").to_str().unwrap(), true).unwrap();
    let mut numbers = Numbers(1);
    runtime().block_on(async {
        let key = Keys::read(&key_file).unwrap();
        let writer = writer_of(&member, &store, Some(key));
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let running = tokio::spawn(writer.run(async { drop(stopped.await) }));
        let history = HistoryName { cluster_id: CLUSTER_ID, earlier: 0 };
        for round in 0..1000 {
            if round >= 30 && Catalog::read(&store, history).await.unwrap().copies.len() > 2 {
                break;
            }
            for _ in 0..20 {
                let key = format!("key/{}", numbers.below(20));
                match numbers.below(10) {
                    0 | 1 => member.delete(&key),
                    _ => member.put(&key, format!("{round} {}", numbers.below(1000))),
                };
            }
            if round == 15 {
                let compaction = pb::CompactionRequest {
                    revision: member.reader.revision() - 50,
                    ..Default::default()
                };
                member.propose(|request| request.compaction = Some(compaction));
            }
            tokio::time::sleep(Duration::from_millis(60)).await;
        }
        drop(stop);
        running.await.unwrap();
    });

    let key = Keys::read(&key_file).unwrap();
    runtime().block_on(async {
        let mut backup = Location::read(&store, Some(&key)).await.unwrap().histories.pop().unwrap();
        let catalog = Catalog::read(&store, backup.plan.name()).await.unwrap();
        assert!(catalog.copies.len() > 2, "{catalog:?}");
        backup.verify().await.unwrap();
        assert!(backup.plan.faults().is_empty(), "{:?}", backup.plan.faults());
        let newest = member.reader.revision();
        // The log is there from the first entry on, before the first copy.
        let (first_revision, first_time, _) = member.state.lock().past[0].clone();
        let spans = backup.extent.spans;
        let [Span { first, last, copies, .. }] = spans[..] else { panic!("{spans:?}") };
        assert_eq!(first.revision, 1);
        assert!((first.time_ms - first_time).abs() < 2000, "{first:?}");
        assert_eq!((last.revision, copies), (newest, catalog.copies.len()));
        let last_copy_ms = catalog.copies.last().unwrap().time_ms();
        assert!(last.time_ms >= last_copy_ms, "{last:?}");
        for number in 0..12 {
            let (moment, expected) = match number % 3 {
                0 => {
                    let later = numbers.below(u64::try_from(newest - first_revision).unwrap());
                    let later = if number == 0 { 0 } else { later };
                    let wanted = first_revision + i64::try_from(later).unwrap();
                    (Moment::Revision(wanted), member.past(|revision, _| revision <= wanted))
                }
                1 => {
                    let (begin, end) = (first.time_ms.max(first_time), last.time_ms);
                    let wanted = begin
                        + i64::try_from(numbers.below(u64::try_from(end - begin).unwrap()))
                            .unwrap();
                    (Moment::Time(wanted), member.past(|_, time| time <= wanted))
                }
                _ => (Moment::Newest, keys(&member.reader)),
            };
            let to = tempfile::tempdir().unwrap();
            let restored =
                restore_in(to.path(), &store, Some(&key), None, &moment, false).await.unwrap();
            let machine = StateMachine::open(restored.backend, Config::default()).unwrap();
            assert_eq!(machine.reader().revision(), restored.point.revision);
            assert_eq!(keys(&machine.reader()), expected, "{moment:?}");
        }
        let early = tempfile::tempdir().unwrap();
        let early =
            restore_in(early.path(), &store, Some(&key), None, &Moment::Time(1), false).await;
        assert!(matches!(early, Err(Error::TooEarly { .. })));
        let (late, to) = (Moment::Revision(newest + 1), tempfile::tempdir().unwrap());
        let late = restore_in(to.path(), &store, Some(&key), None, &late, false).await;
        assert!(matches!(late, Err(Error::Short { .. })));
        let late = restored(&store, Some(&key), &Moment::Time(last.time_ms + 1)).await;
        assert!(matches!(late, Err(Error::Short { .. })));
        let refused = restore_in(to.path(), &store, None, None, &Moment::Newest, false).await;
        assert!(matches!(refused, Err(Error::Encrypted)));
    });
}

#[test]
fn entries_are_stored_together_also_while_more_come_in() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::new(dir.path());
    let location = dir.path().join("backup");
    let store = Store::open(location.to_str().unwrap(), true).unwrap();
    let writing = Arc::new(AtomicBool::new(true));
    let busy = std::thread::spawn({
        let (member, writing) = (member.clone(), writing.clone());
        move || {
            while writing.load(Ordering::Relaxed) {
                member.put("key", "value".to_owned());
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    });
    let begin = Instant::now();
    runtime().block_on(write(&store, &member, None, &|| ()));
    let pauses = begin.elapsed().as_millis() / 400;
    writing.store(false, Ordering::Relaxed);
    busy.join().unwrap();
    let log = location.join(format!("{CLUSTER_ID:x}/log"));
    let objects = std::fs::read_dir(log).unwrap().count();
    // One more before the first pause, and one at the end.
    assert!((2..=pauses + 2).contains(&(objects as u128)), "{objects} objects, {pauses} pauses");
}

#[test]
fn a_deleted_key_comes_back_also_after_a_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::new(dir.path());
    let location = dir.path().join("backup");
    let store = Store::open(location.to_str().unwrap(), true).unwrap();
    let run = async |changes: &dyn Fn()| write(&store, &member, None, changes).await;
    runtime().block_on(async {
        run(&|| {
            member.put("a", "1".to_owned());
            member.put("lost", "precious".to_owned());
        })
        .await;
        run(&|| {
            member.delete("lost");
            member.put("a", "2".to_owned());
        })
        .await;
        // A later copy has no trace of it.
        run(&|| {
            let compaction = pb::CompactionRequest {
                revision: member.put("a", "3".to_owned()),
                ..Default::default()
            };
            member.propose(|request| request.compaction = Some(compaction));
            member.put("a", "4".to_owned());
        })
        .await;
        let histories = Catalog::histories(&store).await.unwrap();
        assert_eq!(histories, [HistoryName { cluster_id: CLUSTER_ID, earlier: 0 }]);
        for deleted in [Deleted::Key("lost".into()), Deleted::Prefix("lo".into())] {
            let keys = restored(&store, None, &Moment::BeforeDelete(deleted)).await.unwrap();
            assert_eq!(keys[&b"lost"[..]], b"precious");
            assert_eq!(keys[&b"a"[..]], b"1");
        }
        for kept in [Deleted::Key("lo".into()), Deleted::Prefix("a".into())] {
            let refused = restored(&store, None, &Moment::BeforeDelete(kept)).await;
            assert!(matches!(refused, Err(Error::NeverDeleted { .. })));
        }
    });
}

#[test]
fn a_backup_with_a_gap_is_behind_until_a_copy_closes_it() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::new(dir.path());
    let store = Store::open(dir.path().join("backup").to_str().unwrap(), true).unwrap();
    // More than waits for the backup in memory, and nothing of it is in the log any more.
    for _ in 0..18 {
        member.put("large", "x".repeat(4 << 20));
    }
    member.state.lock().log.clear();
    let put = || {
        member.put("a", "1".to_owned());
    };
    let lag = || member.tail.lag();
    runtime().block_on(async {
        member.can_copy.store(false, Ordering::Relaxed);
        write(&store, &member, None, &put).await;
        assert!(lag() > Duration::from_millis(900), "{:?}", lag());
        member.can_copy.store(true, Ordering::Relaxed);
        let is_whole = async {
            while lag() > Duration::ZERO {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        let run = writer_of(&member, &store, None).run(is_whole);
        tokio::time::timeout(Duration::from_secs(60), run).await.unwrap();
        assert_eq!(restored(&store, None, &Moment::Newest).await.unwrap(), keys(&member.reader));
    });
}

#[test]
fn a_cluster_that_is_created_again_begins_another_history() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path().join("backup").to_str().unwrap(), true).unwrap();
    let member = |name: &str| {
        let dir = dir.path().join(name);
        std::fs::create_dir(&dir).unwrap();
        Member::new(&dir)
    };
    let put = |member: &Member, prefix: &str, count: u32| {
        for number in 0..count {
            member.put(&format!("{prefix}/{number}"), String::new());
        }
    };
    let newest = async |key: Option<&Keys>| restored(&store, key, &Moment::Newest).await.unwrap();
    runtime().block_on(async {
        let first = member("first");
        write(&store, &first, None, &|| put(&first, "first", 9)).await;
        write(&store, &first, None, &|| put(&first, "again", 1)).await;
        let (time_ms, last_revision) =
            (first.state.lock().past.last().unwrap().1, first.reader.revision());
        assert_eq!(newest(None).await.len(), 10);

        // Fewer entries, and as many.
        for (name, count) in [("second", 4), ("third", 10)] {
            let created = member(name);
            write(&store, &created, None, &|| put(&created, name, count)).await;
            let question = restored(&store, None, &Moment::Newest).await.unwrap_err();
            let Error::SeveralHistories(choices) = question else { panic!("{question}") };
            assert!(choices[0].1.starts_with("10 keys") && choices[1].1.starts_with("4 keys"));
        }
        let to = tempfile::tempdir().unwrap();
        let only = Some("abc".parse::<HistoryName>().unwrap());
        let oldest =
            restore_in(to.path(), &store, None, only, &Moment::Newest, false).await.unwrap();
        assert_eq!(oldest.point.revision, last_revision);

        // With a key nothing is added to what others may have written.
        std::fs::write(dir.path().join("key"), [7; 32]).unwrap();
        let keys_of_file = || Keys::read(&dir.path().join("key")).unwrap();
        let last = member("last");
        write(&store, &last, Some(keys_of_file()), &|| put(&last, "last", 3)).await;
        let question = restored(&store, Some(&keys_of_file()), &Moment::Newest).await;
        assert!(matches!(question, Err(Error::SeveralHistories(choices)) if choices.len() == 4));
        let restore = async |keys: Keys| {
            restore_in(dir.path(), &store, Some(&keys), only, &Moment::Time(time_ms), false).await
        };
        let refused = restore(keys_of_file()).await;
        assert!(matches!(refused, Err(Error::Unencrypted { .. })));
        let past = restore(keys_of_file().allow_unencrypted()).await.unwrap();
        assert_eq!(past.point.revision, last_revision);
        assert_eq!(Catalog::histories(&store).await.unwrap().len(), 4);
    });
}

#[test]
fn a_crash_right_after_a_copy_leaves_no_gap() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::new(dir.path());
    let store = Store::open(dir.path().join("backup").to_str().unwrap(), true).unwrap();
    let history = HistoryName { cluster_id: CLUSTER_ID, earlier: 0 };
    runtime().block_on(async {
        member.put("key", String::new());
        let running = tokio::spawn(writer_of(&member, &store, None).run(std::future::pending()));
        let deadline = Instant::now() + Duration::from_secs(60);
        while Catalog::read(&store, history).await.unwrap().copies.is_empty() {
            assert!(Instant::now() < deadline, "no copy was completed");
            member.put("key", String::new());
        }
        running.abort();
        let backup = Location::read(&store, None).await.unwrap().histories.remove(0);
        assert_eq!(backup.extent.spans.len(), 1, "{:?}", backup.extent.spans);
    });
}
