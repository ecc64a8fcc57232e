//! The console's one HTML page, into which the member writes its settings.

use retcd_config::console::{Color, Mode, Settings};

const INDEX: &str = include_str!("../dist/index.html");
const INLINE_SCRIPT: &str = include_str!("../dist/inline.js");

pub(crate) fn render(settings: &Settings) -> String {
    let mode = if settings.mode == Mode::Edit { "edit" } else { "read" };
    let color = settings.color.map_or_default(|color| color.to_string());
    // The name of each tag, its content in the built page, and ours.
    let tags = [
        ("console", "edit", mode),
        ("cluster", "", &settings.cluster),
        ("member", "", &settings.member),
        ("color", "", &color),
        ("server", "member", if settings.is_etcdctl { "etcdctl" } else { "member" }),
    ];
    // The script follows the tags that it reads, and precedes the style sheet, which would block it.
    let page = if settings.is_etcdctl {
        INDEX.replacen("<title>", &format!("<script>{INLINE_SCRIPT}</script><title>"), 1)
    } else {
        INDEX.to_owned()
    };
    tags.iter().fold(page, |page, (name, built, ours)| {
        page.replacen(&tag(name, built), &tag(name, ours), 1)
    })
}

/// The name and the color of a cluster.
#[derive(Debug, Default)]
pub struct Label {
    name: String,
    color: Option<Color>,
}

impl Label {
    /// Reads the label from a member's page. Returns `None` for any other text.
    pub fn parse(page: &str) -> Option<Self> {
        let content = |name: &str| {
            let (_, rest) = page.split_once(&format!(r#"<meta name="{name}" content=""#))?;
            let (text, _) = rest.split_once('"')?;
            Some(text.replace("&lt;", "<").replace("&quot;", "\"").replace("&amp;", "&"))
        };
        Some(Label { name: content("cluster")?, color: Color::parse(&content("color")?) })
    }

    /// Shows this label on the pages that are served with `settings`.
    pub fn apply(self, settings: &mut Settings) {
        (settings.cluster, settings.color) = (self.name, self.color);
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
        let page = render(&Settings {
            mode: Mode::Read,
            cluster,
            member,
            color: Color::parse("0aF"),
            is_etcdctl: true,
        });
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
}
