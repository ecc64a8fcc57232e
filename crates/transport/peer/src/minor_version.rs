//! [`Minor`]: the etcd release of a member or a cluster.

use retcd_api::CLUSTER_VERSION;
use retcd_state_machine::Reader;

/// A release without its patch number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Minor {
    major: u64,
    minor: u64,
}

impl Minor {
    /// The first cluster version if some member does not answer.
    pub const MINIMUM: Minor = Minor { major: 3, minor: 0 };
    /// The oldest etcd release that can run beside retcd.
    pub const OLDEST_PEER: Minor = Minor { major: 3, minor: 5 };

    pub fn own() -> Minor {
        Minor::parse(CLUSTER_VERSION).expect("a constant of this form")
    }

    /// The oldest etcd release that a member of this cluster may run. `None` while the cluster version is undecided.
    pub fn oldest_allowed(reader: &Reader) -> Option<Minor> {
        let version = Minor::parse(&reader.cluster_version()?)?;
        (version > Minor::MINIMUM).then(|| version.max(Minor::OLDEST_PEER))
    }

    /// From `3.7`, `3.7.4` or `3.7.4-rc.0`.
    pub fn parse(text: &str) -> Option<Minor> {
        let numbers = text.split_once('-').map_or(text, |(numbers, _)| numbers);
        let numbers: Option<Vec<u64>> =
            numbers.split('.').map(|number| number.parse().ok()).collect();
        match *numbers? {
            [major, minor] | [major, minor, _] => Some(Minor { major, minor }),
            _ => None,
        }
    }

    /// The only release that a cluster may be downgraded to.
    #[must_use]
    pub fn one_below(self) -> Minor {
        Minor { minor: self.minor.saturating_sub(1), ..self }
    }

    /// Formats as a cluster version: `3.7.0`.
    pub fn text(self) -> String {
        format!("{}.{}.0", self.major, self.minor)
    }

    /// Formats as `3.7`.
    pub fn short_text(self) -> String {
        format!("{}.{}", self.major, self.minor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_and_written() {
        let version = Minor::parse("3.6.4").unwrap();
        assert_eq!((version.text().as_str(), version.short_text().as_str()), ("3.6.0", "3.6"));
        assert_eq!(Minor::parse("3.10"), Some(Minor { major: 3, minor: 10 }));
        assert!(Minor::parse("3.10") > Minor::parse("3.9"));
        for wrong in ["3", "", "a.b", "3.6.x", "3.6.1.2"] {
            assert_eq!(Minor::parse(wrong), None, "{wrong}");
        }
        assert_eq!(Minor::parse("3.7.4-rc.0"), Minor::parse("3.7"));
        assert_eq!(version.one_below(), Minor::parse("3.5").unwrap());
    }
}
