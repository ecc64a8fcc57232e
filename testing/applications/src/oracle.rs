//! The state that the workloads share: what the cluster has acknowledged, and what went wrong.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

use retcd_checkers::Rng;
use retcd_client::{Client, Get, RangeResponse};
use retcd_testkit::TIMEOUT;
use retcd_testkit::wait::until;
use tokio::time::{sleep, timeout};

use crate::{data, locks};

/// The deadline of calls, the TTL of sessions, and the longest that a view may lag.
pub(crate) const LIMIT: Duration = Duration::from_secs(5);

/// A cluster that acknowledges no write for this long, as after a split vote, has no quorum.
const OUTAGE_MIN: Duration = Duration::from_millis(3500);

/// The rules that no client can keep if the cluster revokes a lease that was renewed in time.
const LEASE_RULES: [&str; 7] = [
    locks::LOCK_HELD,
    locks::LEADING,
    locks::SESSION_LIVES,
    locks::KEY_KEPT,
    locks::EXCLUSION,
    locks::RELEASE,
    data::CACHE_IS_CURRENT,
];

/// A client whose user may touch only `app/`.
#[derive(Clone)]
pub(crate) struct App {
    pub(crate) name: String,
    pub(crate) client: Client,
    pub(crate) is_proxied: bool,
}

/// An acknowledged write of the counter that all views follow.
#[derive(Clone, Copy)]
pub(crate) struct Tick {
    pub(crate) number: u64,
    pub(crate) revision: i64,
    pub(crate) at: Instant,
}

pub(crate) struct Oracle {
    started: Instant,
    random: RefCell<Rng>,
    /// An administrator's client for each member. Having one endpoint, it needs no failover.
    admins: Vec<Client>,
    /// Whether the members run etcd 3.5.1, which reports progress too early, and may lose a write
    /// when it is killed.
    pub(crate) is_old_etcd: bool,
    /// When a member of etcd 3.5.1 returned without a write. No rule can hold from then on.
    pub(crate) corrupted_at: Cell<Option<Instant>>,
    /// When an etcd member revoked leases that it had found expired in an earlier term.
    pub(crate) stale_revocations: RefCell<Vec<Instant>>,
    /// A member that the current fault does not affect.
    pub(crate) healthy: Cell<usize>,
    /// Whether the workloads of the current phase continue.
    pub(crate) is_running: Cell<bool>,
    /// Whether the cluster is being restored, or the views may still be reloading.
    pub(crate) is_restoring: Cell<bool>,
    pub(crate) ticks: RefCell<Vec<Tick>>,
    operations: RefCell<BTreeMap<&'static str, u64>>,
    violations: RefCell<BTreeMap<String, Vec<Instant>>>,
}

impl Oracle {
    pub(crate) fn new(seed: u64, admins: Vec<Client>, is_old_etcd: bool) -> Self {
        Oracle {
            started: Instant::now(),
            random: RefCell::new(Rng::from_seed(seed)),
            admins,
            is_old_etcd,
            corrupted_at: Cell::default(),
            stale_revocations: RefCell::default(),
            healthy: Cell::default(),
            is_running: Cell::default(),
            is_restoring: Cell::default(),
            ticks: RefCell::default(),
            operations: RefCell::default(),
            violations: RefCell::default(),
        }
    }

    pub(crate) fn admin(&self) -> Client {
        self.admins[self.healthy.get()].with_timeout(Duration::from_secs(1))
    }

    /// A linearizable read at a healthy member.
    pub(crate) async fn read(&self, get: Get) -> RangeResponse {
        until(TIMEOUT, async || self.admin().range(get.clone()).await).await
    }

    /// The newest tick that was acknowledged at least `age` ago.
    pub(crate) fn tick_before(&self, age: Duration) -> Option<Tick> {
        self.ticks.borrow().iter().rev().find(|tick| tick.at.elapsed() >= age).copied()
    }

    pub(crate) fn below(&self, end: u64) -> u64 {
        self.random.borrow_mut().below(end)
    }

    /// Pauses for a random time below `max_ms`. Returns whether the phase continues.
    pub(crate) async fn pace(&self, max_ms: u64) -> bool {
        sleep(Duration::from_millis(self.below(max_ms))).await;
        self.is_running.get()
    }

