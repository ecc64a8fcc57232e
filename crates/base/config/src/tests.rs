//! The three sources, together.

mod protections;

use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use retcd_net::tls::Version;
use retcd_tokens::AuthToken;

use super::*;
use crate::logging;
use crate::logging::rotation::Rotation;

/// Loads from a command line, variables and at most one file named `etcd.yaml`.
fn load_from(line: &str, variables: &[(&str, &str)], file: &str) -> Result<Command, Error> {
    let pairs = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    load(&Sources {
        arguments: line.split_whitespace().map(str::to_owned).collect(),
        variables: pairs.collect(),
        read_file: &|path| {
            if path == Path::new("etcd.yaml") {
                Ok(file.as_bytes().to_vec())
            } else {
                Err(io::ErrorKind::NotFound.into())
            }
        },
        default_host: &|| Some(Ipv4Addr::new(10, 9, 8, 7).into()),
    })
}

fn run(result: Result<Command, Error>) -> Config {
    match result.unwrap() {
        Command::Run(config) => *config,
        Command::Print(text) => panic!("printed {text}"),
    }
}

fn configured(line: &str) -> Config {
    run(load_from(line, &[], ""))
}

fn file(text: &str) -> Config {
    run(load_from("--config-file etcd.yaml", &[], text))
}

fn refused(line: &str) -> String {
    load_from(line, &[], "").expect_err(line).to_string()
}

fn file_refused(text: &str) -> String {
    load_from("--config-file=etcd.yaml", &[], text).expect_err(text).to_string()
}

#[test]
fn defaults_of_a_member() {
    let config = configured("");
    assert_eq!(config.name, "default");
    assert_eq!(config.data_dir, Path::new("default.etcd"));
    assert_eq!(config.member_dir(), Path::new("default.etcd/member"));
    assert_eq!(config.wal_dir, None);
    assert_eq!(config.listen_client_urls.to_string(), "http://localhost:2379");
    assert_eq!(config.listen_peer_urls.to_string(), "http://localhost:2380");
    assert_eq!(config.advertise_client_urls.to_string(), "http://localhost:2379");
    assert_eq!(config.initial_cluster.to_string(), "default=http://localhost:2380");
    assert_eq!(config.quota_backend_bytes, Some(2 << 30));
    assert_eq!(config.max_receive_bytes(), 2_097_152);
    assert_eq!(config.request_timeout(), Duration::from_secs(7));
    assert_eq!(config.election_ticks(), 10);
    assert_eq!((config.snapshot_count, config.snapshot_catchup_entries), (10_000, 5_000));
    assert_eq!(config.backend_batch_interval, Duration::from_secs(1));
    assert_eq!(config.watch_progress_notify_interval, Duration::from_secs(600));
    assert_eq!(config.keepalive.interval, Some(Duration::from_secs(7200)));
    assert_eq!(config.max_concurrent_streams, u32::MAX);
    assert_eq!(config.auto_compaction, AutoCompaction::Off);
    assert_eq!(config.feature_gates, FeatureGates::default());
    assert!(config.pre_vote && config.enable_grpc_gateway && !config.unsafe_no_fsync);
    assert!(config.client_threads() >= 1 && config.memory().initial_plan().cache_bytes > 1);
    config.check_first_start().unwrap();
    assert_eq!(
        config.warnings,
        [
            Warning::DefaultName("default".to_owned()),
            Warning::DefaultDataDir("default.etcd".into())
        ]
    );
}

#[test]
fn every_number_is_accepted_or_refused() {
    let longest = "2562047h47m16.854775807s";
    for flag in flags::FLAGS {
        let values: &[&str] = match flag.kind {
            ValueType::Duration => &["0", "1ns", "-1ns", longest],
            ValueType::Int => &["0", "1", "-1", "9223372036854775807", "-9223372036854775808"],
            ValueType::Uint | ValueType::Uint32 => {
                &["0", "1", "4294967295", "18446744073709551615"]
            }
            _ => continue,
        };
        for value in values {
            let line = format!("--{}={value}", flag.name);
            let Ok(Command::Run(config)) = load_from(&line, &[], "") else { continue };
            // Sums with what any member may add.
            let day = Duration::from_hours(24);
            let _ = std::time::Instant::now() + config.request_timeout() + day;
            let _ = std::time::SystemTime::now() + config.auth_token_ttl + day;
            assert!(config.snapshot_count.checked_add(u64::MAX / 4).is_some(), "{line}");
            assert!(config.snapshot_catchup_entries.checked_add(u64::MAX / 4).is_some(), "{line}");
            assert!(u32::try_from(config.max_receive_bytes()).is_ok(), "{line}");
            assert!(config.max_concurrent_streams > 0, "{line}");
            assert!(config.keepalive.interval.is_none_or(|interval| interval.as_secs() > 0));
            let _ = (config.client_threads(), config.election_ticks());
        }
    }
    assert_eq!(
        refused("--self-signed-cert-validity=293"),
        "--self-signed-cert-validity is too large"
    );
}

#[test]
fn zero_for_either_flag_turns_pings_off() {
    assert_eq!(configured("--grpc-keepalive-interval=0").keepalive.interval, None);
    assert_eq!(configured("--grpc-keepalive-timeout=0").keepalive.interval, None);
    let often = configured("--grpc-keepalive-interval=1ms").keepalive.interval;
    assert_eq!(often, Some(Duration::from_secs(1)));
}

