//! The console's one HTML page, into which the member writes its settings.

const INDEX: &str = include_str!("../dist/index.html");
const INLINE_SCRIPT: &str = include_str!("../dist/inline.js");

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

impl Settings {
    pub(crate) fn page(&self) -> String {
        let mode = if self.mode == Mode::Edit { "edit" } else { "read" };
        let color = self.color.map(|Color(rgb)| format!("#{rgb:06x}")).unwrap_or_default();
        // The name of each tag, its content in the built page, and ours.
        let tags = [
            ("console", "edit", mode),
            ("cluster", "", &self.cluster),
            ("member", "", &self.member),
            ("color", "", &color),
            ("server", "member", if self.is_etcdctl { "etcdctl" } else { "member" }),
        ];
        // The script follows the tags that it reads, and precedes the style sheet, which would block it.
        let page = if self.is_etcdctl {
            INDEX.replacen("<title>", &format!("<script>{INLINE_SCRIPT}</script><title>"), 1)
        } else {
            INDEX.to_owned()
        };
        tags.iter().fold(page, |page, (name, built, ours)| {
            page.replacen(&tag(name, built), &tag(name, ours), 1)
        })
    }
}

fn tag(name: &str, content: &str) -> String {
    let content = content.replace('&', "&amp;").replace('"', "&quot;").replace('<', "&lt;");
    format!(r#"<meta name="{name}" content="{content}""#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_the_settings_as_text() {
        let (cluster, member) = ("\"><b>&".to_owned(), "m1".to_owned());
        let page = Settings {
            mode: Mode::Read,
            cluster,
            member,
            color: Color::parse("0aF"),
            is_etcdctl: true,
        }
        .page();
        for tag in [
            r#"name="console" content="read""#,
            r#"name="cluster" content="&quot;>&lt;b>&amp;""#,
            r#"name="member" content="m1""#,
            r#"name="server" content="etcdctl""#,
            r##"name="color" content="#00aaff""##,
        ] {
            assert!(page.contains(tag), "{tag} in {page}");
        }
        assert!(!INDEX.contains("<style") && !INDEX.contains("\"http"));
    }

    #[test]
    fn colors_are_names_or_digits() {
        assert_eq!(Color::parse("Red"), Some(Color(0x00c6_2828)));
        assert_eq!(Color::parse("#C62828"), Some(Color(0x00c6_2828)));
        for wrong in ["", "#", "pink", "#12345", "+12", "#é1", "#12345g"] {
            assert_eq!(Color::parse(wrong), None, "{wrong}");
        }
    }
}
