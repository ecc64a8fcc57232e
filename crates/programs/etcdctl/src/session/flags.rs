//! The global flags, their variables, and which of them a context can store.

use retcd_command_line::Flag;

use super::context_files;

pub(super) const PREFIX: &str = "ETCDCTL_";

/// The flags of every command.
pub(crate) static GLOBAL_FLAGS: [Flag; 23] = [
    Flag::text("context", "", "name of saved connection flags (see `etcdctl context`)")
        .completed_by(context_files::completions),
    Flag::list("endpoints", "127.0.0.1:2379", "comma-separated client endpoints of the members"),
    Flag::bool("debug", "print the global flags before doing anything"),
    Flag::text("write-out", "simple", "output format (fields, json, protobuf, simple, table)")
        .short('w')
        .one_of(&["fields", "json", "protobuf", "simple", "table"]),
    Flag::bool("hex", "write bytes as hexadecimal escapes"),
    Flag::duration("dial-timeout", "2s", "timeout for connecting to a member"),
    Flag::duration(
        "command-timeout",
        "5s",
        "timeout for a short command, excluding the dial timeout",
    ),
    Flag::duration(
        "keepalive-time",
        "2s",
        "idle time before a keepalive ping on a connection with open calls",
    ),
    Flag::duration("keepalive-timeout", "6s", "timeout for a keepalive ping"),
    Flag::int("max-request-bytes", "largest request to send (0 means 2 MiB)"),
    Flag::int("max-recv-bytes", "largest response to accept (0 means 2147483647)"),
    Flag::on("insecure-transport", "connect without TLS"),
    Flag::on("insecure-discovery", "accept SRV records of members without TLS"),
    Flag::bool(
        "insecure-skip-tls-verify",
        "do not verify the certificates of members (for tests only)",
    ),
    Flag::text("cert", "", "client certificate file (mTLS)"),
    Flag::text("key", "", "private key file of the client certificate"),
    Flag::text("cacert", "", "CA file to verify the members' certificates"),
    USER,
    Flag::text("password", "", "password to authenticate with (then --user holds the name only)")
        .secret(),
    Flag::text(
        "password-command",
        "",
        "shell command that prints the password, instead of --password",
    )
    .secret(),
    Flag::text("auth-jwt-token", "", "token to authenticate with, instead of a user and password")
        .secret(),
    Flag::text("discovery-srv", "", "domain whose SRV records name the members").short('d'),
    Flag::text("discovery-srv-name", "", "suffix of the SRV service name"),
];

pub(super) const USER: Flag =
    Flag::text("user", "", "name[:password] to authenticate with (prompts for a missing password)")
        .secret_after_colon();

/// The flags that name files.
pub(super) const FILES: [&str; 3] = ["cacert", "cert", "key"];

/// What a global flag is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Selects the cluster or the user. A context stores it, and excludes its variable.
    Connection,
    /// A password or a token, which a context never stores.
    Credential,
    /// A timeout or a size limit. A context stores it, and its variable overrides the context.
    Limit,
    Output,
    Context,
}

pub(super) fn purpose(flag: &Flag) -> Purpose {
    match flag.name {
        "context" => Purpose::Context,
        "debug" | "write-out" | "hex" => Purpose::Output,
        "password" | "auth-jwt-token" => Purpose::Credential,
        "dial-timeout" | "command-timeout" | "keepalive-time" | "keepalive-timeout"
        | "max-request-bytes" | "max-recv-bytes" => Purpose::Limit,
        _ => Purpose::Connection,
    }
}

pub(super) fn variable(flag: &Flag) -> String {
    format!("{PREFIX}{}", flag.name.to_uppercase().replace('-', "_"))
}
