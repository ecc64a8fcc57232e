//! YAML as kubectl writes it: sorted keys, lists without extra indentation, long strings folded after 80 columns.
//!
//! Rust's YAML libraries quote, fold and sort differently, and the text should survive a `diff` with kubectl's.
//! `interop/kubernetes` compares it with that of kubectl's library.

mod order;
mod style;

use std::fmt::Write;

use serde_json::{Map, Number, Value};

use self::style::Style;
use crate::limits::{TEXT_BYTES_MAX, Unreadable};

/// A string continues on the next line at the first space beyond this column.
const WIDTH: usize = 80;
/// Longer keys are written as `? key`.
const KEY_BYTES_MAX: usize = 128;

/// The document, without a newline at the end.
pub(crate) fn write(value: &Value) -> String {
    let mut writer = Writer { out: String::new(), column: 0 };
    writer.value(value, 0);
    let mut out = writer.out;
    if out.len() > TEXT_BYTES_MAX {
        write!(out, "\n# the rest is {}", Unreadable::TooLarge).expect("a string takes everything");
    } else if writer.column == 0 {
        out.pop();
    }
    out
}

struct Writer {
    out: String,
    /// In characters.
    column: usize,
}

impl Writer {
    /// Writes a value from the current position on. Its further lines start at `indent`.
    fn value(&mut self, value: &Value, indent: usize) {
        match value {
            Value::Object(fields) if !fields.is_empty() => self.map(fields, indent),
            Value::Array(items) if !items.is_empty() => self.list(items, indent),
            Value::String(text) => self.string(text, indent, false),
            Value::Number(number) => self.push(&number_text(number)),
            Value::Null | Value::Bool(_) | Value::Object(_) | Value::Array(_) => {
                self.push(&value.to_string());
            }
        }
    }

    fn map(&mut self, fields: &Map<String, Value>, indent: usize) {
        for (at, (key, value)) in order::sorted(fields.iter().collect()).into_iter().enumerate() {
            if at > 0 {
                self.new_line(indent);
            }
            if key.len() > KEY_BYTES_MAX || key.contains('\n') {
                self.push("? ");
                self.string(key, indent + 2, false);
                self.new_line(indent);
                self.push(": ");
                self.value(value, indent + 2);
                continue;
            }
            self.string(key, indent + 2, true);
            self.push(":");
            match value {
                Value::Object(fields) if !fields.is_empty() => {
                    self.new_line(indent + 2);
                    self.map(fields, indent + 2);
                }
                Value::Array(items) if !items.is_empty() => {
                    self.new_line(indent);
                    self.list(items, indent);
                }
                scalar => {
                    self.push(" ");
                    self.value(scalar, indent + 2);
                }
            }
        }
    }

    fn list(&mut self, items: &[Value], indent: usize) {
        for (at, item) in items.iter().enumerate() {
            if at > 0 {
                self.new_line(indent);
            }
            self.push("- ");
            self.value(item, indent + 2);
        }
    }

    fn string(&mut self, text: &str, indent: usize, is_key: bool) {
        let style = style::of(text);
        let quote = match style {
            Style::Literal => return self.literal(text, indent),
            Style::Plain => "",
            Style::SingleQuoted => "'",
            Style::DoubleQuoted => "\"",
        };
        self.push(quote);
        for (at, letter) in text.char_indices() {
            let (before, after) = (&text[..at], &text[at + letter.len_utf8()..]);
            let may_fold = letter == ' '
                && !is_key
                && self.column > WIDTH
                && !(before.is_empty() || before.ends_with(' ') || after.is_empty());
            if may_fold && !after.starts_with(' ') {
                self.new_line(indent);
            } else if may_fold && style == Style::DoubleQuoted {
                // The backslash keeps the next space, which would count as indentation.
                self.new_line(indent);
                self.push("\\");
            } else if letter == '\'' && style == Style::SingleQuoted {
                self.push("''");
            } else if let Some(escape) = style::escape(letter).filter(|_| quote == "\"") {
                self.push(&escape);
            } else {
                self.push(letter.encode_utf8(&mut [0; 4]));
            }
        }
        self.push(quote);
    }

    fn literal(&mut self, text: &str, indent: usize) {
        self.push(if text.starts_with([' ', '\n']) { "|2" } else { "|" });
        self.push(match text.strip_suffix('\n') {
            None => "-",
            Some(rest) if rest.is_empty() || rest.ends_with('\n') => "+",
            Some(_) => "",
        });
        for line in text.split('\n') {
            self.end_line();
            if !line.is_empty() {
                self.new_line(indent);
                self.push(line);
            }
        }
    }

    /// Goes to `indent` on a new line, or on this one if it is empty.
    fn new_line(&mut self, indent: usize) {
        if self.column > 0 {
            self.end_line();
        }
        self.push(&" ".repeat(indent));
    }

    fn end_line(&mut self) {
        self.push("\n");
        self.column = 0;
    }

    fn push(&mut self, text: &str) {
        if self.out.len() <= TEXT_BYTES_MAX {
            self.out.push_str(text);
            self.column += text.chars().count();
        }
    }
}

/// Fractions have the form of Go's `%g`.
fn number_text(number: &Number) -> String {
    let Some(float) = number.as_f64().filter(|_| number.is_f64()) else {
        return number.to_string();
    };
    let scientific = format!("{float:e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or_default();
    let exponent: i32 = exponent.parse().unwrap_or_default();
    if (-4..6).contains(&exponent) || float.fract() == 0.0 && exponent < 19 {
        float.to_string()
    } else {
        format!("{digits}e{exponent:+03}")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn documents_have_the_layout_of_kubectl() {
        let long = ["word"; 20].join(" ");
        let document = json!({
            "list": [{"b": [], "a": {}}, [1, 2.5, 1e-7], null],
            "item10": "yes",
            "item9": "a: b",
            "file": "one\n\ntwo\n",
            "long": long,
            "tab": "a\tb",
        });
        let expected = "\
file: |
  one

  two
item9: 'a: b'
item10: \"yes\"
list:
- a: {}
  b: []
- - 1
  - 2.5
  - 1e-07
- null
long: word word word word word word word word word word word word word word word word
  word word word word
tab: \"a\\tb\"";
        assert_eq!(write(&document), expected);
    }

    #[test]
    fn output_is_bounded() {
        let deep = (0..100).fold(json!("x\n".repeat(100_000)), |inner, _| json!({"a": inner}));
        let text = write(&deep);
        assert!(text.len() < TEXT_BYTES_MAX + 1000);
        assert!(text.ends_with("# the rest is too large to decode"));
    }
}
