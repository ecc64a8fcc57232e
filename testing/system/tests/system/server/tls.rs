//! TLS for clients: our etcdctl, that of the release that `ETCD_REAL` names, and curl.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use retcd_testkit::http::curl_command;
use retcd_testkit::{
    Authority, Member, Outcome, Port, Process, TIMEOUT, Tool, binary, real_etcd, server_binary,
    skip,
};

use crate::fixture::{is_ours, stdout_of};

/// The common names of the server's certificate and of a client's.
const SERVER: &str = "server";
const CLIENT: &str = "client";
const LOOPBACK: &[&str] = &["127.0.0.1", "localhost"];

/// A member with an https client URL.
struct TlsMember {
    member: Member,
    authority: Authority,
    port: Port,
}

impl TlsMember {
    /// Starts a member with certificates for itself and a client.
    fn start(extra_args: &[&str]) -> Self {
        let authority = Authority::new();
        authority.sign(SERVER, LOOPBACK);
        authority.sign(CLIENT, &[]);
        authority.revoke(&[]);
        let port = Port::reserve();
        let (url, files) = (port.https_url(), files(&authority));
        let mut args = vec!["--listen-client-urls", &url, "--advertise-client-urls", &url];
        args.extend(files.iter().map(String::as_str));
        args.extend(extra_args);
        TlsMember { member: Member::start(&server_binary(), &args), authority, port }
    }

    fn url(&self) -> String {
        self.port.https_url()
    }

    /// An etcdctl that trusts the authority, with the client certificate `name` if it is not empty.
    fn etcdctl(&self, binary: &Path, name: &str) -> Tool {
        etcdctl_with_tls(binary, &self.url(), &self.authority, name)
    }

    /// A curl command with the authority and a client certificate.
    fn curl_command(&self, args: &[&str]) -> Command {
        let mut command = curl_command(args);
        for (flag, file) in
            [("--cacert", "ca.crt"), ("--cert", "client.crt"), ("--key", "client.key")]
        {
            command.arg(flag).arg(self.authority.path(file));
        }
        command
    }

    fn curl(&self, args: &[&str]) -> String {
        stdout_of(&mut self.curl_command(args))
    }
}

fn files(authority: &Authority) -> Vec<String> {
    [("cert-file", "server.crt"), ("key-file", "server.key"), ("trusted-ca-file", "ca.crt")]
        .into_iter()
        .map(|(flag, file)| format!("--{flag}={}", authority.file(file)))
        .collect()
}

fn etcdctl_with_tls(binary: &Path, url: &str, authority: &Authority, name: &str) -> Tool {
    let tool = Tool::new(binary, url).with_env("ETCDCTL_CACERT", &authority.file("ca.crt"));
    if name.is_empty() {
        return tool;
    }
    let (cert, key) = (format!("{name}.crt"), format!("{name}.key"));
    tool.with_env("ETCDCTL_CERT", &authority.file(&cert))
        .with_env("ETCDCTL_KEY", &authority.file(&key))
}

/// Our etcdctl, and that of `ETCD_REAL`.
fn etcdctls() -> Vec<std::path::PathBuf> {
    let released = real_etcd().map(|dir| dir.join("etcdctl"));
    [Some(binary("etcdctl")), released].into_iter().flatten().collect()
}

fn curl(args: &[&str]) -> String {
    stdout_of(&mut curl_command(args))
}

fn put(tool: &Tool) -> Outcome {
    tool.with_env("ETCDCTL_COMMAND_TIMEOUT", "2s").run(&["put", "a", "1"])
}

#[test]
fn client_and_server_verify_each_other() {
    let mut server = TlsMember::start(&["--client-cert-auth"]);
    let other = Authority::new();
    other.sign(CLIENT, &[]);
    for etcdctl in etcdctls() {
        assert_eq!(put(&server.etcdctl(&etcdctl, CLIENT)).stdout, b"OK\n", "{}", etcdctl.display());
        assert_ne!(put(&server.etcdctl(&etcdctl, "")).code, 0, "without a certificate");
        server.member.process().expect("tls: client didn't provide a certificate", TIMEOUT);
        let foreign = Tool::new(&etcdctl, &server.url())
            .with_env("ETCDCTL_CACERT", &server.authority.file("ca.crt"))
            .with_env("ETCDCTL_CERT", &other.file("client.crt"))
            .with_env("ETCDCTL_KEY", &other.file("client.key"));
        assert_ne!(put(&foreign).code, 0, "with a certificate of another authority");
        let line =
            server.member.process().expect("certificate signed by unknown authority", TIMEOUT);
        assert!(line.contains("rejected connection on client endpoint"), "{line}");
        assert_ne!(
            put(&etcdctl_with_tls(&etcdctl, &server.url(), &other, CLIENT)).code,
            0,
            "the client does not trust the server"
        );
    }
}

