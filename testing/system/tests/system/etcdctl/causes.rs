//! The last line of a command that cannot connect names the cause.

use std::path::Path;

use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use retcd_testkit::{
    Authority, Member, Port, Server, TIMEOUT, Tool, binary, real_etcd, server_binary,
};

use crate::etcdctl::printed::Printed;

/// A member whose clients need a certificate of the authority. Its own is `member`.
fn start_with_tls(server: &Path, authority: &Authority, port: &Port, more: &[&str]) -> Member {
    let url = port.https_url();
    let [ca, cert, key] = ["ca.crt", "member.crt", "member.key"].map(|name| authority.file(name));
    let flags = [
        ["--listen-client-urls", &url],
        ["--advertise-client-urls", &url],
        ["--cert-file", &cert],
        ["--key-file", &key],
        ["--trusted-ca-file", &ca],
    ];
    Member::start(server, &[flags.as_flattened(), more].concat())
}

/// A command that waited for its time limits would outlast the test.
#[track_caller]
fn ends_at_once(endpoints: &str, line: &str, cause: &str) -> Printed {
    let tool = Tool::new(&binary("etcdctl"), endpoints);
    let printed = Printed::by(&tool, &format!("--command-timeout=1h --dial-timeout=1h {line}"));
    let last = printed.last_line();
    assert!(last.starts_with("Error: ") && last.contains(cause), "{line}: {printed:#?}");
    assert_ne!(printed.code, 0);
    printed
}

fn wrong_tls_settings_are_named(server: &Path) {
    let (authority, other, port) = (Authority::new(), Authority::new(), Port::reserve());
    authority.sign("member", &["127.0.0.1"]);
    other.sign("stranger", &[]);
    let _member = start_with_tls(server, &authority, &port, &[]);
    let plain = Member::start(server, &[]);
    let trusting = format!("--cacert={}", authority.file("ca.crt"));
    let (cert, key) = (other.file("stranger.crt"), other.file("stranger.key"));
    for (endpoints, flags, cause) in [
        (port.https_url(), format!("--cacert={}", other.file("ca.crt")), "by unknown authority"),
        (format!("localhost:{}", port.number()), trusting.clone(), "for another name"),
        (port.https_url(), trusting.clone(), "wants a client certificate"),
        (
            port.https_url(),
            format!("{trusting} --cert={cert} --key={key}"),
            "refuses the client certificate",
        ),
        (port.url(), String::new(), "speaks TLS: use https://"),
        (plain.endpoint(), trusting.clone(), "does not speak TLS: use http://"),
        (format!("{},{}", port.url(), port.address()), String::new(), "speaks TLS: use https://"),
    ] {
        let printed = ends_at_once(&endpoints, &format!("{flags} put k v"), cause);
        assert!(printed.last_line().starts_with("Error: context deadline exceeded: "));
        assert_eq!(printed.code, 1);
    }
    // One usable endpoint is enough.
    let both = Tool::new(&binary("etcdctl"), &format!("{},{}", port.url(), plain.endpoint()));
    assert_eq!(both.expect(&["--command-timeout=1h", "put", "k", "v"]), "OK\n");
}

#[test]
fn wrong_tls_settings_end_a_command_at_once() {
    wrong_tls_settings_are_named(&server_binary());
}

#[test]
fn wrong_tls_settings_end_a_command_at_once_with_etcd() {
    let Some(dir) = real_etcd() else { return };
    wrong_tls_settings_are_named(&dir.join("etcd"));
}

#[test]
fn refusals_without_a_reason_get_a_likely_one() {
    let (authority, port) = (Authority::new(), Port::reserve());
    authority.sign("member", &["127.0.0.1"]);
    authority.revoke(&[authority.sign("revoked", &[])]);
    let flags = ["--tls-max-version=TLS1.2", "--client-crl-file", &authority.file("crl")];
    let _member = start_with_tls(&server_binary(), &authority, &port, &flags);
    let line = format!("--cacert={} get k", authority.file("ca.crt"));
    ends_at_once(&port.https_url(), &line, "may want --cert and --key");

    let (cert, key) = (authority.file("revoked.crt"), authority.file("revoked.key"));
    let line = format!("{line} --cert={cert} --key={key} --command-timeout=500ms");
    let tool = Tool::new(&binary("etcdctl"), &port.https_url());
    Printed::until(&tool, &line, |printed| printed.last_line().ends_with("may be revoked"));
}

#[test]
fn every_kind_of_command_names_an_expired_certificate() {
    let (authority, port) = (Authority::new(), Port::reserve());
    let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    params.not_after = date_time_ymd(2001, 1, 1);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    std::fs::write(authority.path("member.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(authority.path("member.key"), key.serialize_pem()).unwrap();
    let _member = start_with_tls(&server_binary(), &authority, &port, &[]);
    let flags = format!("--cacert={}", authority.file("member.crt"));
    for command in [
        "get k",
        "--user=a:b get k",
        "watch k",
        "lock k",
        "elect k v",
        "elect --listen k",
        "lease keep-alive 1",
        "lease keep-alive --once 1",
        "user list",
        "member list",
        "endpoint health",
        "endpoint health --cluster",
        "endpoint status",
        "endpoint hashkv",
        "top",
        "tree",
        &format!("snapshot save {}", authority.file("snapshot")),
    ] {
        ends_at_once(&port.https_url(), &format!("{flags} {command}"), "certificate has expired");
    }
}

#[test]
fn a_member_that_does_not_listen_yet_is_waited_for() {
    let (port, etcdctl) = (Port::reserve(), binary("etcdctl"));
    let tool = Tool::new(&etcdctl, &port.address()).with_env("ETCDCTL_DIAL_TIMEOUT", "1s");
    let cause = format!("nobody listens at {} (connection refused)", port.address());
    let last = format!("Error: context deadline exceeded: {cause}");
    Printed::until(&tool, "--command-timeout=100ms get k", |printed| printed.last_line() == last);

    let mut watch = tool.spawn(&["watch", "k", "--rev=1"]);
    let mut lock = tool.spawn(&["lock", "door"]);
    let mut put = tool.spawn(&["--command-timeout=1h", "put", "k", "arrived"]);
    watch.expect("Still waiting: ", TIMEOUT);
    lock.expect("Still waiting: ", TIMEOUT);
    lock.terminate();
    assert_eq!(lock.wait(TIMEOUT).code(), Some(1));

    let url = port.url();
    let flags = ["--listen-client-urls", &url, "--advertise-client-urls", &url];
    let _member = Member::start(&server_binary(), &flags);
    assert!(put.wait(TIMEOUT).success());
    watch.expect("arrived", TIMEOUT);
}

#[test]
fn a_peer_port_among_the_endpoints_is_named() {
    let server = Server::new("m1");
    let tool = Tool::new(&binary("etcdctl"), &server.peer.address());
    let _member = Member::start_as(server, &server_binary(), &[]);
    Printed::until(&tool, "--command-timeout=500ms get k", |printed| {
        printed.last_line().contains("this may be a peer port")
    });
}
