//! [`Line`]: the JSON record of one call. Serialized by hand for speed, since every put produces one.

use std::io::Write;
use std::time::{Duration, Instant, SystemTime};

use retcd_api::error::Code;
use retcd_go_format::time::format_rfc3339;

use crate::details::Details;
use crate::subject::{Operation, Subject};
use crate::text::{push_list, push_text};

#[derive(Clone, Copy)]
pub struct Line<'a> {
    pub started: Instant,
    pub took: Duration,
    pub user: &'a [u8],
    pub address: &'a [u8],
    pub method: &'static str,
    pub subject: &'a Subject<'a>,
    /// The bytes of [`Details`].
    pub details: &'a [u8],
    /// 0 if the call has no revision.
    pub revision: i64,
    /// The status code and message of a failed call.
    pub error: Option<(Code, &'a [u8])>,
}

/// Formats the lines of calls that ended shortly before the formatter was created.
pub(crate) struct Formatter {
    /// The creation time, on the monotonic clock and on the wall clock.
    created: Instant,
    since_epoch: Duration,
    /// The Unix second of the last line, and the cached line prefix for that second.
    second: u64,
    prefix: Vec<u8>,
}

impl Formatter {
    pub(crate) fn now() -> Self {
        let since_epoch =
            SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Formatter { created: Instant::now(), since_epoch, second: u64::MAX, prefix: Vec::new() }
    }

    pub(crate) fn append(&mut self, line: &Line<'_>, out: &mut Vec<u8>) {
        let ended = (self.since_epoch + line.took).saturating_sub(self.created - line.started);
        if self.second != ended.as_secs() {
            self.second = ended.as_secs();
            let time = format_rfc3339(SystemTime::UNIX_EPOCH + Duration::from_secs(self.second));
            self.prefix = format!("{{\"time\":\"{}.", time.trim_end_matches('Z')).into_bytes();
        }
        out.extend_from_slice(&self.prefix);
        out.extend_from_slice(&eight_digits(ended.subsec_micros()).to_le_bytes()[2..]);
        line.append_rest(out);
    }
}

static NO_SUBJECT: Subject<'static> = Subject::NONE;

impl<'a> Line<'a> {
    /// The line of an event that is not a client's call.
    pub fn event(method: &'static str, details: &'a Details) -> Self {
        Line {
            started: Instant::now(),
            took: Duration::ZERO,
            user: b"",
            address: b"",
            method,
            subject: &NO_SUBJECT,
            details: details.as_bytes(),
            revision: 0,
            error: None,
        }
    }

    /// Appends the part of the line after the timestamp.
    fn append_rest(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"Z\",\"user\":");
        push_text(out, self.user);
        out.extend_from_slice(b",\"address\":\"");
        out.extend_from_slice(self.address);
        out.extend_from_slice(b"\",\"method\":\"");
        out.extend_from_slice(self.method.as_bytes());
        out.extend_from_slice(b"\",\"keys\":");
        let Subject { names, id, succeeded, operations, omitted, .. } = self.subject;
        push_list(out, self.subject.ranges().map(|(key, _)| key));
        if self.subject.ranges().any(|(_, end)| !end.is_empty()) {
            out.extend_from_slice(b",\"range_ends\":");
            push_list(out, self.subject.ranges().map(|(_, end)| end));
        }
        if !operations.is_empty() {
            out.extend_from_slice(b",\"operations\":");
            let name =
                |op: &Operation| ["get", "put", "delete"][usize::from(op.field) - 1].as_bytes();
            push_list(out, operations.iter().map(name));
        }
        if operations.iter().any(|op| op.lease != 0 || op.keeps_lease) {
            out.extend_from_slice(b",\"leases\":[");
            for Operation { lease, keeps_lease, .. } in operations {
                let _ = match lease {
                    0 if *keeps_lease => write!(out, "\"unchanged\","),
                    0 => write!(out, "\"\","),
                    _ => write!(out, "\"{lease:x}\","),
                };
            }
            out.pop();
            out.push(b']');
        }
        if *omitted > 0 {
            out.extend_from_slice(b",\"omitted_keys\":");
            push_number(out, (*omitted).into());
        }
        if !names.is_empty() {
            out.extend_from_slice(b",\"names\":");
            push_list(out, names.iter().copied());
        }
        // Writing to memory does not fail.
        if let Some((what, id)) = id {
            let _ = write!(out, ",\"{what}\":\"{id:x}\"");
        }
        if let Some(succeeded) = succeeded {
            let _ = write!(out, ",\"succeeded\":{succeeded}");
        }
        out.extend_from_slice(self.details);
        out.extend_from_slice(b",\"revision\":");
        push_number(out, self.revision.cast_unsigned());
        match self.error {
            None => out.extend_from_slice(b",\"result\":\"OK\""),
            Some((code, message)) => {
                let _ = write!(out, ",\"result\":\"{code}\",\"error\":");
                push_text(out, message);
            }
        }
        out.extend_from_slice(b",\"duration_us\":");
        push_number(out, self.took.as_secs() * 1_000_000 + u64::from(self.took.subsec_micros()));
        out.extend_from_slice(b"}\n");
    }
}

