//! Certificates that etcd 3.5 accepts and retcd refuses.

use std::path::Path;
use std::process::Command;

use retcd_api::certificates::{Authorities, handshake_error, pem, provider};
use retcd_testkit::skip_without;
use tempfile::TempDir;
use tokio_rustls::rustls::pki_types::UnixTime;

use super::{check, etcd};

/// Creates `NAME.crt` and `NAME.key` in `dir`, which may be a CA's. An empty `issuer` makes a root.
/// Returns `None` without OpenSSL.
fn issue(dir: &Path, name: &str, issuer: &str, options: &str) -> Option<()> {
    let mut line = format!(
        "req -x509 -nodes -days 90 -subj /CN={name} -addext subjectAltName=IP:127.0.0.1 -keyout {name}.key -out {name}.crt {options}"
    );
    if !options.contains("-newkey") {
        line += " -newkey ec -pkeyopt ec_paramgen_curve:P-256";
    }
    if !issuer.is_empty() {
        line = format!("{line} -CA {issuer}.crt -CAkey {issuer}.key");
    }
    let run = |line: &str| {
        Command::new("openssl").args(line.split_whitespace()).current_dir(dir).output()
    };
    if !run("version").is_ok_and(|output| output.stdout.starts_with(b"OpenSSL 3")) {
        skip_without("OpenSSL 3");
        return None;
    }
    let output = run(&line).unwrap();
    assert!(output.status.success(), "{output:?}");
    Some(())
}

#[test]
fn refused_algorithms_are_named_by_the_check_and_by_the_verifier() {
    let Some((_member, data)) = etcd(&[]) else { return };
    let root = TempDir::new().unwrap();
    let dir = root.path();
    let read = |name: &str| std::fs::read(dir.join(format!("{name}.crt"))).unwrap();
    let p224 = "-newkey ec -pkeyopt ec_paramgen_curve:P-224";
    // The options of the root, the intermediate and the member's certificate.
    for (options, cause) in [
        (["-sha1", "", ""], None),
        (["", "-newkey rsa:1024", "-sha512"], None),
        (["", "", "-sha512"], None),
        (["", "", "-sha1"], Some("insecure algorithm ECDSA-SHA1")),
        (["-newkey rsa:1024", "-sha1", ""], Some("insecure algorithm SHA1-RSA")),
        (["", "", "-sha224"], Some("unsupported algorithm")),
        (["-newkey rsa:768", "", ""], Some("RSA key of 768 bits")),
        (["", p224, ""], Some("curve P-224")),
        (["", "", "-set_serial -5"], Some("negative serial number")),
    ] {
        for ((name, issuer), options) in
            [("ca", ""), ("middle", "ca"), ("own", "middle")].into_iter().zip(options)
        {
            let Some(()) = issue(dir, name, issuer, options) else { return };
        }
        let chain = [read("own"), read("middle")].concat();
        std::fs::write(dir.join("chain.crt"), &chain).unwrap();
        check(&format!(
            "--data-dir {data} --listen-client-urls https://127.0.0.1:1 --advertise-client-urls https://127.0.0.1:1 \
             --cert-file {0}/chain.crt --key-file {0}/own.key --trusted-ca-file {0}/ca.crt",
            dir.display()
        ))
        .expect(cause.as_slice());

        let (chain, algorithms) =
            (pem::certificates(&chain), provider().signature_verification_algorithms);
        let trusted = Authorities::new(pem::certificates(&read("ca"))).unwrap();
        let verified = trusted.verify(&chain[0], &chain[1..], None, &algorithms, UnixTime::now());
        match (verified.map_err(|error| handshake_error(&error)), cause) {
            (Ok(()), None) => {}
            (Err(error), Some(cause)) if error.contains(cause) => {}
            other => panic!("{options:?}: {other:?}"),
        }
    }
}
