//! [`BackupLocation`]: where a backup lies, and whether that is still the place where it was.
//!
//! A directory may be on a disk of another machine that is not mounted now. Then there is an empty directory, on the disk of the data,
//! where a backup would be of no use. So a cluster remembers that it had a backup, and an empty place is filled only if nothing speaks
//! against it ([`judge`]).

use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::names::HistoryName;
use crate::pace::Pace;
use crate::{Catalog, Error, Store, store};

/// An object with this name says that a backup may begin here, whatever the cluster remembers.
const INVITATION: &str = "backup-begins-here";
/// The content of an invitation that was used and could not be removed.
const USED: &[u8] = b"A backup of etcd has begun here.\n";

#[derive(Debug)]
pub struct BackupLocation {
    location: String,
    kind: StoreType,
}

#[derive(Debug)]
enum StoreType {
    Bucket(Store),
    /// `own_devices`: file systems of this machine, on which nothing was mounted for the backup.
    Directory {
        path: PathBuf,
        own_devices: Vec<u64>,
    },
}

/// What is at the location.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sight {
    Bucket,
    /// The directory would be made on such a file system.
    Missing {
        is_mounted: bool,
    },
    Directory {
        device: u64,
        inode: u64,
        /// It is on another file system than the member's data and the system.
        is_mounted: bool,
    },
}

impl Sight {
    pub(crate) fn is_mounted(self) -> bool {
        match self {
            Sight::Bucket => false,
            Sight::Missing { is_mounted } | Sight::Directory { is_mounted, .. } => is_mounted,
        }
    }

    pub(crate) fn is_missing(self) -> bool {
        matches!(self, Sight::Missing { .. })
    }
}

/// What a place has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    Nothing,
    /// Backups of other clusters.
    Others,
    /// This cluster's backup.
    Backup,
    /// `etcdutl backup init` was here.
    Invitation,
}

/// What is remembered of the place.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Known {
    /// The cluster had a copy of its database there.
    pub(crate) had_copy: bool,
    /// This process has seen the backup there.
    pub(crate) is_running: bool,
    /// It was a file system of its own for this member.
    pub(crate) was_mounted: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Expected,
    /// What was there is gone. A new copy follows.
    Emptied,
    NotMounted,
    /// The backup is not here, and nobody can tell whether this is the right place.
    Unknown,
}

/// Whether this place can be used.
pub(crate) fn judge(sight: Sight, content: Content, known: Known) -> Verdict {
    if content == Content::Invitation {
        return Verdict::Expected;
    }
    let was_used = known.had_copy || known.is_running;
    match content {
        _ if known.was_mounted && !sight.is_mounted() => Verdict::NotMounted,
        Content::Backup | Content::Invitation => Verdict::Expected,
        _ if !was_used => Verdict::Expected,
        // A rebuilt cluster has inherited the memory of its parent's backup.
        Content::Others if !known.is_running => Verdict::Expected,
        Content::Others => Verdict::Emptied,
        Content::Nothing if sight == Sight::Bucket || sight.is_mounted() => Verdict::Emptied,
        // What was mounted on top of it may look like this.
        Content::Nothing if known.is_running && !sight.is_missing() => Verdict::Emptied,
        Content::Nothing => Verdict::Unknown,
    }
}

impl BackupLocation {
    /// `data_dir`: of the member.
    ///
    /// # Errors
    /// The location can name no store; credentials are missing.
    pub fn new(location: &str, data_dir: &Path) -> Result<Self, Error> {
        let invalid = |reason| Error::Location { location: location.to_owned(), reason };
        let kind = match store::directory(location).map_err(invalid)? {
            None => StoreType::Bucket(Store::open(location, false)?),
            Some(path) => {
                let devices = [data_dir, Path::new("/")].map(std::fs::metadata);
                let own_devices = devices.iter().flatten().map(MetadataExt::dev).collect();
                StoreType::Directory { path: path.into(), own_devices }
            }
        };
        Ok(BackupLocation { location: location.to_owned(), kind })
    }

    /// A store that is open.
    pub fn of(store: Store) -> Self {
        BackupLocation { location: store.location().to_owned(), kind: StoreType::Bucket(store) }
    }

    pub(crate) fn location(&self) -> &str {
        &self.location
    }

    pub(crate) fn pace(&self) -> Pace {
        match &self.kind {
            StoreType::Bucket(store) => Pace::of(store),
            StoreType::Directory { .. } => Pace::DIRECTORY,
        }
    }

    /// Looks at the directory. This may take long if it is on another machine.
    pub(crate) async fn look(&self) -> Result<Sight, Error> {
        let StoreType::Directory { path, own_devices } = &self.kind else {
            return Ok(Sight::Bucket);
        };
        let looked = tokio::task::spawn_blocking({
            let path = path.clone();
            move || match std::fs::metadata(&path) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                    let above = path.ancestors().skip(1);
                    let above =
                        above.map(
                            |path| if path.as_os_str().is_empty() { Path::new(".") } else { path },
                        );
                    let found = above.map(std::fs::metadata).find_map(Result::ok);
                    Ok((found, true))
                }
                found => found.map(|found| (Some(found), false)),
            }
        });
        let looked = looked.await.unwrap_or_else(|error| Err(error.into()));
        let (found, is_missing) = looked.map_err(Error::io("read", path))?;
        let is_mounted = found.as_ref().is_some_and(|found| !own_devices.contains(&found.dev()));
        Ok(match found {
            Some(found) if !is_missing => {
                Sight::Directory { device: found.dev(), inode: found.ino(), is_mounted }
            }
            _ => Sight::Missing { is_mounted },
        })
    }

    /// `create`: a missing directory is made.
    pub(crate) fn open(&self, create: bool) -> Result<Store, Error> {
        match &self.kind {
            StoreType::Bucket(store) => Ok(store.clone()),
            StoreType::Directory { .. } => Store::open(&self.location, create),
        }
    }
}