fn push_number(out: &mut Vec<u8>, number: u64) {
    let (high, low) = (number / 100_000_000, eight_digits((number % 100_000_000) as u32));
    if high > 0 {
        push_number(out, high);
        return out.extend_from_slice(&low.to_le_bytes());
    }
    let zeros = ((low ^ ZEROS).trailing_zeros() / 8).min(7);
    out.extend_from_slice(&(low >> (8 * zeros)).to_le_bytes());
    out.truncate(out.len() - zeros as usize);
}

const ZEROS: u64 = u64::from_le_bytes([b'0'; 8]);

/// The eight ASCII digits of a number below 10⁸, the most significant digit in the lowest byte.
fn eight_digits(number: u32) -> u64 {
    // SWAR: split into 2 lanes of 4 digits, then 4 of 2, then 8 of 1. Multiply and shift divides all lanes at once, by 100 and by 10.
    let fours = u64::from(number / 10_000) | (u64::from(number % 10_000) << 32);
    let high = ((fours * 10_486) >> 20) & 0x7f_0000_007f;
    let pairs = high | ((fours - high * 100) << 16);
    let high = ((pairs * 103) >> 10) & 0xf_000f_000f_000f;
    ZEROS | high | ((pairs - high * 10) << 8)
}

#[cfg(test)]
impl<'a> Line<'a> {
    pub(crate) fn example(subject: &'a Subject<'a>) -> Self {
        let (started, took) = (Instant::now(), Duration::from_micros(1500));
        let (user, address) = (b"ci", b"10.0.0.1:4000");
        let (method, details) = ("Put", b"");
        Line { started, took, user, address, method, subject, details, revision: 7, error: None }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn text_of(key: &[u8], error: Option<(Code, &[u8])>) -> String {
        let subject = Subject::of_range(key, b"");
        let line = Line { error, ..Line::example(&subject) };
        let created = line.started + line.took + Duration::from_secs(2);
        let since_epoch = Duration::from_micros(86_402_000_042);
        let (mut formatter, mut text) =
            (Formatter { created, since_epoch, ..Formatter::now() }, Vec::new());
        formatter.append(&Line { took: Duration::from_secs(1), ..line }, &mut Vec::new());
        formatter.append(&line, &mut text);
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn a_line_has_the_call_and_its_result() {
        let expected = r#"{"time":"1970-01-02T00:00:00.000042Z","user":"ci","address":"10.0.0.1:4000","method":"Put","keys":["a"],"revision":7,"result":"OK","duration_us":1500}"#;
        assert_eq!(text_of(b"a", None), format!("{expected}\n"));
        let refused =
            text_of(b"\xff\"\n", Some((Code::PermissionDenied, b"etcdserver: permission denied")));
        assert!(refused.contains(r#"["\\xff\"\u000a"],"revision":7,"result":"PermissionDenied","error":"etcdserver: permission denied""#));
    }

    #[test]
    fn all_groups_of_four_digits_are_right() {
        for number in (0..10_000).map(|group| group * 10_000 + 9999 - group) {
            assert_eq!(eight_digits(number).to_le_bytes(), format!("{number:08}").as_bytes());
        }
    }

    proptest! {
        #[test]
        fn numbers_of_any_length_are_decimal(number: u64, shift in 0..=64_u32) {
            let (number, mut text) = (number.checked_shr(shift).unwrap_or(0), b"x".to_vec());
            push_number(&mut text, number);
            prop_assert_eq!(String::from_utf8(text).unwrap(), format!("x{number}"));
        }

        #[test]
        fn any_key_gives_one_line_of_json(key in prop::collection::vec(any::<u8>(), 0..1200), text in "(?s).{0,50}") {
            for (key, is_text) in [(&key[..], false), (text.as_bytes(), true)] {
                let line = text_of(key, None);
                let json: serde_json::Value = serde_json::from_str(&line).unwrap();
                prop_assert_eq!(line.lines().count(), 1);
                prop_assert!(!is_text || json["keys"][0] == text);
            }
        }
    }
}
