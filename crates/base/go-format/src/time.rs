//! Dates and times of the Gregorian calendar, in UTC, and RFC 3339 as Go writes and reads it.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const SECONDS_PER_DAY: i64 = 86_400;
/// Days of 400 years.
const DAYS_PER_ERA: i64 = 146_097;
/// From the first of March of the year 0 on.
const DAYS_BEFORE_1970: i64 = 719_468;

/// A second of the calendar. Prints as `2006-01-02T15:04:05`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DateTime {
    pub year: i64,
    pub month: i64,
    pub day: i64,
    pub hour: i64,
    pub minute: i64,
    pub second: i64,
}

impl DateTime {
    /// `seconds` since 1970, or before it when negative.
    pub fn from_unix(seconds: i64) -> Self {
        let of_day = seconds.rem_euclid(SECONDS_PER_DAY);
        let (year, month, day) = date(seconds.div_euclid(SECONDS_PER_DAY));
        Self {
            year,
            month,
            day,
            hour: of_day / 3600,
            minute: of_day / 60 % 60,
            second: of_day % 60,
        }
    }

    /// Seconds since 1970.
    pub fn to_unix(self) -> i64 {
        let days = days(self.year, self.month, self.day);
        ((days * 24 + self.hour) * 60 + self.minute) * 60 + self.second
    }
}

/// Whole seconds. What is before 1970 becomes 1970.
impl From<SystemTime> for DateTime {
    fn from(time: SystemTime) -> Self {
        let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        Self::from_unix(i64::try_from(since.as_secs()).unwrap_or(i64::MAX))
    }
}

impl fmt::Display for DateTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { year, month, day, hour, minute, second } = self;
        write!(f, "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}")
    }
}

/// Writes RFC 3339 in UTC, with as many decimals as are needed: `2024-02-29T12:34:56.12Z`.
pub fn format_rfc3339(time: SystemTime) -> String {
    let nanos = time.duration_since(UNIX_EPOCH).unwrap_or_default().subsec_nanos();
    let decimals = format!(".{nanos:09}");
    let decimals = decimals.trim_end_matches('0').trim_end_matches('.');
    format!("{}{decimals}Z", DateTime::from(time))
}

/// Reads RFC 3339, in whatever zone it stands. None for what is no time, or one before 1970.
pub fn parse_rfc3339(text: &str) -> Option<SystemTime> {
    let (date, time) = text.split_once('T')?;
    let mut date = date.split('-').map(number);
    let mut next = || date.next()?;
    let (year, month, day) = (next()?, next()?, next()?);

    let (clock, offset) = time.split_at(time.find(['Z', '+', '-'])?);
    let (clock, fraction) = clock.split_once('.').unwrap_or((clock, "0"));
    let mut clock = clock.split(':').map(number);
    let mut next = || clock.next()?;
    let (hour, minute, second) = (next()?, next()?, next()?);
    let nanos = format!("{fraction:0<9}").get(..9)?.parse().ok()?;
    let local = DateTime { year, month, day, hour, minute, second };
    let seconds = u64::try_from(local.to_unix() - offset_seconds(offset)?).ok()?;
    UNIX_EPOCH.checked_add(Duration::new(seconds, nanos))
}

/// `Z`, `+02:00` or `-07:00`.
fn offset_seconds(zone: &str) -> Option<i64> {
    if zone == "Z" {
        return Some(0);
    }
    let (hours, minutes) = zone.get(1..)?.split_once(':')?;
    let seconds = number(hours)? * 3600 + number(minutes)? * 60;
    Some(if zone.starts_with('-') { -seconds } else { seconds })
}

/// Small enough to be counted with.
fn number(text: &str) -> Option<i64> {
    text.parse::<u16>().ok().map(i64::from)
}

/// Year, month and day of a day since 1970. Years begin in March here, so that the leap day is the last.
fn date(days: i64) -> (i64, i64, i64) {
    let days = days + DAYS_BEFORE_1970;
    let (era, day) = (days.div_euclid(DAYS_PER_ERA), days.rem_euclid(DAYS_PER_ERA));
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let day = day - (153 * month + 2) / 5 + 1;
    let month = if month < 10 { month + 3 } else { month - 9 };
    (era * 400 + year + i64::from(month <= 2), month, day)
}

/// The inverse of [`date`].
fn days(year: i64, month: i64, day: i64) -> i64 {
    let year = if month <= 2 { year - 1 } else { year };
    let (era, year) = (year.div_euclid(400), year.rem_euclid(400));
    let month = if month > 2 { month - 3 } else { month + 9 };
    let day = (153 * month + 2) / 5 + day - 1;
    era * DAYS_PER_ERA + 365 * year + year / 4 - year / 100 + day - DAYS_BEFORE_1970
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_utc() {
        for (seconds, text) in [
            (-1, "1969-12-31T23:59:59"),
            (0, "1970-01-01T00:00:00"),
            (951_782_399, "2000-02-28T23:59:59"),
            (951_782_400, "2000-02-29T00:00:00"),
            (1_795_359_850, "2026-11-22T15:04:10"),
            (4_107_542_400, "2100-03-01T00:00:00"),
        ] {
            let time = DateTime::from_unix(seconds);
            assert_eq!(time.to_string(), text);
            assert_eq!(time.to_unix(), seconds, "{text}");
        }
    }

    #[test]
    fn days_and_dates_agree() {
        for day in (-200_000..200_000).step_by(7) {
            let (year, month, of_month) = date(day);
            assert_eq!(days(year, month, of_month), day);
        }
    }

    #[test]
    fn rfc3339_has_the_decimals_that_are_needed() {
        let time = UNIX_EPOCH + Duration::new(1_709_210_096, 120_000_000);
        assert_eq!(format_rfc3339(time), "2024-02-29T12:34:56.12Z");
        assert_eq!(format_rfc3339(UNIX_EPOCH), "1970-01-01T00:00:00Z");
        assert_eq!(parse_rfc3339("2024-02-29T12:34:56.12Z"), Some(time));
        assert_eq!(parse_rfc3339("2024-02-29T14:34:56.12+02:00"), Some(time));
        assert_eq!(parse_rfc3339("2024-02-29T05:04:56.120-07:30"), Some(time));
    }

    #[test]
    fn other_texts_are_no_times() {
        for text in [
            "",
            "now",
            "2024-02-29",
            "2024-02-29T12:34:56",
            "2024-02-29T12:34Z",
            "1-1-1T0:0:0Z",
            "9223372036854775807-01-01T00:00:00Z",
        ] {
            assert_eq!(parse_rfc3339(text), None, "{text}");
        }
    }
}