#[test]
fn http_origins_and_profiles() {
    let config = configured("");
    assert!(config.listen_client_http_urls.is_empty());
    assert!(config.cors.names().is_empty() && config.host_whitelist.is_everything());
    assert!(!config.enable_pprof);
    let config = configured(
        "--listen-client-http-urls=http://127.0.0.1:2381 --cors=http://a,http://b \
         --host-whitelist=example.com --enable-pprof",
    );
    assert_eq!(config.listen_client_http_urls.to_string(), "http://127.0.0.1:2381");
    assert!(config.cors.contains("http://b") && !config.cors.contains("http://c"));
    assert!(config.host_whitelist.contains("example.com"));
    assert!(config.enable_pprof && configured("--log-level=debug").enable_pprof);
}

#[test]
fn tracing_is_off_by_default() {
    assert_eq!(configured("--distributed-tracing-sampling-rate=-1").tracing, None);
    let tracing = configured("--enable-distributed-tracing").tracing.unwrap();
    let expected = DistributedTracing {
        address: "localhost:4317".to_owned(),
        service_name: "etcd".to_owned(),
        instance_id: None,
        samples_per_million: 0,
    };
    assert_eq!(tracing, expected);
    let tracing = configured(
        "--experimental-enable-distributed-tracing --distributed-tracing-instance-id=i \
         --distributed-tracing-sampling-rate=1000000",
    );
    let tracing = tracing.tracing.unwrap();
    assert_eq!(
        (tracing.instance_id.as_deref(), tracing.samples_per_million),
        (Some("i"), 1_000_000)
    );
    for rate in ["-1", "1000001"] {
        let line =
            format!("--enable-distributed-tracing --distributed-tracing-sampling-rate={rate}");
        assert!(refused(&line).starts_with("distributed tracing configurition is not valid"));
    }
}

#[test]
fn typical_flags_of_a_single_member() {
    let config = configured(
        "--name s1 --data-dir /var/lib/etcd -listen-client-urls http://127.0.0.1:1,http://127.0.0.1:2 \
         --advertise-client-urls http://127.0.0.1:1 --listen-peer-urls=http://127.0.0.1:3 \
         --initial-advertise-peer-urls http://127.0.0.1:3 --initial-cluster s1=http://127.0.0.1:3 \
         --initial-cluster-state new --initial-cluster-token t --unsafe-no-fsync --log-level debug \
         --quota-backend-bytes -1 --grpc-keepalive-interval 0s --experimental-client-threads 3 \
         --experimental-value-cache-bytes 1 --metrics extensive --watch-progress-notify-interval 1ms",
    );
    assert_eq!(config.name, "s1");
    assert_eq!(config.listen_client_urls.len(), 2);
    assert_eq!(config.initial_cluster_token, "t");
    assert_eq!(config.quota_backend_bytes, None);
    assert_eq!(config.keepalive.interval, None);
    assert_eq!((config.client_threads(), config.memory().cache_bytes), (3, 1));
    assert_eq!(config.watch_progress_notify_interval, Duration::from_millis(100));
    assert!(config.unsafe_no_fsync && config.extensive_metrics);
    assert_eq!(config.log.level, logging::Level::Debug);
    config.check_first_start().unwrap();
    assert!(config.warnings.is_empty(), "{:?}", config.warnings);
}

#[test]
fn a_name_alone_names_the_cluster() {
    let config = configured("--name s1 --initial-advertise-peer-urls http://10.0.0.1:2380");
    assert_eq!(config.initial_cluster.to_string(), "s1=http://10.0.0.1:2380");
    let config = configured("--initial-advertise-peer-urls http://10.0.0.1:2380");
    assert!(config.check_first_start().is_err());
}

#[test]
fn help_and_version_print() {
    for line in ["-h", "--help", "--name x --help"] {
        let Ok(Command::Print(text)) = load_from(line, &[], "") else { panic!("{line}") };
        assert!(text.starts_with("Usage:"), "{line}");
    }
    let Ok(Command::Print(text)) = load_from("--version --cert-file x", &[], "") else { panic!() };
    assert!(text.starts_with(&help::version()));
}

#[test]
fn exit_codes() {
    for (line, code) in [
        ("--nope", 2),
        ("--name", 2),
        ("--heartbeat-interval=x", 2),
        ("--pre-vote=x", 2),
        ("leftover", 1),
        ("--election-timeout=1", 1),
        ("--config-file=missing", 1),
    ] {
        assert_eq!(load_from(line, &[], "").expect_err(line).exit_code(), code, "{line}");
    }
}

