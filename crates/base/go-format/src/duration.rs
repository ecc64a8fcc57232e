//! Durations as Go reads and writes them: `1h2m3.5s`, `1.5ms`.

use std::fmt;
use std::time::Duration;

use crate::quote::quote;

const UNITS: [(&str, u64); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// Reads a duration of zero or more, up to Go's 292 years.
///
/// # Errors
/// In Go's words.
pub fn parse(text: &str) -> Result<Duration, String> {
    let invalid = || format!("time: invalid duration {}", quote(text.as_bytes()));
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if rest == "0" {
        return Ok(Duration::ZERO);
    }
    if rest.is_empty() {
        return Err(invalid());
    }
    let mut nanos = 0_u128;
    while !rest.is_empty() {
        let number = leading(rest, |c| c.is_ascii_digit() || c == '.');
        rest = &rest[number.len()..];
        let unit = leading(rest, |c| c != '.' && !c.is_ascii_digit());
        rest = &rest[unit.len()..];
        if number.is_empty() || number == "." || number.matches('.').count() > 1 {
            return Err(invalid());
        }
        if unit.is_empty() {
            return Err(format!("time: missing unit in duration {}", quote(text.as_bytes())));
        }
        let Some((_, scale)) = UNITS.iter().find(|(name, _)| *name == unit) else {
            let unit = quote(unit.as_bytes());
            return Err(format!(
                "time: unknown unit {unit} in duration {}",
                quote(text.as_bytes())
            ));
        };
        nanos += in_nanos(number, *scale).ok_or_else(invalid)?;
    }
    let nanos = u64::try_from(nanos).ok().filter(|nanos| i64::try_from(*nanos).is_ok());
    nanos.map(Duration::from_nanos).ok_or_else(invalid)
}

fn leading(text: &str, belongs: impl Fn(char) -> bool) -> &str {
    let end = text.find(|c| !belongs(c)).unwrap_or(text.len());
    &text[..end]
}

fn in_nanos(number: &str, scale: u64) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let whole: u64 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    // Digits beyond the eighteenth are far below a nanosecond.
    let fraction = &fraction[..fraction.len().min(18)];
    let digits: u128 = if fraction.is_empty() { 0 } else { fraction.parse().ok()? };
    let denominator = 10_u128.pow(u32::try_from(fraction.len()).ok()?);
    Some(u128::from(whole) * u128::from(scale) + digits * u128::from(scale) / denominator)
}

/// Writes a duration with the largest fitting unit and all digits that it has: `100ms`, `2h0m0s`.
pub fn format(duration: Duration) -> String {
    display(duration).to_string()
}

/// As [`format()`], without a text of its own: for log fields, which are often not printed.
pub fn display(duration: Duration) -> impl fmt::Display {
    GoDuration(duration)
}

struct GoDuration(Duration);

impl fmt::Display for GoDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nanos = self.0.as_nanos();
        match nanos {
            0 => f.write_str("0s"),
            1..1_000 => write!(f, "{nanos}ns"),
            1_000..1_000_000 => write!(f, "{}µs", Decimal(nanos, 1_000)),
            1_000_000..1_000_000_000 => write!(f, "{}ms", Decimal(nanos, 1_000_000)),
            _ => {
                let minutes = nanos / 60_000_000_000;
                let seconds = Decimal(nanos % 60_000_000_000, 1_000_000_000);
                match (minutes / 60, minutes % 60) {
                    (0, 0) => write!(f, "{seconds}s"),
                    (0, minutes) => write!(f, "{minutes}m{seconds}s"),
                    (hours, minutes) => write!(f, "{hours}h{minutes}m{seconds}s"),
                }
            }
        }
    }
}

/// A number of nanoseconds in a bigger unit, without trailing zeros.
struct Decimal(u128, u128);

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(nanos, unit) = *self;
        write!(f, "{}", nanos / unit)?;
        let mut remainder = nanos % unit;
        if remainder > 0 {
            f.write_str(".")?;
        }
        while remainder > 0 {
            remainder *= 10;
            write!(f, "{}", remainder / unit)?;
            remainder %= unit;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_survive_both_ways() {
        for text in [
            "0s",
            "1ns",
            "1.5µs",
            "1.93ms",
            "100ms",
            "300.455878ms",
            "5s",
            "1m0s",
            "1h2m3.004s",
            "72h0m0s",
        ] {
            assert_eq!(format(parse(text).unwrap()), text);
        }
    }

    #[test]
    fn spellings_of_one_duration() {
        for text in ["1500ms", "1.5s", "+1s500ms", "1.500s", "0.025m"] {
            assert_eq!(parse(text), Ok(Duration::from_millis(1500)), "{text}");
        }
        assert_eq!(parse(".5s"), Ok(Duration::from_millis(500)));
        assert_eq!(parse("1h30m"), Ok(Duration::from_mins(90)));
        assert_eq!(parse("0"), Ok(Duration::ZERO));
        assert_eq!(parse("1us"), parse("1\u{3bc}s"));
    }

    #[test]
    fn errors_name_the_problem() {
        assert_eq!(parse("5").unwrap_err(), r#"time: missing unit in duration "5""#);
        assert_eq!(parse("5x").unwrap_err(), r#"time: unknown unit "x" in duration "5x""#);
        for bad in ["1 s", "1s "] {
            assert!(parse(bad).unwrap_err().starts_with("time: unknown unit"), "{bad}");
        }
        for bad in ["", "s", "s1", "-1s", "1.2.3s", ".s", "9999999h"] {
            assert_eq!(parse(bad).unwrap_err(), format!("time: invalid duration \"{bad}\""));
        }
    }
}
