//! Points in time as certificates write them.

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
            let year: i64 = year.parse().ok()?;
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
    let part = |at: usize, range: std::ops::RangeInclusive<i64>| {
        rest[at..at + 2].parse::<i64>().ok().filter(|part| range.contains(part))
    };
    let month = part(0, 1..=12)?;
    let day = part(2, 1..=days_of_month(year, month))?;
    let (hour, minute, second) = (part(4, 0..=23)?, part(6, 0..=59)?, part(8, 0..=59)?);
    Some(((days_since_1970(year, month, day) * 24 + hour) * 60 + minute) * 60 + second - offset)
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
    let (days, rest) = (seconds.div_euclid(86_400), seconds.rem_euclid(86_400));
    // No year has more days, so this is the right one or one soon before it.
    let mut year = 1970 + days.div_euclid(366);
    while days_since_1970(year + 1, 1, 1) <= days {
        year += 1;
    }
    let month = (1..=12).rev().find(|month| days_since_1970(year, *month, 1) <= days).unwrap_or(1);
    let day = days - days_since_1970(year, month, 1) + 1;
    let (hour, minute, second) = (rest / 3600, rest / 60 % 60, rest % 60);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
}

fn days_of_month(year: i64, month: i64) -> i64 {
    let (next_year, next_month) = if month == 12 { (year + 1, 1) } else { (year, month + 1) };
    days_since_1970(next_year, next_month, 1) - days_since_1970(year, month, 1)
}

/// Counts from the first of March of the year 0 on, when the day that may be missing is the last of a year.
fn days_since_1970(year: i64, month: i64, day: i64) -> i64 {
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let leap_days = year / 4 - year / 100 + year / 400;
    365 * year + leap_days + (153 * month + 2) / 5 + day - 719_469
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
