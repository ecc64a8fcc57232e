//! `etcd grpc-proxy`: its command line.

use std::path::PathBuf;
use std::process::ExitCode;

use retcd_command_line::{Action, Command, Exit, Failure, Flag, Flags, Invocation};
use retcd_config::logging;
use retcd_net::tls;
use retcd_proxy::grpc_proxy::{self, Domain, Settings, UpstreamTls};

static ETCD: Command =
    Command { subcommands: &[GRPC_PROXY], ..Command::new("etcd", "", Action::Group) };

const GRPC_PROXY: Command = Command {
    short: "grpc-proxy related command",
    long: "A proxy that gathers the watches, leases and reads of many clients into few streams to the cluster.",
    subcommands: &[START],
    ..Command::new("grpc-proxy", "", Action::Group)
};

const START: Command = Command {
    short: "start the grpc proxy",
    long: "Starts the proxy. docs/develop/proxies.md has an example, and says what clients notice.",
    flags: &[
        Flag::text("listen-addr", "127.0.0.1:23790", "where clients connect"),
        Flag::text("metrics-addr", "", "a URL for health and metrics alone"),
        Flag::list("endpoints", "127.0.0.1:2379", "members of the cluster"),
        Flag::duration(
            "endpoints-auto-sync-interval",
            "0s",
            "how often to ask the cluster for its members; 0 never does",
        ),
        Flag::text("discovery-srv", "", "the domain whose SRV records name the members"),
        Flag::text("discovery-srv-name", "", "the service name in these records"),
        Flag::bool("insecure-discovery", "use records of members without a valid certificate, too"),
        Flag::text(
            "advertise-client-url",
            "127.0.0.1:23790",
            "where clients reach this proxy; empty: `member list` shows the cluster",
        ),
        Flag::text("resolver-prefix", "", "register under this key, with others that use the same"),
        Flag::int("resolver-ttl", "time to live of the registration, in seconds"),
        Flag::text("namespace", "", "the prefix of all keys in the cluster"),
        Flag::text(
            "experimental-leasing-prefix",
            "",
            "cache keys that this proxy owns by a key with this prefix",
        ),
        Flag::bool(
            "experimental-serializable-ordering",
            "no read is older than what was read before",
        ),
        Flag::text("cacert", "", "the CAs for the members' certificates"),
        Flag::text("cert", "", "the certificate shown to members"),
        Flag::text("key", "", "its key"),
        Flag::bool(
            "insecure-skip-tls-verify",
            "accept any certificate of a member; for tests only",
        ),
        Flag::text("cert-file", "", "the certificate shown to clients"),
        Flag::text("key-file", "", "its key"),
        Flag::text("trusted-ca-file", "", "the CAs for certificates, which clients must show then"),
        Flag::text("client-crl-file", "", "the list of revoked client certificates"),
        Flag::bool("auto-tls", "make the certificate shown to clients"),
        Flag::uint_of("self-signed-cert-validity", "1", "for how many years it is valid"),
        Flag::text("data-dir", "default.proxy", "where it is kept"),
        Flag::list("listen-cipher-suites", "", "cipher suites for TLS 1.2"),
        Flag::text("tls-min-version", "TLS1.2", "the oldest version of TLS")
            .one_of(&["TLS1.2", "TLS1.3"]),
        Flag::text("tls-max-version", "", "the newest version of TLS")
            .one_of(&["TLS1.2", "TLS1.3"]),
        Flag::int_of("max-send-bytes", "1572864", "the size of the largest request to a member"),
        Flag::int_of("max-recv-bytes", "2147483647", "the size of the largest answer of a member"),
        Flag::uint_of("max-concurrent-streams", "4294967295", "calls at a time of one connection"),
        Flag::duration(
            "dial-keepalive-time",
            "0s",
            "ping a member after this time of silence; at least 10s",
        ),
        Flag::duration("dial-keepalive-timeout", "20s", "how long it has to answer"),
        Flag::bool("permit-without-stream", "ping members also while there are no calls"),
        Flag::duration("grpc-keepalive-min-time", "5s", "accepted: clients may ping at any time"),
        Flag::duration("grpc-keepalive-interval", "2h", "ping a client after this time of silence"),
        Flag::duration("grpc-keepalive-timeout", "20s", "how long it has to answer"),
        Flag::bool("enable-pprof", "serve profiles below /debug/pprof/"),
        Flag::bool("debug", "log more"),
        Flag::bool("experimental-enable-grpc-logging", "log all requests and answers"),
    ],
    ..Command::new("start", "", Action::Run(start))
};

