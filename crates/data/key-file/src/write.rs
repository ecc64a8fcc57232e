//! Encodes a key file in pieces.

use std::fmt::Write;

use base64::prelude::{BASE64_STANDARD, Engine};

use crate::{Header, Record, lease_text};

/// The lines of a key file. They have no control characters.
#[derive(Debug)]
pub struct Encoder {
    text: String,
    count: u64,
}

impl Encoder {
    pub fn new(header: &Header) -> Self {
        let mut text = "{".to_owned();
        push_field(&mut text, "prefix", &header.prefix);
        if let Some(cluster) = header.cluster {
            let _ = write!(text, r#","cluster":"{cluster:x}""#);
        }
        let _ = writeln!(text, r#","revision":{}}}"#, header.revision);
        Encoder { text, count: 0 }
    }

    pub fn push(&mut self, record: &Record) {
        let text = &mut self.text;
        text.push('{');
        push_field(text, "key", &record.key);
        text.push(',');
        push_field(text, "value", &record.value);
        if record.lease != 0 {
            let _ = write!(text, r#","lease":"{}""#, lease_text(record.lease));
        }
        if record.ttl > 0 {
            let _ = write!(text, r#","ttl":{}"#, record.ttl);
        }
        text.push_str("}\n");
        self.count += 1;
    }

    /// The number of keys so far.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Removes and returns the lines so far.
    pub fn take(&mut self) -> String {
        std::mem::take(&mut self.text)
    }

    /// The remaining lines, with the count.
    pub fn finish(self) -> String {
        format!("{}{{\"count\":{}}}\n", self.text, self.count)
    }
}

/// Appends the JSON field `name`, or `name_base64` if the bytes are not text.
pub fn push_field(out: &mut String, name: &str, bytes: &[u8]) {
    let is_binary = |c: char| c.is_control() && !matches!(c, '\t' | '\n' | '\r');
    out.extend(["\"", name]);
    if let Some(text) = str::from_utf8(bytes).ok().filter(|text| !text.contains(is_binary)) {
        out.extend(["\":", &serde_json::to_string(text).expect("every string is JSON")]);
    } else {
        out.push_str("_base64\":\"");
        BASE64_STANDARD.encode_string(bytes, out);
        out.push('"');
    }
}
