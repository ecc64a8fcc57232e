//! The last release's examples and documented programs run with the current crates and server.
//!
//! `released-programs/` compiles them unchanged. The documents' programs have fixed addresses, so
//! all run in a network namespace, each against a new member. Examples get an `https` endpoint, and
//! a system trust store that has only the test's CA.

use std::collections::BTreeSet;
use std::process::Command;

use retcd_testkit::wait::{ensure, until_blocking};
use retcd_testkit::{
    Authority, Member, Process, Server, TIMEOUT, Tool, binary, files_with, sandbox, server_binary,
    skip_without,
};

use crate::client::examples::OUTPUTS;

// The release's documented tests.
include!(concat!(env!("OUT_DIR"), "/tests.rs"));

const PROGRAMS: &str = env!("CARGO_BIN_EXE_released-programs");
const TLS_ENDPOINT: &str = "https://10.0.0.1:2379";
/// The addresses that the documents use. The last one is a service with gRPC's health check.
const CLIENT_URLS: &str =
    "http://127.0.0.1:2379,https://10.0.0.1:2379,https://10.0.0.2:2379,http://10.0.0.7:80";

#[test]
fn released_programs_run_with_the_current_crates() {
    if !sandbox::is_inside() {
        return repeat_in_sandbox();
    }
    let addresses = "PATH=$PATH:/usr/sbin:/sbin ip address add 10.0.0.1/24 dev lo";
    assert!(Command::new("sh").args(["-c", addresses]).status().unwrap().success());
    let (names, mut seen) = (program_names(), BTreeSet::new());
    for name in names.lines() {
        assert!(seen.insert(name), "two programs are named {name:?}");
        println!("running {name}");
        check(&Setup::new(name));
    }
}

fn check(setup: &Setup<'_>) {
    let Setup { name, etcdctl, .. } = setup;
    let value = |key| etcdctl.expect(&["get", key, "--print-value-only"]);
    let _member = setup.member();
    match *name {
        "discovery_with_tonic_tls" => setup.prints("status 1\n"),
        "README.md: retcd-client" => setup.prints("value: b\"red\""),
        "client.md: Rust client library" => setup.prints("b\"red\" since revision 2\n"),
        "client.md: Connecting" => {
            etcdctl.expect(&["put", "color", "red"]);
            for user in ["root", "me"] {
                etcdctl.expect(&["user", "add", &format!("{user}:secret")]);
                etcdctl.expect(&["user", "grant-role", user, "root"]);
            }
            etcdctl.expect(&["auth", "enable"]);
            setup.prints("1 keys\n");
        }
        "client.md: Keys" => setup.prints("changed\n"),
        "client.md: Typed values (JSON)" => {
            let mut program = setup.watches("limits/bob", "{\"writes\":7}", "{\"writes\": 7}");
            program.expect("Some({\"reads\": 100})", TIMEOUT);
        }
        "client.md: Retries" => setup.prints("written\n"),
        "client.md: Watching" => drop(setup.watches("config/color", "red", "b\"config/color\"")),
        "client.md: Leases" => {
            let program = setup.start();
            until_blocking(TIMEOUT, || ensure(value("host/7") == "here\n", "no key yet"));
            let leases = etcdctl.expect(&["lease", "list"]);
            etcdctl.expect(&["lease", "revoke", leases.lines().last().unwrap()]);
            setup.ends_with_output(program, "the lease is lost");
        }
        "client.md: Service discovery" => setup.prints(""),
        "client.md: Locks, elections and other recipes" => {
            setup.prints("fencing token for other storage: 2\n");
            assert_eq!(value("job/1"), "mine\n");
        }
        "client.md: Namespaces, ordered reads, caching" => {
            setup.prints("");
            assert_eq!(value("app/color"), "red\n");
        }
        "embedding.md: Embedding" => {
            let (mut program, data) = (setup.start(), setup.authority.path("data"));
            let has_key = || data.exists() && !files_with(&data, &["color"]).is_empty();
            until_blocking(TIMEOUT, || ensure(has_key(), &program.last_lines(20)));
            assert_eq!(program.ended(), None);
            drop(program);
            let server = Server::new("default").with_data_dir(&data);
            let member = Member::start_as(server, &server_binary(), &[]);
            let etcdctl = Tool::new(&binary("etcdctl"), &member.endpoint());
            assert_eq!(etcdctl.expect(&["get", "color"]), "color\nred\n");
        }
        "embedding.md: Ports" => {
            let mut program = setup.start();
            until_blocking(TIMEOUT, || {
                let members = etcdctl.run(&["member", "list"]).stdout;
                let has_joined = String::from_utf8_lossy(&members).contains(", started, b, ");
                ensure(has_joined, &program.last_lines(20))
            });
            assert_eq!(program.ended(), None);
        }
        // An example needs an arm above if it has been removed, or now prints something else.
        _ => match OUTPUTS.iter().find(|(example, _)| example == name) {
            Some((_, text)) => setup.prints(text),
            None => panic!("the release has a new program, {name:?}: add a check for it here"),
        },
    }
}

