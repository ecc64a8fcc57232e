//! Rare situations that the seeded simulations seldom reach, mostly in backups written by hand.

use prost::Message;
use retcd_conversion::Replay;
use retcd_state_machine::backend::MemoryBackend;

use super::*;
use crate::head::{Head, Slot};
use crate::log::LogContent;
use crate::names::{LogName, part_name};
use crate::restore::{Moment, Work, prove, restore};
use crate::section::{self, SectionType};
use crate::times::ConfirmedTime;
use crate::upkeep::{Findings, Garbage, Policy, Upkeep};
use crate::{Batch, encryption};

const HISTORY: HistoryName = HistoryName { cluster_id: CLUSTER_ID, earlier: 0 };
const NEXT_HISTORY: HistoryName = HistoryName { earlier: 1, ..HISTORY };
const SECOND: Duration = Duration::from_secs(1);

fn plain(store: &Store) -> HistoryDir<'_> {
    HistoryDir { store, keys: None, history: HISTORY }
}

fn position(index: u64) -> Position {
    Position { term: index.min(1), index }
}

fn log_path(first: u64, last: u64) -> String {
    LogName { before: position(first - 1), last: position(last) }.path(HISTORY)
}

/// Writes a log object with one entry. An empty entry can be replayed; any other is a change.
async fn write_entry(store: &Store, index: u64, data: &'static str, pair: Option<ConfirmedTime>) {
    let entries = vec![Entry { term: 1, index, data: data.into(), ..Entry::default() }];
    let time_ms = pair.map_or_else(now_ms, |pair| pair.time_ms);
    let batches = vec![Batch { time_ms, revision: 1, entries, ..Batch::default() }];
    let times = pair.into_iter().collect();
    let content = LogContent { batches, times, confirms_times: true, ..LogContent::default() };
    let head =
        section::Head { kind: SectionType::Log, cluster_id: CLUSTER_ID, index: index - 1, part: 0 };
    let mut sealed = Vec::new();
    section::seal(head, &content.encode_to_vec(), None, &mut sealed).unwrap();
    store.put(&log_path(index, index), sealed).await.unwrap();
}

/// Returns the directory of the copy.
async fn write_copy(
    store: &Store,
    keys: Option<&Keys>,
    history: HistoryName,
    index: u64,
) -> String {
    let file = Box::pin(tokio_stream::iter([Ok("database".into())]));
    let source = (Snapshot { index, term: 1, revision: 1, file }, 1 << 20);
    let ((_sender, logged), end) = (tokio::sync::watch::channel(index), copy::CopyEnd::default());
    let name = copy::write(HistoryDir { store, keys, history }, source, now_ms(), &end, &logged)
        .await
        .unwrap();
    format!("{history}/copies/{name}")
}

async fn copy_indexes(store: &Store) -> Vec<u64> {
    Catalog::read(store, HISTORY).await.unwrap().copies.iter().map(|it| it.name.index).collect()
}

async fn read<'a>(store: &'a Store, keys: Option<&'a Keys>) -> crate::plan::Surveyed<'a> {
    Location::survey(store, keys).await.unwrap().histories.remove(0)
}

/// One run of upkeep that keeps a single copy, for a writer whose uploads fail.
async fn prune(
    store: &Store,
    history: HistoryName,
    record: Option<&HistoryRecord>,
    findings: &mut Findings,
) -> Result<(), Error> {
    let retention = Retention { age: Duration::ZERO, copies: 1 };
    let policy = Policy { retention, copy_interval: HOUR, watched: HOUR, now_ms: now_ms() };
    let earlier = (0..history.earlier).map(|earlier| HistoryName { earlier, ..history }).collect();
    let garbage =
        Garbage { earlier, leftovers: vec![], has_numbered_heads: false, is_failing: true };
    let catalog = Catalog::read(store, history).await?;
    Upkeep { store, keys: None, record, catalog, policy, findings }.run(garbage).await
}

#[test]
fn a_full_store_is_pruned_in_an_earlier_history_only_if_that_is_idle_and_of_the_same_log() {
    for (is_idle, is_same_log, left) in [(true, true, 1), (false, true, 2), (true, false, 2)] {
        simulate(async {
            let mut cluster = Cluster::new();
            cluster.start(1, &[]).await;
            cluster.run(SECOND * 5, SECOND).await;
            let (store, mut findings) = (cluster.store(), Findings::default());
            write_copy(&store, None, HISTORY, 5).await;
            if is_idle {
                cluster.stop(1).await;
            }
            for expected in [2, left] {
                cluster.run(MINUTE, SECOND).await;
                let own = FakeMember { id: 1, shared: cluster.shared.clone() }.manifest().history;
                let record = if is_same_log { own } else { HistoryRecord::default().at(1000) };
                prune(&store, NEXT_HISTORY, Some(&record), &mut findings).await.unwrap();
                assert_eq!(copy_indexes(&store).await.len(), expected, "{is_idle} {is_same_log}");
            }
        });
    }
}

