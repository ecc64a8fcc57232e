//! [`Inventory`]: the members, users, roles and limits at one index, and the difference of two.

use std::sync::Arc;

use crate::auth::Auth;
use crate::cluster::Cluster;
use crate::edit::diff_maps;
pub use crate::edit::{Edit, Item};
use crate::limits::LimitTable;

/// Shares its data with the state machine, so it is cheap to take and to keep.
#[derive(Clone)]
pub struct Inventory {
    pub index: u64,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) limits: Arc<LimitTable>,
}

impl Inventory {
    /// True if nothing has changed. False does not imply a difference.
    pub fn shares_data_with(&self, other: &Inventory) -> bool {
        Arc::ptr_eq(&self.cluster, &other.cluster)
            && Arc::ptr_eq(&self.auth, &other.auth)
            && Arc::ptr_eq(&self.limits, &other.limits)
    }

    /// Reports the edits that turn `before` into this inventory. `None` is an empty inventory.
    pub fn diff(&self, before: Option<&Inventory>, report: &mut dyn FnMut(Edit, Item<'_>)) {
        let sides = [before, Some(self)];
        let members = sides.map(|side| {
            let members = side.into_iter().flat_map(|side| side.cluster.members());
            members.map(|member| (member.id, member)).collect()
        });
        diff_maps(&members, |edit, _, member| report(edit, Item::Member(member)));
        self.auth.diff(&before.map_or_default(|before| before.auth.clone()), report);
        let limits = sides.map(|side| {
            let limits = side.into_iter().flat_map(|side| side.limits.stored().limits);
            limits.map(|limit| ((limit.user.clone(), limit.prefix.clone()), limit)).collect()
        });
        diff_maps(&limits, |edit, _, limit| report(edit, Item::Limit(limit)));
    }
}
