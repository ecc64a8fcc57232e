//! The rule that assigns keys to prefixes, for retcd and etcd members alike.

#[derive(Debug, Clone)]
pub(super) struct Split {
    pub(super) separator: Vec<u8>,
    pub(super) depth: usize,
}

impl Split {
    /// The first `depth` parts of a key, or as many as it has, with the separator after them. A leading separator does not
    /// count as a part. A key without another separator is its own prefix.
    pub(super) fn prefix<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        self.part_ends(key, 0).take(self.depth).last().map_or(key, |end| &key[..end])
    }

    /// Whether a name has all `depth` parts.
    pub(super) fn is_full(&self, name: &[u8]) -> bool {
        self.part_ends(name, 0).count() >= self.depth
    }

    /// Whether a name that begins with `prefix` has a further part that a separator ends.
    pub(super) fn has_part_after(&self, prefix: &[u8], name: &[u8]) -> bool {
        self.part_ends(name, prefix.len()).next().is_some()
    }

    /// The positions after the separators of a key, from `start` on.
    fn part_ends(&self, key: &[u8], start: usize) -> impl Iterator<Item = usize> {
        let length = self.separator.len();
        let mut end = if start == 0 && key.starts_with(&self.separator) { length } else { start };
        std::iter::from_fn(move || {
            end += key.get(end..)?.windows(length).position(|it| it == self.separator)? + length;
            Some(end)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_belong_to_prefixes() {
        let prefix = |depth, key: &str| {
            let split = Split { separator: b"/".to_vec(), depth };
            String::from_utf8(split.prefix(key.as_bytes()).to_vec()).unwrap()
        };
        assert_eq!(prefix(2, "/registry/pods/default/x"), "/registry/pods/");
        assert_eq!(prefix(1, "/registry/pods/default/x"), "/registry/");
        assert_eq!(prefix(2, "/registry/x"), "/registry/");
        assert_eq!(prefix(2, "a/b/c"), "a/b/");
        assert_eq!(prefix(2, "plain"), "plain");
        assert_eq!(prefix(2, "/"), "/");
        assert_eq!(prefix(2, ""), "");
    }
}