#[test]
fn values_are_refused_in_go_s_words() {
    for (line, message) in [
        (
            "--heartbeat-interval=1s",
            "invalid value \"1s\" for flag -heartbeat-interval: parse error",
        ),
        ("--pre-vote=x", "invalid boolean value \"x\" for -pre-vote: parse error"),
        (
            "--initial-cluster-state=x",
            "invalid value \"x\" for flag -initial-cluster-state: invalid value",
        ),
        (
            "--listen-peer-urls=x",
            "invalid value \"x\" for flag -listen-peer-urls: \
             URL scheme must be http, https, unix, or unixs: x",
        ),
        (
            "--heartbeat-interval=300",
            "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[300ms]",
        ),
        (
            "--election-timeout=50001",
            "--election-timeout[50001ms] is too long, and should be set less than 50000ms",
        ),
        ("--heartbeat-interval=0", "--heartbeat-interval must be >0 (set to 0ms)"),
        (
            "--listen-client-urls=http://127.0.0.1:1",
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            "--listen-peer-urls=http://example.com:1",
            "expected IP in URL for binding (http://example.com:1)",
        ),
        (
            "--initial-advertise-peer-urls=http://:1",
            "--initial-advertise-peer-urls \"http://:1\" must be \"host:port\" \
             (unexpected empty host (http://:1))",
        ),
        ("--auto-compaction-mode=x", "unknown auto-compaction-mode \"x\""),
        ("--log-outputs=default,stdout", "multi logoutput for \"default\" is not supported yet"),
        (
            "--console-color=pink",
            "--console-color \"pink\" is not red, orange, yellow, green, blue, purple, gray or #rrggbb",
        ),
        ("--log-format=xml", "unknown log format: xml, supported values json, console"),
        ("--logger=capnslog", "--logger=capnslog is removed in v3.5"),
        (
            "--feature-gates=AllBeta",
            "invalid value \"AllBeta\" for flag -feature-gates: missing bool value for AllBeta",
        ),
        (
            "--v2-deprecation=not-yet",
            "invalid value \"not-yet\" for flag -v2-deprecation: invalid value \"not-yet\"",
        ),
        ("--discovery-token=t", "both --discovery-token and --discovery-endpoints must be set"),
        ("--max-learners=-1", "--max-learners must not be negative"),
        ("--compact-hash-check-time=0s", "--compact-hash-check-time must be >0 (set to 0s)"),
    ] {
        assert_eq!(refused(line), message, "{line}");
    }
    assert!(
        refused("--initial-cluster=a=http://a:1 --discovery-srv=b")
            .starts_with("multiple discovery")
    );
    assert!(refused("--discovery-fallback=proxy").starts_with("v2 proxy is deprecated"));
}

#[test]
fn one_log_file_can_be_rotated() {
    let outputs = |line: &str| configured(line).log.outputs;
    let rotation = Rotation::from_json("{\"maxsize\":1}").unwrap();
    let rotated = logging::Output::Rotated("a.log".into(), rotation);
    let on = "--enable-log-rotation --log-rotation-config-json={\"maxsize\":1} --log-outputs";
    assert_eq!(outputs(&format!("{on}=a.log")), std::slice::from_ref(&rotated));
    assert_eq!(outputs(&format!("{on}=stderr,a.log")), [rotated, logging::Output::Stderr]);
    let both = [logging::Output::Stderr, logging::Output::Stdout];
    assert_eq!(outputs(&format!("{on}=stdout,stderr")), both);
    // Nothing is read of it while it is off.
    let off = "--log-rotation-config-json=x --log-outputs=a.log";
    assert_eq!(outputs(off), [logging::Output::File("a.log".into())]);
    let no_file =
        "--log-outputs requires a single file path when --log-rotate-config-json is defined";
    for line in ["default", "stderr", "a.log,b.log"] {
        assert_eq!(refused(&format!("{on}={line}")), no_file);
    }
    assert_eq!(refused("--enable-log-rotation"), no_file);
    let default = flags::Flag::named("log-rotation-config-json").default;
    assert_eq!(Rotation::from_json(default), Rotation::from_json("{}"));
    assert_eq!(
        refused("--enable-log-rotation --log-outputs=a.log --log-rotation-config-json=x"),
        "improperly formatted log rotation config: invalid character 'x' looking for beginning of value"
    );
}

#[test]
fn the_journal_is_an_output_of_its_own() {
    assert_eq!(configured("--log-outputs=systemd/journal").log.outputs, [logging::Output::Journal]);
    assert_eq!(
        refused("--log-outputs=systemd/journal,stderr"),
        "running with systemd/journal but other '--log-outputs' values ([\"stderr\" \
         \"systemd/journal\"]) are configured with 'default'; override 'default' value with something else"
    );
}

#[test]
fn timeouts_between_members_are_raised() {
    let config = configured("--raft-read-timeout=1s --raft-write-timeout=6s");
    let (read, write) = (config.raft_read_timeout, config.raft_write_timeout);
    assert_eq!((read, write), (Duration::from_secs(5), Duration::from_secs(6)));
    let raised = Warning::RaisedTimeout { flag: "raft-read-timeout", used: read };
    assert!(config.warnings.contains(&raised));
    assert_eq!(configured("").raft_write_timeout, Duration::from_secs(5));
}

