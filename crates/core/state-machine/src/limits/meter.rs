//! [`Meter`]: the rates of one limit at this member.
//!
//! Each rate is a token bucket that holds one second's worth. It is kept as the time at which the bucket is full again.
//!
//! The size of a response is known only afterwards, so it can leave a long debt. Only calls that could repeat it wait for that:
//!
//! | bucket of the throughput | counts | refuses |
//! |---|---|---|
//! | `bytes` | all requests that write, and all responses | reads |
//! | `written` | requests that write | writes |
//! | `returned` | responses to writes | writes that ask for values |

use std::time::Duration;

use retcd_api::retcdpb::Amounts;

const SECOND: u64 = 1_000_000_000;
/// How far writes at other members can take a bucket below empty: this long, or a few calls. It covers what members admit at the
/// same time. A member that catches up applies the writes of minutes at once, and must not refuse calls for as long.
const DEBT_MAX: u64 = SECOND / 4;
const DEBT_CALLS_MAX: u64 = 4;

/// What a call takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    /// Of so many bytes.
    Write(u64),
    /// Its bytes are known afterwards.
    Read,
    /// The ranges and previous values that a write asks for. Their bytes are known afterwards.
    ReadInWrite,
}

/// What was used lately.
#[derive(Debug, Default)]
pub(super) struct Meter {
    writes: Rate,
    reads: Rate,
    bytes: Rate,
    written: Rate,
    returned: Rate,
}

/// The rate that refuses a call.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) per_second: i64,
    pub(super) unit: &'static str,
    pub(super) wait: Duration,
}

impl Meter {
    /// Counts a call, unless it exceeds a rate.
    #[inline]
    pub(super) fn take(
        &mut self,
        allowed: &Amounts,
        call: Call,
        now: Duration,
    ) -> Result<(), Refusal> {
        let now = nanos(now);
        let parts = self.parts(allowed, call);
        for (rate, amount, per_second, unit) in &parts {
            // A call of more than a second's worth needs a full bucket.
            let fits_at = (rate.full_at.saturating_add(cost(*amount, *per_second).min(SECOND)))
                .saturating_sub(SECOND);
            if *per_second > 0 && fits_at > now {
                let wait = Duration::from_nanos(fits_at - now);
                return Err(Refusal { per_second: *per_second, unit, wait });
            }
        }
        for (rate, amount, per_second, _) in parts {
            rate.add(amount, per_second, now, u64::MAX);
        }
        if let Call::Write(bytes) = call {
            self.bytes.add(bytes, allowed.throughput, now, u64::MAX);
        }
        Ok(())
    }

    /// Takes back a call that another limit has refused.
    pub(super) fn give_back(&mut self, allowed: &Amounts, call: Call) {
        for (rate, amount, per_second, _) in self.parts(allowed, call) {
            rate.take_back(amount, per_second);
        }
        if let Call::Write(bytes) = call {
            self.bytes.take_back(bytes, allowed.throughput);
        }
    }

    /// Counts a write that another member has admitted.
    pub(super) fn add_remote(&mut self, allowed: &Amounts, bytes: u64, now: Duration) {
        for (rate, amount, per_second) in [
            (&mut self.writes, 1, allowed.writes),
            (&mut self.written, bytes, allowed.throughput),
            (&mut self.bytes, bytes, allowed.throughput),
        ] {
            let debt = DEBT_MAX.max(DEBT_CALLS_MAX.saturating_mul(cost(amount, per_second)));
            rate.add(amount, per_second, nanos(now), debt);
        }
    }

    pub(super) fn add_response(
        &mut self,
        allowed: &Amounts,
        call: Call,
        bytes: u64,
        now: Duration,
    ) {
        self.bytes.add(bytes, allowed.throughput, nanos(now), u64::MAX);
        if call == Call::ReadInWrite {
            self.returned.add(bytes, allowed.throughput, nanos(now), u64::MAX);
        }
    }

    /// The time until the throughput allows another response.
    pub(super) fn response_delay(&self, now: Duration) -> Duration {
        Duration::from_nanos(self.bytes.full_at.saturating_sub(SECOND)).saturating_sub(now)
    }

    /// Debts were measured by the amounts that were allowed before.
    pub(super) fn forgive(&mut self) {
        let Meter { writes, reads, bytes, written, returned } = self;
        for rate in [writes, reads, bytes, written, returned] {
            rate.full_at = 0;
        }
    }

    /// Writes, reads and bytes in the last whole second.
    pub(super) fn rates(&self, now: Duration) -> [i64; 3] {
        [&self.writes, &self.reads, &self.bytes]
            .map(|rate| rate.in_second_before(now.as_secs()).cast_signed())
    }

