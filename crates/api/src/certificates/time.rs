//! Points in time as certificates write them.

use jiff::SignedDuration;
use jiff::civil::{DateTime, datetime};

/// Certificates without an end expire on a day that `jiff::Timestamp` cannot hold.
const EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);

// Tags.
pub(super) const UTC_TIME: u8 = 0x17;
pub(super) const GENERALIZED_TIME: u8 = 0x18;

/// In seconds since 1970.
pub(super) fn time((tag, text): (u8, &[u8])) -> Option<i64> {
    let (text, offset) = split_zone(std::str::from_utf8(text).ok()?)?;
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let (year, rest) = match tag {
        UTC_TIME => {
            let (year, rest) = text.split_at_checked(2)?;
            let year: i16 = year.parse().ok()?;
            (if year < 50 { 2000 + year } else { 1900 + year }, rest)
        }
        GENERALIZED_TIME => {
            let (year, rest) = text.split_at_checked(4)?;
            (year.parse().ok()?, rest)
        }
        _ => return None,
    };
    // Only the short form may omit the seconds.
    let rest = if tag == UTC_TIME && rest.len() == 8 { &format!("{rest}00") } else { rest };
    if rest.len() != 10 {
        return None;
    }
    let part = |at: usize| rest[at..at + 2].parse().ok();
    let time = DateTime::new(year, part(0)?, part(2)?, part(4)?, part(6)?, part(8)?, 0).ok()?;
    Some(time.duration_since(EPOCH).as_secs() - offset)
}

/// The local time, and its offset from UTC in seconds. RFC 5280 forbids offsets, but Go reads them.
fn split_zone(text: &str) -> Option<(&str, i64)> {
    if let Some(text) = text.strip_suffix('Z') {
        return Some((text, 0));
    }
    let (text, zone) = text.split_at(text.find(['+', '-'])?);
    let number: i64 = zone.parse().ok().filter(|number| zone.len() == 5 && *number != 0)?;
    let (hours, minutes) = (number / 100, number % 100);
    (hours.abs() <= 24 && minutes.abs() < 60).then_some((text, (hours * 60 + minutes) * 60))
}

/// As Go writes it in its errors, by RFC 3339.
pub(super) fn in_words(seconds: i64) -> String {
    format!("{}Z", EPOCH.saturating_add(SignedDuration::from_secs(seconds)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_two_forms() {
        let utc = |text: &str| time((UTC_TIME, text.as_bytes()));
        assert_eq!(utc("700101000000Z"), Some(0));
        assert_eq!(utc("000229123456Z"), Some(951_827_696));
        assert_eq!(time((GENERALIZED_TIME, b"20960301000000Z")), Some(3_981_398_400));
        assert_eq!(utc("7001010001Z"), Some(60));
        assert_eq!(utc("700101000000-0130"), Some(5400));
        for wrong in
            ["010229000000Z", "001301000000Z", "000101240000Z", "00010100Z", "700101000000"]
        {
            assert_eq!(utc(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn words_of_a_time() {
        for (seconds, words) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_827_696, "2000-02-29T12:34:56Z"),
            (978_307_199, "2000-12-31T23:59:59Z"),
            (253_402_300_799, "9999-12-31T23:59:59Z"),
        ] {
            assert_eq!(in_words(seconds), words);
        }
    }
}
