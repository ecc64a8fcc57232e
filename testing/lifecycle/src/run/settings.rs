//! Settings: how the setup of a story becomes the flags of members and tools, and the credentials of clients.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use retcd_client::{Client, Tls};
use retcd_testkit::{Authority, Pods, ServerFlags, clean_command};

use super::backup_location::BackupLocation;
use super::host::{Affiliation, Bootstrap, Host};
use crate::programs;
use crate::story::{Choice, Choices, KEYS, Kind, Program};

pub(super) const ROOT_PASSWORD: &str = "root-password-4f1c";
/// Part of the key command, as the token for a vault would be.
pub(super) const VAULT_TOKEN: &str = "vault-token-93be";

const SMALL_QUOTA_BYTES: u64 = 24 << 20;
/// With unequal quotas, what an observer has in place of the default. The voters' default stands for a raised quota.
const OBSERVER_QUOTA_BYTES: u64 = 4 << 20;
pub(super) const SMALL_DISK_MEGABYTES: u32 = 768;
pub(super) const SLOW_ROUND_TRIP: Duration = Duration::from_millis(50);

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const MESSAGE_BYTES_MAX: usize = 64 << 20;

#[derive(Debug)]
pub(super) struct Settings {
    setup: Choices,
    authority: Option<Authority>,
    pub(super) backup: BackupLocation,
    auth_file: Option<PathBuf>,
}

impl Settings {
    pub(super) fn new(setup: &Choices, dir: &Path, pods: Option<&Pods>) -> Self {
        let authority = setup.contains(&Choice::Mtls).then(Authority::new);
        if let Some(authority) = &authority {
            let of_pods = pods.map_or_default(Pods::certificate_hosts);
            let hosts: Vec<_> =
                of_pods.iter().map(String::as_str).chain(["127.0.0.1", "localhost"]).collect();
            for name in ["member", "root", "user"] {
                authority.sign(name, &hosts);
            }
        }
        let backup = BackupLocation::new(setup, dir);
        let auth_file = setup.contains(&Choice::AuthFile).then(|| write_auth_file(dir));
        Settings { setup: setup.clone(), authority, backup, auth_file }
    }

    pub(super) fn has(&self, choice: Choice) -> bool {
        self.setup.contains(&choice)
    }

    pub(super) fn is_encrypted(&self) -> bool {
        KEYS.iter().any(|choice| self.has(*choice))
    }

    /// Whether root logs in with a password and new hosts need a token. With mTLS a certificate does both.
    pub(super) fn needs_login(&self) -> bool {
        self.has(Choice::Auth) && !self.has(Choice::Mtls)
    }

