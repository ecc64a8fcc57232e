//! Commands that say how things should be, and can be repeated: `auth apply`, `member remove --peer-urls`.

use retcd_testkit::{Member, Port, Tool, binary, server_binary};

use crate::fixture::refusal;

struct Setting {
    member: Member,
    dir: tempfile::TempDir,
}

impl Setting {
    fn new() -> Self {
        let flags = ["--max-learners=2"];
        Setting {
            member: Member::start(&server_binary(), &flags),
            dir: tempfile::tempdir().unwrap(),
        }
    }

    fn tool(&self) -> Tool {
        Tool::new(&binary("etcdctl"), &self.member.endpoint())
    }

    fn login(&self, user: &str) -> Tool {
        self.tool().with_env("ETCDCTL_USER", user)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        let path = self.dir.path().join(name);
        std::fs::write(&path, content).unwrap();
        path.display().to_string()
    }
}

const FIRST: &str = r#"{"enabled": true,
    "roles": [{"name": "app", "permissions": [{"type": "readwrite", "key": "app/", "prefix": true}, {"type": "READ", "key": "a", "rangeEnd": "c"}]}],
    "users": [{"name": "root", "passwordFile": "root"}, {"name": "web", "passwordFile": "web", "roles": ["app"]}, {"name": "job", "roles": ["app"]}]}"#;
const SECOND: &str = r#"{"roles": [{"name": "app", "permissions": [{"type": "read", "key": "app/", "prefix": true}]}],
    "users": [{"name": "root", "passwordFile": "root"}, {"name": "web", "passwordFile": "web", "roles": ["app"]}, {"name": "job"}]}"#;

