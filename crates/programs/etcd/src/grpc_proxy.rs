//! `etcd grpc-proxy`: its command line.

use std::path::PathBuf;
use std::process::ExitCode;

use retcd_command_line::{Action, Command, Exit, Failure, Flag, Flags, Invocation};
use retcd_config::logging;
use retcd_config::{Security, UrlKind};
use retcd_net::tls;
use retcd_proxy::grpc_proxy::{self, Domain, Settings, UpstreamTls};

static ETCD: Command =
    Command { subcommands: &[GRPC_PROXY], ..Command::new("etcd", "", Action::Group) };

const GRPC_PROXY: Command = Command {
    short: "grpc-proxy related command",
    long: "A proxy that coalesces the watches, leases and reads of many clients into a few streams to the cluster.",
    subcommands: &[START],
    ..Command::new("grpc-proxy", "", Action::Group)
};

pub(crate) const START: Command = Command {
    short: "start the grpc proxy",
    long: "Starts the gRPC proxy. See docs/develop/proxies.md for an example and its effects on clients.",
    flags: &[
        Flag::text("listen-addr", "127.0.0.1:23790", "address to listen on"),
        Flag::text("metrics-addr", "", "additional URL that serves only health and metrics"),
        Flag::list("endpoints", "127.0.0.1:2379", "comma-separated endpoints of the members"),
        Flag::duration(
            "endpoints-auto-sync-interval",
            "0s",
            "how often to update the endpoints from the member list (0 means never)",
        ),
        Flag::text(
            "discovery-srv",
            "",
            "domain whose SRV records _etcd-client-ssl._tcp and _etcd-client._tcp list the members; replaces --endpoints",
        ),
        Flag::text("discovery-srv-name", "", "suffix -NAME of the SRV service names"),
        Flag::bool(
            "insecure-discovery",
            "accept SRV records of members without TLS or a valid certificate",
        ),
        Flag::text(
            "advertise-client-url",
            "127.0.0.1:23790",
            "address that `member list` shows for this proxy; if empty, it shows the cluster's members",
        ),
        Flag::text(
            "resolver-prefix",
            "",
            "key prefix to register this proxy under; `member list` shows all proxies with that prefix, and clients can \
             discover them by it",
        ),
        Flag::int("resolver-ttl", "TTL of the registration's lease, in seconds"),
        Flag::text(
            "namespace",
            "",
            "prefix that is added to all keys in the cluster and hidden from clients",
        ),
        Flag::text(
            "experimental-leasing-prefix",
            "",
            "serve linearizable reads from memory for keys that this proxy owns, and record ownership under this prefix. \
             All writers of these keys must use the same prefix. Reads with a token always go to the cluster, which \
             checks permissions",
        ),
        Flag::bool(
            "experimental-serializable-ordering",
            "never return a read older than one that any client of this proxy has seen",
        ),
        Flag::text("cacert", "", "CA file to verify the members' certificates"),
        Flag::text(
            "cert",
            "",
            "client certificate for connections to members; one with a common name is refused, since all clients would \
             act as that user",
        ),
        Flag::text("key", "", "private key of --cert"),
        Flag::bool(
            "insecure-skip-tls-verify",
            "do not verify the members' certificates (for tests only)",
        ),
        Flag::text("cert-file", "", "server certificate for client connections"),
        Flag::text("key-file", "", "private key of --cert-file"),
        Flag::text(
            "trusted-ca-file",
            "",
            "CA file to verify clients, which must then present a certificate (mTLS)",
        ),
        Flag::text("client-crl-file", "", "certificate revocation list (CRL) for clients"),
        Flag::bool("auto-tls", "generate a self-signed server certificate"),
        Flag::uint_of(
            "self-signed-cert-validity",
            "1",
            "validity of the --auto-tls certificate, in years",
        ),
        Flag::text("data-dir", "default.proxy", "directory for the --auto-tls certificate"),
        Flag::list(
            "listen-cipher-suites",
            "",
            "TLS 1.2 cipher suites for clients, like a member's --cipher-suites",
        ),
        Flag::text("tls-min-version", "TLS1.2", "minimum TLS version for clients")
            .one_of(&["TLS1.2", "TLS1.3"]),
        Flag::text("tls-max-version", "", "maximum TLS version for clients")
            .one_of(&["TLS1.2", "TLS1.3"]),
        Flag::int_of("max-send-bytes", "1572864", "maximum size of a request to a member"),
        Flag::int_of("max-recv-bytes", "2147483647", "maximum size of a response from a member"),
        Flag::uint_of(
            "max-concurrent-streams",
            "4294967295",
            "maximum number of concurrent calls per client connection",
        ),
        Flag::duration(
            "dial-keepalive-time",
            "0s",
            "ping a member after this idle time; 0 and values below 10s mean 10s",
        ),
        Flag::duration("dial-keepalive-timeout", "20s", "timeout for a ping to a member"),
        Flag::bool("permit-without-stream", "ping members even when there are no calls"),
        Flag::duration(
            "grpc-keepalive-min-time",
            "5s",
            "accepted and ignored: client pings are not rate-limited",
        ),
        Flag::duration("grpc-keepalive-interval", "2h", "ping a client after this idle time"),
        Flag::duration("grpc-keepalive-timeout", "20s", "timeout for a ping to a client"),
        Flag::bool("enable-pprof", "serve profiles under /debug/pprof/"),
        Flag::bool("debug", "enable debug logging"),
        Flag::bool(
            "experimental-enable-grpc-logging",
            "log every request and response, without passwords and tokens",
        ),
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
    let stop = crate::stop_request::StopRequest::default();
    stop.listen().map_err(|error| Failure::error(&error))?;
    grpc_proxy::run(settings, stop.token()).map_err(|error| Failure::error(&error))?;
    stop.exit();
    Ok(())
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
    let tls = tls::Settings {
        cert_file: path("cert-file"),
        key_file: path("key-file"),
        trusted_ca_file: path("trusted-ca-file"),
        crl_file: path("client-crl-file"),
        version_min: min,
        version_max: max,
        cipher_suites,
        ..tls::Settings::default()
    };
    let security = Security { tls, is_automatic: flags.bool("auto-tls") };
    let enforced = security.check_enforced(UrlKind::Client, security.has_certificate());
    enforced.map(|()| security.tls).map_err(|error| error.to_string())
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
                "--auto-tls --trusted-ca-file=ca",
                "--trusted-ca-file would have no effect, and clients without a certificate would be served: --auto-tls verifies no certificates",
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
