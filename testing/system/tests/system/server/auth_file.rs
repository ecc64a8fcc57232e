//! `--auth-file`: members that create their users, and never serve without authentication.

use retcd_testkit::fixture::etcdctl_of;
use retcd_testkit::{
    Cluster, Member, MemberPlan, Plan, Process, Server, TIMEOUT, Tool, binary, files_with, http,
    skip,
};
use tempfile::TempDir;

use crate::fixture::{is_ours, refusal};

const USERS: &str = r#"{"roles": [{"name": "app", "permissions": [{"type": "readwrite", "key": "app/", "prefix": true}]}],
    "users": [{"name": "root", "passwordFile": "root"}, {"name": "web", "passwordFile": "web", "roles": ["app"]}]}"#;

/// Writes a file of users and its passwords. Returns their directory and the flag.
fn auth_file(users: &str) -> (TempDir, String) {
    let dir = TempDir::new().unwrap();
    for (name, text) in [("users.json", users), ("root", "root-secret\n"), ("web", "web-secret")] {
        std::fs::write(dir.path().join(name), text).unwrap();
    }
    let flag = format!("--auth-file={}", dir.path().join("users.json").display());
    (dir, flag)
}

fn expect_users_of_the_file(anonymous: &Tool) {
    assert!(refusal(anonymous, &["put", "app/a", "1"]).contains("user name is empty"));
    let web = anonymous.with_env("ETCDCTL_USER", "web:web-secret");
    web.expect(&["put", "app/a", "1"]);
    assert!(refusal(&web, &["put", "other", "1"]).contains("permission denied"));
    anonymous.with_env("ETCDCTL_USER", "root:root-secret").expect(&["put", "other", "1"]);
}

#[test]
fn a_member_has_its_users_from_the_first_call_on_and_keeps_later_changes() {
    let (dir, flag) = auth_file(USERS);
    let mut member = Member::start(&binary("etcd"), &[&flag, "--log-level=debug"]);
    let anonymous = Tool::new(&binary("etcdctl"), &member.endpoint());
    expect_users_of_the_file(&anonymous);
    let root = anonymous.with_env("ETCDCTL_USER", "root:root-secret");
    assert!(refusal(&root, &["auth", "disable"]).contains("without --auth-file"));
    assert!(!member.process().lines_after(0).concat().contains("-secret"));
    assert!(files_with(&member.data_dir(), &["web-secret"]).is_empty());

    root.expect(&["user", "delete", "web"]);
    root.expect(&["role", "grant-permission", "app", "read", "other"]);
    std::fs::write(dir.path().join("root"), "new-secret").unwrap();
    member.crash_and_restart();
    member.process().expect("has another password", TIMEOUT);
    let log = member.process().lines_after(0).concat();
    assert!(log.contains("is missing") && log.contains("has read on other"), "{log}");
    assert!(!log.contains("-secret"), "{log}");
    assert_eq!(root.expect(&["user", "list"]), "root\n");
}

#[tokio::test]
async fn a_member_refuses_clients_until_it_has_replaced_the_users_of_an_open_cluster() {
    if !is_ours() {
        return skip("etcd has no auth file");
    }
    let (dir, flag) = auth_file(USERS);
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let open = etcdctl_of(&cluster, 0);
    for line in [
        "user add root:old",
        "user add web --no-password",
        "user grant-role web root",
        "role add app",
        "role grant-permission app readwrite other",
    ] {
        open.expect(&line.split(' ').collect::<Vec<_>>());
    }
    cluster.stop(2).await;
    cluster.start_again_with(2, MemberPlan::new().with_args(&[&flag]));
    cluster.process(2).expect("enabled authentication", TIMEOUT);
    expect_users_of_the_file(&open);

    // Without root's password the member cannot undo an `auth disable` at another member.
    std::fs::remove_file(dir.path().join("root")).unwrap();
    open.with_env("ETCDCTL_USER", "root:root-secret").expect(&["auth", "disable"]);
    cluster.process(2).expect("clients are refused until", TIMEOUT);
    let guarded = etcdctl_of(&cluster, 2);
    assert!(refusal(&guarded, &["put", "a", "1"]).contains("only when authentication is enabled"));
    // etcdctl would repeat reads until its timeout.
    for (path, body) in [
        ("kv/range", r#"{"key": "YQ==", "serializable": true}"#),
        ("watch", r#"{"create_request": {"key": "YQ=="}}"#),
        ("cluster/member/list", "{}"),
        ("auth/user/add", r#"{"name": "me"}"#),
    ] {
        let url = format!("http://{}/v3/{path}", cluster.endpoint(2));
        let said = http::curl_command(&["--data", body, &url]).output().unwrap().stdout;
        let said = String::from_utf8_lossy(&said);
        assert!(said.contains("only when authentication is enabled"), "{path}: {said}");
    }
    assert_eq!(http::get(&cluster.endpoint(2), "/readyz").status, 503);
    assert_eq!(http::get(&cluster.endpoint(2), "/livez").status, 200);

    std::fs::write(dir.path().join("root"), "root-secret").unwrap();
    cluster.process(2).expect("enabled authentication", TIMEOUT);
    expect_users_of_the_file(&guarded);
}

#[test]
fn a_file_that_cannot_enable_authentication_fails_the_start() {
    for (users, reason) in [
        (r#"{"users": [{"name": "web"}]}"#, "needs the user root"),
        (r#"{"enabled": false, "users": [{"name": "root"}]}"#, "must not be false"),
        (r#"{"users": [{"name": "root", "roles": ["app"]}]}"#, "there is no role"),
        (r#"{"users": [{"name": "root"}]}"#, "no administrator could log in"),
        (r#"{"users": [{"name": "root", "passwordFile": "lost"}]}"#, "No such file"),
    ] {
        let (dir, flag) = auth_file(users);
        let server = Server::new("default");
        let mut etcd =
            Process::spawn(server.single_member(&binary("etcd")).current_dir(&dir).arg(flag));
        etcd.expect(reason, TIMEOUT);
        assert_eq!(etcd.wait(TIMEOUT).code(), Some(1));
        assert!(!server.flags.data_dir.exists());
    }
}
