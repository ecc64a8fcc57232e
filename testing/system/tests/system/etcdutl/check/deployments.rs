//! `--pid` and `--manifest`.

use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt, chown};
use std::process::Command;

use retcd_testkit::{Authority, Server, older_etcd, real_etcd, skip_without, start_server};

use super::{check, check_with, command, etcd};

#[test]
fn a_process_gives_its_arguments_variables_and_working_directory() {
    let Some(programs) = real_etcd() else { return };
    if !cfg!(target_os = "linux") {
        return skip_without("Linux");
    }
    let server = Server::new("m1");
    let mut start = server.single_member(&programs.join("etcd"));
    let etcd = start_server(start.current_dir(server.dir()).env("ETCD_WAL_DIR", "relative"));
    let line = format!("--pid {}", etcd.id());
    check_with(&line, &[("ETCD_MAX_WALS", "not the member's")]).expect(&[]);
    check(&format!("{line} -- --cluster-id 1")).expect(&["--cluster-id"]);

    check("--pid 0").expect(&["not running"]);
    check(&format!("--pid {}", std::process::id())).expect(&["not etcd"]);
    for wrong in ["--pid=", "--pid x", &format!("{line} 2"), &format!("{line} --manifest a")] {
        let output = command(&format!("check {wrong}")).output().unwrap();
        assert!(!output.status.success() && output.stdout.is_empty(), "{wrong}");
    }
}

#[test]
fn root_sees_the_files_as_the_process_does() {
    const USER: u32 = 54321;
    // This release is linked statically.
    let Some(programs) = older_etcd() else { return };
    if !cfg!(target_os = "linux") || !rustix::process::geteuid().is_root() {
        return skip_without("root on Linux, to change the root directory");
    }
    let server = Server::new("m1");
    let root = server.dir();
    std::fs::copy(programs.join("etcd"), root.join("etcd")).unwrap();
    chown(root, Some(USER), Some(USER)).unwrap();
    let mut start = Command::new("chroot");
    start.arg(format!("--userspec={USER}:{USER}")).arg(root).arg("/etcd");
    start.args(server.single_member("etcd".as_ref()).get_args()).arg("--data-dir=/inside");
    let etcd = start_server(start.env_clear().env("PATH", "/usr/sbin:/usr/bin"));
    let line = format!("--pid {}", etcd.id());
    check(&line).expect(&[]);

    std::fs::write(root.join("keys"), "ab".repeat(32)).unwrap();
    std::fs::set_permissions(root.join("keys"), Permissions::from_mode(0o640)).unwrap();
    check(&format!("{line} -- --encryption-key-file /keys")).expect(&["denied"]);
    std::fs::set_permissions(root.join("inside/member/wal"), Permissions::from_mode(0o500))
        .unwrap();
    check(&line).expect(&["cannot write to /inside/member/wal"]);
}

#[test]
fn a_manifest_gives_its_settings_volumes_and_memory_limit() {
    let Some((_member, dir)) = etcd(&[]) else { return };
    let authority = Authority::new();
    authority.sign("server", &["localhost"]);
    std::fs::write(authority.path("etcd.yaml"), "data-dir: /pod/data\nclient-transport-security: {cert-file: /pod/server.crt, key-file: /pod/server.key}").unwrap();
    let manifest = format!(
        "kind: Pod
spec:
  containers:
  - {{name: sidecar, command: [sh]}}
  - name: etcd
    command: [etcd, --data-dir=$(BASE)/data, --cert-file=/pod/server.crt]
    args:
    - --listen-client-urls=https://localhost:1
    - --advertise-client-urls=https://localhost:1
    env:
    - {{name: BASE, value: /pod}}
    - {{name: ETCD_KEY_FILE, value: $(BASE)/server.key}}
    resources: {{limits: {{memory: 1Gi}}}}
    volumeMounts:
    - {{name: data, mountPath: /pod/data/, readOnly: false}}
    - {{name: certs, mountPath: /pod, readOnly: true}}
  volumes:
  - {{name: data, hostPath: {{path: {dir}}}}}
  - {{name: certs, hostPath: {{path: {}}}}}
",
        authority.file("")
    );
    let with = |bytes: &[u8], flags| {
        std::fs::write(format!("{dir}.yaml"), bytes).unwrap();
        check(&format!("--manifest {dir}.yaml -- {flags}"))
    };
    let json = retcd_config::yaml_to_json(manifest.as_bytes()).unwrap().to_string();
    let windows = format!("\u{feff}{}", manifest.replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [manifest.as_bytes(), json.as_bytes(), windows.as_bytes(), &utf16] {
        assert_eq!(with(bytes, "").expect(&[]).0["path"], dir);
    }
    assert_eq!(
        with(manifest.as_bytes(), "--config-file /pod/etcd.yaml").expect(&[]).0["path"],
        dir
    );
    with(manifest.as_bytes(), "--trusted-ca-file /ca.crt").expect(&["not on a hostPath volume"]);
    for (old, new, error) in [
        ("1Gi", "8Mi", "memory: "),
        ("readOnly: false", "readOnly: true", "read-only"),
        ("server.key", "none.key", "none.key"),
    ] {
        with(manifest.replace(old, new).as_bytes(), "").expect(&[error]);
    }
}
