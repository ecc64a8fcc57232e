//! Contexts, `--password-command`, and secrets in the output.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};
use retcd_testkit::fixture::{enable_auth, etcdctl};
use retcd_testkit::{
    Authority, Cluster, Member, Plan, Port, Process, TIMEOUT, binary, clean_command, server_binary,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::etcdctl::printed::Printed;

/// A shell in a new home directory.
struct Home(TempDir);

impl Home {
    fn new() -> Self {
        Home(tempfile::tempdir().unwrap())
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(".config/etcdctl/contexts").join(name)
    }

    fn run(&self, script: &str) -> Printed {
        let path = format!("{}:/usr/bin:/bin", binary("etcdctl").parent().unwrap().display());
        let mut shell = clean_command("/bin/sh".as_ref());
        shell.current_dir(&self.0).env("HOME", self.0.path()).env_remove("XDG_CONFIG_HOME");
        let mut process = Process::spawn(shell.env("PATH", path).args(["-ec", script]));
        process.send_all(b"");
        let code = process.wait(TIMEOUT).code().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Printed { code, stdout: text(process.stdout()), stderr: text(process.stderr()) }
    }

    #[track_caller]
    fn expect(&self, script: &str) -> String {
        let printed = self.run(script);
        assert_eq!(printed.code, 0, "{script}: {printed:#?}");
        printed.stdout
    }

    #[track_caller]
    fn refuses(&self, script: &str, cause: &str) {
        let printed = self.run(script);
        assert!(printed.code != 0 && printed.stderr.contains(cause), "{script}: {printed:#?}");
    }

    /// With timeouts that are enough for a login on a busy machine.
    fn add(&self, name: &str, endpoint: &str, flags: &str) {
        let timeouts = "--dial-timeout 20s --command-timeout 20s";
        self.expect(&format!(
            "etcdctl context add {name} --endpoints {endpoint} {timeouts} {flags}"
        ));
    }
}

#[test]
fn contexts_are_added_listed_shown_completed_and_removed() {
    let home = Home::new();
    assert_eq!(home.expect("etcdctl context list -w json"), "{\"contexts\":[]}\n");
    home.expect("ETCDCTL_USER=other etcdctl context add dev --endpoints a:1,b:1");
    home.expect(
        "etcdctl context add prod -d example.com --user ci --password-command 'echo s3cret'",
    );
    home.refuses("etcdctl context add dev --endpoints c:1", "context \"dev\" exists");
    let mode = |name| home.file(name).metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(""), mode("dev.json")), (0o700, 0o600));
    assert_eq!(home.file("").read_dir().unwrap().count(), 2, "no temporary file is left");

    let list =
        "NAME  USER  ENDPOINTS\ndev   -     a:1,b:1\nprod  ci    SRV records of example.com\n";
    assert_eq!(home.expect("etcdctl context list"), list);
    let shown = "--discovery-srv=example.com\n--password-command=(hidden)\n--user=ci\n";
    assert_eq!(home.expect("etcdctl context show prod"), shown);
    let listed: Value = home.expect("ETCDCTL_WRITE_OUT=json etcdctl context list").parse().unwrap();
    assert_eq!(
        listed["contexts"][0],
        json!({"name": "dev", "flags": {"endpoints": ["a:1", "b:1"]}})
    );
    assert_eq!(listed["contexts"][1]["flags"]["password-command"], "(hidden)");
    for line in ["get --context p", "context show p", "context remove p"] {
        assert_eq!(home.expect(&format!("etcdctl __complete {line}")), "prod\t\n:4\n");
    }

    std::fs::write(home.file("broken.json"), "{").unwrap();
    let printed = home.run("etcdctl context list");
    assert_eq!((printed.code, &*printed.stdout), (1, list));
    assert!(printed.stderr.contains("broken.json: invalid JSON"), "{printed:#?}");
    home.expect("etcdctl context remove broken; etcdctl context remove dev");
    home.refuses("etcdctl --context dev get a", "there is no context \"dev\": choose one of prod");
    home.refuses("XDG_CONFIG_HOME=$HOME/other etcdctl context show prod", "there is no context");
}

