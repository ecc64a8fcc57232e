//! The settings of the web console.

use std::fmt;

/// What the pages offer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// There are no pages.
    Off,
    /// They show, and change nothing.
    Read,
    Edit,
}

/// The color of the header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Color(u32);

const COLORS: [(&str, u32); 8] = [
    ("red", 0x00c6_2828),
    ("orange", 0x00ef_8a17),
    ("yellow", 0x00f4_d03f),
    ("green", 0x002e_7d32),
    ("blue", 0x0015_65c0),
    ("purple", 0x006a_1b9a),
    ("gray", 0x0054_6e7a),
    ("grey", 0x0054_6e7a),
];

impl Color {
    /// Reads a name, `#rrggbb` or `#rgb`. The `#` may be left out, since it begins a comment in YAML and in shells.
    pub fn parse(text: &str) -> Option<Self> {
        if let Some((_, rgb)) = COLORS.iter().find(|(name, _)| name.eq_ignore_ascii_case(text)) {
            return Some(Color(*rgb));
        }
        let digits = text.strip_prefix('#').unwrap_or(text);
        let mut values = digits.chars().map(|digit| digit.to_digit(16));
        match digits.len() {
            3 => values.try_fold(0, |rgb, value| Some(rgb * 0x100 + value? * 0x11)).map(Color),
            6 => values.try_fold(0, |rgb, value| Some(rgb * 0x10 + value?)).map(Color),
            _ => None,
        }
    }
}

/// `#rrggbb`
impl fmt::Display for Color {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{:06x}", self.0)
    }
}

/// How the console is presented.
#[derive(Debug, Clone)]
pub struct Settings {
    pub mode: Mode,
    /// Empty if the cluster has no name.
    pub cluster: String,
    pub member: String,
    pub color: Option<Color>,
    /// Whether `etcdctl console` serves the page, and not a member.
    pub is_etcdctl: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colors_are_names_or_digits() {
        assert_eq!(Color::parse("Red"), Some(Color(0x00c6_2828)));
        assert_eq!(Color::parse("#C62828"), Some(Color(0x00c6_2828)));
        for wrong in ["", "#", "pink", "#12345", "+12", "#é1", "#12345g"] {
            assert_eq!(Color::parse(wrong), None, "{wrong}");
        }
    }
}
