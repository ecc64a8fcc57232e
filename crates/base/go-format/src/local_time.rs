//! Local time, by the variable `TZ` or the machine's zone: Go's default for printing times.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::time::DateTime;

/// A time in its zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalTime {
    /// What the clock on the wall shows.
    pub shown: DateTime,
    pub micros: u32,
    /// Seconds that the zone is ahead of UTC.
    offset: i64,
}

impl From<SystemTime> for LocalTime {
    fn from(time: SystemTime) -> Self {
        let micros = time.duration_since(UNIX_EPOCH).unwrap_or_default().subsec_micros();
        let seconds = DateTime::from(time).to_unix();
        let offset = offset(seconds);
        Self { shown: DateTime::from_unix(seconds.saturating_add(offset)), micros, offset }
    }
}

impl LocalTime {
    /// As `2006-01-02T15:04:05+01:00`, or with `Z` for UTC.
    pub fn rfc3339(self) -> impl fmt::Display {
        Rfc3339(self)
    }

    fn zone(self, colon: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.offset == 0 {
            return f.write_str("Z");
        }
        let (sign, minutes) = (if self.offset < 0 { '-' } else { '+' }, self.offset.abs() / 60);
        write!(f, "{sign}{:02}{colon}{:02}", minutes / 60, minutes % 60)
    }
}

/// As in etcd's log: `2006-01-02T15:04:05.000000+0100`, or with `Z` for UTC.
impl fmt::Display for LocalTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06}", self.shown, self.micros)?;
        self.zone("", f)
    }
}

struct Rfc3339(LocalTime);

impl fmt::Display for Rfc3339 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.shown)?;
        self.0.zone(":", f)
    }
}

#[allow(unsafe_code, reason = "std does not know the time zone")]
fn offset(seconds: i64) -> i64 {
    // SAFETY: all fields are numbers, and a pointer that may be null.
    let mut parts: libc::tm = unsafe { std::mem::zeroed() };
    // SAFETY: both are ours for the call; libc keeps no pointer to them. The variable TZ is read, and our programs write no
    // variables.
    let is_known = unsafe { !libc::localtime_r(&raw const seconds, &raw mut parts).is_null() };
    if is_known { parts.tm_gmtoff } else { 0 }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn zones_as_go_prints_them() {
        let shown = DateTime::from_unix(1_767_366_245);
        let at = |offset| LocalTime { shown, micros: 42, offset };
        for (offset, log, rfc3339) in [
            (0, "Z", "Z"),
            (9 * 3600, "+0900", "+09:00"),
            (-(3 * 3600 + 1800), "-0330", "-03:30"),
            (-600, "-0010", "-00:10"),
        ] {
            assert_eq!(at(offset).to_string(), format!("2026-01-02T15:04:05.000042{log}"));
            assert_eq!(at(offset).rfc3339().to_string(), format!("2026-01-02T15:04:05{rfc3339}"));
        }
    }

    #[test]
    fn the_machine_is_a_whole_number_of_minutes_away_from_utc() {
        let now = UNIX_EPOCH + Duration::from_micros(1_767_366_245_123_456);
        let local = LocalTime::from(now);
        assert!(local.offset % 60 == 0 && local.offset.abs() <= 14 * 3600, "{local:?}");
        assert_eq!(local.shown.to_unix() - local.offset, 1_767_366_245);
        assert_eq!(local.micros, 123_456);
    }
}
