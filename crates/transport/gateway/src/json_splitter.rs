//! Splits a request body into JSON values.

use bytes::{Bytes, BytesMut};

/// Finds the end of each JSON value in a stream of bytes.
///
/// Reads each byte once, and recognizes only brackets and strings: a value may still be invalid JSON, which its parser
/// reports.
#[derive(Debug, Default)]
pub(crate) struct JsonSplitter {
    buffer: BytesMut,
    /// The number of bytes at the start of `buffer` that were read and belong to the next value.
    scanned: usize,
    state: State,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum State {
    #[default]
    /// Between two values.
    Between,
    /// In a number or literal, which ends before the next value or space.
    Scalar,
    /// Inside brackets, or in a string at depth 0.
    Nested { depth: usize, string: Text },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Text {
    Unquoted,
    Quoted,
    /// After a backslash.
    Escaped,
}

/// The input ends within a value.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Unfinished;

impl JsonSplitter {
    pub(crate) fn push(&mut self, data: &[u8]) {
        self.buffer.extend_from_slice(data);
    }

    /// The number of buffered bytes.
    pub(crate) fn len(&self) -> usize {
        self.buffer.len()
    }

    /// The next complete value, or `None` if more bytes are needed.
    pub(crate) fn next(&mut self) -> Option<Bytes> {
        if self.state == State::Between {
            let is_space = |byte: &u8| b" \t\r\n".contains(byte);
            let spaces = self.buffer.iter().take_while(|byte| is_space(byte)).count();
            let _ = self.buffer.split_to(spaces);
        }
        while let Some(&byte) = self.buffer.get(self.scanned) {
            if self.state == State::Scalar && b" \t\r\n{[\"".contains(&byte) {
                return Some(self.take());
            }
            self.scanned += 1;
            self.state = self.state.after(byte);
            if self.state == State::Between {
                return Some(self.take());
            }
        }
        None
    }

    /// The last value, if it is a number or literal that ends with the input.
    pub(crate) fn finish(&mut self) -> Result<Option<Bytes>, Unfinished> {
        match self.state {
            State::Between => Ok(None),
            State::Scalar => Ok(Some(self.take())),
            State::Nested { .. } => Err(Unfinished),
        }
    }

    fn take(&mut self) -> Bytes {
        self.state = State::Between;
        let value = self.buffer.split_to(std::mem::take(&mut self.scanned)).freeze();
        if self.buffer.is_empty() {
            // Free the memory, since a stream may stay idle for long.
            self.buffer = BytesMut::new();
        }
        value
    }
}

impl State {
    /// The state after one more byte; `Between` after the last byte of a value.
    fn after(self, byte: u8) -> Self {
        let nested = |depth, string| State::Nested { depth, string };
        let State::Nested { depth, string } = self else {
            return match (self, byte) {
                (State::Between, b'"') => nested(0, Text::Quoted),
                (State::Between, b'{' | b'[') => nested(1, Text::Unquoted),
                _ => State::Scalar,
            };
        };
        match (string, byte) {
            (Text::Quoted, b'"') if depth == 0 => State::Between,
            (Text::Quoted, b'"') => nested(depth, Text::Unquoted),
            (Text::Quoted, b'\\') => nested(depth, Text::Escaped),
            (Text::Escaped, _) | (Text::Unquoted, b'"') => nested(depth, Text::Quoted),
            (Text::Unquoted, b'{' | b'[') => nested(depth + 1, Text::Unquoted),
            (Text::Unquoted, b'}' | b']') if depth == 1 => State::Between,
            (Text::Unquoted, b'}' | b']') => nested(depth - 1, Text::Unquoted),
            (Text::Quoted | Text::Unquoted, _) => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(json: &str, size: usize) -> (Vec<String>, bool) {
        let mut splitter = JsonSplitter::default();
        let mut seen = Vec::new();
        for chunk in json.as_bytes().chunks(size) {
            splitter.push(chunk);
            seen.extend(std::iter::from_fn(|| splitter.next()));
        }
        let last = splitter.finish();
        let is_complete = last.is_ok();
        seen.extend(last.ok().flatten());
        let text = |value: Bytes| String::from_utf8(value.into()).unwrap();
        (seen.into_iter().map(text).collect(), is_complete)
    }

    #[test]
    fn values_are_found_for_any_size_of_chunks() {
        let values = [
            r#"{"a":{"b":["c",{}]}}"#,
            "{}",
            r#"{"brackets in strings":"}]\"}\\"}"#,
            r#"["x",[[]]]"#,
            r#""text with \" and {""#,
            "17",
            "null",
        ];
        for separator in ["\n", " \r\n\t ", ""] {
            let json = values.join(separator);
            // Without a separator, `17null` is one literal.
            let expected = match separator {
                "" => [&values[..5], &["17null"]].concat(),
                _ => values.to_vec(),
            };
            for size in 1..=json.len() {
                assert_eq!(
                    split(&json, size),
                    (expected.iter().map(ToString::to_string).collect(), true)
                );
            }
        }
    }

    #[test]
    fn an_incomplete_value_is_an_error() {
        for json in ["{", r#"{"a":"}"#, r#""text"#, "{} [", r#"{"a\"}"#] {
            assert!(!split(json, 1).1, "{json}");
        }
        assert_eq!(split("", 1), (Vec::new(), true));
        assert_eq!(split(" \n", 1), (Vec::new(), true));
    }

    #[test]
    fn invalid_json_is_split_at_spaces() {
        assert_eq!(split("}} x", 1).0, ["}}", "x"]);
    }
}
