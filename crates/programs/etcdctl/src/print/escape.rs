//! Escapes for characters that control a terminal or are invisible on it. Pipes get exact text.

use std::borrow::Cow;
use std::fmt::Write;
use std::io::IsTerminal;

use retcd_command_line::is_terminal;

pub(crate) fn for_stdout(text: &str) -> Cow<'_, str> {
    if is_terminal() { escape(text).into() } else { text.into() }
}

pub(crate) fn for_stderr(text: &str) -> Cow<'_, str> {
    if std::io::stderr().is_terminal() { escape(text).into() } else { text.into() }
}

/// Whether a character is a format character, is default ignorable, or looks like a space without
/// being U+0020. This includes the bidirectional controls.
pub(super) fn is_invisible(c: char) -> bool {
    let is_format_or_ignorable = matches!(
        u32::from(c),
        0xad | 0x34f | 0x600..=0x605 | 0x61c | 0x6dd | 0x70f | 0x890 | 0x891 | 0x8e2
            | 0x115f | 0x1160 | 0x17b4 | 0x17b5 | 0x180b..=0x180f | 0x200b..=0x200f
            | 0x202a..=0x202e | 0x2060..=0x206f | 0x3164 | 0xfe00..=0xfe0f | 0xfeff | 0xffa0
            | 0xfff0..=0xfffb | 0x1_10bd | 0x1_10cd | 0x1_3430..=0x1_343f
            | 0x1_bca0..=0x1_bca3 | 0x1_d173..=0x1_d17a | 0xe_0000..=0xe_0fff
    );
    is_format_or_ignorable || !c.is_ascii() && c.is_whitespace()
}

/// Keeps tabs and line endings. Uses JSON's notation, so that JSON keeps its meaning.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        let is_layout = matches!(c, '\t' | '\n') || text[at..].starts_with("\r\n");
        if c.is_control() && !is_layout || is_invisible(c) {
            for unit in c.encode_utf16(&mut [0; 2]) {
                let _ = write!(escaped, "\\u{unit:04x}");
            }
        } else {
            escaped.push(c);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_visible_text_and_layout_stay() {
        assert_eq!(escape("é 世\t\r\n\n"), "é 世\t\r\n\n");
        assert_eq!(escape("\r\x1b\u{9b}\u{a0}\u{e0041}"), r"\u000d\u001b\u009b\u00a0\udb40\udc41");
    }
}
