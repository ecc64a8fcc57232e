//! [`Pace`]: how often the members make requests. Each request to a bucket costs money.

use std::time::Duration;

use crate::Store;

/// Between two heads that each take a new name.
pub(crate) const NUMBERED_HEAD_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    /// Between two objects of the log. The loss of all members costs this and one upload.
    pub(crate) upload: Duration,
    pub(crate) head: Duration,
    /// How often a member checks whether others have stored its entries.
    pub(crate) look: Duration,
}

impl Pace {
    pub(crate) const DIRECTORY: Pace = Pace {
        upload: Duration::from_millis(400),
        head: Duration::from_secs(5),
        look: Duration::from_secs(5),
    };

    pub(crate) const BUCKET: Pace = Pace {
        upload: Duration::from_millis(1100),
        head: Duration::from_secs(10),
        look: Duration::from_secs(10),
    };

    pub(crate) fn of(store: &Store) -> Pace {
        if store.is_directory() { Pace::DIRECTORY } else { Pace::BUCKET }
    }
}
