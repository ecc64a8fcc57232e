//! Bidirectional control characters, with which a text can reorder the line that shows it.

use std::borrow::Cow;
use std::fmt::Write;

/// Whether a character has Unicode's property `Bidi_Control`.
pub fn is_control(c: char) -> bool {
    matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Writes them as `\u202e`, which keeps the meaning of JSON and of Go's quoted strings.
pub fn escape(text: &str) -> Cow<'_, str> {
    if text.is_ascii() || !text.contains(is_control) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_control(c) {
            write!(escaped, "\\u{:04x}", u32::from(c)).expect("a string takes everything");
        } else {
            escaped.push(c);
        }
    }
    escaped.into()
}

/// As [`escape`]. Bytes that are not UTF-8 stay as they are.
pub fn escape_bytes(bytes: &[u8]) -> Cow<'_, [u8]> {
    if bytes.is_ascii() {
        return bytes.into();
    }
    let mut escaped = Vec::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        escaped.extend_from_slice(escape(chunk.valid()).as_bytes());
        escaped.extend_from_slice(chunk.invalid());
    }
    escaped.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quote::quote;

    #[test]
    fn only_the_controls_are_escaped() {
        let all: String = ('\0'..='\u{ffff}').filter(|c| is_control(*c)).collect();
        assert_eq!(all.chars().count(), 12);
        assert_eq!(format!("\"{}\"", escape(&all)), quote(all.as_bytes()));
        assert_eq!(escape("\u{5d0}\u{200d}\n"), "\u{5d0}\u{200d}\n");
        assert_eq!(&*escape_bytes(b"\xe2\xe2\x80\xae\xff"), b"\xe2\\u202e\xff");
    }
}