    pub(super) fn scheme(&self) -> &'static str {
        if self.authority.is_some() { "https" } else { "http" }
    }

    pub(super) fn certificate_dir(&self) -> Option<PathBuf> {
        self.authority.as_ref().map(|authority| authority.path(""))
    }

    /// An arbiter refuses `--wal-dir`.
    pub(super) fn has_separate_wal_dir(&self, host: &Host) -> bool {
        self.has(Choice::WalDir) && host.kind != Kind::Arbiter
    }

    pub(super) fn wal_dir(&self, host: &Host) -> PathBuf {
        let usual = host.data_dir().join("member/wal");
        if self.has_separate_wal_dir(host) { host.separate_wal_dir() } else { usual }
    }

    /// The flags that name the directories of a host, for `etcd` and `etcdutl`.
    pub(super) fn directory_flags(&self, host: &Host) -> Vec<String> {
        let mut flags = vec![format!("--data-dir={}", host.data_dir().display())];
        flags.extend(self.wal_dir_flag(host));
        flags
    }

    fn wal_dir_flag(&self, host: &Host) -> Option<String> {
        self.has_separate_wal_dir(host)
            .then(|| format!("--wal-dir={}", host.separate_wal_dir().display()))
    }

    /// The flag with which `etcd` and `etcdutl` get the keys in a file.
    pub(super) fn key_flag(&self, file: &Path) -> Option<String> {
        let file = file.display();
        self.is_encrypted().then(|| {
            if self.has(Choice::KeyCommand) {
                format!("--encryption-key-command=VAULT_TOKEN={VAULT_TOKEN} cat '{file}'")
            } else {
                format!("--encryption-key-file={file}")
            }
        })
    }

    /// The command that starts a host. `seeds` are the peer URLs for `--join`.
    pub(super) fn member_command(&self, host: &Host, seeds: &str) -> Command {
        let mut command = self.plain_command(host, host.data_dir());
        command.args(self.wal_dir_flag(host)).args(bootstrap_flags(host, seeds));
        command.args(host.extra_flag);
        if host.is_retcd() {
            command.args(self.retcd_flags(host)).args(self.backup_flags(host));
            command.envs(self.backup.environment());
        }
        if self.has(Choice::SmallLog) && host.kind != Kind::Arbiter {
            command.env("RETCD_SMALL_LOG", "1");
        }
        if host.kind == Kind::Arbiter {
            // Stories write too little to exceed the default.
            command.env("ETCD_ARBITER_LOG_BYTES", "56000000");
        }
        command
    }

    /// The command for a host, without bootstrap flags and without the flags that only retcd has.
    pub(super) fn plain_command(&self, host: &Host, data_dir: PathBuf) -> Command {
        let addresses = &host.addresses;
        let flags = ServerFlags {
            name: host.name.clone(),
            data_dir,
            client_url: addresses.client_url(),
            listen_peer_url: addresses.listen_peer_url(),
            advertised_peer_url: addresses.peer_url(),
        };
        let mut command = flags.command(&program_path(host.program, "etcd"));
        command.arg(format!("--listen-metrics-urls={}", addresses.metrics.url()));
        command.args(self.common_flags(host));
        command
    }

    fn common_flags(&self, host: &Host) -> Vec<String> {
        let mut flags = Vec::new();
        if let Some(authority) = &self.authority {
            for prefix in ["--", "--peer-"] {
                flags.extend([
                    format!("{prefix}cert-file={}", authority.file("member.crt")),
                    format!("{prefix}key-file={}", authority.file("member.key")),
                    format!("{prefix}trusted-ca-file={}", authority.file("ca.crt")),
                    format!("{prefix}client-cert-auth"),
                ]);
            }
        }
        if self.has(Choice::SmallQuota) {
            flags.push(format!("--quota-backend-bytes={SMALL_QUOTA_BYTES}"));
        } else if self.has(Choice::UnequalQuotas) && host.kind == Kind::Observer {
            flags.push(format!("--quota-backend-bytes={OBSERVER_QUOTA_BYTES}"));
        }
        if self.has(Choice::FrequentSnapshots) || self.has(Choice::TruncatedLog) {
            flags.push("--snapshot-count=50".to_owned());
        }
        if self.has(Choice::TruncatedLog) && !host.program.is_before_3_6() {
            flags.push("--snapshot-catchup-entries=50".to_owned());
        }
        if self.has(Choice::CorruptCheck) && host.kind != Kind::Arbiter {
            let prefix = if host.program.is_before_3_6() { "experimental-" } else { "" };
            flags.push(format!("--{prefix}corrupt-check-time=3s"));
        }
        if self.has(Choice::V2Keys) && host.program.is_before_3_6() {
            flags.push("--enable-v2".to_owned());
        }
        flags
    }

    fn retcd_flags(&self, host: &Host) -> Vec<String> {
        let shadow_user = format!("--shadow-user=root:{ROOT_PASSWORD}");
        let flags = [
            (host.is_shadow() && self.needs_login(), shadow_user.as_str()),
            (host.kind == Kind::Arbiter, "--arbiter"),
            (!self.has(Choice::Compression), "--compress-values=false"),
            (self.has(Choice::ReplaceAfter), "--replace-after=1h"),
            // A story ends before the default interval.
            (self.has(Choice::FrequentSnapshots), "--compact-hash-check-time=1s"),
            (
                self.has(Choice::LegacyAccess) && host.program == Program::Current,
                "--allow-legacy-access",
            ),
            (
                self.has(Choice::SmallMemory) && host.program == Program::Current,
                "--memory-limit-bytes=134217728",
            ),
        ];
        let flags = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, it)| it.to_owned());
        let reads_users =
            host.program == Program::Current && host.kind != Kind::Arbiter && !host.is_shadow();
        let auth_file = self.auth_file.iter().filter(|_| reads_users);
        let auth_file = auth_file.map(|path| format!("--auth-file={}", path.display()));
        flags.chain(auth_file).chain(self.key_flag(&host.key_file())).collect()
    }

    fn backup_flags(&self, host: &Host) -> Vec<String> {
        let is_exempt = host.kind == Kind::Arbiter
            || host.is_shadow()
            || host.affiliation == Affiliation::Separate;
        if is_exempt || !self.has(Choice::Backup) {
            return Vec::new();
        }
        let mut flags = vec![format!("--backup-url={}", self.backup.url())];
        // The last release needs no explicit choice, and would take `none` for a file.
        let is_plain_by_choice = self.is_encrypted() && host.program == Program::Current;
        let plain = is_plain_by_choice.then(|| "--backup-key-file=none".to_owned());
        flags.extend(self.backup.key_flag().or(plain));
        flags.extend(
            self.has(Choice::FrequentCopies).then(|| "--backup-copy-interval=4s".to_owned()),
        );
        flags
    }

    /// The `etcdctl` of a program, with these endpoints and root's credentials.
    pub(super) fn etcdctl(&self, program: Program, endpoints: &[String]) -> Command {
        let mut command = program_command(program, "etcdctl");
        command.envs(self.etcdctl_variables(endpoints));
        command
    }

    pub(super) fn etcdctl_variables(&self, endpoints: &[String]) -> Vec<(String, String)> {
        let options = self.etcdctl_options(endpoints).into_iter();
        options.map(|(name, value)| (format!("ETCDCTL_{}", name.to_uppercase()), value)).collect()
    }

    /// The endpoints and root's credentials, by the names of their flags.
    pub(super) fn etcdctl_options(&self, endpoints: &[String]) -> Vec<(&'static str, String)> {
        let mut options = vec![("endpoints", endpoints.join(","))];
        if let Some(authority) = &self.authority {
            let files = [("cacert", "ca.crt"), ("cert", "root.crt"), ("key", "root.key")];
            options.extend(files.map(|(name, file)| (name, authority.file(file))));
        }
        options.extend(self.needs_login().then(|| ("user", format!("root:{ROOT_PASSWORD}"))));
        options
    }

    /// `etcdctl` for the v2 API, which has other names for the certificates and users of its own.
    pub(super) fn etcdctl_v2(&self, endpoint: &str) -> Command {
        let mut command = program_command(Program::Etcd35, "etcdctl");
        command.env("ETCDCTL_API", "2").arg(format!("--endpoints={endpoint}"));
        if let Some(authority) = &self.authority {
            let files = [("ca", "ca.crt"), ("cert", "root.crt"), ("key", "root.key")];
            command
                .args(files.map(|(name, file)| format!("--{name}-file={}", authority.file(file))));
        }
        command
    }

    pub(super) fn root_client(&self, url: &str) -> Client {
        let client = self.client(url, "root");
        if self.needs_login() { client.with_credentials("root", ROOT_PASSWORD) } else { client }
    }

    /// A client of a user whose password is its name. Without authentication it may do everything.
    pub(super) fn user_client(&self, url: &str, user: &str) -> Client {
        let client = self.client(url, "user");
        if self.has(Choice::Auth) { client.with_credentials(user, user) } else { client }
    }

    fn client(&self, url: &str, certificate: &str) -> Client {
        let mut builder = Client::builder([url]).timeout(CALL_TIMEOUT).fail_fast();
        if let Some(authority) = &self.authority {
            let file = |extension| authority.path(certificate).with_extension(extension);
            let tls = Tls::new().ca_file(authority.path("ca.crt"));
            builder = builder.tls(tls.identity_files(file("crt"), file("key")));
        }
        let builder = builder.size_limits(MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX);
        builder.build().expect("the URL and the certificates are valid")
    }
}

