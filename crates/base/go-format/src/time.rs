//! Dates and times as Go writes and reads them.
//!
//! The local time zone is that of the variable `TZ`, or else the host's.

use std::fmt::Display;
use std::time::{SystemTime, UNIX_EPOCH};

use jiff::civil::{DateTime, datetime};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ZonedDateTime};

/// The time in UTC at `seconds` since 1970. It prints as `2006-01-02T15:04:05`.
pub fn utc(seconds: i64) -> DateTime {
    // A `Timestamp` ends before the last day of 9999, on which certificates without an end expire.
    datetime(1970, 1, 1, 0, 0, 0, 0).saturating_add(SignedDuration::from_secs(seconds))
}

/// A time in the local time zone.
pub fn local(time: SystemTime) -> ZonedDateTime {
    timestamp(time).to_zoned_datetime(TimeZone::system())
}

/// A time before 1970 or after the year 9999 becomes the nearest one in that range.
pub fn timestamp(time: SystemTime) -> Timestamp {
    Timestamp::try_from(time.max(UNIX_EPOCH)).unwrap_or(Timestamp::MAX)
}

/// As in etcd's log: `2006-01-02T15:04:05.000000+0100`, or with `Z` for UTC.
pub fn format_for_log(time: &ZonedDateTime) -> impl Display {
    time.strftime(if time.offset().is_zero() { "%FT%T%.6fZ" } else { "%FT%T%.6f%z" })
}

/// As `2006-01-02T15:04:05+01:00`, or with `Z` for UTC.
pub fn format_seconds(time: &ZonedDateTime) -> impl Display {
    time.strftime(if time.offset().is_zero() { "%FT%TZ" } else { "%FT%T%:z" })
}

/// Writes RFC 3339 in UTC, with as many decimals as are needed: `2024-02-29T12:34:56.12Z`.
pub fn format_rfc3339(time: SystemTime) -> String {
    timestamp(time).to_string()
}

/// Reads RFC 3339 in any zone. Returns `None` for an invalid time, and for one before 1970.
pub fn parse_rfc3339(text: &str) -> Option<SystemTime> {
    SystemTime::try_from(text.parse::<Timestamp>().ok()?).ok().filter(|time| *time >= UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use jiff::tz::Offset;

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
            (253_402_300_799, "9999-12-31T23:59:59"),
        ] {
            assert_eq!(utc(seconds).to_string(), text);
        }
    }

    #[test]
    fn zones_as_go_prints_them() {
        for (offset, log, rfc3339) in [
            (0, "Z", "Z"),
            (9 * 3600, "+0900", "+09:00"),
            (-(3 * 3600 + 1800), "-0330", "-03:30"),
            (-600, "-0010", "-00:10"),
        ] {
            let zone = TimeZone::fixed(Offset::from_seconds(offset).unwrap());
            let time = datetime(2026, 1, 2, 15, 4, 5, 42_999).to_zoned_datetime(zone).unwrap();
            assert_eq!(
                format_for_log(&time).to_string(),
                format!("2026-01-02T15:04:05.000042{log}")
            );
            assert_eq!(format_seconds(&time).to_string(), format!("2026-01-02T15:04:05{rfc3339}"));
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
            "2026-11-31T12:00:00Z",
            "2026-02-29T12:00:00Z",
            "2026-13-01T12:00:00Z",
            "2026-11-30T25:00:00Z",
            "2026-11-30T12:61:00Z",
            "2026-11-30T12:00:61Z",
            "2026-11-30T12:00:00+02:99",
            "1969-12-31T23:59:59Z",
            "1-1-1T0:0:0Z",
            "9223372036854775807-01-01T00:00:00Z",
        ] {
            assert_eq!(parse_rfc3339(text), None, "{text}");
        }
    }
}
