//! Flags that select a state of the past, in etcdctl and etcdutl.

use std::time::SystemTime;

use retcd_go_format::{duration, time};

use crate::{Failure, Flag, Flags};

pub const TO_REVISION: Flag = Flag::int("to-revision", "revision to use (default: the newest)");

pub const TO_TIME: Flag = Flag::text(
    "to-time",
    "",
    "point in time to use: 2026-01-31T12:00:00Z, or 10m for ten minutes ago",
);

/// The value of a flag as milliseconds since 1970.
///
/// # Errors
/// The value is neither a time nor a duration.
pub fn time_ms(flags: &Flags, flag: &Flag) -> Result<i64, Failure> {
    let (name, text) = (flag.name, flags.text(flag.name));
    parse_time(text, SystemTime::now()).ok_or_else(|| {
        Failure::bad_args(format!(
            "--{name} {text:?} is neither a time such as 2026-01-31T12:00:00Z nor a duration such as 10m"
        ))
    })
}

/// Milliseconds since 1970. A time without a zone is in UTC; a duration counts back from now.
fn parse_time(text: &str, now: SystemTime) -> Option<i64> {
    let text = text.trim();
    let time = if let Ok(ago) = duration::parse(text) {
        now.checked_sub(ago)?
    } else {
        time::parse_rfc3339(text).or_else(|| time::parse_rfc3339(&format!("{text}Z")))?
    };
    let since = time.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    i64::try_from(since.as_millis()).ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_moment_is_a_time_or_a_duration() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000);
        let parse = |text| parse_time(text, now);
        assert_eq!(parse("10m"), Some(999_400_000));
        for text in [
            "1970-01-02T00:00:00Z",
            "1970-01-02 00:00:00",
            " 1970-01-02t00:00:00z ",
            "1970-01-02T01:00:00+01:00",
        ] {
            assert_eq!(parse(text), Some(86_400_000), "{text}");
        }
        assert_eq!(parse("1970-01-02T00:00:00.25Z"), Some(86_400_250));
        assert_eq!((parse("yesterday"), parse("")), (None, None));
    }
}