/// What a store has for a cluster.
pub(crate) async fn content(store: &Store, cluster_id: u64) -> Result<Content, Error> {
    if store.get(INVITATION).await?.is_some_and(|content| content != USED) {
        return Ok(Content::Invitation);
    }
    let histories = Catalog::histories(store).await?;
    let is_own = |history: &HistoryName| history.cluster_id == cluster_id;
    Ok(match &histories[..] {
        [] => Content::Nothing,
        histories if histories.iter().any(is_own) => Content::Backup,
        _ => Content::Others,
    })
}

/// Marks a place, so that a backup begins there although the cluster remembers another one. A missing directory is made.
///
/// # Errors
/// The store does not answer, or refuses to write.
pub async fn invite(location: &str) -> Result<(), Error> {
    let store = Store::open(location, true)?;
    invite_to(&store).await?;
    if store.is_directory() {
        // The members must be able to read it if root has written it.
        let path = Path::new(store.location()).join(INVITATION);
        let readable = std::fs::set_permissions(&path, Permissions::from_mode(0o644));
        readable.map_err(Error::io("share", &path))?;
    }
    Ok(())
}

pub(crate) async fn invite_to(store: &Store) -> Result<(), Error> {
    let mut content = "A backup of etcd may begin here, beside:\n".to_owned();
    for history in Catalog::histories(store).await? {
        content += &invited_state(store, history).await?;
    }
    store.put(INVITATION, content).await
}

/// Whether the operator wants a new cluster beside this history. An invitation that is left over
/// covers nothing that was written after it.
pub(crate) async fn is_invited_beside(store: &Store, history: HistoryName) -> Result<bool, Error> {
    let Some(content) = store.get(INVITATION).await? else { return Ok(false) };
    Ok(String::from_utf8_lossy(&content).contains(&invited_state(store, history).await?))
}

async fn invited_state(store: &Store, history: HistoryName) -> Result<String, Error> {
    let heads = store.list(&format!("{history}/head")).await?;
    let changed_ms = heads.iter().map(|object| object.changed_ms).max().unwrap_or(0);
    Ok(format!("- {history} as of {changed_ms}\n"))
}

/// An invitation is for one backup.
pub(crate) async fn remove_invitation(store: &Store) {
    if store.remove(INVITATION).await.is_err()
        && let Err(error) = store.put(INVITATION, USED).await
    {
        tracing::warn!(%error, "could not remove the marker of `etcdutl backup init`");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MISSING: Sight = Sight::Missing { is_mounted: false };
    const OWN: Sight = Sight::Directory { device: 1, inode: 1, is_mounted: false };
    const MOUNTED: Sight = Sight::Directory { device: 2, inode: 1, is_mounted: true };
    const NEW: Known = Known { had_copy: false, is_running: false, was_mounted: false };
    const RESTARTED: Known = Known { had_copy: true, ..NEW };
    const RUNNING: Known = Known { is_running: true, ..RESTARTED };

    #[test]
    fn the_first_backup_begins_anywhere() {
        for sight in [Sight::Bucket, MISSING, OWN, MOUNTED] {
            for content in [Content::Nothing, Content::Others] {
                assert_eq!(judge(sight, content, NEW), Verdict::Expected);
            }
        }
    }

    #[test]
    fn a_directory_that_is_not_mounted_is_left_alone() {
        for known in [RESTARTED, RUNNING] {
            let known = Known { was_mounted: true, ..known };
            // An older backup may be below the mount.
            for content in [Content::Nothing, Content::Others, Content::Backup] {
                assert_eq!(judge(OWN, content, known), Verdict::NotMounted);
                assert_eq!(judge(MISSING, content, known), Verdict::NotMounted);
            }
            assert_eq!(judge(MOUNTED, Content::Backup, known), Verdict::Expected);
            assert_eq!(judge(OWN, Content::Invitation, known), Verdict::Expected);
        }
    }

    #[test]
    fn an_empty_place_is_filled_if_it_is_the_right_one() {
        assert_eq!(judge(OWN, Content::Nothing, RUNNING), Verdict::Emptied);
        assert_eq!(judge(OWN, Content::Nothing, RESTARTED), Verdict::Unknown);
        assert_eq!(judge(OWN, Content::Others, RESTARTED), Verdict::Expected);
        assert_eq!(judge(OWN, Content::Others, RUNNING), Verdict::Emptied);
        assert_eq!(judge(OWN, Content::Invitation, RESTARTED), Verdict::Expected);
        for known in [RESTARTED, RUNNING] {
            assert_eq!(judge(MOUNTED, Content::Nothing, known), Verdict::Emptied);
            assert_eq!(judge(Sight::Bucket, Content::Nothing, known), Verdict::Emptied);
            assert_eq!(judge(MISSING, Content::Nothing, known), Verdict::Unknown);
            let below_mount = Sight::Missing { is_mounted: true };
            assert_eq!(judge(below_mount, Content::Nothing, known), Verdict::Emptied);
            assert_eq!(judge(Sight::Bucket, Content::Backup, known), Verdict::Expected);
        }
    }
}