#[test]
fn a_protected_copy_does_not_keep_later_ones_from_expiring() {
    simulate(async {
        let faulty = FaultyStore::default();
        let store = faulty.open();
        let protects = Some(write_copy(&store, None, HISTORY, 1).await);
        for index in 2..=4 {
            write_copy(&store, None, HISTORY, index).await;
        }
        faulty.has(Faults { protects, ..Faults::default() });
        let pruned = prune(&store, HISTORY, None, &mut Findings::default()).await;
        assert!(pruned.unwrap_err().is_refusal());
        assert_eq!(copy_indexes(&store).await, [1, 4]);
    });
}

#[test]
fn without_a_key_no_history_begins_beside_an_unreadable_one_unless_the_operator_allows_it() {
    for answer in ["403 InvalidObjectState", "403 AccessDenied"] {
        simulate(async {
            let faulty = FaultyStore::default();
            let store = faulty.open();
            let dir = write_copy(&store, keys(&[1]).as_deref(), HISTORY, 1).await;
            faulty.has(Faults { fails_reads: Some((dir, answer)), ..Faults::default() });
            let checked = encryption::check_all_plain(&store, false).await;
            assert!(matches!(checked, Err(Error::MayBeEncrypted(_))), "{answer}: {checked:?}");
            encryption::check_all_plain(&store, true).await.unwrap();
        });
    }
}

#[test]
fn accepting_data_loss_does_not_accept_an_outage_of_the_store() {
    for (answer, expected) in [("403 AccessDenied", Some(1)), ("503 SlowDown", None)] {
        simulate(async {
            let (faulty, dir) = (FaultyStore::default(), tempfile::tempdir().unwrap());
            let store = faulty.open();
            for index in 1..=3 {
                write_entry(&store, index, "", None).await;
            }
            faulty.has(Faults { fails_reads: Some((log_path(2, 2), answer)), ..Faults::default() });
            let mut location = Location::read(&store, None).await.unwrap();
            let keys = &retcd_storage::encryption::Keys::default();
            let work = Work { database: &dir.path().join("db"), keys };
            let restored = restore(&mut location, &Moment::Newest, true, work).await;
            let restored =
                restored.inspect_err(|it| assert!(it.to_string().contains(answer), "{it}"));
            assert_eq!(restored.ok().map(|it| it.position.index), expected, "{answer}");
        });
    }
}

#[test]
fn a_drill_without_a_usable_hash_takes_one_that_was_recorded_meanwhile() {
    simulate(async {
        let (store, dir) = (FaultyStore::default().open(), tempfile::tempdir().unwrap());
        write_entry(&store, 1, "", None).await;
        let mut plan = read(&store, None).await.plan;
        write_entry(&store, 2, "", None).await;
        let keys = &retcd_storage::encryption::Keys::default();
        let mut member =
            Replay::of(&MemoryBackend::default(), &dir.path().join("own"), keys).unwrap();
        member.apply(&[1, 2].map(|index| Entry { term: 1, index, ..Entry::default() })).unwrap();
        let proof = Proof { position: position(2), revision: 1, hash: member.hash().unwrap() };
        let head = Head { last: position(2), proof: Some(proof), ..Head::default() };
        head.write(plain(&store), Slot::Latest).await.unwrap();
        let work = Work { database: &dir.path().join("db"), keys };
        assert_eq!(prove(&mut plan, work).await.unwrap(), proof);
    });
}

#[test]
fn a_reader_gives_up_when_copy_after_copy_expires_under_it() {
    simulate(async {
        let store = FaultyStore::default().open();
        let mut dir = write_copy(&store, None, HISTORY, 1).await;
        let mut plan = read(&store, None).await.plan;
        for index in 2..20 {
            copy::remove(&store, &dir).await.unwrap();
            dir = write_copy(&store, None, HISTORY, index).await;
            if let Err(error) = plan.check_newest_copy().await {
                return assert!(index > 3 && matches!(error, Error::Outrun { .. }), "{error}");
            }
        }
        panic!("the reader follows the copies for ever");
    });
}

#[test]
fn verify_checks_the_objects_that_upkeep_puts_in_place_meanwhile() {
    for is_copy in [true, false] {
        simulate(async {
            let store = FaultyStore::default().open();
            for index in 1..=4 {
                write_entry(&store, index, "", None).await;
            }
            Head::default().write(plain(&store), Slot::Latest).await.unwrap();
            let old_copy = write_copy(&store, None, HISTORY, 1).await;
            let mut history = read(&store, None).await;
            let replacement = if is_copy {
                copy::remove(&store, &old_copy).await.unwrap();
                format!("{}/{}", write_copy(&store, None, HISTORY, 4).await, part_name(0))
            } else {
                store.remove_all(vec![log_path(2, 2), log_path(3, 3)]).await.unwrap();
                log_path(2, 3)
            };
            store.put(&replacement, "damaged").await.unwrap();
            history.verify().await.unwrap();
            let faults = history.plan.faults();
            let is_found = matches!(faults, [Error::Damaged { name, .. }] if *name == replacement);
            assert!(is_found, "{replacement}: {faults:?}");
        });
    }
}