fn write_auth_file(dir: &Path) -> PathBuf {
    let path = dir.join("users.json");
    let users = r#"{"users": [{"name": "root", "passwordFile": "root-password"}]}"#;
    std::fs::write(dir.join("root-password"), ROOT_PASSWORD).expect("a file can be written");
    std::fs::write(&path, users).expect("a file can be written");
    path
}

fn bootstrap_flags(host: &Host, seeds: &str) -> Vec<String> {
    let flags = |members: &str, state: &str| {
        vec![format!("--initial-cluster={members}"), format!("--initial-cluster-state={state}")]
    };
    match &host.bootstrap {
        Bootstrap::Static { members, state } => flags(members, state),
        // etcd has no --join. The host has data by now, so the value does not matter.
        Bootstrap::Join { .. } if host.program.is_etcd() => {
            flags(&format!("{}={}", host.name, host.addresses.peer_url()), "existing")
        }
        Bootstrap::Join { token } => {
            let mut flags = vec![format!("--join={seeds}")];
            flags.extend(token.iter().map(|token| format!("--join-token={token}")));
            flags.extend((host.kind == Kind::Observer).then(|| "--observer".to_owned()));
            flags
        }
    }
}

/// A command for one executable of a program. The tester's own variables are removed, since they would be read as flags.
pub(super) fn program_command(program: Program, name: &str) -> Command {
    clean_command(&program_path(program, name))
}

pub(super) fn program_path(program: Program, name: &str) -> PathBuf {
    programs::directory(program).expect("the step has required the program").join(name)
}
