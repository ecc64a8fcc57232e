//! Indented JSON and hex dumps.

use std::fmt::Write;

use crate::limits::TEXT_BYTES_MAX;

/// Bytes per line of a dump.
const DUMP_WIDTH: usize = 16;

/// Indents valid JSON; numbers, order and escapes stay as they are. So does all of it if it would grow too much.
pub(crate) fn indented(json: &str) -> String {
    let mut out = String::with_capacity(json.len() * 2);
    let (mut depth, mut is_string, mut is_escaped) = (0, false, false);
    let mut letters = json.chars().filter(|c| !c.is_ascii_whitespace() || *c == ' ').peekable();
    let new_line = |out: &mut String, depth: usize| {
        out.push('\n');
        out.push_str(&"  ".repeat(depth));
    };
    while let Some(c) = letters.next() {
        if out.len() > TEXT_BYTES_MAX.max(4 * json.len()) {
            return json.to_owned();
        }
        if is_string {
            out.push(c);
            is_string = is_escaped || c != '"';
            is_escaped = c == '\\' && !is_escaped;
            continue;
        }
        match c {
            ' ' => {}
            '{' | '[' => {
                out.push(c);
                while letters.next_if_eq(&' ').is_some() {}
                if let Some(close) = letters.next_if(|next| matches!(next, '}' | ']')) {
                    out.push(close);
                } else {
                    depth += 1;
                    new_line(&mut out, depth);
                }
            }
            '}' | ']' => {
                depth -= 1;
                new_line(&mut out, depth);
                out.push(c);
            }
            ',' => {
                out.push(',');
                new_line(&mut out, depth);
            }
            ':' => out.push_str(": "),
            _ => {
                out.push(c);
                is_string = c == '"';
            }
        }
    }
    out
}

/// A hex dump: offset, bytes, printable letters.
pub(crate) fn dump(bytes: &[u8]) -> String {
    let mut out = String::new();
    for (number, line) in bytes.chunks(DUMP_WIDTH).enumerate() {
        if number > 0 {
            out.push('\n');
        }
        let hex: Vec<String> = line.iter().map(|byte| format!("{byte:02x}")).collect();
        let letter = |byte: &u8| if (b' '..=b'~').contains(byte) { char::from(*byte) } else { '.' };
        let letters: String = line.iter().map(letter).collect();
        let (offset, width) = (number * DUMP_WIDTH, DUMP_WIDTH * 3 - 1);
        write!(out, "{offset:08x}  {:width$}  |{letters}|", hex.join(" "))
            .expect("a string takes everything");
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_only_indented() {
        let json = "{\"b\":1.50,\n \"a\": [ ],\"text\":\"x, {\\\"y\\\": [\\\\\",\"n\":[12345678901234567890123,{}, null]}";
        let expected = "{
  \"b\": 1.50,
  \"a\": [],
  \"text\": \"x, {\\\"y\\\": [\\\\\",
  \"n\": [
    12345678901234567890123,
    {},
    null
  ]
}";
        assert_eq!(indented(json), expected);
    }

    #[test]
    fn bytes_are_dumped_in_lines() {
        let bytes: Vec<u8> = (b'A'..b'A' + 16).chain([0, 0xff]).collect();
        let expected = "\
00000000  41 42 43 44 45 46 47 48 49 4a 4b 4c 4d 4e 4f 50  |ABCDEFGHIJKLMNOP|
00000010  00 ff                                            |..|";
        assert_eq!(dump(&bytes), expected);
    }
}
