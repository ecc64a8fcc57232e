//! Files with keys or values are private, whatever the umask and the mode of their directory.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use retcd_testkit::fixture::etcdctl;
use retcd_testkit::wait::{ensure, until_blocking};
use retcd_testkit::{Member, TIMEOUT, binary, server_binary};

/// The paths under `dir` that match these arguments of `find`.
fn find(dir: &Path, arguments: &str) -> String {
    let mut find = Command::new("find");
    let found = find.arg(dir).args(["-mindepth", "1"]).args(arguments.split(' ')).output();
    String::from_utf8(found.unwrap().stdout).unwrap()
}

fn start_with_backup(location: &Path, mode: u32, more: &str) -> Member {
    std::fs::set_permissions(location, Permissions::from_mode(mode)).unwrap();
    let flag = format!("--backup-url={}", location.display());
    let member = Member::start(&server_binary(), &[&flag, more]);
    etcdctl(&member.endpoint()).expect(&["put", "key", "value"]);
    until_exported(location, "value");
    member
}

fn until_exported(location: &Path, value: &str) {
    until_blocking(TIMEOUT, || {
        let mut export = Command::new(binary("etcdutl"));
        let export = export
            .args(["kv", "export", "key", "--backup-key-file=none", "--from"])
            .arg(location)
            .output();
        ensure(String::from_utf8_lossy(&export.unwrap().stdout).contains(value), "no backup yet")
    });
}

#[test]
fn other_users_can_read_no_backup_log_or_data_file() {
    let (backup, logs) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let outputs = format!("--log-outputs=stderr,{}/log", logs.path().display());
    let mut member = start_with_backup(backup.path(), 0o2755, &outputs);
    member.restart();
    for dir in [logs.path(), &member.data_dir()] {
        assert_eq!(find(dir, "-perm /077"), "");
    }
    assert_eq!(find(backup.path(), "-maxdepth 1 -perm /077"), "");
    until_blocking(TIMEOUT, || {
        ensure(find(backup.path(), "-type f -perm /077").is_empty(), "open files")
    });

    // As the last release has left it.
    assert!(
        Command::new("chmod").args(["-R", "go+rX"]).arg(backup.path()).status().unwrap().success()
    );
    etcdctl(&member.endpoint()).expect(&["put", "key", "later"]);
    until_exported(backup.path(), "later");
    assert_eq!(find(backup.path(), "-maxdepth 1 -type d ! -name head -perm /077"), "");
}

#[test]
fn a_location_with_the_set_group_id_bit_is_shared_with_its_group() {
    let backup = tempfile::tempdir().unwrap();
    let _member = start_with_backup(backup.path(), 0o2750, "--log-level=info");
    assert_eq!(find(backup.path(), "-maxdepth 1 -perm /007"), "");
    assert_eq!(find(backup.path(), "! -perm -040"), "");
}