    /// The rates that can refuse a call: each with the amount, what is allowed, and its unit.
    #[inline]
    fn parts(&mut self, allowed: &Amounts, call: Call) -> [(&mut Rate, u64, i64, &'static str); 2] {
        let (calls, bucket, bytes) = match call {
            Call::Write(bytes) => {
                ((&mut self.writes, 1, allowed.writes, "writes"), &mut self.written, bytes)
            }
            Call::Read => ((&mut self.reads, 1, allowed.reads, "reads"), &mut self.bytes, 0),
            Call::ReadInWrite => ((&mut self.reads, 0, 0, "reads"), &mut self.returned, 0),
        };
        [calls, (bucket, bytes, allowed.throughput, "bytes")]
    }
}

#[derive(Debug, Default)]
struct Rate {
    /// In nanoseconds of the member's clock.
    full_at: u64,
    second: u64,
    /// In that second, and in the one before.
    count: u64,
    before: u64,
}

impl Rate {
    #[inline]
    fn add(&mut self, amount: u64, per_second: i64, now: u64, debt_max: u64) {
        let latest = self.full_at.max((now + SECOND).saturating_add(debt_max));
        self.full_at = self.full_at.max(now).saturating_add(cost(amount, per_second)).min(latest);
        let second = now / SECOND;
        if second > self.second {
            (self.before, self.count, self.second) = (self.in_second_before(second), 0, second);
        }
        self.count += amount;
    }

    fn take_back(&mut self, amount: u64, per_second: i64) {
        self.full_at = self.full_at.saturating_sub(cost(amount, per_second));
        self.count = self.count.saturating_sub(amount);
    }

    fn in_second_before(&self, second: u64) -> u64 {
        match second.saturating_sub(self.second) {
            0 => self.before,
            1 => self.count,
            _ => 0,
        }
    }
}

/// How long a bucket takes to refill by this amount; 0 without a limit.
fn cost(amount: u64, per_second: i64) -> u64 {
    amount.saturating_mul(SECOND).checked_div(per_second.cast_unsigned()).unwrap_or(0)
}

fn nanos(time: Duration) -> u64 {
    time.as_secs() * SECOND + u64::from(time.subsec_nanos())
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE: Call = Call::Write(10);
    const HUNDRED: Amounts =
        Amounts { writes: 100, reads: 0, throughput: 0, watches: 0, keys: 0, bytes: 0 };

    fn at(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn a_second_of_calls_passes_at_once_and_then_the_rate() {
        let mut meter = Meter::default();
        let passed = (0..10_000).filter(|millis| meter.take(&HUNDRED, WRITE, at(*millis)).is_ok());
        assert_eq!(passed.count(), 100 + 999);
        assert_eq!(meter.rates(at(10_000)), [100, 0, 1000]);
        assert_eq!(meter.rates(at(11_000)), [0; 3]);
        assert_eq!(meter.take(&HUNDRED, WRITE, at(9_997)).unwrap_err().wait, at(3));
        assert_eq!(meter.take(&HUNDRED, Call::Read, at(9_997)), Ok(()));
    }

    #[test]
    fn members_share_the_rate_of_writes() {
        let mut members: [Meter; 3] = Default::default();
        let mut passed = 0;
        for millis in 0..20_000 {
            // Each learns of the writes of the others only after its own decision.
            let admits =
                members.each_mut().map(|meter| meter.take(&HUNDRED, WRITE, at(millis)).is_ok());
            for from in (0..3).filter(|from| admits[*from]) {
                (0..3)
                    .filter(|to| *to != from)
                    .for_each(|to| members[to].add_remote(&HUNDRED, 10, at(millis)));
                passed += 1;
            }
        }
        assert!((2090..2110).contains(&passed), "{passed}");
    }

    #[test]
    fn a_member_that_catches_up_refuses_only_for_a_moment() {
        let mut meter = Meter::default();
        (0..100_000).for_each(|_| meter.add_remote(&HUNDRED, 10, at(0)));
        assert_eq!(meter.take(&HUNDRED, WRITE, at(0)).unwrap_err().wait, at(260));
    }

    #[test]
    fn a_large_response_refuses_only_the_calls_that_could_repeat_it() {
        let allowed = Amounts { throughput: 1000, ..Amounts::default() };
        for (call, passing) in
            [(Call::Read, [false, true, true]), (Call::ReadInWrite, [false, false, true])]
        {
            let mut meter = Meter::default();
            meter.add_response(&allowed, call, 200_000, at(0));
            assert_eq!(meter.response_delay(at(0)), at(199_000));
            let calls = [Call::Read, Call::ReadInWrite, WRITE];
            assert_eq!(calls.map(|call| meter.take(&allowed, call, at(0)).is_ok()), passing);
        }
    }

    #[test]
    fn a_large_call_passes_and_is_paid_for_afterwards() {
        let (mut meter, allowed) =
            (Meter::default(), Amounts { throughput: 1000, ..Amounts::default() });
        assert_eq!(meter.take(&allowed, Call::Write(5000), at(0)), Ok(()));
        let refusal = Refusal { per_second: 1000, unit: "bytes", wait: at(4000) };
        assert_eq!(meter.take(&allowed, Call::Read, at(0)), Err(refusal));
    }
}
