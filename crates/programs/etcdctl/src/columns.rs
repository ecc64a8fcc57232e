//! Text that fits into columns of a terminal. A letter takes one column, or two, or none.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

/// Stands where something was left out.
const CUT: char = '…';

/// Breaks a text between words. The lines after the first are indented by two more columns.
pub(crate) fn wrap(text: &str, indent: usize, columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.width() + word.width() < columns => line.extend([" ", word]),
            Some(_) => lines.push(" ".repeat(indent + 2) + word),
            None => lines.push(" ".repeat(indent) + word),
        }
    }
    lines
}

/// Cuts the end of a text that is wider than `columns`. Returns whether it was.
pub(crate) fn cut(text: &mut String, columns: usize) -> bool {
    if text.width() <= columns {
        return false;
    }
    let mut used = 0;
    let end = text.char_indices().find(|(_, letter)| {
        used += letter.width().unwrap_or(0);
        used >= columns
    });
    if let Some((end, _)) = end {
        text.truncate(end);
        text.push(CUT);
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_cut_between_letters() {
        let cut = |text: &str, columns| {
            let mut text = text.to_owned();
            let is_cut = cut(&mut text, columns);
            (text, is_cut)
        };
        assert_eq!(cut("a世界b", 5), ("a世…".to_owned(), true));
        assert_eq!(cut("a世界b", 4), ("a世…".to_owned(), true));
        assert_eq!(cut("a世界b", 6), ("a世界b".to_owned(), false));
        assert_eq!(cut("ab", 1), ("…".to_owned(), true));
    }
}