#[test]
fn bad_names_and_secrets_touch_no_file() {
    let home = Home::new();
    home.add("a", "a:1", "");
    let outside = home.file("../outside.json");
    std::fs::copy(home.file("a.json"), &outside).unwrap();
    for name in ["../outside", "$HOME/.config/etcdctl/outside", "''", ".a", "'a b'"] {
        for command in
            ["context add --endpoints a:1", "context show", "context remove", "get a --context"]
        {
            home.refuses(&format!("etcdctl {command} {name}"), "invalid context name");
        }
    }
    for (flags, cause) in [
        ("--user a:b", "stores no password"),
        ("--user a --password b", "stores no password"),
        ("--auth-jwt-token b", "stores no password"),
        ("--endpoints http://a:b@c", "stores no password"),
        ("--user --password=b", "--user lacks its value"),
        ("--cacert missing.crt", "open missing.crt: no such file"),
    ] {
        home.refuses(&format!("etcdctl context add b --endpoints a:1 {flags}"), cause);
    }
    assert!(outside.exists());
    assert_eq!(home.file("").read_dir().unwrap().count(), 1);
}

#[test]
fn flags_override_a_context_and_connection_variables_are_refused() {
    let home = Home::new();
    let members = [(); 2].map(|()| Member::start(&server_binary(), &[]));
    let [first, second] = members.each_ref().map(Member::endpoint);
    home.add("prod", &first, "");
    home.expect("etcdctl --context prod put a 1");
    assert_eq!(etcdctl(&first).expect(&["get", "a"]), "a\n1\n");
    assert_eq!(home.expect(&format!("etcdctl --context prod --endpoints {second} get a")), "");
    for variable in [&format!("ENDPOINTS={second}"), "USER=a:b", "CACERT=ca.crt"] {
        let cause = format!("unset ETCDCTL_{}", variable.split('=').next().unwrap());
        home.refuses(&format!("ETCDCTL_{variable} etcdctl --context prod get a"), &cause);
    }
    let printed =
        home.run("ETCDCTL_USER= ETCDCTL_DIAL_TIMEOUT=1m etcdctl --context prod --debug get a");
    assert!(printed.stderr.contains("ETCDCTL_DIAL_TIMEOUT=1m0s\n"), "{printed:#?}");
    assert_eq!(printed.stdout, "a\n1\n");
}

#[test]
fn certificates_are_found_from_any_directory() {
    let (home, authority, port) = (Home::new(), Authority::new(), Port::reserve());
    authority.sign("m", &["127.0.0.1"]);
    let flags = [
        ["--listen-client-urls", &port.https_url()],
        ["--advertise-client-urls", &port.https_url()],
        ["--cert-file", &authority.file("m.crt")],
        ["--key-file", &authority.file("m.key")],
        ["--trusted-ca-file", &authority.file("ca.crt")],
    ];
    let _member = Member::start(&server_binary(), flags.as_flattened());
    home.expect(&format!("cp -r {} tls", authority.path("").display()));
    home.add("prod", &port.https_url(), "--cacert tls/ca.crt --cert tls/m.crt --key tls/m.key");
    let status = home.run("cd /; etcdctl --context prod status").stdout;
    assert!(status.starts_with("prod (") && status.contains("): healthy. "), "{status}");

    home.expect("mv tls .config/etcdctl/contexts");
    let edited = json!({
        "endpoints": port.https_url(), "cacert": "tls/ca.crt", "cert": "tls/m.crt", "key": "tls/m.key"
    });
    std::fs::write(home.file("prod.json"), edited.to_string()).unwrap();
    home.expect("etcdctl --context prod put a 1");
}

