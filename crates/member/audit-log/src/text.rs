//! Users' bytes as JSON strings of a bounded length.

use std::io::Write;

use retcd_go_format::bidi;

/// Longer strings are truncated, and end with `…`.
pub(crate) const TEXT_BYTES_MAX: usize = 1024;

pub(crate) fn push_list<'a>(out: &mut Vec<u8>, texts: impl Iterator<Item = &'a [u8]>) {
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
#[inline]
pub(crate) fn push_text(out: &mut Vec<u8>, whole: &[u8]) {
    let text = &whole[..whole.len().min(TEXT_BYTES_MAX)];
    let is_plain = |byte: &u8| (b' '..=b'~').contains(byte) && !matches!(byte, b'"' | b'\\');
    out.push(b'"');
    // Without an early exit, the compiler can vectorize the loop.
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
            // Unicode line separators and bidirectional controls are escaped too.
            let is_hidden = character.is_control()
                || matches!(character, '\u{2028}' | '\u{2029}')
                || bidi::is_control(character);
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
