//! The prefixes with the most changes, and the largest ones.
//!
//! Members of retcd tell both. From others changes are counted by a watch on all keys, and sizes by reading all keys, slowly
//! and page by page, to keep the load on a large cluster small; the sizes of one round are replaced when the next one is
//! complete.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use prost::Message;
use retcd_client::{Client, Code, Error, Get, Watch, cancellation};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::names::{bounded, prune};
use super::split::Split;
use super::usage::{Groups, Meter};
use crate::diagnosis::Denial;

/// Keys per request.
const PAGE: i64 = 500;
/// Pause between two pages, and after an error.
const PAUSE: Duration = Duration::from_millis(200);
/// Pause after a denial. The permission may be granted meanwhile.
const DENIED_PAUSE: Duration = Duration::from_secs(5);
/// Pause between two rounds.
const ROUND_PAUSE: Duration = Duration::from_secs(30);

/// Sizes that are older than any pause explains are marked.
const AGE_MAX: Duration = Duration::from_secs(45);

/// The task that learns about keys. It ends when this is dropped.
pub(super) struct Keys {
    statistics: Arc<Mutex<Statistics>>,
    split: Split,
    task: AbortHandle,
}

/// The results of the tasks. Never locked across an await.
struct Statistics {
    /// Changes per prefix since they were last taken.
    changes: BTreeMap<Vec<u8>, u64>,
    since: Instant,
    /// The end of the last round at a retcd member, up to which changes are counted. `None` for a watch, which is always current.
    counted_until: Option<Instant>,
    /// The rates that were last taken.
    rates: Vec<(Vec<u8>, f64)>,
    sizes: Sizes,
    is_complete: bool,
    denial: Option<Denial>,
    /// When a request for sizes last succeeded.
    read: Instant,
    /// Notified of sizes, and of an error instead of them.
    updated: Arc<Notify>,
}

pub(super) type Sizes = BTreeMap<Vec<u8>, Size>;

/// The size of the keys of a prefix, as they are stored: with their revisions and lease.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) keys: u64,
    pub(super) bytes: u64,
}

/// The statistics at one moment.
pub(super) struct Prefixes {
    /// Changes per second, most first.
    pub(super) hottest: Vec<(Vec<u8>, f64)>,
    /// Most bytes first.
    pub(super) largest: Vec<(Vec<u8>, Size)>,
    /// Whether all keys have been read.
    pub(super) is_complete: bool,
    /// Why keys cannot be read.
    pub(super) denial: Option<Denial>,
    /// For how long the endpoints have returned no sizes, if that is too long.
    pub(super) overdue: Option<Duration>,
}

impl Keys {
    /// Starts the task. Must run inside a tokio runtime.
    pub(super) fn start(client: &Client, separator: Vec<u8>, depth: usize) -> Self {
        let statistics = Arc::new(Mutex::new(Statistics::new()));
        let split = Split { separator, depth };
        let task =
            tokio::spawn(learn(client.clone(), split.clone(), statistics.clone())).abort_handle();
        Keys { statistics, split, task }
    }

    /// Continues with another client. The sizes stay until new ones are read.
    pub(super) fn restart(&mut self, client: &Client) {
        self.task.abort();
        let task = learn(client.clone(), self.split.clone(), self.statistics.clone());
        lock(&self.statistics).updated = Arc::default();
        self.task = tokio::spawn(task).abort_handle();
    }

    /// Waits for the first sizes, or the first error.
    pub(super) async fn first_result(&self) {
        let updated = lock(&self.statistics).updated.clone();
        updated.notified().await;
    }

