//! Recognizes installers that open `member/snap/db` with their own copy of etcd or bbolt.

use std::path::Path;

use crate::{Report, Topic};

/// Reports an error if one of them manages `data_dir`.
pub(crate) fn check(data_dir: &Path, report: &mut Report) {
    let resolved = || owner(&data_dir.canonicalize().ok()?);
    if let Some(name) = owner(data_dir).or_else(resolved) {
        report.error(Topic::Installer, refusal(name));
    }
}

pub(crate) fn refusal(name: &str) -> String {
    format!(
        "this member appears to be managed by {name}, which opens the database itself and cannot \
         read a converted one: do not migrate it in place"
    )
}

fn owner(dir: &Path) -> Option<&'static str> {
    let has_files = |names: [&str; 2]| names.iter().all(|name| dir.join(name).is_file());
    if dir.ends_with("rke2/server/db/etcd") {
        Some("RKE2")
    } else if dir.ends_with("k3s/server/db/etcd") {
        Some("k3s")
    } else if dir.ends_with("server/db/etcd") || has_files(["name", "config"]) {
        Some("RKE2 or k3s")
    } else {
        // etcd's default directory for a member named "new" has the same last component.
        dir.ends_with("data/new.etcd").then_some("Gardener")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installers_are_known_by_their_directories() {
        for (dir, name) in [
            ("/var/lib/rancher/rke2/server/db/etcd/", Some("RKE2")),
            ("/var/lib/rancher/k3s/server/db/etcd", Some("k3s")),
            ("/mnt/cluster/server/db/etcd", Some("RKE2 or k3s")),
            ("/var/etcd/data/new.etcd", Some("Gardener")),
            ("/srv/k3s/external-etcd", None),
            ("new.etcd", None),
        ] {
            assert_eq!(owner(dir.as_ref()), name, "{dir}");
        }
    }
}
