//! The memory limit of a process's control group, v1 or v2. The standard library finds the CPU limit in the same way.

use std::path::{Path, PathBuf};

const LIMIT_FILES: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];

/// The lowest limit of the group and its parents, in bytes. `process` is a directory in `/proc`.
pub(super) fn memory_limit(process: &Path) -> Option<u64> {
    limit_in(process, &|path| {
        Some(String::from_utf8_lossy(&std::fs::read(path).ok()?).into_owned())
    })
}

fn limit_in(process: &Path, read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    let groups = read(&process.join("cgroup"))?;
    let mounts = read(Path::new("/proc/self/mountinfo"))?;
    let dirs = mounts.lines().filter_map(|mount| directories(mount, &groups)).flatten();
    let files = dirs.flat_map(|dir| LIMIT_FILES.map(|name| dir.join(name)));
    files.filter_map(|file| read(&file)?.trim().parse().ok()).min()
}

/// The directories of the group and its parents, if this line of `mountinfo` is a hierarchy that can limit memory.
fn directories(mount: &str, groups: &str) -> Option<Vec<PathBuf>> {
    let has = |list: &str, controller| list.split(',').any(|it| it == controller);
    let (place, file_system) = mount.split_once(" - ")?;
    let controller = match file_system.split(' ').collect::<Vec<_>>()[..] {
        ["cgroup2", ..] => "",
        ["cgroup", _, options] if has(options, "memory") => "memory",
        _ => return None,
    };
    let mut groups = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (_, group) = groups.find(|(controllers, _)| has(controllers, controller))?;
    let mut paths =
        place.split(' ').skip(3).map(|it| it.replace("\\040", " ").replace("\\134", "\\"));
    let (root, mount_point) = (paths.next()?, PathBuf::from(paths.next()?));
    // A container may have mounted only its own part of the hierarchy.
    let group = Path::new(group).strip_prefix(root).ok()?;
    Some(group.ancestors().map(|group| mount_point.join(group)).collect())
}

/// For fuzzing: the limit if `cgroup`, `mountinfo` and each limit file have these contents.
pub fn fuzz_cgroup(groups: &str, mounts: &str, limit: &str) -> Option<u64> {
    limit_in(Path::new(""), &|path| match path.file_name()?.to_str()? {
        "cgroup" => Some(groups.to_owned()),
        "mountinfo" => Some(mounts.to_owned()),
        _ => Some(limit.to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let all =
            [files, &[("/proc/self/cgroup", groups), ("/proc/self/mountinfo", mounts)]].concat();
        limit_in("/proc/self".as_ref(), &|path| {
            Some(format!("{}\n", all.iter().find(|(name, _)| path == Path::new(name))?.1))
        })
    }

    #[test]
    fn the_lowest_limit_of_the_group_and_its_parents_counts() {
        let mounts = "1 0 8:1 / / rw - ext4 /dev/a rw\n2 1 0:2 / /cg rw shared:4 - cgroup2 none rw";
        let files = [
            ("/cg/a/memory.max", "700"),
            ("/cg/a/b/memory.max", "max"),
            ("/cg/a/c/memory.high", "300"),
        ];
        let found = ["0::/", "0::/a/b", "0::/a/c"].map(|group| limit(group, mounts, &files));
        assert_eq!(found, [None, Some(700), Some(300)]);
    }

    #[test]
    fn a_container_with_cgroup_v1_finds_its_limit_at_the_mount_point() {
        let mounts = "2 1 0:2 /pods/x /cg/cpu ro - cgroup none rw,cpu\n3 1 0:3 /pods/x /cg/mem ro - cgroup none rw,memory";
        let groups = "3:cpu:/other\n2:memory:/pods/x\n0::/";
        assert_eq!(limit(groups, mounts, &[("/cg/mem/memory.limit_in_bytes", "500")]), Some(500));
    }
}
