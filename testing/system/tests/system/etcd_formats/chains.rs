//! Certificates are judged as Go's `crypto/x509` judges them: who is let in by etcd is let in here, and nobody else.
//!
//! Several hundred chains, made by one rule each, are judged by both. Needs Go; without it the test is skipped.

use std::fmt::Write as _;
use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, CustomExtension, DnType, DnValue,
    ExtendedKeyUsagePurpose as Usage, GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    NameConstraints, SanType,
};
use retcd_api::certificates::{Authorities, handshake_error, provider};
use retcd_testkit::go_program;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};

const SERVER: &str = "a.example.com";

/// One way in which a certificate may differ from an ordinary one.
type Change = (&'static str, fn(&mut CertificateParams));

/// A certificate with its key.
struct Made {
    der: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

/// Certificates to judge, and what is particular about them.
struct Case {
    name: String,
    server: Option<&'static str>,
    own: CertificateDer<'static>,
    sent: Vec<CertificateDer<'static>>,
    trusted: Vec<CertificateDer<'static>>,
}

#[test]
fn chains_are_judged_as_in_go() {
    let Some(judge) = go_program("go/chains") else { return };
    let cases = cases();
    assert!(cases.len() > 300, "{} chains", cases.len());
    let input: String = cases.iter().map(Case::line).collect();
    let mut judge =
        Command::new(judge).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut stdin = judge.stdin.take().unwrap();
    let writing = std::thread::spawn(move || stdin.write_all(input.as_bytes()));
    let output = judge.wait_with_output().unwrap();
    writing.join().unwrap().unwrap();
    let output = String::from_utf8(output.stdout).unwrap();
    let theirs: Vec<&str> = output.lines().collect();
    assert_eq!(theirs.len(), cases.len());
    let (mut differences, mut accepted) = (String::new(), 0);
    for (case, theirs) in cases.iter().zip(theirs) {
        let ours = case.judge();
        accepted += u32::from(theirs == "ok");
        if reason(&ours) != reason(theirs) {
            writeln!(differences, "{}\n  Go: {theirs}\n  we: {ours}", case.name).unwrap();
        }
    }
    assert!(differences.is_empty(), "{differences}");
    assert!(accepted > 100 && cases.len() - accepted as usize > 100, "{accepted} accepted");
}

/// Without details such as times, and without the guesses in brackets.
fn reason(text: &str) -> &str {
    let text = text.trim_start_matches("x509: ");
    text.split([':', '(']).next().unwrap_or_default().trim_end()
}

impl Case {
    fn line(&self) -> String {
        let list = |list: &[CertificateDer<'_>]| match list {
            [] => "-".to_owned(),
            list => list.iter().map(hex::encode).collect::<Vec<_>>().join(","),
        };
        let server = self.server.unwrap_or("-");
        format!(
            "{server} {} {} {}\n",
            hex::encode(&self.own),
            list(&self.sent),
            list(&self.trusted)
        )
    }

    fn judge(&self) -> String {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
        let algorithms = provider().signature_verification_algorithms;
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now.as_secs()));
        let judged = Authorities::new(self.trusted.clone()).and_then(|trusted| {
            trusted.verify(&self.own, &self.sent, self.server, &algorithms, now)
        });
        match judged {
            Ok(()) => "ok".to_owned(),
            Err(error) => {
                let text = handshake_error(&error);
                text.trim_start_matches("tls: failed to verify certificate: ").to_owned()
            }
        }
    }
}

/// Valid for a century, with this common name.
fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = rcgen::date_time_ymd(2000, 1, 1);
    params.not_after = rcgen::date_time_ymd(2100, 1, 1);
    params
}