#[test]
fn revoked_certificates_are_refused_without_a_restart() {
    let authority = Authority::new();
    let serial = authority.sign(CLIENT, &["client.example.com"]);
    authority.sign(SERVER, LOOPBACK);
    authority.revoke(&[]);
    let port = Port::reserve();
    let (url, crl) = (port.https_url(), format!("--client-crl-file={}", authority.file("crl")));
    let files = files(&authority);
    let mut args = vec!["--listen-client-urls", &url, "--advertise-client-urls", &url, &crl];
    args.extend(files.iter().map(String::as_str));
    let mut member = Member::start(&server_binary(), &args);
    for etcdctl in etcdctls() {
        let tool = etcdctl_with_tls(&etcdctl, &url, &authority, CLIENT);
        authority.revoke(&[]);
        assert_eq!(put(&tool).code, 0);
        authority.revoke(&[serial]);
        assert_ne!(put(&tool).code, 0);
        let line = member.process().expect("rejected connection on client endpoint", TIMEOUT);
        assert!(line.contains(&format!("transport: certificate serial {serial:02x} revoked")));
        assert!(line.contains(r#""dns-names":["client.example.com"]"#), "{line}");
    }
}

#[test]
fn a_revocation_ends_the_open_connections_of_that_certificate() {
    let lists = Authority::new();
    lists.revoke(&[]);
    let mut server = TlsMember::start(&[&format!("--client-crl-file={}", lists.file("crl"))]);
    let serial = server.authority.sign(CLIENT, &[]);
    server.authority.sign("other", &[]);
    let [revoked, other] = [CLIENT, "other"].map(|name| server.etcdctl(&binary("etcdctl"), name));
    other.expect(&["put", "foo", "earlier"]);
    let url = format!("{}/v3/watch", server.url());
    let request = r#"{"create_request":{"key":"Zm9v","start_revision":1}}"#;
    let mut gateway =
        Process::spawn(&mut server.curl_command(&["-N", "--http1.1", "-d", request, &url]));
    gateway.expect("events", TIMEOUT);
    let [mut watch, mut control] =
        [&revoked, &other].map(|it| it.spawn(&["watch", "foo", "--rev=1"]));
    watch.expect("earlier", TIMEOUT);
    control.expect("earlier", TIMEOUT);

    lists.revoke(&[serial]);
    for _ in 0..2 {
        server
            .member
            .process()
            .expect("closing a connection whose certificate is revoked", TIMEOUT);
    }
    other.expect(&["put", "foo", "later"]);
    control.expect("later", TIMEOUT);
    assert!(!gateway.wait(TIMEOUT).success() && !watch.wait(TIMEOUT).success());
    assert!(!gateway.last_lines(9).contains("bGF0ZXI=") && !watch.last_lines(9).contains("later"));
}

#[test]
fn an_unusable_revocation_list_is_reported_at_the_start() {
    if !is_ours() {
        return skip("etcd reads the list only for a connection");
    }
    let mut server = TlsMember::start(&["--client-crl-file=/dev/null"]);
    let log = server.member.process().lines_after(0).concat();
    assert!(log.contains("the CRL file is not usable"), "{log}");
    assert_ne!(put(&server.etcdctl(&binary("etcdctl"), CLIENT)).code, 0);
}

#[test]
fn only_certificates_for_allowed_hosts_are_accepted() {
    let server = TlsMember::start(&["--client-cert-allowed-hostname=good.example.com"]);
    server.authority.sign("good", &["good.example.com"]);
    for etcdctl in etcdctls() {
        assert_eq!(put(&server.etcdctl(&etcdctl, "good")).code, 0);
        assert_ne!(put(&server.etcdctl(&etcdctl, CLIENT)).code, 0);
    }
}

#[test]
fn certificates_are_renewed_without_a_restart() {
    let mut server = TlsMember::start(&[]);
    let etcdctl = binary("etcdctl");
    let renewed = Authority::new();
    assert_eq!(put(&server.etcdctl(&etcdctl, CLIENT)).code, 0);
    let dir = server.authority.path("");
    renewed.sign_into(&dir, SERVER, LOOPBACK);
    assert_ne!(put(&server.etcdctl(&etcdctl, CLIENT)).code, 0, "it trusts the old authority");
    let trusting_new =
        server.etcdctl(&etcdctl, CLIENT).with_env("ETCDCTL_CACERT", &renewed.file("ca.crt"));
    assert_eq!(put(&trusting_new).code, 0);

    std::fs::write(dir.join("server.key"), "nothing").unwrap();
    assert_ne!(put(&trusting_new).code, 0);
    server.member.process().expect("failed to create peer certificate", TIMEOUT);
    std::fs::remove_file(dir.join("server.key")).unwrap();
    assert_ne!(put(&trusting_new).code, 0);
    server.member.process().expect("failed to find peer cert files", TIMEOUT);
    server.member.process().expect("rejected connection on client endpoint", TIMEOUT);
    server.authority.sign(SERVER, LOOPBACK);
    assert_eq!(put(&server.etcdctl(&etcdctl, CLIENT)).code, 0, "the member still runs");
}

#[test]
fn grpc_http_and_websocket_share_a_tls_port() {
    let metrics = Port::reserve();
    let mut server = TlsMember::start(&["--listen-metrics-urls", &metrics.https_url()]);
    assert_eq!(put(&server.etcdctl(&binary("etcdctl"), CLIENT)).code, 0);
    let url = server.url();
    for version in ["--http1.1", "--http2"] {
        let health = server.curl(&[version, &format!("{url}/health")]);
        assert_eq!(health, r#"{"health":"true","reason":""}"#, "{version}");
        let range = [version, &format!("{url}/v3/kv/range"), "--data", r#"{"key":"YQ=="}"#];
        assert!(server.curl(&range).contains(r#""value":"MQ==""#), "{version}");
        // With TLS, the Host header is not checked against the list of allowed hosts.
        server.curl(&[version, &format!("{url}/version"), "--header", "Host: elsewhere"]);
    }
    let mut upgrade = server.curl_command(&[
        "--http1.1",
        "--verbose",
        "--header",
        "Connection: Upgrade",
        "--header",
        "Upgrade: websocket",
        "--header",
        "Sec-WebSocket-Version: 13",
        "--header",
        "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
        &format!("{url}/v3/watch"),
    ]);
    Process::spawn(&mut upgrade).expect("101 Switching Protocols", TIMEOUT);
    assert!(
        server
            .curl(&[&format!("{}/metrics", metrics.https_url())])
            .contains("etcd_server_has_leader 1")
    );

    // Connections without a TLS handshake do not block others.
    let mut silent = TcpStream::connect(("127.0.0.1", server.port.number())).unwrap();
    let mut plain = TcpStream::connect(("127.0.0.1", server.port.number())).unwrap();
    plain.write_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    server.member.process().expect("tls: first record does not look like a TLS handshake", TIMEOUT);
    assert_eq!(put(&server.etcdctl(&binary("etcdctl"), CLIENT)).code, 0);
    server.member.process().expect("\"error\":\"i/o timeout\"", TIMEOUT);
    assert_eq!(silent.read(&mut [0]).unwrap_or(0), 0, "the handshake has a time limit");
}

#[test]
fn http_and_https_urls_can_share_a_port() {
    let port = Port::reserve();
    let urls = format!("{},{}", port.url(), port.https_url());
    let mut server = TlsMember::start(&["--listen-client-urls", &urls]);
    let plain = Tool::new(&binary("etcdctl"), &port.url());
    assert_eq!(put(&plain).code, 0);
    let encrypted =
        etcdctl_with_tls(&binary("etcdctl"), &port.https_url(), &server.authority, CLIENT);
    assert_eq!(put(&encrypted).code, 0);
    assert_eq!(
        curl(&[&format!("{}/health", port.url())]),
        server.curl(&[&format!("{}/health", port.https_url())])
    );
    server.member.restart();
    assert_eq!(put(&encrypted).code, 0);
}

#[test]
fn unix_sockets_can_be_encrypted() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.sock").display().to_string();
    let server = TlsMember::start(&["--listen-client-urls", &format!("unixs://{path}")]);
    let health = server.curl(&["--unix-socket", &path, "https://localhost/health"]);
    assert_eq!(health, r#"{"health":"true","reason":""}"#);
}

#[test]
fn auto_tls_makes_a_certificate() {
    let port = Port::reserve();
    let url = port.https_url();
    let args = ["--listen-client-urls", &url, "--advertise-client-urls", &url, "--auto-tls"];
    let mut member = Member::start(&server_binary(), &args);
    let cert = member.data_dir().join("fixtures/client/cert.pem");
    let before = std::fs::read(&cert).unwrap();
    for etcdctl in etcdctls() {
        let unverified = Tool::new(&etcdctl, &url)
            .with_env("ETCDCTL_INSECURE_TRANSPORT", "false")
            .with_env("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "true");
        assert_eq!(put(&unverified).code, 0, "{}", etcdctl.display());
    }
    let health = curl(&["--cacert", &cert.display().to_string(), &format!("{url}/health")]);
    assert_eq!(health, r#"{"health":"true","reason":""}"#);
    member.restart();
    assert_eq!(std::fs::read(&cert).unwrap(), before);
}
