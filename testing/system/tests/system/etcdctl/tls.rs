//! The flags for certificates, against a release of etcd.

use retcd_testkit::{Authority, Member, Outcome, Port, Tool, binary, real_etcd};

fn stderr(outcome: &Outcome) -> String {
    String::from_utf8(outcome.stderr.clone()).unwrap()
}

#[test]
fn certificate_files_turn_tls_on() {
    let Some(dir) = real_etcd() else { return };
    let (authority, other) = (Authority::new(), Authority::new());
    authority.sign("member", &["127.0.0.1"]);
    let [ca, cert, key] = ["ca.crt", "member.crt", "member.key"].map(|name| authority.file(name));
    let port = Port::reserve();
    let endpoint = port.address();
    let url = format!("https://{endpoint}");
    let flags = [
        ["--listen-client-urls", &url],
        ["--advertise-client-urls", &url],
        ["--cert-file", &cert],
        ["--key-file", &key],
        ["--trusted-ca-file", &ca],
        ["--client-cert-auth", "--logger=zap"],
    ];
    let _member = Member::start(&dir.join("etcd"), flags.as_flattened());
    let etcdctl = &*binary("etcdctl");

    // With a file, an endpoint without a scheme is encrypted as well.
    for endpoint in [&endpoint, &url] {
        let tool = Tool::new(etcdctl, endpoint);
        let with_files = ["--cacert", &ca, "--cert", &cert, "--key", &key];
        assert_eq!(tool.expect(&[&with_files[..], &["put", "k", "v"]].concat()), "OK\n");
        let from_environment = tool
            .with_env("ETCDCTL_CACERT", &ca)
            .with_env("ETCDCTL_CERT", &cert)
            .with_env("ETCDCTL_KEY", &key);
        assert_eq!(from_environment.expect(&["get", "k"]), "k\nv\n");
        let unverified = ["--insecure-transport=false", "--insecure-skip-tls-verify"];
        let identity = ["--cert", &cert, "--key", &key];
        let args = [&unverified[..], &identity, &["get", "k"]].concat();
        assert_eq!(tool.expect(&args), "k\nv\n");
        let status = [&with_files[..], &["endpoint", "health"]].concat();
        assert!(tool.expect(&status).contains(" is healthy: "));
    }

    let tool = Tool::new(etcdctl, &endpoint);
    let other = other.file("ca.crt");
    let short = ["--command-timeout", "1s"];
    for wrong in [
        // The wrong authority, no client certificate, no TLS.
        &["--cacert", &other, "--cert", &cert, "--key", &key][..],
        &["--cacert", &ca],
        &[],
    ] {
        let outcome = tool.run(&[&short[..], wrong, &["put", "k", "wrong"]].concat());
        assert_eq!(outcome.code, 1, "{wrong:?}: {}", stderr(&outcome));
    }
    let right = ["--cacert", &ca, "--cert", &cert, "--key", &key, "get", "k"];
    assert_eq!(tool.expect(&right), "k\nv\n");
}

#[test]
fn errors_name_missing_files() {
    let unused = Port::reserve();
    let tool = Tool::new(&binary("etcdctl"), &unused.address());
    let outcome = tool.run(&["--cacert", "/nonexistent/ca.crt", "get", "k"]);
    let expected = "Error: open /nonexistent/ca.crt: no such file or directory\n";
    assert_eq!((outcome.code, stderr(&outcome)), (128, expected.to_owned()));
    let outcome = tool.run(&["--key", "/nonexistent/key", "get", "k"]);
    let expected =
        "Error: KeyFile and CertFile must both be present[key: /nonexistent/key, cert: ]\n";
    assert_eq!((outcome.code, stderr(&outcome)), (128, expected.to_owned()));
}