    /// Runs `work` for at most [`LIMIT`], and sometimes drops it at a random await point or time.
    pub(crate) fn cancelling<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = Option<T>> {
        let (mut polls, limit) = match self.below(6) {
            0 => (1 + self.below(4), LIMIT),
            1 => (u64::MAX, Duration::from_millis(self.below(10))),
            _ => (u64::MAX, LIMIT),
        };
        let mut work = Box::pin(work);
        let counted = poll_fn(move |context| {
            polls -= 1;
            match work.as_mut().poll(context) {
                Poll::Pending if polls == 0 => Poll::Ready(None),
                poll => poll.map(Some),
            }
        });
        async move { timeout(limit, counted).await.ok().flatten() }
    }

    pub(crate) fn log(&self, text: impl Display) {
        println!("{:7.2} {text}", self.started.elapsed().as_secs_f64());
    }

    /// Records a violation, and prints the first few of each rule.
    pub(crate) fn violation(&self, rule: &str, detail: impl Display) {
        let mut violations = self.violations.borrow_mut();
        let times = violations.entry(rule.to_owned()).or_default();
        times.push(Instant::now());
        if times.len() <= 2 {
            self.log(format_args!("VIOLATION: {rule}: {detail}"));
        }
    }

    /// Records a violation unless `holds`, and counts the check.
    pub(crate) fn check(&self, rule: &'static str, holds: bool, detail: impl Display) {
        *self.operations.borrow_mut().entry(rule).or_default() += 1;
        if !holds {
            self.violation(rule, detail);
        }
    }

    /// As [`Self::check`], for a rule that holds only while there is a quorum.
    pub(crate) fn check_available(&self, rule: &'static str, holds: bool, detail: impl Display) {
        if !holds && self.had_outage() {
            return self.log(format_args!("excused by an outage: {rule}: {detail}"));
        }
        self.check(rule, holds, detail);
    }

    fn had_outage(&self) -> bool {
        let ticks = self.ticks.borrow();
        let times: Vec<_> = ticks.iter().map(|tick| tick.at).chain([Instant::now()]).collect();
        times.windows(2).any(|pair| pair[1].elapsed() < 2 * LIMIT && pair[1] - pair[0] > OUTAGE_MIN)
    }

    /// Declares rules that a run must check at least once, so that a stuck workload does not pass.
    pub(crate) fn require(&self, rules: &[&'static str]) {
        for rule in rules {
            self.operations.borrow_mut().entry(rule).or_default();
        }
    }

    /// Prints the counts. Returns whether all rules were checked and held.
    pub(crate) fn report(&self) -> bool {
        for (rule, count) in &*self.operations.borrow() {
            println!("{count:9} checks: {rule}");
            if *count == 0 {
                self.violation("every workload makes progress", rule);
            }
        }
        let mut has_passed = true;
        for (rule, times) in &*self.violations.borrow() {
            let mut counts = BTreeMap::<_, usize>::new();
            for at in times {
                *counts.entry(self.excuse(rule, *at)).or_default() += 1;
            }
            for (excuse, count) in counts {
                match excuse {
                    Some(excuse) => println!("{count:9} excused by {excuse}: {rule}"),
                    None => println!("{count:9} violations: {rule}"),
                }
                has_passed &= excuse.is_some();
            }
        }
        has_passed
    }

    /// The etcd bug that was observed, and explains a violation at this time.
    fn excuse(&self, rule: &str, at: Instant) -> Option<&'static str> {
        if self.corrupted_at.get().is_some_and(|since| since <= at) {
            Some("a corrupt etcd member")
        } else if LEASE_RULES.contains(&rule) && self.is_near_revocation(at) {
            Some("a deposed etcd leader's revocations")
        } else {
            None
        }
    }

    /// A revocation is observed up to a second late, and its session notices it within the TTL.
    fn is_near_revocation(&self, at: Instant) -> bool {
        let is_near = |seen: &Instant| *seen < at + Duration::from_secs(1) && at < *seen + LIMIT;
        self.stale_revocations.borrow().iter().any(is_near)
    }
}

/// The number in a value; 0 for any other value.
pub(crate) fn number(value: &[u8]) -> u64 {
    String::from_utf8_lossy(value).parse().unwrap_or(0)
}