#[test]
fn a_password_command_serves_children_and_leaves_stdin_alone() {
    let (home, member) = (Home::new(), Member::start(&server_binary(), &[]));
    enable_auth(&etcdctl(&member.endpoint()));
    let command = "cat; echo $ETCDCTL_CONTEXT$ETCDCTL_PASSWORD_COMMAND\"ci-password\"";
    home.add("ci", &member.endpoint(), &format!("--user ci --password-command '{command}'"));
    let script = "export ETCDCTL_CONTEXT=ci
        printf 1 | etcdctl put ci/a
        etcdctl lock ci/lock -- etcdctl get ci/a";
    assert_eq!(home.expect(script), "OK\nci/a\n1\n");
    home.expect("etcdctl --context ci --user root:root-password user list");
    home.refuses("ETCDCTL_PASSWORD=a etcdctl --context ci get ci/a", "unset ETCDCTL_PASSWORD");
    home.refuses("ETCDCTL_AUTH_JWT_TOKEN=a etcdctl --context ci get ci/a", "unset ETCDCTL_AUTH");
    home.expect("ETCDCTL_CONTEXT=other etcdctl --context ci get ci/a");
    home.refuses("etcdctl --context ci --password-command false get ci/a", "has failed: exit");
    home.refuses("etcdctl --context ci --password-command a --password b get a", "used together");
}

#[tokio::test]
async fn the_commands_of_a_plan_reach_the_cluster_of_the_context() {
    let (home, cluster) = (Home::new(), Cluster::start(Plan::new(1)).await);
    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Nospace.into());
    let request = AlarmRequest { action, member_id: cluster.id(0), alarm };
    MaintenanceClient::new(cluster.channel(0)).alarm(request).await.unwrap();
    enable_auth(&etcdctl(&cluster.endpoint(0)));
    home.add("prod", &cluster.endpoint(0), "--user root --password-command 'echo root-password'");
    home.add("prompt", &cluster.endpoint(0), "--user root");
    for (variables, flags) in [
        ("", "--context prod"),
        ("export ETCDCTL_CONTEXT=prod ETCDCTL_ENDPOINTS=;", ""),
        ("secret=root-password;", "--context prompt --password-command 'echo root-password'"),
    ] {
        let report = home.run(&format!("{variables} etcdctl {flags} doctor -w json")).stdout;
        assert!(!report.contains("root-password"), "{report}");
        let report: Value = report.parse().unwrap();
        let last = &report["plan"].as_array().unwrap().last().unwrap()["commands"][0];
        let again = home.run(&format!("{variables} {}", last.as_str().unwrap()));
        assert!(again.code == 7 && !again.stdout.contains("login"), "{last}: {again:#?}");
        assert!(again.stdout.contains("alarm-nospace"), "{last}: {again:#?}");
    }
}

#[test]
fn no_output_has_a_secret() {
    let (home, unused) = (Home::new(), Port::reserve());
    let start = format!("etcdctl --endpoints {} --dial-timeout 1ms --debug", unused.address());
    for (variable, flags) in [
        ("", "--user a:s3cret"),
        ("", "--user a --password s3cret"),
        ("", "--user a:s3cret --password b"),
        ("", "--user a --password-command 'echo s3cret'"),
        ("", "--auth-jwt-token s3cret"),
        ("ETCDCTL_USER=a:s3cret", ""),
        ("ETCDCTL_PASSWORD=s3cret", "--user a"),
        ("ETCDCTL_TOKEN=s3cret ETCDCTL_PASWORD=s3cret ETCDCTL_DEST_USER=a:s3cret", ""),
    ] {
        let script = format!("{variable} {start} {flags} doctor --bundle b || cat b; rm b");
        let printed = format!("{:?}", home.run(&script));
        assert!(printed.contains("(hidden)") && printed.contains("etcdctl_release"), "{printed}");
        assert!(!printed.contains("s3cret"), "{printed}");
    }
}