/// Runs with the arguments of the program.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    let arguments: Vec<Vec<u8>> = arguments.iter().map(|word| word.clone().into()).collect();
    match retcd_command_line::run(&ETCD, &arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

fn start(invocation: &Invocation) -> Result<(), Failure> {
    let settings = settings(&invocation.flags).map_err(|text| Failure::new(Exit::Error, text))?;
    let level =
        if invocation.flags.bool("debug") { logging::Level::Debug } else { logging::Level::Info };
    let log = logging::Settings { level, ..logging::Settings::default() };
    logging::install(&log).map_err(|error| Failure::error(&error))?;
    crate::log_arguments();
    grpc_proxy::run(settings).map_err(|error| Failure::error(&error))
}

/// Reads and checks the flags; the errors have etcd's words.
fn settings(flags: &Flags) -> Result<Settings, String> {
    let path = |name| PathBuf::from(flags.text(name));
    let text = |name| flags.text(name).to_owned();
    let size = |name| usize::try_from(flags.int(name)).unwrap_or(0);
    let (prefix, ttl) = (text("resolver-prefix"), flags.int("resolver-ttl"));
    if !prefix.is_empty() && ttl < 1 {
        return Err(format!("invalid resolver-ttl {ttl}"));
    }
    if prefix.is_empty() && ttl > 0 {
        return Err(format!("invalid resolver-prefix {prefix:?}"));
    }
    let advertised = text("advertise-client-url");
    if !prefix.is_empty() && advertised.is_empty() {
        return Err(format!("invalid advertise-client-url {advertised:?}"));
    }
    let years = flags.uint("self-signed-cert-validity");
    if flags.bool("auto-tls") && years == 0 {
        return Err(tls::SelfSignedError::NoValidity.to_string());
    }
    let streams_max = flags.uint("max-concurrent-streams");
    let streams_max = u32::try_from(streams_max).map_err(|_| {
        format!("invalid max-concurrent-streams {streams_max}: it is at most {}", u32::MAX)
    })?;
    Ok(Settings {
        listen_addr: text("listen-addr"),
        metrics_addr: text("metrics-addr"),
        endpoints: flags.list("endpoints"),
        domain: Domain {
            name: text("discovery-srv"),
            service_name: text("discovery-srv-name"),
            accepts_insecure: flags.bool("insecure-discovery"),
            trusted_ca_file: path("cacert"),
        },
        auto_sync_interval: flags.duration("endpoints-auto-sync-interval"),
        dial_keepalive_time: flags.duration("dial-keepalive-time"),
        dial_keepalive_timeout: flags.duration("dial-keepalive-timeout"),
        permit_without_stream: flags.bool("permit-without-stream"),
        data_dir: path("data-dir"),
        send_bytes_max: size("max-send-bytes"),
        receive_bytes_max: size("max-recv-bytes"),
        upstream_tls: UpstreamTls {
            ca_file: path("cacert"),
            cert_file: path("cert"),
            key_file: path("key"),
            skips_verification: flags.bool("insecure-skip-tls-verify"),
        },
        tls: own_tls(flags)?,
        auto_tls: flags.bool("auto-tls"),
        self_signed_years: u32::try_from(years).unwrap_or(u32::MAX),
        advertise_client_url: advertised,
        resolver_prefix: prefix,
        resolver_ttl: ttl,
        namespace: text("namespace"),
        leasing_prefix: text("experimental-leasing-prefix"),
        is_ordered: flags.bool("experimental-serializable-ordering"),
        enable_pprof: flags.bool("enable-pprof"),
        logs_calls: flags.bool("experimental-enable-grpc-logging"),
        keepalive_interval: flags.duration("grpc-keepalive-interval"),
        keepalive_timeout: flags.duration("grpc-keepalive-timeout"),
        streams_max,
    })
}

/// TLS for the connections of clients.
fn own_tls(flags: &Flags) -> Result<tls::Settings, String> {
    let path = |name| PathBuf::from(flags.text(name));
    let version = |name: &str| {
        let text = flags.text(name);
        let version = (!text.is_empty()).then(|| text.parse::<tls::Version>());
        version.transpose().map_err(|error| format!("{name} is invalid: {error}"))
    };
    let (min, max) = (version("tls-min-version")?.unwrap_or_default(), version("tls-max-version")?);
    let cipher_suites = flags.list("listen-cipher-suites");
    tls::check_protocol(min, max, &cipher_suites).map_err(|error| error.to_string())?;
    Ok(tls::Settings {
        cert_file: path("cert-file"),
        key_file: path("key-file"),
        trusted_ca_file: path("trusted-ca-file"),
        crl_file: path("client-crl-file"),
        version_min: min,
        version_max: max,
        cipher_suites,
        ..tls::Settings::default()
    })
}

#[cfg(test)]
mod tests {
    use retcd_command_line::{Parsed, parse};

    use super::*;

    fn read(line: &str) -> Result<Settings, String> {
        let words: Vec<Vec<u8>> = line.split_whitespace().map(Into::into).collect();
        let Parsed { flags, .. } = parse(START.flags.iter(), &words)?;
        settings(&flags)
    }

    #[test]
    fn defaults_are_those_of_etcd() {
        let settings = read("").unwrap();
        assert_eq!(settings.listen_addr, "127.0.0.1:23790");
        assert_eq!(settings.endpoints, ["127.0.0.1:2379"]);
        assert_eq!(
            (settings.send_bytes_max, settings.receive_bytes_max),
            (1_572_864, 2_147_483_647)
        );
        assert_eq!(settings.streams_max, u32::MAX);
        assert!(settings.tls.is_empty() && !settings.auto_tls);
    }

    #[test]
    fn contradictions_are_refused_in_etcd_s_words() {
        for (line, message) in [
            ("--resolver-prefix=a", "invalid resolver-ttl 0"),
            ("--resolver-ttl=5", "invalid resolver-prefix \"\""),
            (
                "--resolver-prefix=a --resolver-ttl=5 --advertise-client-url=",
                "invalid advertise-client-url \"\"",
            ),
            (
                "--auto-tls --self-signed-cert-validity=0",
                "selfSignedCertValidity is invalid,it should be greater than 0",
            ),
            (
                "--tls-min-version=TLS1.3 --tls-max-version=TLS1.2",
                "min version (TLS1.3) is greater than max version (TLS1.2)",
            ),
            (
                "--tls-min-version=TLS1.3 --listen-cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
                "cipher suites cannot be configured when only TLS1.3 is enabled",
            ),
        ] {
            assert_eq!(read(line).unwrap_err(), message, "{line}");
        }
        assert!(
            read("--tls-min-version=SSL3").unwrap_err().starts_with("tls-min-version is invalid")
        );
    }
}