    /// The present statistics; restarts the count of changes.
    pub(super) fn take(&self) -> Prefixes {
        let mut statistics = lock(&self.statistics);
        let hottest = statistics.take_rates(Instant::now());
        let mut largest: Vec<_> = statistics.sizes.clone().into_iter().collect();
        let (is_complete, denial) = (statistics.is_complete, statistics.denial);
        let overdue = Some(statistics.read.elapsed()).filter(|age| *age > AGE_MAX);
        drop(statistics);
        largest.sort_by_key(|(_, size)| std::cmp::Reverse(size.bytes));
        Prefixes { hottest, largest, is_complete, denial, overdue }
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[allow(clippy::cast_precision_loss, reason = "counts of a few seconds are far below 2^52")]
fn per_second(changes: BTreeMap<Vec<u8>, u64>, seconds: f64) -> Vec<(Vec<u8>, f64)> {
    let mut changes: Vec<_> = changes.into_iter().collect();
    changes.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let rate = |count: u64| count as f64 / seconds.max(f64::EPSILON);
    changes.into_iter().map(|(prefix, count)| (prefix, rate(count))).collect()
}

impl Statistics {
    fn new() -> Self {
        Statistics {
            changes: BTreeMap::new(),
            since: Instant::now(),
            counted_until: None,
            rates: Vec::new(),
            sizes: Sizes::new(),
            is_complete: false,
            denial: None,
            read: Instant::now(),
            updated: Arc::default(),
        }
    }

    /// The changes per second since the last call. A round may span several frames, which then keep the rates of the round before.
    fn take_rates(&mut self, now: Instant) -> Vec<(Vec<u8>, f64)> {
        let end = self.counted_until.unwrap_or(now);
        if end > self.since {
            self.rates =
                per_second(std::mem::take(&mut self.changes), (end - self.since).as_secs_f64());
            self.since = end;
        }
        self.rates.clone()
    }

    /// Takes what a member tells about all prefixes.
    fn add(&mut self, groups: Groups) {
        self.sizes.clear();
        for (name, usage) in groups {
            if usage.changes > 0 {
                self.count(name.clone(), usage.changes.unsigned_abs());
            }
            if usage.keys > 0 && usage.bytes > 0 {
                let size =
                    Size { keys: usage.keys.unsigned_abs(), bytes: usage.bytes.unsigned_abs() };
                self.sizes.insert(name, size);
            }
        }
        // The first round counts no changes.
        if self.counted_until.replace(Instant::now()).is_none() {
            self.since = Instant::now();
        }
        self.is_complete = true;
        self.record(None);
    }

    fn count(&mut self, name: Vec<u8>, changes: u64) {
        *self.changes.entry(name).or_default() += changes;
        prune(&mut self.changes, |_, changes| *changes);
    }

    /// Records the outcome of a request for sizes.
    fn record(&mut self, error: Option<&Error>) {
        self.denial = error.and_then(Denial::of);
        if error.is_none() {
            self.read = Instant::now();
        }
        self.updated.notify_one();
    }
}

fn lock(statistics: &Mutex<Statistics>) -> MutexGuard<'_, Statistics> {
    statistics.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn learn(client: Client, split: Split, statistics: Arc<Mutex<Statistics>>) {
    ask(&client, &split, &statistics).await;
    lock(&statistics).counted_until = None;
    tokio::join!(
        count_changes(&client, &split, &statistics),
        measure_sizes(&client, &split, &statistics)
    );
}

/// Asks the member again and again. Returns if it does not know the question.
async fn ask(client: &Client, split: &Split, statistics: &Mutex<Statistics>) {
    let mut meter = Meter::new(client.inspection(), split.clone());
    loop {
        let pause = match meter.round().await {
            Ok(groups) => {
                lock(statistics).add(groups);
                meter.pause()
            }
            Err(Error::Rpc(error)) if error.code() == Code::Unimplemented => return,
            Err(error) => {
                lock(statistics).record(Some(&error));
                if Denial::of(&error).is_some() { DENIED_PAUSE } else { meter.pause() }
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Counts changes.
async fn count_changes(client: &Client, split: &Split, statistics: &Mutex<Statistics>) {
    loop {
        let mut watcher = client.watcher();
        watcher.create(Watch::all()).await;
        while let Ok(reply) = watcher.next().await {
            let mut statistics = lock(statistics);
            for kv in reply.events.iter().filter_map(|event| event.kv.as_ref()) {
                statistics.count(bounded(split.prefix(&kv.key)), 1);
            }
            if cancellation(&reply).is_some() {
                break;
            }
        }
        let is_denied = lock(statistics).denial.is_some();
        tokio::time::sleep(if is_denied { DENIED_PAUSE } else { PAUSE }).await;
    }
}

/// Measures the sizes of prefixes, round after round.
async fn measure_sizes(client: &Client, split: &Split, statistics: &Mutex<Statistics>) {
    loop {
        let mut sizes = Sizes::new();
        let round = read_all(client, split, &mut sizes, |sizes| {
            let mut statistics = lock(statistics);
            // The first round is displayed before it is complete.
            if !statistics.is_complete {
                statistics.sizes.clone_from(sizes);
            }
            statistics.record(None);
        });
        let pause = match round.await {
            Ok(()) => {
                let mut statistics = lock(statistics);
                statistics.sizes = sizes;
                statistics.is_complete = true;
                ROUND_PAUSE
            }
            Err(error) => {
                lock(statistics).record(Some(&error));
                if Denial::of(&error).is_some() { DENIED_PAUSE } else { ROUND_PAUSE }
            }
        };
        tokio::time::sleep(pause).await;
    }
}

async fn read_all(
    client: &Client,
    split: &Split,
    sizes: &mut Sizes,
    mut after_page: impl FnMut(&Sizes),
) -> Result<(), Error> {
    // Any member may answer: sizes that are a little old do no harm.
    let mut pages =
        client.range_pages(Get::all().serializable().limit(PAGE)).at_newest_revisions().bounded();
    let mut is_first = true;
    while let Some(page) = pages.next().await? {
        for kv in &page.kvs {
            let size = sizes.entry(bounded(split.prefix(&kv.key))).or_default();
            size.keys += 1;
            size.bytes += kv.encoded_len() as u64;
            // The prefixes of this key may still grow.
            prune(sizes, |name, size| (kv.key.starts_with(name), size.bytes));
        }
        // The first page is too small to be worth a frame.
        if std::mem::take(&mut is_first) && page.more {
            continue;
        }
        after_page(sizes);
        if page.more {
            tokio::time::sleep(PAUSE).await;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_that_spans_several_frames_gives_them_its_average() {
        let mut statistics = Statistics::new();
        let start = statistics.since;
        let at = |seconds| start + Duration::from_secs(seconds);
        (statistics.changes, statistics.counted_until) =
            ([(b"a".to_vec(), 60)].into(), Some(at(20)));
        for frame in [21, 23] {
            assert_eq!(statistics.take_rates(at(frame)), [(b"a".to_vec(), 3.0)]);
        }
        statistics.counted_until = Some(at(24));
        assert_eq!(statistics.take_rates(at(25)), []);
    }

    #[test]
    fn the_most_changed_comes_first() {
        let changes = [(b"a".to_vec(), 2), (b"b".to_vec(), 6)].into();
        assert_eq!(per_second(changes, 2.0), [(b"b".to_vec(), 3.0), (b"a".to_vec(), 1.0)]);
    }
}