#[test]
fn https_urls_need_a_certificate() {
    let listen = "--advertise-client-urls=http://127.0.0.1:1 --listen-client-urls";
    let missing = "TLS key/cert (--cert-file, --key-file) must be provided for client url";
    for (line, message) in [
        (
            format!("{listen}=https://127.0.0.1:1"),
            format!("{missing} https://127.0.0.1:1 with HTTPS scheme"),
        ),
        (format!("{listen}=unixs://a"), format!("{missing} unixs://a with HTTPS scheme")),
        (
            "--listen-client-http-urls=https://127.0.0.1:1".to_owned(),
            format!("{missing} https://127.0.0.1:1 with HTTPS scheme"),
        ),
        (
            "--listen-metrics-urls=https://127.0.0.1:1".to_owned(),
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
                .to_owned(),
        ),
        (
            format!(
                "{listen}=http://127.0.0.1:1 --listen-client-http-urls=https://127.0.0.1:1 --auto-tls"
            ),
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url \
             https://127.0.0.1:1"
                .to_owned(),
        ),
    ] {
        assert_eq!(refused(&line), message, "{line}");
    }
    // Half a certificate counts as one until it is read.
    for certificate in ["--cert-file=a", "--key-file=a", "--auto-tls"] {
        configured(&format!("{listen}=https://127.0.0.1:1 {certificate}"));
    }
}

#[test]
fn a_certificate_without_https_urls_is_warned_about() {
    let warnings = |line: &str| configured(line).warnings;
    let url = "http://localhost:2379".to_owned();
    let unused = Warning::UnusedCertificate { kind: UrlKind::Client, url: url.clone() };
    let without_auth = Warning::UnusedCertAuth { kind: UrlKind::Client, url };
    let found = warnings(
        "--cert-file=a --key-file=b --client-cert-auth --trusted-ca-file=c --auto-tls \
         --listen-client-urls=http://localhost:2379,https://127.0.0.1:1 --advertise-client-urls=https://a:1",
    );
    for warning in [&unused, &without_auth, &Warning::UnusedAutoTls(UrlKind::Client)] {
        assert!(found.contains(warning), "{warning:?}");
    }
    let encrypted = warnings(
        "--cert-file=a --key-file=b --client-cert-auth --advertise-client-urls=https://127.0.0.1:1 \
         --listen-client-urls=https://127.0.0.1:1 --trusted-ca-file=c",
    );
    assert!(!encrypted.contains(&unused) && !encrypted.contains(&without_auth));
}

