//! A protection that was asked for is in force, or the member does not start.

use super::*;

#[test]
fn a_file_drops_no_setting_of_retcd() {
    use crate::flags::{Category, FLAGS, Known};
    for flag in FLAGS.iter().filter(|flag| flag.category == Category::Own) {
        let value = match flag.kind {
            ValueType::Bool => {
                if flag.default == "true" {
                    "false"
                } else {
                    "true"
                }
            }
            ValueType::Duration => "7s",
            ValueType::Urls => "http://a:1",
            ValueType::OneOf(words) => words[0],
            _ => "7",
        };
        let (variable, line) = (Known::Flag(flag).variable(), format!("--{}={value}", flag.name));
        for (line, variables) in [("", &[(&*variable, value)][..]), (&line, &[])] {
            let error = load_from(&format!("--config-file=etcd.yaml {line}"), variables, "name: a");
            let error = error.expect_err(flag.name).to_string();
            assert!(error.starts_with(&format!("--{} would be ignored", flag.name)), "{error}");
        }
    }
}

#[test]
fn a_variable_beside_a_file_is_accepted_if_no_protection_is_lost() {
    for (name, value, file, is_accepted) in [
        ("ETCD_BACKUP_URL", "/a", "backup-url: /a", true),
        ("ETCD_BACKUP_URL", "", "backup-url: /a", true),
        ("ETCD_BACKUP_URL", "/b", "backup-url: /a", false),
        ("ETCD_CONSOLE", "read", "console: edit", false),
        ("ETCD_SHADOW", "yes please", "", false),
        ("ETCD_CLIENT_CERT_AUTH", "false", "", true),
        ("ETCD_CLIENT_CERT_AUTH", "true", "", false),
        ("ETCD_PEER_CRL_FILE", "crl", "", false),
        ("ETCD_HOST_WHITELIST", "a", "host-whitelist: b", true),
        ("ETCD_ENCRYPTION_KEYFILE", "key", "", false),
        ("ETCD_AUTO_TLS", "true", "", true),
        ("ETCD_AUTH_TOKEN_TTL", "5", "", false),
        ("ETCD_BACKUP_SERVICE_HOST", "10.0.0.1", "", true),
        ("ETCD_SNAPSHOT_COUNT", "many", "", true),
    ] {
        let loaded = load_from("--config-file=etcd.yaml", &[(name, value)], file);
        assert_eq!(loaded.is_ok(), is_accepted, "{name}={value} beside {file:?}");
    }
}

#[test]
fn a_misplaced_security_key_is_refused() {
    for (text, hint) in [
        ("client-cert-auth: true", "`client-transport-security.client-cert-auth`"),
        ("peer-client-cert-auth: true", "`peer-transport-security.client-cert-auth`"),
        ("client-transport-security.client-cert-auth: true", "a dot means nesting"),
        ("peer-security: {trusted-ca-file: ca}", "`peer-transport-security.trusted-ca-file`"),
        ("client-transport-security: {client_cert_auth: 'true'}", "would be ignored"),
        ("client-transport-security: {client-cert-aut: true}", "no security setting"),
        ("ETCD_ENCRYPTION_KEY_FILE: key", "`encryption-key-file`"),
        ("encryption: {key-file: key}", "`encryption-key-file`"),
        ("encryption-key: key", "no security setting"),
        ("security: [{encryption-key-file: key}]", "`encryption-key-file`"),
        ("backup-key: key", "no security setting"),
        ("backup: {url: /a}", "`backup-url`"),
        ("name: a\n---\nencryption-key-file: key", "in the first document"),
        ("access-log: audit\naccess-log:", "write it once"),
        (
            "peer-transport-security: {trusted-ca-file: ca}\npeer-transport-security: {}",
            "write it once",
        ),
        ("backup: {backupUrl: /a}", "`backup-url`"),
    ] {
        let error = file_refused(text);
        assert!(error.contains(hint), "{text}: {error}");
    }
    file("name: a\nname: b\n---\nname: c\n---\n: [");
    assert!(load_from("--cert-file=c --key-file=k", &[("ETCD_CA_FILE", "ca")], "").is_err());
    file("base: &tls {trusted-ca-file: ca}\npeer-transport-security: *tls");
    for name in ["ETCD_ENCRYPTION_KEYFILE", "ETCD_ENCRYPTION_KEY"] {
        assert!(load_from("", &[(name, "key")], "").is_err());
        assert!(load_from("--encryption-key-file=key", &[(name, "key")], "").is_ok());
    }
    file("client-cert-auth: false\ntrusted-ca-file:\npeer-transport-security: {ca-file: ''}");
}

#[test]
fn rules_for_certificates_are_in_force_or_refused() {
    let https = "--listen-client-urls=https://127.0.0.1:1 --advertise-client-urls=https://a:1";
    let served = &format!("{https} --cert-file=c --key-file=k");
    let peers = "--listen-peer-urls=https://127.0.0.1:2";
    let metrics = "--cert-file=c --key-file=k --listen-metrics-urls=https://127.0.0.1:3";
    for (base, rules, reason) in [
        ("", "--client-cert-auth --trusted-ca-file=ca", "no listener"),
        ("", "--trusted-ca-file=ca", "no listener"),
        (metrics, "--client-cert-auth --trusted-ca-file=ca", "no listener"),
        (
            &metrics.replace("metrics", "client-http"),
            "--client-cert-auth --trusted-ca-file=ca",
            "no listener",
        ),
        ("", "--peer-client-cert-auth --peer-trusted-ca-file=ca", "no listener"),
        (https, "--auto-tls --client-cert-auth --trusted-ca-file=ca", "--auto-tls verifies no"),
        (peers, "--peer-auto-tls --peer-trusted-ca-file=ca", "--peer-auto-tls verifies no"),
        (served, "--client-cert-auth", "any public CA"),
        (peers, "--peer-cert-file=c --peer-key-file=k --peer-client-cert-auth", "any public CA"),
        (served, "--client-crl-file=crl", "--trusted-ca-file is not set"),
        (served, "--client-cert-allowed-cn=a", "--trusted-ca-file is not set"),
    ] {
        let error = refused(&format!("{base} {rules}"));
        assert!(error.contains(reason), "{rules}: {error}");
    }
    configured(&format!("{served} --auto-tls --client-cert-auth --trusted-ca-file=ca"));
    configured(&format!("{metrics} --trusted-ca-file=ca"));
    configured("--peer-trusted-ca-file=ca");
}

#[test]
fn an_encrypted_member_needs_a_choice_for_its_backup() {
    for key in ["--encryption-key-file=data.key", "--encryption-key-command=vault"] {
        let line = format!("--backup-url=/a {key}");
        assert!(refused(&line).contains("the backup would not be"));
        let diagnosis = diagnose(&Sources {
            arguments: line.split(' ').map(str::to_owned).collect(),
            variables: [].into(),
            read_file: &|_| Ok(Vec::new()),
            default_host: &|| None,
        });
        assert!(diagnosis.config.unwrap().backup.is_none(), "a check keeps the data key");
        let key_file =
            |name| configured(&format!("{line} --backup-key-file={name}")).backup.unwrap().key_file;
        assert_eq!([key_file("none"), key_file("key")], [None, Some("key".into())]);
    }
}