fn repeat_in_sandbox() {
    let Some(mut command) = sandbox::command(&std::env::current_exe().unwrap()) else {
        return skip_without(sandbox::NEEDS);
    };
    if !program_names().contains(".md: ") {
        return skip_without("the last release in the Git history");
    }
    // Builds the programs here, since Cargo has no network in the sandbox.
    binary("etcd");
    let test = "last_release::programs::released_programs_run_with_the_current_crates";
    command.args(["--exact", test, "--nocapture"]).env("PROGRAMS_ARE_BUILT", "1");
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && text.contains(" 1 passed"), "{text}");
}

fn program_names() -> String {
    let output = Command::new(PROGRAMS).env_clear().output().unwrap();
    assert!(output.status.success());
    String::from_utf8(output.stdout).unwrap()
}

/// The environment of one program. Its working directory is the one with the certificates.
struct Setup<'a> {
    name: &'a str,
    authority: Authority,
    etcdctl: Tool,
}

impl<'a> Setup<'a> {
    fn new(name: &'a str) -> Self {
        let authority = Authority::new();
        authority.sign("member", &["10.0.0.1", "10.0.0.2"]);
        authority.sign("client", &[]);
        Setup { name, authority, etcdctl: Tool::new(&binary("etcdctl"), "127.0.0.1:2379") }
    }

    fn member(&self) -> Member {
        let mut server = Server::new("a");
        CLIENT_URLS.clone_into(&mut server.flags.client_url);
        server.flags.set_peer_url("http://10.0.0.1:2380");
        let [cert, key, ca] =
            ["member.crt", "member.key", "ca.crt"].map(|file| self.authority.file(file));
        let mut flags = vec!["--cert-file", &cert, "--key-file", &key];
        // The only program that has a client certificate.
        if self.name == "client.md: Connecting" {
            flags.extend(["--client-cert-auth", "--trusted-ca-file", &ca]);
        }
        Member::start_as(server, &server_binary(), &flags)
    }

    fn start(&self) -> Process {
        let mut command = Command::new(PROGRAMS);
        command.current_dir(self.authority.path("")).env_clear().envs([
            ("RELEASED_PROGRAM", self.name),
            ("ETCD_ENDPOINT", TLS_ENDPOINT),
            ("SSL_CERT_FILE", "ca.crt"),
        ]);
        Process::spawn(&mut command)
    }

    /// Runs a program that must succeed and print `text`.
    fn prints(&self, text: &str) {
        self.ends_with_output(self.start(), text);
    }

    fn ends_with_output(&self, mut program: Process, text: &str) {
        let status = program.wait(TIMEOUT);
        let has_text = String::from_utf8_lossy(&program.stdout()).contains(text);
        let (name, output) = (self.name, program.last_lines(50));
        assert!(status.success() && has_text, "{name}: {status}, expected {text:?} in:\n{output}");
    }

    /// Starts a program that watches `key`, and writes the key until the program prints `text`.
    fn watches(&self, key: &str, value: &str, text: &str) -> Process {
        let program = self.start();
        until_blocking(TIMEOUT, || {
            self.etcdctl.expect(&["put", key, value]);
            let output = program.last_lines(50);
            ensure(output.contains(text), &output)
        });
        program
    }
}