#[test]
fn users_and_roles_become_what_the_file_says() {
    let setting = Setting::new();
    setting.write("root", "one\n");
    setting.write("web", "\u{feff}two\r\n");
    let file = setting.write("users.json", ["\u{feff}", FIRST].concat());
    let root = setting.login("root:one");
    assert!(root.expect(&["auth", "apply", &file]).ends_with("Authentication Enabled\n"));
    assert_eq!(root.expect(&["auth", "apply", &file]), "");
    let web = setting.login("web:two");
    web.expect(&["put", "app/a", "1"]);
    web.expect(&["get", "b"]);
    root.expect(&["user", "add", "other:three"]);

    setting.write("root", "new one");
    setting.write("web", "new two");
    setting.write("users.json", SECOND);
    assert_eq!(
        root.expect(&["auth", "apply", &file]),
        "Role app gets read on [app/, app0)\nRole app loses read on [a, c)\nRole app is revoked from user job\n\
         Password of user web updated\nPassword of user root updated\n"
    );
    let (root, web) = (setting.login("root:new one"), setting.login("web:new two"));
    assert_eq!(web.expect(&["get", "app/a"]), "app/a\n1\n");
    assert!(refusal(&web, &["put", "app/a", "2"]).contains("permission denied"));
    assert_eq!(root.expect(&["user", "list"]), "job\nother\nroot\nweb\n");

    setting.write("users.json", r#"{"enabled": false}"#);
    assert_eq!(root.expect(&["auth", "apply", &file]), "Authentication Disabled\n");
}

#[test]
fn a_password_that_is_reported_works() {
    let setting = Setting::new();
    let content = "\u{feff}one\r\n\r\n";
    setting.write("root", content);
    setting.write("web", "two\n\n");
    setting.tool().expect(&["user", "add", "web", "--no-password"]);
    setting.tool().expect(&["auth", "apply", &setting.write("users.json", FIRST)]);
    setting.login("web:two").expect(&["put", "app/a", "1"]);
    // As the jobs of the Helm chart log in.
    let root = setting.login("root").with_env("ETCDCTL_PASSWORD", content);
    let file =
        setting.write("users.json", r#"{"users": [{"name": "job", "passwordFile": "web"}]}"#);
    assert!(
        refusal(&root, &["auth", "apply", &file])
            .contains("\"job\" was created without a password")
    );
}

#[test]
fn a_result_that_differs_from_the_file_is_an_error() {
    let setting = Setting::new();
    let content = r#"{"roles": [{"name": "root", "permissions": [{"type": "read", "key": "a"}]}]}"#;
    let error = refusal(&setting.tool(), &["auth", "apply", &setting.write("users.json", content)]);
    assert!(error.contains("the result differs from the file: role \"root\""), "{error}");
}

#[test]
fn a_wrong_file_changes_nothing() {
    let setting = Setting::new();
    let tool = setting.tool();
    setting.write("empty", "\n");
    setting.write("lines", "a\nb\n");
    let role = |permissions: &str| {
        format!(
            r#"{{"roles": [{{"name": "a"}}, {{"name": "b", "permissions": [{permissions}]}}]}}"#
        )
    };
    let user = |fields: &str| {
        format!(r#"{{"roles": [{{"name": "a"}}], "users": [{{"name": "u", {fields}}}]}}"#)
    };
    for (content, reason) in [
        (r#"{"user": []}"#.to_owned(), "unknown field `user`"),
        ("{\0}\0".to_owned(), "UTF-8"),
        (r#"{"roles": [{"name": "a"}, {"name": "a"}]}"#.to_owned(), "listed twice"),
        (role(r#"{"type": "all", "key": "a"}"#), "invalid permission type"),
        (role(r#"{"type": "read", "key": "b", "rangeEnd": "a"}"#), "sorts before"),
        (
            role(r#"{"type": "read", "key": "a", "rangeEnd": "b", "prefix": true}"#),
            "exclude each other",
        ),
        (role(r#"{"type": "read", "key": "a"}, {"type": "write", "key": "a"}"#), "the same keys"),
        (user(r#""roles": ["missing"]"#), "there is no role"),
        (user(r#""passwordFile": "missing""#), "No such file"),
        (user(r#""passwordFile": "empty""#), "1 to 72 bytes"),
        (user(r#""passwordFile": "lines""#), "only one line"),
    ] {
        let error = refusal(&tool, &["auth", "apply", &setting.write("users.json", &content)]);
        assert!(error.contains(reason), "{content}: {error}");
    }
    assert_eq!(tool.expect(&["role", "list"]), "");
}

#[test]
fn members_are_removed_by_their_urls() {
    let setting = Setting::new();
    let tool = setting.tool();
    let ports = [Port::reserve(), Port::reserve(), Port::reserve()];
    let [one, other, absent] = ports.each_ref().map(Port::url);
    for url in [&one, &other] {
        tool.expect(&["member", "add", "learner", "--learner", "--peer-urls", url]);
    }
    let urls = format!("--peer-urls={absent},{}", one.to_uppercase());
    assert_eq!(tool.expect(&["member", "remove", &urls]).matches("removed from").count(), 1);
    assert_eq!(tool.expect(&["member", "remove", &urls]), "");
    let members = tool.expect(&["member", "list"]);
    assert!(members.lines().count() == 2 && members.contains(&other), "{members}");

    assert!(refusal(&tool, &["member", "remove", "--peer-urls=a"]).contains("URL scheme"));
    assert!(refusal(&tool, &["member", "remove", "1", &urls]).contains("either"));
    Tool::new(&binary("etcdctl"), &absent).expect(&["member", "remove", "--peer-urls="]);
}

#[test]
fn holders_of_a_pruned_role_keep_only_what_the_file_gives_them() {
    let setting = Setting::new();
    setting.write("password", "secret");
    let file = |users: &str| {
        let root = r#"{"name": "root", "passwordFile": "password"}"#;
        let roles = r#"[{"name": "managed", "permissions": [{"type": "read", "key": "a"}]}]"#;
        let text = format!(r#"{{"enabled": true, "roles": {roles}, "users": [{root}, {users}]}}"#);
        setting.write("users.json", text)
    };
    let user =
        |name| format!(r#"{{"name": "{name}", "passwordFile": "password", "roles": ["managed"]}}"#);
    setting.tool().expect(&["user", "add", "unmanaged:secret"]);
    setting.tool().expect(&["auth", "apply", &file(&["gone", "web"].map(user).join(","))]);
    setting.login("web:secret").expect(&["get", "a"]);

    let (root, file) =
        (setting.login("root:secret"), file(r#"{"name": "web", "roles": ["managed"]}"#));
    refusal(&root, &["auth", "apply", &file, "--prune-holders-of=manged"]);
    root.expect(&["user", "grant-role", "web", "root"]);
    let own = refusal(
        &setting.login("web:secret"),
        &["auth", "apply", &file, "--prune-holders-of=managed"],
    );
    assert!(own.contains("could delete itself"), "{own}");
    let apply = || root.expect(&["auth", "apply", &file, "--prune-holders-of=managed"]);
    assert!(apply().contains("Password of user web removed"));
    assert_eq!(apply(), "");
    assert_eq!(root.expect(&["user", "list"]), "root\nunmanaged\nweb\n");
    assert!(root.expect(&["user", "get", "web"]).contains("managed"));
    refusal(&setting.login("web:secret"), &["get", "a"]);
}
