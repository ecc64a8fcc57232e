//! Each file of a backup is deleted or damaged in turn, alone and together with others.

use std::path::PathBuf;

use super::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Damage {
    Deleted,
    BitFlipped,
    Truncated,
}

const DAMAGES: [Damage; 3] = [Damage::Deleted, Damage::BitFlipped, Damage::Truncated];

fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match path.read_dir() {
        Ok(entries) => entries.flat_map(|entry| files(&entry.unwrap().path())).collect(),
        Err(_) => [(path.to_owned(), std::fs::read(path).unwrap())].into(),
    }
}

fn pick(numbers: &mut Numbers, count: usize) -> usize {
    usize::try_from(numbers.below(count as u64)).unwrap()
}

fn damage(path: &Path, mut content: Vec<u8>, damage: Damage, numbers: &mut Numbers) {
    let at = pick(numbers, content.len());
    match damage {
        Damage::Deleted => return std::fs::remove_file(path).unwrap(),
        Damage::BitFlipped => content[at] ^= 1 << numbers.below(8),
        Damage::Truncated => content.truncate(at),
    }
    std::fs::write(path, content).unwrap();
}

/// Writes a few copies with log objects between and after them. Every entry makes a revision.
async fn write_backup(
    store: &Store,
    member: &Arc<Member>,
    key: Option<Keys>,
    numbers: &mut Numbers,
) {
    let settings = Settings { copy_interval: Duration::from_millis(700), ..settings(key) };
    let place = BackupLocation::of(store.clone());
    let writer = Writer::new(place, member.clone(), member.tail.clone(), Arc::default(), settings);
    member.put("first", String::new());
    let changes = async {
        for round in 0..7 {
            member.can_copy.store(round < 5, Ordering::Relaxed);
            for _ in 0..=numbers.below(3) {
                // Each entry has a time of its own.
                tokio::time::sleep(Duration::from_millis(1)).await;
                member.put(&format!("key/{}", numbers.below(5)), round.to_string());
            }
            tokio::time::sleep(Duration::from_millis(410)).await;
        }
    };
    writer.run(changes).await;
}

/// The oracle: which entries' states can be restored, by the names of the intact files.
fn restorable(intact: &[&PathBuf]) -> Vec<i64> {
    let number = |path: &Path, at| -> i64 {
        path.file_name().unwrap().to_str().unwrap().split('-').nth(at).unwrap().parse().unwrap()
    };
    let copies = intact.iter().filter(|it| it.ends_with("complete"));
    let copies = copies.filter(|it| intact.contains(&&it.with_file_name("000000")));
    let mut indexes: Vec<i64> = copies.map(|it| number(it.parent().unwrap(), 0)).collect();
    for object in intact.iter().filter(|it| it.parent().unwrap().ends_with("log")) {
        for index in number(object, 0)..=number(object, 1) {
            if index == 1 || indexes.contains(&(index - 1)) {
                indexes.push(index);
            }
        }
    }
    indexes
}

#[test]
fn verify_and_restore_agree_and_no_restore_is_silently_short() {
    for seed in 0..std::env::var("SEEDS").map_or(1, |seeds| seeds.parse().unwrap()) {
        paused_runtime().block_on(damage_each_file(seed));
    }
}

async fn damage_each_file(seed: u64) {
    let (dir, work) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (member, root) = (Member::new(dir.path()), dir.path().join("backup"));
    let store = Store::open(root.to_str().unwrap(), true).unwrap();
    std::fs::write(dir.path().join("key"), [7; 32]).unwrap();
    let key = || seed.is_multiple_of(2).then(|| Keys::read(&dir.path().join("key")).unwrap());
    let mut numbers = Numbers(seed);
    write_backup(&store, &member, key(), &mut numbers).await;
    let (all, key, newest) = (files(&root), key(), member.reader.revision());
    let paths: Vec<&PathBuf> = all.keys().collect();
    assert!(paths.iter().filter(|it| it.ends_with("complete")).count() > 1, "{paths:?}");
    let (head, last_log) = (root.join("abc/head/latest"), paths[paths.len() - 1]);

    let mut trials: Vec<BTreeMap<&PathBuf, Damage>> = vec![BTreeMap::new()];
    for path in &paths {
        trials.extend(DAMAGES.map(|damage| [(*path, damage)].into()));
        // As in a backup of an older release.
        trials.push([(*path, Damage::Deleted), (&head, Damage::Deleted)].into());
        let mut other = || (paths[pick(&mut numbers, paths.len())], DAMAGES[pick(&mut numbers, 3)]);
        trials.push([other(), other(), other()].into());
    }
    for trial in trials {
        let context = format!("seed {seed}: {trial:?}");
        for (path, kind) in &trial {
            damage(path, all[*path].clone(), *kind, &mut numbers);
        }
        let intact: Vec<_> = paths.iter().copied().filter(|it| !trial.contains_key(it)).collect();
        let revisions: Vec<i64> = restorable(&intact).iter().map(|index| index + 1).collect();
        let furthest = revisions.iter().copied().max();
        let restore = async |moment, accepts_loss| {
            let restored =
                restore_in(work.path(), &store, key.as_ref(), None, &moment, accepts_loss);
            let restored = restored.await.ok()?;
            let revision = restored.point.revision;
            assert_eq!(keys_of(restored), member.past(|it, _| it <= revision), "{context}");
            Some(revision)
        };

        let mut verified = Location::read(&store, key.as_ref()).await.unwrap().histories.remove(0);
        verified.verify().await.unwrap();
        let spans = &verified.extent.spans;
        assert_eq!(spans.last().map(|span| span.last.revision), furthest, "{context}");
        if trial.len() <= 1 && !trial.values().any(|it| *it == Damage::Deleted) {
            assert_eq!(verified.plan.faults().len(), trial.len(), "{context}");
        }
        let shows_end = !trial.contains_key(&head) || trial.get(last_log) != Some(&Damage::Deleted);
        if shows_end {
            assert_eq!(verified.plan.is_short(), furthest != Some(newest), "{context}");
        }
        if verified.plan.is_short() {
            assert_eq!(restore(Moment::Newest, false).await, None, "{context}");
        }
        assert_eq!(restore(Moment::Newest, verified.plan.is_short()).await, furthest, "{context}");

        let past = member.state.lock().past.clone();
        let (wanted, time_ms, _) = past[pick(&mut numbers, past.len())];
        let is_listed =
            spans.iter().any(|it| (it.first.revision..=it.last.revision).contains(&wanted));
        assert_eq!(is_listed, revisions.contains(&wanted), "{context}");
        let restored = restore(Moment::Revision(wanted), false).await;
        assert_eq!(restored, is_listed.then_some(wanted), "{context}");
        // A span begins with the first confirmed time, which follows the write of its revision.
        let is_listed =
            spans.iter().any(|it| (it.first.time_ms..=it.last.time_ms).contains(&time_ms));
        let restored = restore(Moment::Time(time_ms), false).await;
        assert_eq!(restored, is_listed.then_some(wanted), "{context}");
        for path in trial.keys() {
            std::fs::write(path, &all[*path]).unwrap();
        }
    }
}
