//! Files that an earlier member has left on a host. They prove that a cluster exists.

use std::path::PathBuf;

use retcd_config::Config;
use retcd_storage::data_dir::{self, Layout, first_file};

/// Written when a host without data has found its cluster, so that it does not bootstrap another one after a restart.
const FOUND_CLUSTER: &str = "found-cluster";

pub(super) fn note_cluster(config: &Config, cluster: u64) {
    let path = config.data_dir.join(FOUND_CLUSTER);
    if !path.exists()
        && let Err(error) = data_dir::write_durably(&path, format!("{cluster:x}\n").as_bytes())
    {
        tracing::warn!(%error, "cannot record that this host has found a cluster");
    }
}

/// To be called once the host has joined: its plan and files then prove that the cluster exists. A failure is harmless.
pub(super) fn remove_note(config: &Config) {
    drop(std::fs::remove_file(config.data_dir.join(FOUND_CLUSTER)));
}

/// A file that an earlier member has left on this host. Other files, such as certificates, may be in a new data directory.
pub(super) fn leftover_file(config: &Config) -> Option<PathBuf> {
    let dir = &config.data_dir;
    let members = [Layout::new(dir, None), Layout::of_arbiter(dir)].map(|it| it.member_dir());
    let damaged = members.iter().map(|member| member.with_extension("damaged"));
    let notes =
        [super::path(&Layout::new(dir, None)), super::history::path(dir), dir.join(FOUND_CLUSTER)];
    let mut places = damaged.chain(members.clone()).chain(notes).chain(config.wal_dir.clone());
    places.find_map(|place| first_file(&place))
}
