//! [`Backup`]: what the cluster remembers of its continuous backup.
//!
//! Members publish it with their names. So one that starts again, or is new, recognizes a place where the backup is missing, and one
//! without a key learns that the others encrypt.
//!
//! It is advice, not a part of the state that clients see: members of etcd skip it, and a database that came from one does not have it.

use std::collections::BTreeSet;

use retcd_api::membershippb::BackupPlace;
use serde::{Deserialize, Serialize};

use crate::backend::{Backend, Change, Failure};
use crate::flush::meta_change;
use crate::schema::{Bucket, meta};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Backup {
    /// As the members are configured. What is below is about this location alone.
    pub location: String,
    /// It had a complete copy of the database.
    pub has_copy: bool,
    /// Members that encrypt it.
    pub with_key: BTreeSet<u64>,
    /// Members for which it was a file system of its own when they saw such a copy.
    pub with_mount: BTreeSet<u64>,
}

impl Backup {
    pub(crate) fn read(backend: &dyn Backend) -> Result<Self, Failure> {
        let json = backend.get(Bucket::Meta, meta::BACKUP)?;
        json.map_or_else(
            || Ok(Backup::default()),
            |json| {
                serde_json::from_slice(&json)
                    .map_err(|error| Failure::because("what is stored about the backup", error))
            },
        )
    }

    /// A member has published what it knows. Returns the changes to store.
    pub(crate) fn publish(&mut self, member: u64, place: &BackupPlace) -> Vec<Change> {
        let before = self.clone();
        if place.location != self.location {
            *self = Backup { location: place.location.clone(), ..Backup::default() };
        }
        set(&mut self.with_key, member, place.is_encrypted);
        if place.has_copy {
            self.has_copy = true;
            set(&mut self.with_mount, member, place.is_mounted);
        }
        self.changes_since(&before)
    }

    pub(crate) fn remove_member(&mut self, member: u64) -> Vec<Change> {
        let before = self.clone();
        set(&mut self.with_key, member, false);
        set(&mut self.with_mount, member, false);
        self.changes_since(&before)
    }

    fn changes_since(&self, before: &Backup) -> Vec<Change> {
        if self == before {
            return Vec::new();
        }
        let json = serde_json::to_vec(self).expect("texts and numbers have a JSON form");
        vec![meta_change(meta::BACKUP, json)]
    }
}

fn set(members: &mut BTreeSet<u64>, member: u64, is_in: bool) {
    if is_in {
        members.insert(member);
    } else {
        members.remove(&member);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::{Batch, MemoryBackend};

    fn place(location: &str) -> BackupPlace {
        BackupPlace { location: location.to_owned(), ..BackupPlace::default() }
    }

    #[test]
    fn each_member_adds_what_it_knows_and_another_location_begins_from_scratch() {
        let mut backup = Backup::default();
        backup.publish(1, &BackupPlace { is_encrypted: true, ..place("/a") });
        let seen = BackupPlace { has_copy: true, is_mounted: true, ..place("/a") };
        backup.publish(2, &seen);
        backup.publish(3, &seen);
        assert!(backup.publish(4, &place("/a")).is_empty(), "it knows nothing new");
        let known = Backup {
            location: "/a".to_owned(),
            has_copy: true,
            with_key: [1].into(),
            with_mount: [2, 3].into(),
        };
        assert_eq!(backup, known);
        backup.publish(1, &place("/a"));
        backup.publish(2, &BackupPlace { is_mounted: false, ..seen });
        backup.remove_member(3);
        assert_eq!(
            backup,
            Backup { location: "/a".to_owned(), has_copy: true, ..Backup::default() }
        );
        backup.publish(2, &place("/b"));
        assert_eq!(backup, Backup { location: "/b".to_owned(), ..Backup::default() });
    }

    #[test]
    fn what_is_stored_is_read_again() {
        let backend = MemoryBackend::new();
        assert_eq!(Backup::read(&backend).unwrap(), Backup::default());
        let mut backup = Backup::default();
        let seen = BackupPlace { has_copy: true, is_mounted: true, ..place("s3://a") };
        let changes = backup.publish(u64::MAX, &seen);
        backend.commit(&Batch { changes, ..Batch::default() }).unwrap();
        assert_eq!(Backup::read(&backend).unwrap(), backup);
    }
}
