//! Allow lists: some names, or all of them.

use std::collections::BTreeSet;

/// The value of `--cors` and of `--host-whitelist`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllowList {
    /// None: every name.
    names: Option<BTreeSet<String>>,
}

impl AllowList {
    /// An empty list, or one with `*` in it, allows every host.
    pub fn of_hosts(names: impl IntoIterator<Item = String>) -> Self {
        let names: BTreeSet<String> = names.into_iter().collect();
        let is_open = names.is_empty() || names.contains("*");
        Self { names: (!is_open).then_some(names) }
    }

    /// Only `*` allows every origin. Origins are stored as a browser sends them.
    pub fn of_origins(origins: impl IntoIterator<Item = String>) -> Self {
        let as_sent = |origin: String| {
            let origin = origin.trim().trim_end_matches('/').to_ascii_lowercase();
            let default_port = if origin.starts_with("https:") { ":443" } else { ":80" };
            origin.strip_suffix(default_port).unwrap_or(&origin).to_owned()
        };
        let mut names: BTreeSet<String> = origins.into_iter().map(as_sent).collect();
        names.remove("");
        Self { names: (!names.contains("*")).then_some(names) }
    }

    pub fn is_everything(&self) -> bool {
        self.names.is_none()
    }

    /// Sorted; `*` alone when everything is allowed.
    pub fn names(&self) -> Vec<&str> {
        let names = self.names.as_ref().map(|names| names.iter().map(String::as_str).collect());
        names.unwrap_or_else(|| vec!["*"])
    }

    pub fn contains(&self, name: &str) -> bool {
        self.names.as_ref().is_none_or(|names| names.contains(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_and_the_star_allow_every_host() {
        for names in [&[][..], &["*"], &["a", "*"]] {
            let allowed = AllowList::of_hosts(names.iter().map(ToString::to_string));
            assert!(allowed.is_everything() && allowed.contains("b"), "{names:?}");
        }
        let allowed = AllowList::of_hosts(["a".to_owned(), "b".to_owned()]);
        assert!(!allowed.is_everything() && allowed.contains("b"));
        assert_eq!(allowed.names(), ["a", "b"]);
        assert!(!allowed.contains("c") && !allowed.contains("*") && !allowed.contains(""));
    }

    #[test]
    fn only_the_star_allows_every_origin() {
        let origins = |list: &str| AllowList::of_origins(list.split(',').map(str::to_owned));
        assert!(origins("").names().is_empty() && origins("http://a,*").is_everything());
        let typed = origins("https://A.example:443/, http://b:443");
        assert_eq!(typed.names(), ["http://b:443", "https://a.example"]);
    }
}
