//! Handshakes between an acceptor and a connector over sockets of this machine.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use retcd_testkit::Authority;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::rustls::ProtocolVersion;

use super::*;
use crate::Stream;

/// Settings that show a certificate of this CA and trust the CA.
fn settings_of(authority: &Authority, name: &str) -> Settings {
    Settings {
        cert_file: authority.path(&format!("{name}.crt")),
        key_file: authority.path(&format!("{name}.key")),
        trusted_ca_file: authority.path("ca.crt"),
        ..Settings::default()
    }
}

/// Connects, and sends a byte there and back: a client learns of its refusal only when it reads.
async fn connect(
    acceptor: &Acceptor,
    connector: &Connector,
) -> (Result<Stream, Rejected>, Result<Stream, String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let accepting = async {
        let (stream, remote) = listener.accept().await.unwrap();
        let mut stream = acceptor.accept(Stream::Tcp(stream), Some(remote)).await?;
        let byte = stream.read_u8().await.unwrap();
        stream.write_u8(byte).await.unwrap();
        stream.flush().await.unwrap();
        Ok(stream)
    };
    tokio::join!(accepting, dial(address, connector))
}

async fn dial(address: SocketAddr, connector: &Connector) -> Result<Stream, String> {
    let stream = Stream::Tcp(TcpStream::connect(address).await.unwrap());
    let mut stream =
        connector.connect(stream, "127.0.0.1").await.map_err(|error| error.to_string())?;
    let exchange = async {
        stream.write_u8(7).await?;
        stream.flush().await?;
        stream.read_u8().await
    };
    match exchange.await {
        Ok(_) => Ok(stream),
        Err(error) => Err(go_errors::handshake(&error)),
    }
}

fn version(stream: &Stream) -> ProtocolVersion {
    let Stream::Tls(stream) = stream else { panic!("not encrypted") };
    stream.get_ref().1.protocol_version().unwrap()
}

fn reason(result: Result<Stream, Rejected>) -> String {
    result.expect_err("it is rejected").to_string()
}