#[test]
fn a_time_is_doubted_if_the_clock_has_skipped_it_repeated_it_or_not_confirmed_it() {
    // For each entry the second of its pair (0 for none), and the second of the last clock jump.
    // Then the entry that is found for second 50.5, and the doubt.
    let cases: [(&[_], u64, &str); 6] = [
        (&[(49, 0), (50, 0), (51, 0)], 2, "None"),
        (&[(10, 0), (90, 90), (91, 90)], 1, "ClockJump"),
        (&[(47, 0), (90, 90), (91, 90), (49, 49), (50, 49), (51, 49)], 5, "None"),
        (&[(49, 0), (50, 0), (51, 0), (10, 10)], 2, "Contradiction"),
        (&[(39, 0), (40, 0), (10, 10), (11, 10), (60, 10)], 2, "WideBracket"),
        (&[(39, 0), (40, 0), (0, 0)], 2, "Unconfirmed"),
    ];
    for (pairs, expected, doubt) in cases {
        simulate(async {
            let store = FaultyStore::default().open();
            for (index, &(time, jump)) in (1..).zip(pairs) {
                let pair =
                    ConfirmedTime { jump_ms: jump * 1000, ..ConfirmedTime::at(index, time * 1000) };
                write_entry(&store, index, "change", Some(pair).filter(|_| time > 0)).await;
            }
            // The search normally ends at the first copy after its bracket.
            write_copy(&store, None, HISTORY, 3).await;
            let located = read(&store, None).await.plan.locate(50_500).await.unwrap().unwrap();
            let found = format!("{:?}", located.doubt);
            assert!(
                located.position.index == expected && found.contains(doubt),
                "{pairs:?}: {found}"
            );
        });
    }
}

#[test]
fn the_end_is_unconfirmed_if_the_head_is_much_later_than_the_last_pair() {
    for (time_ms, expected) in [(15_000, (10_000, true)), (60_000, (60_000, false))] {
        simulate(async {
            let store = FaultyStore::default().open();
            write_entry(&store, 1, "", Some(ConfirmedTime::at(1, 10_000))).await;
            let head = Head { time_ms, confirmed: Some(Vec::new()), ..Head::default() };
            head.write(plain(&store), Slot::Latest).await.unwrap();
            let span = read(&store, None).await.extent.spans[0];
            assert_eq!((span.last.time_ms, span.is_end_confirmed), expected);
        });
    }
}

#[test]
fn numbered_heads_are_outdated_once_the_store_accepts_overwrites_again() {
    simulate(async {
        let mut cluster = Cluster::new();
        let store = cluster.store();
        let newest = async || Head::read_newest(plain(&store)).await.unwrap().unwrap();
        cluster.start(1, &[]).await;
        for is_write_once in [true, false] {
            cluster.store.has(Faults { is_write_once, ..Faults::default() });
            cluster.run(MINUTE, SECOND * 5).await;
            assert_eq!(newest().await.is_numbered, is_write_once);
        }
        cluster.stop(1).await;
        // Only `latest` records that the clock was ahead, and the next writer must carry that on.
        let head = Head { latest_ms: now_ms() + 3_600_000, ..newest().await };
        head.write(plain(&store), Slot::Latest).await.unwrap();
        cluster.start(1, &[]).await;
        cluster.run(MINUTE, SECOND * 5).await;
        assert!(newest().await.time_ms > head.time_ms);
        assert_eq!(newest().await.latest_ms, head.latest_ms);
    });
}

#[test]
fn a_log_object_that_a_write_once_store_already_has_counts_as_stored_if_it_is_intact() {
    for is_intact in [true, false] {
        simulate(async {
            let mut cluster = Cluster::new();
            cluster.start(1, &[]).await;
            cluster.run(SECOND, SECOND * 5).await;
            let (store, index) = (cluster.store(), cluster.shared.lock().append().index);
            write_entry(&store, index, "request", None).await;
            if !is_intact {
                store.put(&log_path(index, index), "damaged").await.unwrap();
            }
            cluster.store.has(Faults { is_write_once: true, ..Faults::default() });
            tokio::time::sleep(SECOND * 3).await;
            assert_eq!(cluster.lag(1).is_zero(), is_intact, "{:?}", cluster.problem(1));
        });
    }
}

#[test]
fn an_unencrypted_copy_does_not_make_an_encrypted_backup_look_short() {
    simulate(async {
        let (store, key) = (FaultyStore::default().open(), keys(&[1]));
        write_copy(&store, key.as_deref(), HISTORY, 1).await;
        write_copy(&store, None, HISTORY, 99).await;
        let mut plan = read(&store, key.as_deref()).await.plan;
        plan.list_again().await.unwrap();
        assert_eq!([plan.known_end(), plan.reachable_end()], [position(1); 2]);
    });
}