#[test]
fn versions_and_suites_are_checked() {
    let version = "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)";
    for (line, message) in [
        ("--tls-min-version=TLS1.1", version),
        ("--tls-max-version=TLS1.1", version),
        (
            "--tls-min-version=TLS1.3 --tls-max-version=TLS1.2",
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        (
            "--tls-min-version=TLS1.3 --cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
        ("--cipher-suites=a", "unexpected TLS cipher suite \"a\""),
    ] {
        assert_eq!(refused(line), message, "{line}");
    }
    let suites = "TLS_RSA_WITH_AES_128_CBC_SHA,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
    let config = configured(&format!("--cipher-suites={suites} --tls-max-version=TLS1.2"));
    let not_offered = vec!["TLS_RSA_WITH_AES_128_CBC_SHA".to_owned()];
    assert!(config.warnings.contains(&Warning::SuitesNotOffered(not_offered)));
    let tls = config.client_security.tls;
    assert_eq!((tls.cipher_suites.len(), tls.version_max), (2, Some(Version::Tls12)));
    assert_eq!(configured("--tls-min-version=").client_security.tls.version_min, Version::Tls12);
}

#[test]
fn a_file_has_a_section_for_tls() {
    let section = "client-transport-security: {cert-file: a, key-file: b, client-cert-auth: true, \
                   trusted-ca-file: c, allowed-hostname: [d]}";
    let security =
        file(&format!("{section}\nlisten-client-urls: https://127.0.0.1:1")).client_security;
    let tls = &security.tls;
    assert_eq!((tls.cert_file.to_str(), tls.key_file.to_str()), (Some("a"), Some("b")));
    assert!(tls.client_cert_auth && tls.trusted_ca_file.to_str() == Some("c"));
    assert_eq!(tls.allowed_hostnames, ["d"]);
    assert!(file("client-transport-security: {auto-tls: true}").client_security.is_automatic);
}

#[test]
fn tokens_are_simple_or_signed_or_none() {
    let token = |value: &str| configured(&format!("--auth-token={value}")).auth_token;
    assert_eq!(token("simple"), AuthToken::Simple);
    assert_eq!(token("simple,ttl=3s"), AuthToken::Simple);
    assert_eq!(token(""), AuthToken::None);
    assert!(matches!(token("jwt,sign-method=RS256,pub-key=a,ttl=3s"), AuthToken::Signed(_)));
    for bad in [
        "jwt",
        "jwt,pub-key=a",
        "jwt,sign-method=none",
        "jwt,sign-method=RS256,ttl=soon",
        "jwt,sign-method=RS256,pub-key=a,pub-key=b",
        "jwt,sign-method=RS256,pub-key",
        "jwt,sign-method=RS256,pub-key=a=b",
        "easy",
    ] {
        assert_eq!(refused(&format!("--auth-token={bad}")), "auth: invalid auth options");
    }
    assert_eq!(configured("--auth-token-ttl=0").auth_token_ttl, Duration::from_secs(300));
}

#[test]
fn every_flag_has_a_variable() {
    for flag in flags::FLAGS {
        if ["version", "config-file"].contains(&flag.name) {
            continue;
        }
        let variable = flags::Known::Flag(flag).variable();
        let value = if flag.default.is_empty() { "" } else { flag.default };
        let result =
            load_from("", &[(&variable, value), ("ETCD_ADVERTISE_CLIENT_URLS", "http://a:1")], "");
        let config = run(result);
        let used = Warning::VariableUsed { name: variable, value: value.to_owned() };
        if !value.is_empty() && flag.name != "advertise-client-urls" {
            assert!(config.warnings.contains(&used), "--{}", flag.name);
        }
    }
}

#[test]
fn the_command_line_shadows_no_variable() {
    let config = run(load_from("--name a", &[("ETCD_INITIAL_CLUSTER_TOKEN", "t")], ""));
    assert_eq!(config.initial_cluster_token, "t");
    let error = load_from("--name a", &[("ETCD_NAME", "b")], "").unwrap_err().to_string();
    assert!(error.starts_with("conflicting environment variable ETCD_NAME is shadowed"), "{error}");

    let error = load_from("", &[("ETCD_SNAPSHOT_COUNT", "x")], "").unwrap_err().to_string();
    assert_eq!(error, "invalid value \"x\" for ETCD_SNAPSHOT_COUNT: parse error");
}

#[test]
fn unknown_variables_are_only_warned_about() {
    let variables = [("ETCD_NOPE", "1"), ("ETCD_VERSION", "v3"), ("ETCD_NAME", ""), ("OTHER", "1")];
    let config = run(load_from("--data-dir d --name n", &variables[..2], ""));
    assert_eq!(
        config.warnings,
        [
            Warning::VariableUnknown("ETCD_NOPE".to_owned()),
            Warning::VersionVariable("v3".to_owned())
        ]
    );
    assert_eq!(run(load_from("", &variables[2..], "")).name, "default");
}

#[test]
fn old_names_are_read_with_a_warning() {
    let config = configured(
        "--experimental-compaction-batch-limit 7 --experimental-txn-mode-write-with-shared-buffer=false \
         --debug --enable-v2=false --proxy off -v",
    );
    assert_eq!(config.compaction_batch_limit, 7);
    assert!(!config.feature_gates.is_enabled(Gate::TxnModeWriteWithSharedBuffer));
    assert_eq!(config.log.level, logging::Level::Debug);
    let new = |old, new: &str| Warning::OldName { old, new: new.to_owned() };
    for warning in [
        new("experimental-compaction-batch-limit", "--compaction-batch-limit"),
        new("debug", "--log-level=debug"),
        new(
            "experimental-txn-mode-write-with-shared-buffer",
            "--feature-gates=TxnModeWriteWithSharedBuffer=false",
        ),
        Warning::Ignored("enable-v2"),
        Warning::Ignored("proxy"),
        Warning::Ignored("v"),
    ] {
        assert!(config.warnings.contains(&warning), "{warning:?}");
    }
    assert!(configured("--enable-v2").warnings.contains(&Warning::Ignored("enable-v2")));
    assert!(refused("--proxy on").contains("the v2 proxy is gone"));
    assert!(refused("--discovery http://x").contains("use --discovery-token"));
    let config = configured("--experimental-corrupt-check-time 1s");
    assert_eq!(config.corrupt_check_time, Some(Duration::from_secs(1)));
}

/// etcd ignores old names in files and variables, so they must not keep a member from starting.
#[test]
fn old_settings_that_cannot_be_followed_are_passed_over() {
    let passed_over = |config: &Config| -> Vec<(&'static str, String)> {
        let old = config.warnings.iter().filter_map(|warning| match warning {
            Warning::OldValue { old, value, .. } => Some((*old, value.clone())),
            _ => None,
        });
        old.collect()
    };
    let config = file(
        "proxy: 'on'\ndiscovery: http://a/b\nexperimental-corrupt-check-time: 240m\n\
         enable-v2: yes\ndebug: maybe\n",
    );
    let expected = [
        ("experimental-corrupt-check-time", "\"240m\""),
        ("debug", "\"maybe\""),
        ("proxy", "on"),
        ("discovery", "http://a/b"),
    ];
    assert_eq!(passed_over(&config), expected.map(|(old, value)| (old, value.to_owned())));
    assert_eq!(config.corrupt_check_time, None);
    let variables =
        [("ETCD_PROXY", "on"), ("ETCD_DEBUG", "maybe"), ("ETCD_EXPERIMENTAL_MEMORY_MLOCK", "x")];
    assert_eq!(passed_over(&run(load_from("", &variables, ""))).len(), 3);
    assert!(load_from("", &[("ETCD_MEMORY_MLOCK", "x")], "").is_err(), "a name of today");
}

#[test]
fn negative_durations_count_as_zero() {
    let config = configured("--grpc-keepalive-interval=-1s --corrupt-check-time -5m");
    assert_eq!((config.keepalive.interval, config.corrupt_check_time), (None, None));
    assert!(config.warnings.contains(&Warning::NegativeDuration("corrupt-check-time")));
    assert_eq!(configured("--experimental-corrupt-check-time=-5m").corrupt_check_time, None);
    assert!(refused("--compact-hash-check-time=-1s").starts_with("--compact-hash-check-time must"));
}

#[test]
fn discovery_takes_the_place_of_a_list() {
    let line = "--name a --initial-advertise-peer-urls http://127.0.0.1:9";
    let config = configured(&format!(
        "{line} --discovery-token t --discovery-endpoints http://h:1,k:2 --discovery-user u:p:q"
    ));
    let Some(Discovery::Registry(registry)) = &config.discovery else { panic!("{config:?}") };
    let endpoint = |authority: &str, is_encrypted| RegistryEndpoint {
        authority: authority.to_owned(),
        is_encrypted,
    };
    assert_eq!(registry.endpoints, [endpoint("h:1", false), endpoint("k:2", false)]);
    let user = registry.user.as_ref().unwrap();
    assert_eq!((&*user.name, &*user.password), ("u", "p:q"));
    assert!(!format!("{config:?}").contains("p:q"), "passwords are not shown");
    assert_eq!(config.initial_cluster_token, "t");
    assert_eq!(config.initial_cluster.to_string(), "a=http://127.0.0.1:9");

    let plain = endpoint("http", false);
    for (flags, has_tls) in [
        ("--discovery-insecure-transport=false", true),
        ("--discovery-insecure-skip-tls-verify", true),
        ("--discovery-cacert=c", true),
        ("--discovery-user=u", false),
    ] {
        let endpoints = "--discovery-endpoints http://http,https://https,bare";
        let config = configured(&format!("{line} --discovery-token t {endpoints} {flags}"));
        let Some(Discovery::Registry(registry)) = &config.discovery else { panic!("{config:?}") };
        let expected = [plain.clone(), endpoint("https", true), endpoint("bare", has_tls)];
        assert_eq!(registry.endpoints, expected, "{flags}");
    }

    let config = configured(&format!("{line} --discovery-srv d --discovery-srv-name n"));
    assert_eq!(config.peer_security.tls.server_name.as_deref(), Some("d"));
    let authorities = configured(&format!("{line} --discovery-srv d --peer-trusted-ca-file c"));
    assert_eq!(authorities.peer_security.tls.server_name, None);
    let Some(Discovery::Dns { domain, service_name }) = &config.discovery else {
        panic!("{config:?}")
    };
    assert_eq!((&**domain, &**service_name), ("d", "n"));
    assert_eq!(config.initial_cluster_token, "etcd-cluster");
    assert!(configured("").discovery.is_none());
}

#[test]
fn gates_given_twice_add_up() {
    let config = configured(
        "--feature-gates FastLeaseKeepAlive=false --feature-gates InitialCorruptCheck=true",
    );
    assert!(!config.feature_gates.is_enabled(Gate::FastLeaseKeepAlive));
    assert!(config.feature_gates.is_enabled(Gate::InitialCorruptCheck));
}

#[test]
fn checkpoints_without_persistence_are_warned_about() {
    let has_warning = |gates: &str| {
        let config = configured(&format!("--feature-gates {gates}"));
        config.warnings.contains(&Warning::CheckpointWithoutPersistence)
    };
    assert!(has_warning("LeaseCheckpoint=true"));
    assert!(!has_warning("LeaseCheckpoint=true,LeaseCheckpointPersist=true"));
    assert!(refused("--feature-gates LeaseCheckpointPersist=true").contains("requires enabling"));
}

#[test]
fn deprecated_and_meaningless_flags_warn() {
    let config = configured(
        "--name n --data-dir d --max-snapshots 3 --v2-deprecation gone \
         --backend-bbolt-freelist-type map --bcrypt-cost 99 --quota-backend-bytes 9000000000 \
         --max-request-bytes 20000000",
    );
    assert_eq!((config.max_snapshots, config.bcrypt_cost), (3, 10));
    let count = |wanted: fn(&Warning) -> bool| config.warnings.iter().filter(|n| wanted(n)).count();
    assert_eq!(count(|warning| matches!(warning, Warning::Deprecated(_))), 2);
    assert_eq!(count(|warning| matches!(warning, Warning::WithoutMeaning { .. })), 2);
    assert_eq!(count(|warning| matches!(warning, Warning::BcryptCost { set: 99, used: 10 })), 1);
    assert_eq!(count(|warning| matches!(warning, Warning::LargeQuota { .. })), 1);
    assert_eq!(count(|warning| matches!(warning, Warning::LargeRequests { .. })), 1);
    assert_eq!(config.warnings.len(), 7);
}

#[test]
fn retention_is_hours_a_duration_or_revisions() {
    for (line, expected) in [
        ("--auto-compaction-retention=2", AutoCompaction::Periodic(Duration::from_secs(7200))),
        ("--auto-compaction-retention=90s", AutoCompaction::Periodic(Duration::from_secs(90))),
        ("--auto-compaction-retention=0s", AutoCompaction::Off),
        ("--auto-compaction-retention=", AutoCompaction::Off),
        ("--auto-compaction-retention=-1h", AutoCompaction::Off),
        (
            "--auto-compaction-mode=revision --auto-compaction-retention=5m",
            AutoCompaction::Revision(300_000_000_000),
        ),
        ("--auto-compaction-mode=revision", AutoCompaction::Off),
        (
            "--auto-compaction-mode=revision --auto-compaction-retention=1000",
            AutoCompaction::Revision(1000),
        ),
    ] {
        assert_eq!(configured(line).auto_compaction, expected, "{line}");
    }
    for line in [
        "--auto-compaction-retention=x",
        "--auto-compaction-retention=-1",
        "--auto-compaction-mode=revision --auto-compaction-retention=x",
    ] {
        assert!(refused(line).starts_with("error parsing CompactionRetention"), "{line}");
    }
}

#[test]
fn listening_everywhere_advertises_the_default_route() {
    let config = configured("--name s1 --listen-peer-urls http://0.0.0.0:3380");
    assert_eq!(config.initial_advertise_peer_urls.to_string(), "http://10.9.8.7:3380");
    assert_eq!(config.initial_cluster.to_string(), "s1=http://10.9.8.7:3380");
    assert!(config.warnings.contains(&Warning::DefaultHost("10.9.8.7".to_owned())));
    let config = file("listen-client-urls: http://0.0.0.0:3379");
    assert_eq!(config.advertise_client_urls.to_string(), "http://10.9.8.7:3379");
}

#[test]
fn a_file_replaces_all_other_sources() {
    let variables = [("ETCD_NAME", "env"), ("ETCD_NOPE", "x")];
    let line = "--config-file etcd.yaml --name flag";
    let config = run(load_from(line, &variables, "name: file\ndata-dir: d\n"));
    assert_eq!(config.name, "file");
    assert_eq!(config.warnings, [Warning::FileLoaded("etcd.yaml".into())]);
    let config = run(load_from("", &[("ETCD_CONFIG_FILE", "etcd.yaml")], "name: file"));
    assert_eq!(config.name, "file");
    let error = load_from("--config-file nope.yaml", &[], "").unwrap_err().to_string();
    assert!(error.starts_with("open nope.yaml: "), "{error}");
}

#[test]
fn a_file_has_its_own_types() {
    let config = file(
        "# as in production\n\
         name: 7\n\
         heartbeat-interval: 50\n\
         election-timeout: 500\n\
         listen-client-urls: http://127.0.0.1:1,http://127.0.0.1:2\n\
         grpc-keepalive-timeout: 3000000000\n\
         log-outputs: [stderr, /tmp/etcd.log]\n\
         auto-compaction-retention: 1\n\
         pre-vote: false\n\
         quota-backend-bytes: 1_000\n\
         socket-options:\n  reuse-port: true\n\
         client-transport-security:\n  cert-file: ''\n\
         discovery-config: null\n\
         wal-dir:\n\
         feature-gates: FastLeaseKeepAlive=false\n\
         experimental-snapshot-catchup-entries: 9\n\
         unknown-key: {a: 1}\n",
    );
    assert_eq!(config.name, "7");
    assert_eq!(config.heartbeat_interval, Duration::from_millis(50));
    assert_eq!(config.election_ticks(), 10);
    assert_eq!(config.listen_client_urls.len(), 2);
    assert_eq!(config.keepalive.timeout, Duration::from_secs(3));
    assert_eq!(config.log.outputs.len(), 2);
    assert_eq!(config.auto_compaction, AutoCompaction::Periodic(Duration::from_secs(3600)));
    assert_eq!(config.snapshot_catchup_entries, 9);
    assert!(!config.pre_vote && config.socket_options.reuse_port);
    assert!(!config.feature_gates.is_enabled(Gate::FastLeaseKeepAlive));
    assert!(config.warnings.contains(&Warning::FileKeyUnknown("unknown-key".to_owned())));
    // JSON is YAML, and an empty file sets nothing.
    assert_eq!(file("{\"name\": \"j\", \"socket-options\": {\"reuse-address\": true}}").name, "j");
    assert_eq!(file("# nothing\n").name, "default");
}

#[test]
fn texts_of_a_file_stay_as_they_are_and_numbers_may_be_floats() {
    let config = file(
        "Name: 0123\n\
         DATA-DIR: 1.10\n\
         initial-cluster-token: 9e10\n\
         quota-backend-bytes: 8.589934592e+09\n\
         snapshot-count: 1e4\n\
         grpc-keepalive-timeout: 7.2e+12\n\
         initial-cluster-state: ''\n\
         v2-deprecation: not-yet\n\
         listen-client-urls: https://127.0.0.1:1\n\
         client-transport-security:\n  Allowed-CN: ['a,b', 1.0]\n  cert-file: c\n  trusted-ca-file: ca\n",
    );
    assert_eq!((&*config.name, &*config.initial_cluster_token), ("0123", "9e10"));
    assert_eq!(config.data_dir, Path::new("1.10"));
    assert_eq!((config.quota_backend_bytes, config.snapshot_count), (Some(8 << 30), 10_000));
    assert_eq!(config.keepalive.timeout, Duration::from_secs(7_200));
    assert!(config.is_new_cluster);
    assert_eq!(config.client_security.tls.allowed_cns, ["a,b", "1.0"]);
    assert!(file_refused("snapshot-count: 1.5").ends_with("expected an integer"));
    assert!(file_refused("snapshot-count: 1e30").ends_with("value out of range"));
}

#[test]
fn mistakes_in_a_file() {
    for (text, message) in [
        (
            "grpc-keepalive-timeout: 3s",
            "invalid value \"3s\" for grpc-keepalive-timeout in the configuration file: \
             expected a duration as an integer of nanoseconds",
        ),
        (
            "pre-vote: 'true'",
            "invalid value \"true\" for pre-vote in the configuration file: expected true or false",
        ),
        (
            "snapshot-count: x",
            "invalid value \"x\" for snapshot-count in the configuration file: expected an integer",
        ),
        (
            "snapshot-count: -1",
            "invalid value -1 for snapshot-count in the configuration file: parse error",
        ),
        ("peer-transport-security: x", "invalid peer-transport-security"),
        (
            "initial-cluster-state: x",
            "invalid value \"x\" for initial-cluster-state in the configuration file: invalid value",
        ),
    ] {
        assert_eq!(file_refused(text), message, "{text}");
    }
    for text in ["name: [", "- a", "text"] {
        assert!(
            file_refused(text).starts_with("error converting YAML to JSON: etcd.yaml"),
            "{text}"
        );
    }
}

#[test]
fn a_file_with_too_much_in_it_is_refused() {
    file_refused(&"[".repeat(100_000));
    file_refused(&"{a: ".repeat(100_000));
    file_refused(&"- ".repeat(100_000));
    // Each line stands for ten times the one before it.
    let lines = (1..12)
        .map(|line| format!("a{line}: &a{line} [{}]\n", format!("*a{},", line - 1).repeat(10)));
    file_refused(&format!("a0: &a0 [x]\n{}", lines.collect::<String>()));
}

#[test]
fn a_member_that_joins_asks_the_first_members_too() {
    let config = configured(
        "--name a --join http://c:2380 --initial-advertise-peer-urls http://a:2380 \
         --initial-cluster a=http://a:2380,b=http://b:2380 --join-token secret --replace-after 10m",
    );
    let urls: Vec<String> = config.joining.urls.iter().map(ToString::to_string).collect();
    assert_eq!(urls, ["http://a:2380", "http://b:2380", "http://c:2380"]);
    assert_eq!(config.joining.replace_after, Some(Duration::from_secs(600)));
    assert!(!format!("{config:?}").contains("secret"));
    assert!(file("join: http://c:2380\nobserver: true").joining.is_observer);
}

#[test]
fn flags_that_do_not_go_with_the_kind_of_member_are_refused() {
    assert_eq!(refused("--observer"), "--observer needs --join");
    assert_eq!(refused("--join-token t"), "--join-token needs --join");
    assert_eq!(
        refused("--arbiter --leader-priority 1"),
        "--arbiter and --leader-priority cannot be used together"
    );
    assert_eq!(refused("--arbiter-log-bytes 600"), "--arbiter-log-bytes must be at least 4000000");
    assert_eq!(
        refused("--join http://c:2380 --force-new-cluster"),
        "--join and --force-new-cluster cannot be used together"
    );
}

#[test]
fn only_a_setting_by_name_switches_a_protection_of_retcd_off() {
    let off = |line, gate| configured(line).feature_gates.is_switched_off(gate);
    assert!(!off("", Gate::LeaseCheckpoint));
    assert!(!off("--feature-gates=AllAlpha=false", Gate::LeaseCheckpoint));
    assert!(off("--feature-gates=LeaseCheckpoint=false", Gate::LeaseCheckpoint));
    assert!(off("--experimental-initial-corrupt-check=false", Gate::InitialCorruptCheck));
    let periodically = |line| configured(line).compares_periodically;
    let lines = ["", "--corrupt-check-time=1h", "--corrupt-check-time=0"];
    assert_eq!(lines.map(periodically), [true, true, false]);
}

#[test]
fn a_file_does_not_override_a_safeguard_silently() {
    for (flag, variables) in [
        ("--shadow", &[][..]),
        ("--auth-file=users.json", &[]),
        ("", &[("ETCD_HOLD_CLUSTER_VERSION", "true")]),
        ("", &[("ETCD_EXCLUSIVE_DIR", "volume")]),
    ] {
        let loaded = load_from(&format!("--config-file etcd.yaml {flag}"), variables, "name: a");
        assert!(matches!(loaded, Err(Error::IgnoredSafeguard { .. })), "{loaded:?}");
    }
    let both = load_from(
        "--config-file etcd.yaml --hold-cluster-version",
        &[],
        "hold-cluster-version: true",
    );
    assert!(run(both).holds_cluster_version);
    assert_eq!(refused("--shadow"), "--shadow needs --join");
}

#[test]
fn a_shadow_user_needs_a_shadow_and_a_password() {
    let shadow = "--shadow --join http://10.0.0.1:2380";
    for flags in ["--shadow-user me:a:b", "--shadow-user me --shadow-password a:b"] {
        let user = run(load_from(&format!("{shadow} {flags}"), &[], "")).joining.shadow_user;
        assert_eq!(user.map(|it| [it.name, it.password]).unwrap(), ["me", "a:b"]);
        assert_eq!(refused(flags), "--shadow-user needs --shadow");
    }
    for (flags, error) in [
        ("--shadow-user me", "--shadow-user needs --shadow-password"),
        ("--shadow-password a", "--shadow-password needs --shadow-user"),
    ] {
        assert_eq!(refused(&format!("{shadow} {flags}")), error);
    }
    let twice = refused(&format!("{shadow} --shadow-user me:secret --shadow-password secret"));
    assert!(twice.contains("given twice") && !twice.contains("secret"), "{twice}");
}