#[tokio::test]
async fn an_abandoned_handshake_gets_no_signature() {
    let authority = Authority::new();
    authority.sign("server", &["127.0.0.1"]);
    let settings = settings_of(&authority, "server");
    let acceptor = Acceptor::new(&settings, &[], false).unwrap();
    let connector = Connector::new(&settings, &[], false).unwrap();
    let (near, mut far) = tokio::io::duplex(1 << 16);
    let mut hello = Vec::new();
    tokio::select! {
        _ = connector.connect(Stream::InProcess(Box::new(near)), "127.0.0.1") => unreachable!(),
        read = far.read_buf(&mut hello) => read.unwrap(),
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    client.write_all(&hello).await.unwrap();
    client.shutdown().await.unwrap();
    let stream = Stream::Tcp(listener.accept().await.unwrap().0);
    assert_eq!(reason(acceptor.accept(stream, None).await), "EOF");
    assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn both_sides_are_authenticated() {
    let authority = Authority::new();
    authority.sign("server", &["127.0.0.1", "localhost"]);
    authority.sign("client", &[]);
    let acceptor =
        Acceptor::new(&settings_of(&authority, "server"), &["h2", "http/1.1"], true).unwrap();
    let connector = Connector::new(&settings_of(&authority, "client"), &["h2"], false).unwrap();
    let (accepted, dialled) = connect(&acceptor, &connector).await;
    let (accepted, dialled) = (accepted.unwrap(), dialled.unwrap());
    assert_eq!(accepted.peer_names().unwrap().common_name, "client");
    assert_eq!(dialled.peer_names().unwrap().dns_names, ["localhost"]);
    assert_eq!(version(&accepted), ProtocolVersion::TLSv1_3);

    let nameless = Settings {
        cert_file: PathBuf::new(),
        key_file: PathBuf::new(),
        ..settings_of(&authority, "")
    };
    let (accepted, _) = connect(&acceptor, &Connector::new(&nameless, &[], false).unwrap()).await;
    assert_eq!(reason(accepted), "tls: client didn't provide a certificate");
    // Without authorities no certificate is required.
    let open = Settings { trusted_ca_file: PathBuf::new(), ..settings_of(&authority, "server") };
    let open = Acceptor::new(&open, &[], true).unwrap();
    let (accepted, dialled) = connect(&open, &connector).await;
    assert_eq!(accepted.unwrap().peer_names(), None);
    dialled.unwrap();
}

#[tokio::test]
async fn a_missing_certificate_has_the_alert_of_its_version() {
    let authority = Authority::new();
    authority.sign("server", &["127.0.0.1"]);
    let acceptor = Acceptor::new(&settings_of(&authority, "server"), &["h2"], false).unwrap();
    for (version, alert) in
        [(Version::Tls12, "handshake failure"), (Version::Tls13, "certificate required")]
    {
        let client = Settings {
            trusted_ca_file: authority.path("ca.crt"),
            version_min: version,
            version_max: Some(version),
            ..Settings::default()
        };
        let (accepted, dialled) =
            connect(&acceptor, &Connector::new(&client, &["h2"], false).unwrap()).await;
        assert_eq!(reason(accepted), "tls: client didn't provide a certificate");
        assert_eq!(dialled.unwrap_err(), format!("remote error: tls: {alert}"));
    }
}

#[tokio::test]
async fn a_client_of_tls_1_1_learns_that_its_version_is_the_cause() {
    let authority = Authority::new();
    authority.sign("server", &["127.0.0.1"]);
    let acceptor = Acceptor::new(&settings_of(&authority, "server"), &["h2"], false).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    // Version and random bytes, no session, one suite, no compression.
    let hello = [&[3, 2][..], &[7; 32], &[0, 0, 2, 0xc0, 0x14, 1, 0]].concat();
    let length = u8::try_from(hello.len()).unwrap();
    let head = [22, 3, 1, 0, length + 4, 1, 0, 0, length];
    client.write_all(&[&head[..], &hello].concat()).await.unwrap();
    let (stream, _) = listener.accept().await.unwrap();
    let accepted = acceptor.accept(Stream::Tcp(stream), None).await;
    assert_eq!(reason(accepted), "tls: client offered only unsupported versions");
    let mut alert = Vec::new();
    client.read_to_end(&mut alert).await.unwrap();
    assert_eq!(alert, [21, 3, 3, 0, 2, 2, 70]);
}

#[tokio::test]
async fn unknown_authorities_are_refused() {
    let (ours, theirs) = (Authority::new(), Authority::new());
    ours.sign("server", &["127.0.0.1"]);
    theirs.sign("client", &[]);
    let acceptor = Acceptor::new(&settings_of(&ours, "server"), &[], false).unwrap();
    let settings =
        Settings { trusted_ca_file: ours.path("ca.crt"), ..settings_of(&theirs, "client") };
    let (accepted, dialled) =
        connect(&acceptor, &Connector::new(&settings, &[], false).unwrap()).await;
    let unknown =
        "tls: failed to verify certificate: x509: certificate signed by unknown authority";
    assert_eq!(reason(accepted), unknown);
    assert_eq!(dialled.unwrap_err(), "remote error: tls: unknown certificate authority");

    let connector = Connector::new(&settings_of(&theirs, "client"), &[], false).unwrap();
    let (accepted, dialled) = connect(&acceptor, &connector).await;
    assert_eq!(dialled.unwrap_err(), unknown);
    assert_eq!(reason(accepted), "remote error: tls: unknown certificate authority");

    // The name must match as well, unless verification is skipped.
    ours.sign("server", &["10.0.0.1"]);
    ours.sign("client", &[]);
    let connector = Connector::new(&settings_of(&ours, "client"), &[], false).unwrap();
    let (_, dialled) = connect(&acceptor, &connector).await;
    let other_host =
        "tls: failed to verify certificate: x509: certificate is valid for 10.0.0.1, not 127.0.0.1";
    assert_eq!(dialled.unwrap_err(), other_host);
    let unverified = Connector::new(&settings_of(&ours, "client"), &[], true).unwrap();
    connect(&acceptor, &unverified).await.1.unwrap();
    let named =
        Settings { server_name: Some("10.0.0.1".to_owned()), ..settings_of(&ours, "client") };
    connect(&acceptor, &Connector::new(&named, &[], false).unwrap()).await.1.unwrap();
}

#[tokio::test]
async fn a_trusted_certificate_needs_no_authority() {
    let dir = tempfile::tempdir().unwrap();
    let urls = [crate::Url::parse("https://127.0.0.1:1").unwrap()];
    let made = create_self_signed(dir.path(), &urls, 1).unwrap();
    let own = made.into_settings(&Settings::default());
    let acceptor = Acceptor::new(&own, &[], true).unwrap();
    let trusting = Settings { trusted_ca_file: own.cert_file.clone(), ..Settings::default() };
    connect(&acceptor, &Connector::new(&trusting, &[], false).unwrap()).await.1.unwrap();
    // Members with such certificates do not verify others.
    connect(&acceptor, &Connector::new(&own, &[], false).unwrap()).await.1.unwrap();
    let wrong = Settings { server_name: Some("10.0.0.1".to_owned()), ..trusting };
    let (_, dialled) = connect(&acceptor, &Connector::new(&wrong, &[], false).unwrap()).await;
    let other_host =
        "tls: failed to verify certificate: x509: certificate is valid for 127.0.0.1, not 10.0.0.1";
    assert_eq!(dialled.unwrap_err(), other_host);
}

/// Files of `openssl x509 -req`: a key on P-521 with a signature of P-256 and SHA-512, RSA with 1024 bits, and a certificate
/// of version 1.
#[tokio::test]
async fn certificates_of_all_kinds_that_go_takes() {
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../api/src/certificates/test_files");
    let settings = |name: &str, version_max| Settings {
        cert_file: files.join(format!("{name}.pem")),
        key_file: files.join(format!("{name}.key")),
        trusted_ca_file: files.join("authority.pem"),
        version_max: Some(version_max),
        ..Settings::default()
    };
    for version in [Version::Tls12, Version::Tls13] {
        for (server, client) in [("p521", "version1"), ("rsa1024", "p521"), ("p521", "rsa1024")] {
            let acceptor = Acceptor::new(&settings(server, version), &[], false).unwrap();
            let connector = Connector::new(&settings(client, version), &[], false).unwrap();
            let (accepted, dialled) = connect(&acceptor, &connector).await;
            let what = format!("{server} and {client} in {version:?}");
            assert_eq!(dialled.map(drop), Ok(()), "{what}");
            assert_eq!(accepted.unwrap().peer_names().unwrap().common_name, client, "{what}");
        }
        // Another authority has not signed it, and a server cannot have it: it names no host.
        let other = Authority::new();
        other.sign("other", &["127.0.0.1"]);
        let acceptor = Acceptor::new(&settings_of(&other, "other"), &[], false).unwrap();
        let connector = Connector::new(&settings("version1", version), &[], true).unwrap();
        assert!(connect(&acceptor, &connector).await.0.is_err());
        let open = Settings { trusted_ca_file: PathBuf::new(), ..settings("version1", version) };
        let acceptor = Acceptor::new(&open, &[], false).unwrap();
        let connector = Connector::new(&settings("p521", version), &[], false).unwrap();
        assert!(connect(&acceptor, &connector).await.1.is_err());
        let connector = Connector::new(&settings("p521", version), &[], true).unwrap();
        assert_eq!(connect(&acceptor, &connector).await.1.map(drop), Ok(()));
    }
}

#[tokio::test]
async fn versions_and_suites_are_agreed_on() {
    let authority = Authority::new();
    authority.sign("node", &["127.0.0.1"]);
    let settings = settings_of(&authority, "node");
    let old = Settings { version_max: Some(Version::Tls12), ..settings.clone() };
    let new = Settings { version_min: Version::Tls13, ..settings.clone() };
    let acceptor = |settings: &Settings| Acceptor::new(settings, &[], false).unwrap();
    let connector = |settings: &Settings| Connector::new(settings, &[], false).unwrap();
    let (accepted, _) = connect(&acceptor(&settings), &connector(&old)).await;
    assert_eq!(version(&accepted.unwrap()), ProtocolVersion::TLSv1_2);
    let (accepted, dialled) = connect(&acceptor(&new), &connector(&old)).await;
    assert_eq!(reason(accepted), "tls: client offered only unsupported versions");
    assert_eq!(dialled.unwrap_err(), "remote error: tls: protocol version not supported");

    let suite = |name: &str| Settings { cipher_suites: vec![name.to_owned()], ..old.clone() };
    let (short, long) = (
        suite("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"),
        suite("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"),
    );
    connect(&acceptor(&short), &connector(&short)).await.1.unwrap();
    let (accepted, _) = connect(&acceptor(&short), &connector(&long)).await;
    assert_eq!(reason(accepted), "tls: no cipher suite supported by both client and server");
}

#[tokio::test]
async fn renewed_files_are_taken_up_and_broken_ones_refuse() {
    let authority = Authority::new();
    authority.sign("server", &["127.0.0.1", "old"]);
    authority.sign("client", &[]);
    let acceptor = Acceptor::new(&settings_of(&authority, "server"), &[], false).unwrap();
    let connector = Connector::new(&settings_of(&authority, "client"), &[], false).unwrap();
    let names = |stream: Stream| stream.peer_names().unwrap();
    let before = names(connect(&acceptor, &connector).await.1.unwrap());
    assert_eq!(before.dns_names, ["old"]);
    authority.sign("server", &["127.0.0.1", "new"]);
    authority.sign("client", &["client-too"]);
    let (accepted, dialled) = connect(&acceptor, &connector).await;
    assert_eq!(names(dialled.unwrap()).dns_names, ["new"]);
    assert_eq!(names(accepted.unwrap()).dns_names, ["client-too"]);

    fs::write(authority.path("server.key"), "nothing").unwrap();
    let rejected = connect(&acceptor, &connector).await.0.unwrap_err();
    assert!(matches!(&rejected.reason, Reason::Identity(error) if !error.is_not_found()));
    assert_eq!(rejected.to_string(), "tls: failed to find any PEM data in key input");
    fs::remove_file(authority.path("server.crt")).unwrap();
    let rejected = connect(&acceptor, &connector).await.0.unwrap_err();
    assert!(matches!(&rejected.reason, Reason::Identity(error) if error.is_not_found()));
    let path = authority.path("server.crt");
    assert_eq!(rejected.to_string(), format!("open {}: no such file or directory", path.display()));
    authority.sign("server", &["127.0.0.1"]);
    connect(&acceptor, &connector).await.1.unwrap();
}

#[tokio::test]
async fn changed_authorities_count_for_the_next_connection() {
    let (old, new) = (Authority::new(), Authority::new());
    old.sign("node", &["127.0.0.1"]);
    new.sign("node", &["127.0.0.1"]);
    let ca_file = old.path("trusted.pem");
    let trusting = |settings: Settings| Settings { trusted_ca_file: ca_file.clone(), ..settings };
    let authority = |of: &Authority| fs::read_to_string(of.path("ca.crt")).unwrap();
    fs::write(&ca_file, authority(&old)).unwrap();
    let acceptor = Acceptor::new(&trusting(settings_of(&old, "node")), &[], false).unwrap();
    let connector = Connector::new(&trusting(settings_of(&new, "node")), &[], false).unwrap();
    assert!(connect(&acceptor, &connector).await.0.is_err(), "nobody knows the new one");
    fs::write(&ca_file, authority(&old) + &authority(&new)).unwrap();
    connect(&acceptor, &connector).await.0.unwrap();
    // What is broken for a moment cuts off nobody.
    for broken in ["", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"] {
        fs::write(&ca_file, broken).unwrap();
        connect(&acceptor, &connector).await.0.unwrap();
    }
    fs::write(&ca_file, authority(&old)).unwrap();
    let renewed = Acceptor::new(&trusting(settings_of(&new, "node")), &[], false).unwrap();
    let connector = Connector::new(&trusting(settings_of(&old, "node")), &[], false).unwrap();
    assert!(connect(&acceptor, &connector).await.0.is_ok());
    assert!(connect(&renewed, &connector).await.1.is_err(), "the new one is trusted no more");
}

#[tokio::test]
async fn revoked_certificates_are_refused() {
    let authority = Authority::new();
    let server = authority.sign("server", &["127.0.0.1"]);
    authority.sign_with("client", &["a.example.com"], &|it| it.serial_number = Some(0x1234.into()));
    let crl_file = authority.path("crl");
    let settings = Settings { crl_file: crl_file.clone(), ..settings_of(&authority, "server") };
    let acceptor = Acceptor::new(&settings, &[], false).unwrap();
    let connector = Connector::new(&settings_of(&authority, "client"), &[], false).unwrap();
    let missing = format!("open {}: no such file or directory", crl_file.display());
    assert_eq!(reason(connect(&acceptor, &connector).await.0), missing);
    authority.revoke(&[server]);
    connect(&acceptor, &connector).await.1.unwrap();
    // An expired list still counts.
    let list = authority.revocation_list(&[0x1234], 2021);
    for text in [list.der().to_vec(), list.pem().unwrap().into_bytes()] {
        fs::write(&crl_file, text).unwrap();
        let rejected = connect(&acceptor, &connector).await.0.unwrap_err();
        assert_eq!(rejected.to_string(), "transport: certificate serial 1234 revoked");
        assert_eq!(rejected.names.unwrap().dns_names, ["a.example.com"]);
    }
    for text in ["", "nothing", "-----BEGIN nothing"] {
        fs::write(&crl_file, text).unwrap();
        let expected = format!("{} is not a certificate revocation list", crl_file.display());
        assert_eq!(reason(connect(&acceptor, &connector).await.0), expected);
    }
}

#[tokio::test]
async fn only_allowed_names_are_accepted() {
    let authority = Authority::new();
    authority.sign("server", &["127.0.0.1"]);
    authority.sign("good", &["good.example.com"]);
    authority.sign("bad", &["bad.example.com"]);
    let list = |name: &str| vec!["other".to_owned(), name.to_owned()];
    let own = settings_of(&authority, "server");
    let by_name = Settings { allowed_cns: list("good"), ..own.clone() };
    let by_host = Settings { allowed_hostnames: list("good.example.com"), ..own.clone() };
    for settings in [by_name, by_host] {
        let acceptor = Acceptor::new(&settings, &[], false).unwrap();
        let connector = |name| Connector::new(&settings_of(&authority, name), &[], false).unwrap();
        connect(&acceptor, &connector("good")).await.1.unwrap();
        let (accepted, dialled) = connect(&acceptor, &connector("bad")).await;
        assert_eq!(reason(accepted), "client certificate authentication failed");
        assert_eq!(dialled.unwrap_err(), "remote error: tls: bad certificate");
    }
    // They hold for servers that are dialled, too.
    let acceptor = Acceptor::new(&own, &[], false).unwrap();
    for (name, is_allowed) in [("server", true), ("good", false)] {
        let settings = Settings { allowed_cns: list(name), ..settings_of(&authority, "good") };
        let connector = Connector::new(&settings, &[], false).unwrap();
        assert_eq!(connect(&acceptor, &connector).await.1.is_ok(), is_allowed, "{name}");
    }
    let both = Settings { allowed_cns: list("a"), allowed_hostnames: list("b"), ..own };
    assert_eq!(
        Acceptor::new(&both, &[], false).unwrap_err().to_string(),
        "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"other\" \"a\"], hostnames=[\"other\" \"b\"])"
    );
}

#[tokio::test]
async fn certificates_must_name_the_address_of_a_peer() {
    let authority = Authority::new();
    authority.sign("server", &["127.0.0.1"]);
    authority.sign("elsewhere", &["10.0.0.1"]);
    let connector = Connector::new(&settings_of(&authority, "elsewhere"), &[], false).unwrap();
    let own = settings_of(&authority, "server");
    let skipping = Settings { skips_client_san_verification: true, ..own.clone() };
    for (settings, checks_address) in [(&own, false), (&skipping, true)] {
        let acceptor = Acceptor::new(settings, &[], checks_address).unwrap();
        connect(&acceptor, &connector).await.1.unwrap();
    }
    let (accepted, _) = connect(&Acceptor::new(&own, &[], true).unwrap(), &connector).await;
    assert_eq!(reason(accepted), "x509: certificate is valid for 10.0.0.1, not 127.0.0.1");
}

#[tokio::test]
async fn plain_text_is_reported_as_such() {
    let authority = Authority::new();
    authority.sign("server", &["127.0.0.1"]);
    let acceptor = Acceptor::new(&settings_of(&authority, "server"), &[], false).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let rejected = async |bytes: &[u8]| {
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(bytes).await.unwrap();
        client.shutdown().await.unwrap();
        let (stream, remote) = listener.accept().await.unwrap();
        acceptor.accept(Stream::Tcp(stream), Some(remote)).await.unwrap_err()
    };
    let plain = rejected(b"GET /health HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(plain.to_string(), "tls: first record does not look like a TLS handshake");
    assert!(matches!(rejected(b"").await.reason, Reason::Eof));
}

#[test]
fn half_settings_are_refused() {
    let authority = Authority::new();
    authority.sign("node", &[]);
    let whole = settings_of(&authority, "node");
    let refused =
        |settings: &Settings| Acceptor::new(settings, &[], false).unwrap_err().to_string();
    let pem = whole.cert_file.display();
    let half = Settings { key_file: PathBuf::new(), ..whole.clone() };
    let expected = format!("KeyFile and CertFile must both be present[key: , cert: {pem}]");
    assert_eq!(refused(&half), expected);
    let half = Settings { client_cert_file: whole.cert_file.clone(), ..whole.clone() };
    let expected = format!(
        "ClientKeyFile and ClientCertFile must both be present or both absent: key: , cert: {pem}]"
    );
    assert_eq!(refused(&half), expected);
    let missing = Settings { trusted_ca_file: PathBuf::from("/nowhere"), ..whole.clone() };
    assert_eq!(refused(&missing), "open /nowhere: no such file or directory");
    authority.sign("other", &[]);
    let mixed = Settings { key_file: authority.path("other.key"), ..whole.clone() };
    assert_eq!(refused(&mixed), "tls: private key does not match public key");
    let swapped = Settings { cert_file: whole.key_file.clone(), ..whole.clone() };
    assert!(refused(&swapped).ends_with("PEM inputs may have been switched"));
    let empty = Settings { trusted_ca_file: Path::new("/dev/null").to_owned(), ..whole };
    assert_eq!(refused(&empty), "no certificate in /dev/null");
}
