//! Versions of etcd that differ in their file formats.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Major and minor number; patch releases have the same formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    pub major: u32,
    pub minor: u32,
}

impl Version {
    pub const V3_4: Self = Version { major: 3, minor: 4 };
    pub const V3_5: Self = Version { major: 3, minor: 5 };
    /// The first version that stores a storage version.
    pub const V3_6: Self = Version { major: 3, minor: 6 };
    /// The version whose files this program writes.
    pub const OWN: Self = Version { major: 3, minor: 7 };
    /// The newest version whose files can be read. They are those of [`Self::OWN`], but for the number in them.
    pub const NEWEST: Self = Version { major: 3, minor: 8 };

    pub(crate) fn from_stored(text: &[u8]) -> Option<Self> {
        str::from_utf8(text).ok()?.parse().ok()
    }

    /// As in files: `3.7.0`.
    pub fn stored(self) -> String {
        format!("{self}.0")
    }
}

/// `3.7` and `3.7.0` are the same.
impl FromStr for Version {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut numbers = text.split('.').map(str::parse::<u32>);
        match (numbers.next(), numbers.next()) {
            (Some(Ok(major)), Some(Ok(minor))) => Ok(Version { major, minor }),
            _ => Err(()),
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}
