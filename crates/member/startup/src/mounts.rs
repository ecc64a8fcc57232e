//! Disks that are not mounted yet: an empty mount point looks like a lost disk, but must not make a host replace its member.
//!
//! A directory counts as not mounted if `/etc/fstab` or a systemd mount unit names it or one of its parents, and the kernel's mount
//! table does not.

use std::path::{Path, PathBuf};
use std::time::Duration;

use retcd_api::error::RpcError;
use retcd_config::Config;
use retcd_storage::data_dir::{Layout, has_member_files};
use retcd_telemetry::reminder::Reminder;

use crate::lifeline::Cancelled;
use crate::waiting_ports::WaitingPorts;

const MOUNT_UNITS: &str = "/etc/systemd/system";
const POLL: Duration = Duration::from_millis(500);

/// Waits while the member's files may be on a disk that is not mounted.
pub async fn wait(config: &Config, ports: WaitingPorts<'_>) -> Result<(), Cancelled> {
    let mut warning = Reminder::default();
    while let Some(mount_point) = missing_mount(config) {
        let reason = format!(
            "waiting until {} is mounted, since the member's files may be there; if that disk is permanently gone, remove it from \
             /etc/fstab or delete its mount unit",
            mount_point.display()
        );
        ports.set_reason(&reason, RpcError::NoLeader);
        if warning.is_due() {
            tracing::warn!("{reason}");
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

fn missing_mount(config: &Config) -> Option<PathBuf> {
    let layouts = [Layout::new(&config.data_dir, None), Layout::of_arbiter(&config.data_dir)];
    let has_data = layouts.iter().any(|layout| has_member_files(&layout.member_dir()));
    let dirs = [(&config.data_dir, has_data)].into_iter();
    let dirs: Vec<_> =
        dirs.chain(config.wal_dir.iter().map(|dir| (dir, has_member_files(dir)))).collect();
    // Without --join, a host without any files never starts a replacement.
    let may_replace = !config.joining.urls.is_empty() || dirs.iter().any(|(_, is_used)| *is_used);
    let empty: Vec<_> = dirs.iter().filter(|(_, is_used)| may_replace && !is_used).collect();
    if empty.is_empty() {
        return None;
    }
    let mounted = mount_points(&std::fs::read_to_string("/proc/self/mounts").ok()?);
    let mut expected = mount_points(&std::fs::read_to_string("/etc/fstab").unwrap_or_default());
    expected.extend(mount_units());
    let expected = expected.iter().map(|point| resolved(point));
    let mut missing = expected.filter(|point| point.parent().is_some() && !mounted.contains(point));
    missing.find(|point| empty.iter().any(|(dir, _)| resolved(dir).starts_with(point)))
}

/// The second column of a table in the format of `/etc/fstab`.
pub fn mount_points(table: &str) -> Vec<PathBuf> {
    let lines = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    let points = lines.filter_map(|line| line.split_whitespace().nth(1));
    points.filter(|it| it.starts_with('/')).map(|it| it.replace("\\040", " ").into()).collect()
}

fn mount_units() -> Vec<PathBuf> {
    let files = Path::new(MOUNT_UNITS).read_dir().into_iter().flatten().flatten();
    let units = files.map(|file| file.path()).filter(|it| it.extension() == Some("mount".as_ref()));
    units.filter_map(|unit| mount_point_of_unit(&std::fs::read_to_string(unit).ok()?)).collect()
}

/// The `Where` of a systemd mount unit.
pub fn mount_point_of_unit(unit: &str) -> Option<PathBuf> {
    let mut settings = unit.lines().filter_map(|line| line.split_once('='));
    settings.rfind(|(key, _)| key.trim() == "Where").map(|(_, value)| value.trim().into())
}

/// Resolves symbolic links in the part of `path` that exists.
fn resolved(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolve =
        |known: &Path| Some(known.canonicalize().ok()?.join(path.strip_prefix(known).ok()?));
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_are_read_from_tables_and_units() {
        let table = "# /dev/a /old ext4\n\nUUID=1\t/var/lib/etcd/ xfs nofail 0 2\r\n/swap none swap\n/dev/b /mnt/a\\040b ext4";
        assert_eq!(mount_points(table), ["/var/lib/etcd", "/mnt/a b"].map(PathBuf::from));
        let unit = "[Mount]\nWhat=/dev/a\n#Where=/old\nWhere = /var/lib/etcd\n";
        assert_eq!(mount_point_of_unit(unit), Some("/var/lib/etcd".into()));
    }

    #[test]
    fn a_directory_that_does_not_exist_yet_is_found_through_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let disk = dir.path().canonicalize().unwrap().join("disk");
        std::fs::create_dir(&disk).unwrap();
        std::os::unix::fs::symlink(&disk, dir.path().join("link")).unwrap();
        assert_eq!(resolved(&dir.path().join("link/etcd/data")), disk.join("etcd/data"));
    }
}
