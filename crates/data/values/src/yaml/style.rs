//! Which of YAML's four styles kubectl chooses for a string.

use jiff::civil::Date;
use retcd_go_format::number::{parse_int, parse_uint};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    Plain,
    SingleQuoted,
    DoubleQuoted,
    /// Indented lines below a `|`.
    Literal,
}

/// What YAML 1.1 reads as null, a boolean or a number without digits.
const WORDS: &str = " ~ null Null NULL y Y yes Yes YES true True TRUE on On ON n N no No NO false False FALSE off Off \
                     OFF .nan .NaN .NAN .inf .Inf .INF +.inf +.Inf +.INF -.inf -.Inf -.INF";

pub(super) fn of(text: &str) -> Style {
    if text.chars().any(|letter| !is_printable(letter) && letter != '\n') {
        Style::DoubleQuoted
    } else if text.contains('\n') {
        let has_trailing_space = text.ends_with(' ') || text.contains(" \n");
        if has_trailing_space { Style::DoubleQuoted } else { Style::Literal }
    } else if WORDS.split(' ').any(|word| word == text) || is_number(text) || is_date(text) {
        Style::DoubleQuoted
    } else if looks_like_syntax(text) {
        Style::SingleQuoted
    } else {
        Style::Plain
    }
}

/// How a letter is written in double quotes, if not as itself.
pub(super) fn escape(letter: char) -> Option<String> {
    const SHORT: [(&str, &str); 2] =
        [("\"\\\0\x07\x08\t\n\x0b\x0c\r\x1b", "\"\\0abtnvfre"), ("\u{85}\u{2028}\u{2029}", "NLP")];
    if is_printable(letter) && !matches!(letter, '"' | '\\') {
        return None;
    }
    let mut pairs = SHORT.iter().flat_map(|(letters, names)| letters.chars().zip(names.chars()));
    Some(match (pairs.find(|pair| pair.0 == letter), u32::from(letter)) {
        (Some((_, name)), _) => format!("\\{name}"),
        (None, code @ ..0x100) => format!("\\x{code:02X}"),
        (None, code @ ..0x1_0000) => format!("\\u{code:04X}"),
        (None, code) => format!("\\U{code:08X}"),
    })
}

fn is_printable(letter: char) -> bool {
    matches!(letter, ' '..='~' | '\u{a0}'..='\u{fffd}')
        && !matches!(letter, '\u{2028}' | '\u{2029}' | '\u{feff}')
}

fn looks_like_syntax(text: &str) -> bool {
    text.starts_with(|first| " #,[]{}&*!|>'\"%@`".contains(first))
        || ["---", "...", "- ", "? "].iter().any(|start| text.starts_with(start))
        || matches!(text, "-" | "?")
        || text.ends_with([' ', ':'])
        || text.contains(": ")
        || text.contains(" #")
}

fn is_number(text: &str) -> bool {
    let is_float = |text: &str| {
        text.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte))
            && text.parse().is_ok_and(f64::is_finite)
    };
    let bare = text.replace('_', "");
    if text.starts_with('.') {
        // Here an underscore counts only between digits.
        let mut between = text.split('_').zip(text.split('_').skip(1));
        return is_float(&bare)
            && between
                .all(|(left, right)| left.ends_with(is_digit) && right.starts_with(is_digit));
    }
    text.starts_with(|first| is_digit(first) || matches!(first, '+' | '-'))
        && (parse_int(&bare, 0).is_ok()
            || parse_uint(&bare, 0).is_ok()
            || is_float(&bare)
            || is_base_60(text))
}

/// Such as `190:20:30.15`.
fn is_base_60(text: &str) -> bool {
    let is_digits = |text: &str| text.chars().all(|letter| is_digit(letter) || letter == '_');
    let text = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    whole.split_once(':').is_some_and(|(first, rest)| {
        first.starts_with(is_digit)
            && is_digits(first)
            && is_digits(fraction)
            && rest.split(':').all(|part| small_number(part).is_some_and(|number| number < 60))
    })
}

/// A day, with a time after a space, or with a time and a zone after a `T`.
fn is_date(text: &str) -> bool {
    if let Some((day, time)) = text.split_once(['T', 't']) {
        let (time, zone) = time.split_at(time.find(['Z', '+', '-']).unwrap_or(time.len()));
        let is_offset = zone.len() == 6 && zone.as_bytes()[3] == b':';
        return is_day(day) && is_time(time) && (zone == "Z" || is_offset);
    }
    match text.split_once(' ') {
        Some((day, time)) => is_day(day) && is_time(time.trim_start_matches(' ')),
        None => is_day(text),
    }
}

fn is_day(text: &str) -> bool {
    let read = || {
        let (year, rest) = text.split_once('-')?;
        let (month, day) = rest.split_once('-')?;
        let year = year.parse().ok().filter(|_| year.len() == 4 && year.starts_with(is_digit))?;
        Date::new(year, small_number(month)?, small_number(day)?).ok()
    };
    read().is_some()
}

fn is_time(text: &str) -> bool {
    let (whole, fraction) = text.split_once(['.', ',']).unwrap_or((text, "0"));
    let parts: Vec<_> = whole.splitn(3, ':').map(small_number).collect();
    matches!(parts[..], [Some(..24), Some(..60), Some(..60)])
        && !fraction.is_empty()
        && fraction.chars().all(is_digit)
}

/// One or two digits.
fn small_number(text: &str) -> Option<i8> {
    text.parse().ok().filter(|_| text.len() <= 2 && text.starts_with(is_digit))
}

fn is_digit(letter: char) -> bool {
    letter.is_ascii_digit()
}
