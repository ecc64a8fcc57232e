//! Migration from etcd: converts the database of a data dir in place.
//!
//! ```text
//! 1  db.tmp.convert    our database, converted from etcd's, complete and durable
//! 2  db.bbolt          a second name (hard link) of etcd's file
//! 3  db                replaced by our database
//! ```
//!
//! After a crash before the last step `db` is still etcd's file, and the next start converts it again. Log and `.snap`
//! files have the same format: the log continues after etcd's last entry.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use retcd_api::raftpb::ConfState;
use retcd_state_machine::schema::{self, Bucket, meta};
use retcd_storage::backend::{Loader, Options};
use retcd_storage::data_dir::{Layout, is_bbolt};

use crate::check::Found;
use crate::{BboltFile, Error, Version, buckets};

/// Steps of the migration. Tests simulate a crash after each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Started,
    Converted,
    Kept,
    Replaced,
}

/// Replaces a bbolt file at `member/snap/db` by a database of ours with the same content, durably. Returns the new name
/// of etcd's file; `None` when there is no bbolt file.
///
/// Memory does not grow with the database; the disk needs space for a second one.
///
/// `logged`: Raft's configuration as of an entry, by the member's log; `None` if the log does not tell.
///
/// # Errors
/// The file is damaged, or of a version of etcd that is too old or too new; I/O. The file is not changed then.
pub fn adopt(
    layout: &Layout,
    options: &Options,
    logged: &dyn Fn(u64) -> Option<ConfState>,
) -> Result<Option<PathBuf>, Error> {
    adopt_in_steps(layout, options, logged, &mut |_| Ok(()))
}

pub(crate) fn adopt_in_steps(
    layout: &Layout,
    options: &Options,
    logged: &dyn Fn(u64) -> Option<ConfState>,
    reached: &mut dyn FnMut(Step) -> Result<(), Error>,
) -> Result<Option<PathBuf>, Error> {
    let path = layout.backend_path();
    if !is_bbolt(&path)? {
        return Ok(None);
    }
    tracing::info!(path = %path.display(), "converting the database of etcd; its own file is kept");
    let new = with_suffix(&path, ".tmp.convert");
    let mut loader = Loader::create(&new, options)?;
    reached(Step::Started)?;
    let found = buckets::load(&BboltFile::open(&path)?, &mut loader)?;
    check(&path, &found)?;
    let logged = logged(found.index);
    if let Some(conf_state) = &logged {
        warn_of_former_members(&found, conf_state);
    }
    if let Some(conf_state) = logged.or_else(|| stored_conf_state(&found)) {
        loader.put(Bucket::Meta, meta::CONF_STATE, &schema::conf_state_json(&conf_state))?;
    }
    loader.finish()?;
    reached(Step::Converted)?;
    let kept = keep(&path)?;
    sync_dir(&layout.snap_dir())?;
    reached(Step::Kept)?;
    std::fs::rename(&new, &path).map_err(Error::io("rename", &new))?;
    sync_dir(&layout.snap_dir())?;
    reached(Step::Replaced)?;
    tracing::info!(
        path = %path.display(),
        kept = %kept.display(),
        consistent_index = found.index,
        revision = found.revision.main,
        "converted the database of etcd"
    );
    Ok(Some(kept))
}

fn check(path: &Path, found: &Found) -> Result<(), Error> {
    if found.index > 0 && !found.has_term {
        return Err(Error::TooOld { path: path.to_path_buf() });
    }
    let Some(text) = &found.storage_version else { return Ok(()) };
    if text.parse::<Version>().is_ok_and(|version| version <= Version::NEWEST) {
        return Ok(());
    }
    Err(Error::TooNew { path: path.to_path_buf(), version: text.clone(), known: Version::NEWEST })
}

/// Restores and forced new clusters of older releases of etcd have left members in the database that Raft does not know.
/// Nobody must wait for their votes. They stay in the list, which is the same at all members.
fn warn_of_former_members(found: &Found, conf_state: &ConfState) {
    let is_known = |id: &u64| conf_state.voters.contains(id) || conf_state.learners.contains(id);
    for (id, _) in found.members.iter().filter(|(id, _)| !is_known(id)) {
        tracing::warn!(
            "the database lists member {id:x}, which is not part of the cluster; remove it with \
             `etcdctl member remove {id:x}`"
        );
    }
}

/// Raft's configuration as of the database, if the log does not tell.
///
/// The ids are those of the stored members: the stored configuration may be that of the cluster before a restore, or
/// missing. A member is a voter if either of the two says so: releases of etcd up to 3.5.24 did not store promotions in
/// the members.
fn stored_conf_state(found: &Found) -> Option<ConfState> {
    if found.members.is_empty() {
        return found.conf_state.clone();
    }
    let mut conf_state = ConfState::default();
    for (id, is_learner) in &found.members {
        let is_voter = |stored: &ConfState| stored.voters.contains(id);
        if *is_learner && !found.conf_state.as_ref().is_some_and(is_voter) {
            conf_state.learners.push(*id);
        } else {
            conf_state.voters.push(*id);
        }
    }
    Some(conf_state)
}

/// Creates a hard link to etcd's file: `db.bbolt`, with a number if an older file has that name.
fn keep(path: &Path) -> Result<PathBuf, Error> {
    let inode = |path: &Path| path.metadata().map(|metadata| metadata.ino());
    let own = inode(path).map_err(Error::io("inspect", path))?;
    let mut number = 1;
    loop {
        let suffix = if number == 1 { ".bbolt".to_owned() } else { format!(".bbolt.{number}") };
        let kept = with_suffix(path, &suffix);
        match std::fs::hard_link(path, &kept) {
            Ok(()) => return Ok(kept),
            // Created by an earlier start, which then crashed.
            Err(_) if inode(&kept).is_ok_and(|inode| inode == own) => return Ok(kept),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            Err(error) => return Err(Error::io("link", &kept)(error)),
        }
    }
}

pub(crate) fn sync_dir(dir: &Path) -> Result<(), Error> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(Error::io("sync", dir))
}

pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}
