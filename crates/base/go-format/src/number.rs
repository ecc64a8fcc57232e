//! Numbers and booleans as Go's `strconv` reads them, with its errors.

use std::fmt;

use crate::quote::quote;

/// Prints as Go's `strconv.NumError`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    function: &'static str,
    text: String,
    pub reason: Reason,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    InvalidSyntax,
    OutOfRange,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::InvalidSyntax => "invalid syntax",
            Self::OutOfRange => "value out of range",
        })
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { function, text, reason } = self;
        write!(f, "strconv.{function}: parsing {}: {reason}", quote(text.as_bytes()))
    }
}

impl std::error::Error for Error {}

fn error(function: &'static str, text: &str) -> impl FnOnce(Reason) -> Error {
    move |reason| Error { function, text: text.to_owned(), reason }
}

/// Reads a 64-bit integer. Radix 0 means: by the prefix (`0x`, `0o` or `0`, `0b`), with `_` between digits.
///
/// # Errors
/// No number, or one beyond 64 bits.
pub fn parse_int(text: &str, radix: u32) -> Result<i64, Error> {
    let value = parse_digits(text, radix, &|negative, digits, radix| {
        let signed = if negative { format!("-{digits}") } else { digits.to_owned() };
        i64::from_str_radix(&signed, radix).ok()
    });
    value.map_err(error("ParseInt", text))
}

/// Reads an unsigned 64-bit integer, which Go does without any sign.
///
/// # Errors
/// As those of [`parse_int`].
pub fn parse_uint(text: &str, radix: u32) -> Result<u64, Error> {
    let value = if text.starts_with(['+', '-']) {
        Err(Reason::InvalidSyntax)
    } else {
        parse_digits(text, radix, &|_, digits, radix| u64::from_str_radix(digits, radix).ok())
    };
    value.map_err(error("ParseUint", text))
}

fn parse_digits<T>(
    text: &str,
    radix: u32,
    convert: &dyn Fn(bool, &str, u32) -> Option<T>,
) -> Result<T, Reason> {
    let (negative, unsigned) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let (radix, digits) =
        if radix == 0 { detect_radix(unsigned) } else { (radix, unsigned.to_owned()) };
    if digits.is_empty() || !digits.chars().all(|c| c.is_digit(radix)) {
        return Err(Reason::InvalidSyntax);
    }
    convert(negative, &digits, radix).ok_or(Reason::OutOfRange)
}

fn detect_radix(text: &str) -> (u32, String) {
    let lower = text.to_ascii_lowercase();
    let prefixed = [("0x", 16), ("0o", 8), ("0b", 2)];
    let found = prefixed
        .iter()
        .find_map(|(prefix, radix)| lower.strip_prefix(prefix).map(|rest| (*radix, rest)));
    let (radix, digits) = match found {
        Some(found) => found,
        None if lower.len() > 1 && lower.starts_with('0') => (8, &lower[1..]),
        None => (10, lower.as_str()),
    };
    (radix, digits.replace('_', ""))
}

/// Reads a boolean.
///
/// # Errors
/// None of Go's spellings.
pub fn parse_bool(text: &str) -> Result<bool, Error> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        _ => Err(error("ParseBool", text)(Reason::InvalidSyntax)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_have_gos_limits_and_errors() {
        assert_eq!(parse_int("694d71ddacfda227", 16), Ok(0x694d_71dd_acfd_a227));
        assert_eq!(parse_int("-9223372036854775808", 10), Ok(i64::MIN));
        assert_eq!(parse_int("+7", 10), Ok(7));
        assert_eq!(parse_int("0x10", 0), Ok(16));
        assert_eq!(parse_int("010", 0), Ok(8));
        assert_eq!(parse_int("1_000", 0), Ok(1000));
        let error = |text, radix| parse_int(text, radix).unwrap_err().to_string();
        assert_eq!(error("x", 10), r#"strconv.ParseInt: parsing "x": invalid syntax"#);
        assert_eq!(error("", 10), r#"strconv.ParseInt: parsing "": invalid syntax"#);
        assert_eq!(
            error("ffffffffffffffff", 16),
            r#"strconv.ParseInt: parsing "ffffffffffffffff": value out of range"#
        );
    }

    #[test]
    fn booleans_have_few_spellings() {
        assert_eq!(parse_bool("T"), Ok(true));
        assert_eq!(parse_bool("0"), Ok(false));
        assert_eq!(
            parse_bool("yes").unwrap_err().to_string(),
            r#"strconv.ParseBool: parsing "yes": invalid syntax"#
        );
    }
}
