//! [`SelfCheck`]: decides when a member compares its data.

use std::time::Duration;

use super::compare::compare;
use super::{Comparison, Environment, Position, Verdict};

/// The shortest time between two periodic comparisons.
const PERIOD_MIN: Duration = Duration::from_secs(600);
/// The period is this many times the duration of a hash, for each voter. A voter then hashes for
/// a thousandth of its time, for itself and for the others.
const PERIOD_FACTOR: u32 = 1000;
const PERIOD_MAX: Duration = Duration::from_hours(24);
/// The first pause after an undecided comparison, if that was quick. It doubles up to the period.
const RETRY_MIN: Duration = Duration::from_secs(1);
/// The limit instead of the period, while a voter is known to differ.
const URGENT_RETRY_MAX: Duration = Duration::from_secs(10);
/// That pause is at least this many times the duration of a hash.
const RETRY_FACTOR: u32 = 20;

#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// Whether the member compares its data after its start, and a database that it has received.
    pub at_start: bool,
    /// How often the member looks for a new compaction.
    pub compaction_tick: Option<Duration>,
    pub is_periodic: bool,
    /// Replaces the period that follows from the duration of a hash.
    pub period: Option<Duration>,
}

#[derive(Debug)]
pub struct SelfCheck {
    settings: Settings,
    /// The member's position at its start, or after it last received a database.
    origin: Position,
    /// When the current data must be compared, and the last pause after which that was retried.
    needed: Option<(Duration, Duration)>,
    period: Duration,
    /// When the period has begun, and the member's revision then.
    period_start: (Duration, i64),
    /// A confirmed compaction has covered the revisions before this period.
    is_covered: bool,
    compaction_due: Duration,
    /// The revision of the newest compaction that needs no further comparison.
    decided_compaction: i64,
}

impl SelfCheck {
    pub fn new(settings: Settings, member: &impl Environment) -> Self {
        let now = member.now();
        SelfCheck {
            settings,
            origin: Position { generation: 0, ..member.position() },
            needed: settings.at_start.then_some((now, Duration::ZERO)),
            period: settings.period.unwrap_or(PERIOD_MIN),
            period_start: (now, i64::MAX),
            is_covered: false,
            compaction_due: now,
            decided_compaction: 0,
        }
    }

    /// Asks for a comparison of the current data, which is repeated until it decides.
    pub fn request(&mut self, now: Duration) {
        self.needed.get_or_insert((now, Duration::ZERO));
    }

    /// Runs the comparison that is due, if there is one.
    pub async fn step(&mut self, member: &impl Environment) -> Option<Comparison> {
        let (now, position) = (member.now(), member.position());
        if member.full_voters().iter().all(|voter| *voter == member.id()) {
            return None;
        }
        if self.origin.generation != position.generation {
            // The barrier waits until the received database is in use.
            self.origin = member
                .catch_up(member.id())
                .await
                .then(|| Position { generation: position.generation, ..member.position() })?;
            (self.is_covered, self.decided_compaction) = (false, 0);
            if self.settings.at_start {
                self.needed = Some((now, Duration::ZERO));
            }
        }
        if self.settings.is_periodic && now.saturating_sub(self.period_start.0) >= self.period {
            self.period_start = (now, position.revision);
            if !std::mem::take(&mut self.is_covered) {
                self.request(now);
            }
        }
        match self.needed {
            Some((due, pause)) if due <= now => self.compare_current_data(member, pause).await,
            _ => self.compare_compaction(member).await,
        }
    }

    async fn compare_current_data(
        &mut self,
        member: &impl Environment,
        last_pause: Duration,
    ) -> Option<Comparison> {
        // The wait for a quorum costs nothing, and must not delay the comparison.
        if !member.catch_up(member.id()).await {
            return None;
        }
        let comparison = compare(member, self.origin, None).await;
        let (now, took) = (member.now(), member.hash_duration());
        if comparison.as_ref().is_none_or(|it| it.verdict == Verdict::Undecided) {
            let is_urgent = comparison.as_ref().is_some_and(|it| !it.differing.is_empty());
            let longest = if is_urgent { URGENT_RETRY_MAX } else { self.period };
            let pause = (2 * last_pause).max(RETRY_MIN).min(longest).max(RETRY_FACTOR * took);
            self.needed = Some((now.saturating_add(pause), pause));
            return comparison;
        }
        let voters = u32::try_from(member.full_voters().len()).unwrap_or(1);
        let measured = (PERIOD_FACTOR * voters * took).clamp(PERIOD_MIN, PERIOD_MAX);
        self.period = self.settings.period.unwrap_or(measured);
        (self.needed, self.period_start) = (None, (now, member.position().revision));
        comparison
    }

    async fn compare_compaction(&mut self, member: &impl Environment) -> Option<Comparison> {
        let (now, tick) = (member.now(), self.settings.compaction_tick?);
        if now < self.compaction_due {
            return None;
        }
        self.compaction_due = now.saturating_add(tick);
        let own = member.newest_compaction().filter(|it| it.revision > self.decided_compaction)?;
        let comparison = compare(member, self.origin, Some(own)).await?;
        if comparison.verdict == Verdict::Confirmed {
            self.decided_compaction = own.revision;
            self.is_covered |= own.revision >= self.period_start.1;
        } else if !comparison.differing.is_empty() {
            self.decided_compaction = own.revision;
            self.request(now);
        }
        // Only current data decides against a member: the compaction may have removed the
        // difference, and a voter may have received the hash with another member's database.
        (comparison.verdict == Verdict::Confirmed).then_some(comparison)
    }
}
