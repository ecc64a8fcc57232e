//! [`Line`]: the JSON of one call. It is written by hand, since it is part of every put.

use std::cell::RefCell;
use std::io::Write;
use std::time::{Duration, Instant, SystemTime};

use retcd_api::error::RpcError;
use retcd_go_format::time::format_rfc3339;

use super::subject::Subject;

/// Longer texts are cut, and end with `…`.
const TEXT_BYTES_MAX: usize = 1024;

pub(super) struct Line<'a> {
    pub(super) user: &'a str,
    pub(super) address: &'a str,
    pub(super) method: &'static str,
    pub(super) subject: &'a Subject<'a>,
    /// 0 without one.
    pub(super) revision: i64,
    pub(super) error: Option<&'a RpcError>,
    pub(super) took: Duration,
}

/// The last line of this thread. Its beginning stays while the second is the same.
#[derive(Default)]
struct Text {
    second: u64,
    beginning: usize,
    bytes: Vec<u8>,
    /// One moment on both clocks.
    clocks: Option<(Instant, Duration)>,
}

impl Text {
    /// The time of day at this moment. Asks the system only once a second.
    fn since_epoch(&mut self, moment: Instant) -> Duration {
        let known = self.clocks.and_then(|(then, since_epoch)| {
            let passed = moment.checked_duration_since(then)?;
            (passed.as_secs() == 0).then(|| since_epoch + passed)
        });
        known.unwrap_or_else(|| {
            let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            self.clocks = Some((Instant::now(), now));
            now
        })
    }
}

thread_local! {
    static TEXT: RefCell<Text> = RefCell::default();
}

impl Line<'_> {
    pub(super) fn with_text(&self, started: Instant, take: impl FnOnce(&[u8])) {
        TEXT.with_borrow_mut(|text| {
            self.format(text.since_epoch(started + self.took), text);
            take(&text.bytes);
        });
    }

    fn format(&self, now: Duration, text: &mut Text) {
        let Text { second, beginning, bytes: out, .. } = text;
        if *second != now.as_secs() || out.is_empty() {
            let time = format_rfc3339(SystemTime::UNIX_EPOCH + Duration::from_secs(now.as_secs()));
            *out = format!("{{\"time\":\"{}.", time.trim_end_matches('Z')).into_bytes();
            (*second, *beginning) = (now.as_secs(), out.len());
        }
        out.truncate(*beginning);
        push_number(out, now.subsec_micros().into(), 6);
        out.extend_from_slice(b"Z\",\"user\":");
        push_text(out, self.user.as_bytes());
        out.extend_from_slice(b",\"address\":\"");
        out.extend_from_slice(self.address.as_bytes());
        out.extend_from_slice(b"\",\"method\":\"");
        out.extend_from_slice(self.method.as_bytes());
        out.extend_from_slice(b"\",\"keys\":");
        let Subject { names, id, succeeded, .. } = self.subject;
        push_list(out, self.subject.ranges().map(|(key, _)| key));
        if self.subject.ranges().any(|(_, end)| !end.is_empty()) {
            out.extend_from_slice(b",\"range_ends\":");
            push_list(out, self.subject.ranges().map(|(_, end)| end));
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
        out.extend_from_slice(b",\"revision\":");
        push_number(out, self.revision.cast_unsigned(), 1);
        match self.error {
            None => out.extend_from_slice(b",\"result\":\"OK\""),
            Some(error) => {
                let _ = write!(out, ",\"result\":\"{}\",\"error\":", error.code());
                push_text(out, error.message().as_bytes());
            }
        }
        out.extend_from_slice(b",\"duration_us\":");
        push_number(out, self.took.as_secs() * 1_000_000 + u64::from(self.took.subsec_micros()), 1);
        out.extend_from_slice(b"}\n");
    }
}

fn push_number(out: &mut Vec<u8>, mut number: u64, digits_min: usize) {
    let (mut digits, mut start) = ([b'0'; 20], 20);
    while number > 0 {
        start -= 1;
        digits[start] += (number % 10) as u8;
        number /= 10;
    }
    out.extend_from_slice(&digits[start.min(20 - digits_min)..]);
}

fn push_list<'a>(out: &mut Vec<u8>, texts: impl Iterator<Item = &'a [u8]>) {
    out.push(b'[');
    for (number, text) in texts.enumerate() {
        if number > 0 {
            out.push(b',');
        }
        push_text(out, text);
    }
    out.push(b']');
}

/// A JSON string. A byte that is not UTF-8 becomes the text `\xNN`.
fn push_text(out: &mut Vec<u8>, whole: &[u8]) {
    let text = &whole[..whole.len().min(TEXT_BYTES_MAX)];
    let is_plain = |byte: &u8| (b' '..=b'~').contains(byte) && !matches!(byte, b'"' | b'\\');
    out.push(b'"');
    // Without an early end the compiler looks at many bytes at once.
    if text.iter().fold(true, |all, byte| all & is_plain(byte)) {
        out.extend_from_slice(text);
    } else {
        push_escaped(out, text);
    }
    if text.len() < whole.len() {
        out.extend_from_slice("…".as_bytes());
    }
    out.push(b'"');
}

fn push_escaped(out: &mut Vec<u8>, text: &[u8]) {
    for chunk in text.utf8_chunks() {
        for character in chunk.valid().chars() {
            // Also those that end a line for some readers, or turn its text round.
            let is_hidden = character.is_control()
                || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
            let _ = match character {
                '"' | '\\' => write!(out, "\\{character}"),
                _ if is_hidden => write!(out, "\\u{:04x}", u32::from(character)),
                _ => write!(out, "{character}"),
            };
        }
        for byte in chunk.invalid() {
            let _ = write!(out, "\\\\x{byte:02x}");
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn text_of(key: &[u8], error: Option<&RpcError>) -> String {
        let subject = &Subject::of_range(key, b"");
        let took = Duration::from_micros(1500);
        let line = Line {
            user: "ci",
            address: "10.0.0.1:4000",
            method: "Put",
            subject,
            revision: 7,
            error,
            took,
        };
        let mut text = Text::default();
        line.format(Duration::from_secs(1), &mut text);
        line.format(Duration::from_micros(86_400_000_042), &mut text);
        String::from_utf8(text.bytes).unwrap()
    }

    #[test]
    fn a_line_has_the_call_and_its_result() {
        let expected = r#"{"time":"1970-01-02T00:00:00.000042Z","user":"ci","address":"10.0.0.1:4000","method":"Put","keys":["a"],"revision":7,"result":"OK","duration_us":1500}"#;
        assert_eq!(text_of(b"a", None), format!("{expected}\n"));
        let refused = text_of(b"\xff\"\n", Some(&RpcError::PermissionDenied));
        assert!(refused.contains(r#"["\\xff\"\u000a"],"revision":7,"result":"PermissionDenied","error":"etcdserver: permission denied""#));
    }

    proptest! {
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