fn authority(name: &str) -> CertificateParams {
    let mut params = params(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

fn own() -> CertificateParams {
    let mut params = params("own");
    params.subject_alt_names = vec![SanType::DnsName(SERVER.try_into().unwrap())];
    params
}

fn self_signed(params: CertificateParams) -> Made {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let der = params.self_signed(&key).unwrap().der().clone();
    Made { der, issuer: Issuer::new(params, key) }
}

impl Made {
    fn sign(&self, params: CertificateParams) -> Made {
        self.sign_key(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
    }

    fn sign_key(&self, params: CertificateParams, key: KeyPair) -> Made {
        let der = params.signed_by(&key, &self.issuer).unwrap().der().clone();
        Made { der, issuer: Issuer::new(params, key) }
    }
}

/// What may be particular about any certificate of a chain.
const CHANGES: &[Change] = &[
    ("ordinary", |_| {}),
    ("expired", |params| params.not_after = rcgen::date_time_ymd(2020, 1, 1)),
    ("not yet valid", |params| params.not_before = rcgen::date_time_ymd(2090, 1, 1)),
    ("not marked as authority or as none", |params| params.is_ca = IsCa::NoCa),
    ("marked as no authority", |params| params.is_ca = IsCa::ExplicitNoCa),
    ("marked as authority", |params| {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }),
    ("no authorities below", |params| {
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    }),
    ("one authority below", |params| {
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    }),
    ("no key usage", |params| params.key_usages.clear()),
    ("key for signatures", |params| {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    }),
    ("key for revocation lists", |params| params.key_usages = vec![KeyUsagePurpose::CrlSign]),
    ("key for signatures and certificates", |params| {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign];
    }),
    ("for servers", |params| params.extended_key_usages = vec![Usage::ServerAuth]),
    ("for clients", |params| params.extended_key_usages = vec![Usage::ClientAuth]),
    ("for both", |params| {
        params.extended_key_usages = vec![Usage::ServerAuth, Usage::ClientAuth];
    }),
    ("for any purpose", |params| params.extended_key_usages = vec![Usage::Any]),
    ("for code", |params| params.extended_key_usages = vec![Usage::CodeSigning]),
    ("for code and any purpose", |params| {
        params.extended_key_usages = vec![Usage::CodeSigning, Usage::Any];
    }),
    ("for an unknown purpose", |params| {
        params.extended_key_usages = vec![Usage::Other(vec![1, 3, 6, 1, 4, 1, 311, 20, 2, 2])];
    }),
    ("unknown extension", |params| extend(params, &[1, 2, 3, 4], &[5, 0], false)),
    ("unknown critical extension", |params| extend(params, &[1, 2, 3, 4], &[5, 0], true)),
    ("odd issuer information", |params| {
        extend(params, &[1, 3, 6, 1, 5, 5, 7, 1, 1], &[0x30, 0], true);
    }),
    ("names its issuer's key", |params| params.use_authority_key_identifier_extension = true),
    ("name in UTF-16", |params| {
        let name = DnValue::BmpString("name".try_into().unwrap());
        params.distinguished_name.push(DnType::OrganizationName, name);
    }),
    ("name in Latin-1", |params| {
        let name = DnValue::TeletexString("name".try_into().unwrap());
        params.distinguished_name.push(DnType::OrganizationName, name);
    }),
    ("one policy", |params| policies(params, &[1])),
    ("any policy", |params| extend(params, &[2, 5, 29, 32], &ANY_POLICY, false)),
    ("demands a policy", |params| {
        extend(params, &[2, 5, 29, 36], &[0x30, 3, 0x80, 1, 0], true);
    }),
    ("has a policy and demands one", |params| {
        policies(params, &[1]);
        extend(params, &[2, 5, 29, 36], &[0x30, 3, 0x80, 1, 0], true);
    }),
    ("permits names of its own", |params| permit(params, "example.com")),
    ("permits names below another", |params| permit(params, "example.org")),
    ("permits names below its own", |params| permit(params, ".a.example.com")),
    ("permits all hosts", |params| permit(params, "")),
    ("excludes the name", |params| exclude(params, GeneralSubtree::DnsName(SERVER.to_owned()))),
    ("excludes another name", |params| {
        exclude(params, GeneralSubtree::DnsName("b.example.com".to_owned()));
    }),
    ("excludes a directory", |params| {
        exclude(params, GeneralSubtree::DirectoryName(rcgen::DistinguishedName::new()));
    }),
];

/// `2.5.29.32.0` in a list.
const ANY_POLICY: [u8; 10] = [0x30, 8, 0x30, 6, 6, 4, 0x55, 0x1d, 0x20, 0];

fn extend(params: &mut CertificateParams, id: &[u64], content: &[u8], is_critical: bool) {
    let mut extension = CustomExtension::from_oid_content(id, content.to_vec());
    extension.set_criticality(is_critical);
    params.custom_extensions.push(extension);
}

/// Policies `1.2.N`.
fn policies(params: &mut CertificateParams, numbers: &[u8]) {
    let mut list = vec![0x30, 6 * u8::try_from(numbers.len()).unwrap()];
    list.extend(numbers.iter().flat_map(|number| [0x30, 4, 6, 2, 0x2a, *number]));
    extend(params, &[2, 5, 29, 32], &list, false);
}

fn permit(params: &mut CertificateParams, host: &str) {
    let permitted_subtrees = vec![GeneralSubtree::DnsName(host.to_owned())];
    params.name_constraints =
        Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
}

fn exclude(params: &mut CertificateParams, subtree: GeneralSubtree) {
    let excluded_subtrees = vec![subtree];
    params.name_constraints =
        Some(NameConstraints { permitted_subtrees: Vec::new(), excluded_subtrees });
}

fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for server in [Some(SERVER), None] {
        changed_certificates(server, &mut cases);
        trusted_certificates(server, &mut cases);
        detours(server, &mut cases);
    }
    constrained_names(&mut cases);
    hosts(&mut cases);
    cases
}

/// A chain of three, in which each certificate has each change once.
fn changed_certificates(server: Option<&'static str>, cases: &mut Vec<Case>) {
    for (place, of) in ["root", "intermediate", "own"].into_iter().enumerate() {
        for (name, change) in CHANGES {
            let mut params = [authority("root"), authority("intermediate"), own()];
            change(&mut params[place]);
            let [root, intermediate, own] = params;
            let root = self_signed(root);
            let intermediate = root.sign(intermediate);
            cases.push(Case {
                name: format!("{of}: {name}, for {server:?}"),
                server,
                own: intermediate.sign(own).der,
                sent: vec![intermediate.der],
                trusted: vec![root.der],
            });
        }
    }
}

/// Certificates that are trusted themselves.
fn trusted_certificates(server: Option<&'static str>, cases: &mut Vec<Case>) {
    for (name, change) in CHANGES {
        let mut params = own();
        change(&mut params);
        let own = self_signed(params).der;
        cases.push(Case {
            name: format!("trusted itself: {name}, for {server:?}"),
            server,
            own: own.clone(),
            sent: Vec::new(),
            trusted: vec![own],
        });
    }
}

/// Several ways, or none, from a certificate to an authority.
fn detours(server: Option<&'static str>, cases: &mut Vec<Case>) {
    let root = self_signed(authority("root"));
    let namesake = self_signed(authority("root"));
    let other = self_signed(authority("other"));
    let one = root.sign(authority("one"));
    let two = one.sign(authority("two"));
    let leaf = two.sign(own());
    let mut old = authority("root");
    old.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let expired = old.self_signed(&key).unwrap().der().clone();
    let renewed = authority("root").self_signed(&key).unwrap().der().clone();
    let renewed_issuer = Made { der: renewed.clone(), issuer: Issuer::new(authority("root"), key) };
    let of_renewed = renewed_issuer.sign(own()).der;
    // Two authorities that have signed each other.
    let (key, back_key) = (
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    );
    let first = Made { der: root.der.clone(), issuer: Issuer::new(authority("first"), key) };
    let second = first.sign_key(authority("second"), back_key);
    let first_by_second = second.sign(authority("first")).der;
    let by_second = second.sign(own()).der;
    let sha = |params: CertificateParams, algorithm| {
        let key = KeyPair::generate_for(algorithm).unwrap();
        let made = Made {
            der: params.self_signed(&key).unwrap().der().clone(),
            issuer: Issuer::new(params, key),
        };
        (made.der.clone(), made.sign(own()).der)
    };
    let (p384, of_p384) = sha(authority("p384"), &rcgen::PKCS_ECDSA_P384_SHA384);
    let (p521, of_p521) = sha(authority("p521"), &rcgen::PKCS_ECDSA_P521_SHA512);
    let (ed25519, of_ed25519) = sha(authority("ed25519"), &rcgen::PKCS_ED25519);
    let all = [
        ("in order", &leaf.der, vec![&two.der, &one.der], vec![&root.der]),
        ("in disorder", &leaf.der, vec![&one.der, &two.der], vec![&root.der]),
        ("with the root", &leaf.der, vec![&two.der, &one.der, &root.der], vec![&root.der]),
        (
            "with others",
            &leaf.der,
            vec![&other.der, &two.der, &one.der],
            vec![&other.der, &root.der],
        ),
        ("one is missing", &leaf.der, vec![&two.der], vec![&root.der]),
        ("none is sent", &leaf.der, vec![], vec![&root.der]),
        ("an intermediate one is trusted", &leaf.der, vec![], vec![&two.der]),
        ("a namesake", &leaf.der, vec![&two.der, &one.der], vec![&namesake.der]),
        ("a namesake, too", &leaf.der, vec![&two.der, &one.der], vec![&namesake.der, &root.der]),
        ("another authority", &leaf.der, vec![&two.der, &one.der], vec![&other.der]),
        ("no authority", &leaf.der, vec![&two.der, &one.der], vec![]),
        ("a renewed authority", &of_renewed, vec![], vec![&expired, &renewed]),
        ("an authority that was not renewed", &of_renewed, vec![], vec![&expired]),
        ("a renewed one is only sent", &of_renewed, vec![&renewed], vec![&expired]),
        ("a circle", &by_second, vec![&second.der, &first_by_second], vec![&root.der]),
        ("P-384", &of_p384, vec![], vec![&p384]),
        ("P-521", &of_p521, vec![], vec![&p521]),
        ("Ed25519", &of_ed25519, vec![], vec![&ed25519]),
        ("the root itself", &root.der, vec![], vec![&root.der]),
    ];
    for (name, own, sent, trusted) in all {
        let owned = |list: Vec<&CertificateDer<'static>>| list.into_iter().cloned().collect();
        let name = format!("{name}, for {server:?}");
        cases.push(Case {
            name,
            server,
            own: own.clone(),
            sent: owned(sent),
            trusted: owned(trusted),
        });
    }
}

/// Each kind of name below an authority that permits or excludes some.
fn constrained_names(cases: &mut Vec<Case>) {
    let host = |name: &str| SanType::DnsName(name.try_into().unwrap());
    let mailbox = |name: &str| SanType::Rfc822Name(name.try_into().unwrap());
    let uri = |name: &str| SanType::URI(name.try_into().unwrap());
    let address = |name: &str| SanType::IpAddress(name.parse().unwrap());
    let names = [
        host("a.example.com"),
        host("*.example.com"),
        host("A.EXAMPLE.COM"),
        host("example.com"),
        host("badexample.com"),
        host("a.example.com."),
        mailbox("user@example.com"),
        mailbox("user@a.example.com"),
        mailbox("other@example.com"),
        mailbox("nobody"),
        uri("https://a.example.com:2379/x"),
        uri("spiffe://example.com/ns"),
        uri("https://10.1.2.3/"),
        uri("urn:name"),
        address("10.1.2.3"),
        address("10.2.0.1"),
        address("fd00::1"),
    ];
    let subtrees = [
        GeneralSubtree::DnsName("example.com".to_owned()),
        GeneralSubtree::DnsName("a.example.com".to_owned()),
        GeneralSubtree::DnsName(".example.com".to_owned()),
        GeneralSubtree::Rfc822Name("example.com".to_owned()),
        GeneralSubtree::Rfc822Name("user@example.com".to_owned()),
        GeneralSubtree::IpAddress(CidrSubnet::V4([10, 1, 0, 0], [255, 255, 0, 0])),
        GeneralSubtree::IpAddress(CidrSubnet::V6([0; 16], [0; 16])),
    ];
    for is_excluded in [false, true] {
        for subtree in &subtrees {
            let mut constrained = authority("constrained");
            let list = vec![subtree.clone()];
            let (permitted_subtrees, excluded_subtrees) =
                if is_excluded { (Vec::new(), list) } else { (list, Vec::new()) };
            constrained.name_constraints =
                Some(NameConstraints { permitted_subtrees, excluded_subtrees });
            let constrained = self_signed(constrained);
            for name in &names {
                let mut own = own();
                own.subject_alt_names = vec![name.clone()];
                let verb = if is_excluded { "excludes" } else { "permits" };
                cases.push(Case {
                    name: format!("{subtree:?} {verb} {name:?}"),
                    server: None,
                    own: constrained.sign(own).der,
                    sent: Vec::new(),
                    trusted: vec![constrained.der.clone()],
                });
            }
        }
    }
}

/// Names of servers that a certificate has or not.
fn hosts(cases: &mut Vec<Case>) {
    let root = self_signed(authority("root"));
    let mut named = own();
    named.subject_alt_names = ["localhost", "*.example.com", "odd name", "a.example.org."]
        .map(|name| SanType::DnsName(name.try_into().unwrap()))
        .to_vec();
    named.subject_alt_names.push(SanType::IpAddress("10.1.2.3".parse().unwrap()));
    named.subject_alt_names.push(SanType::IpAddress("fd00::1".parse().unwrap()));
    let named = root.sign(named).der;
    // Its host stands in the common name alone.
    let unnamed = root.sign(params("own")).der;
    for server in [
        "localhost",
        "LOCALHOST",
        "localhost.",
        "a.example.com",
        "a.b.example.com",
        "example.com",
        "a.example.org",
        "own",
        "10.1.2.3",
        "10.1.2.4",
        "::ffff:10.1.2.3",
        "fd00::1",
    ] {
        for (own, kind) in [(&named, "named"), (&unnamed, "unnamed")] {
            cases.push(Case {
                name: format!("{kind}, expected to be {server}"),
                server: Some(server),
                own: own.clone(),
                sent: Vec::new(),
                trusted: vec![root.der.clone()],
            });
        }
    }
}
