//! The obstacles to a safe restart of this member, for the condition `RESTART_WOULD_FAIL`.
//!
//! A start reads files that a running member does not need. So this task reads them periodically,
//! with the start's own loaders, and changes none. Flags and variables are assumed to stay as they
//! are; a configuration file is read again.
//!
//! The storage thread checks the encryption keys, and stops a member whose data directory or WAL
//! was removed or replaced.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use retcd_backup::{BackupLocation, Keys};
use retcd_config::logging::Output;
use retcd_config::{Command, Config, Security, Sources, UrlKind};
use retcd_net::listener;
use retcd_net::tls::{self, Connector, Settings};
use retcd_ports::listeners::{self, self_signed_dir, url_lists};
use retcd_startup::member_profile::MemberProfile;
use retcd_startup::{auth_file, bootstrap};
use retcd_storage::data_dir::Layout;
use retcd_storage::encryption::Source;
use retcd_storage::fs::RealFs;
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal;
use retcd_storage_thread::encryption::Encryption;
use retcd_tokens::{AuthToken, Signer};
use rustix::fs::{Access, access};

use super::Health;
use super::certificates::{self, flag_prefix, serves_tls};
use crate::node::LocalMember;

const PERIOD: Duration = Duration::from_secs(2);
/// An obstacle is reported after this many consecutive checks: one may catch a half-written file.
const CHECKS: u32 = 2;
/// The same for a certificate and a key that do not match, since a renewal replaces them in turn.
const MISMATCH_CHECKS: u32 = 4;

const FORCES_NEW_CLUSTER: &str = "a restart of this member would fail or remove all other members, because \
                                  it has --force-new-cluster; remove that setting before any restart";

/// The result of the last check.
pub(super) struct Obstacles {
    forces_new_cluster: bool,
    failures: Vec<String>,
}

impl Obstacles {
    pub(super) fn new(config: &Config) -> Self {
        Obstacles { forces_new_cluster: config.force_new_cluster, failures: Vec::new() }
    }
}

/// The evidence of each obstacle.
pub(super) fn obstacles(health: &Health) -> Vec<String> {
    let has_other_members = health.reader.members().len() > 1;
    let (keys, found) = (health.encryption.problem.lock(), health.obstacles.lock());
    let failures = keys.iter().chain(&found.failures);
    let failures = failures.map(|it| format!("a restart of this member would fail: {it}"));
    let removal = found.forces_new_cluster && has_other_members;
    failures.chain(removal.then(|| FORCES_NEW_CLUSTER.to_owned())).collect()
}

pub(crate) async fn track(health: &Health) {
    // How many consecutive checks have found each failure.
    let mut counts = BTreeMap::new();
    loop {
        tokio::time::sleep(PERIOD).await;
        let mut check = Check {
            running: health.config.clone(),
            local: health.node.local.clone(),
            encryption: health.encryption.clone(),
            failures: BTreeMap::new(),
        };
        let checked = tokio::task::spawn_blocking(move || (check.run(), check.failures));
        let Ok((forces_new_cluster, found)) = checked.await else { return };
        counts.retain(|failure, _| found.contains_key(failure));
        let mut failures = Vec::new();
        for (failure, checks) in found {
            let count = counts.entry(failure.clone()).or_insert(0);
            *count = checks.min(*count + 1);
            failures.extend((*count == checks).then_some(failure));
        }
        *health.obstacles.lock() = Obstacles { forces_new_cluster, failures };
    }
}

/// One pass over the files. It blocks.
struct Check {
    running: Arc<Config>,
    local: Arc<LocalMember>,
    encryption: Arc<Encryption>,
    /// Each failure, with the number of checks that must find it.
    failures: BTreeMap<String, u32>,
}

impl Check {
    /// Returns true if the next start would force a new cluster.
    fn run(&mut self) -> bool {
        let reloaded = self.reload();
        let next = reloaded.map_or_else(|| self.running.clone(), Arc::from);
        self.identity(&next);
        self.listeners(&next);
        self.keys(&next);
        self.tls(UrlKind::Peer, &next, |it| &it.peer_security);
        if serves_tls(&next) {
            self.tls(UrlKind::Client, &next, |it| &it.client_security);
        }
        self.log_files();
        self.permissions(&next);
        next.force_new_cluster
    }

    /// Notes a failure of the setting or file `what`.
    fn note<T>(&mut self, what: impl Display, result: Result<T, impl Display>) -> Option<T> {
        result.inspect_err(|error| self.fail(format!("{what}: {error}"), CHECKS)).ok()
    }

    fn fail(&mut self, failure: impl Display, checks: u32) {
        self.failures.insert(format!("{failure}; fix this before any restart"), checks);
    }

    fn reload(&mut self) -> Option<Box<Config>> {
        let path = self.running.file().filter(|path| can_be_read_again(path))?;
        let what = format!("--config-file={}", path.display());
        match self.note(what, retcd_config::load(&Sources::of_process()))? {
            Command::Run(config) => Some(config),
            Command::Print(_) => None,
        }
    }

    /// Checks that a changed configuration file still describes this member.
    fn identity(&mut self, next: &Config) {
        let running = self.running.clone();
        let dirs = |config: &Config| {
            let layout = Layout::new(&config.data_dir, config.wal_dir.clone());
            [config.data_dir.clone(), layout.wal_dir()].map(|it| it.canonicalize().unwrap_or(it))
        };
        let mut flags = ["--data-dir", "--wal-dir"].into_iter().zip(dirs(&running)).zip(dirs(next));
        if let Some(((flag, old), new)) = flags.find(|((_, old), new)| old != new) {
            let (old, new) = (old.display(), new.display());
            self.fail(format!("{flag} is now {new}, but this member uses {old}"), CHECKS);
        }
        let kind = |config: &Config| (config.is_arbiter, config.joining.is_shadow);
        if kind(next) != kind(&running) {
            self.note("--config-file", MemberProfile::of(next));
        }
        if let Err(error) = bootstrap::check_pin(next, self.local.cluster_id()) {
            self.fail(error, CHECKS);
        }
    }

    /// Checks the listen URLs of a changed configuration file.
    fn listeners(&mut self, next: &Config) {
        if url_lists(next) != url_lists(&self.running) {
            self.note("--config-file", listeners::check_urls(next));
            let mut urls = url_lists(next).into_iter().flatten();
            self.note("--config-file", urls.try_for_each(listener::check_local));
        }
    }

    fn keys(&mut self, next: &Config) {
        if let AuthToken::Signed(options) = &next.auth_token
            && options.public_key.iter().chain(&options.private_key).all(|it| can_be_read_again(it))
        {
            self.note("--auth-token", Signer::load(options));
        }
        if next.auth_file.as_deref().is_some_and(can_be_read_again)
            && let Err(error) = auth_file::check(next)
        {
            self.fail(error, CHECKS);
        }
        let source = Source::of(&next.encryption.key_file, &next.encryption.key_command);
        self.note("--config-file", self.encryption.check_source(source.as_ref()));
        let Some(backup) = &next.backup else { return };
        if let Some(path) = backup.key_file.as_deref().filter(|path| can_be_read_again(path)) {
            self.note("--backup-key-file", Keys::read(path));
        }
        if self.running.backup.as_ref().is_none_or(|it| it.location != backup.location) {
            // The error would quote the URL, which may have a password.
            let location = BackupLocation::new(&backup.location, &next.data_dir);
            self.note("--backup-url", location.map_err(|_| "its new value is not valid"));
        }
    }

    fn tls(&mut self, kind: UrlKind, next: &Config, security: fn(&Config) -> &Security) {
        let (settings, prefix) = (&security(next).tls, flag_prefix(kind));
        if let Some(dir) = self_signed_dir(next, kind) {
            let (cert_file, key_file) = (dir.join("cert.pem"), dir.join("key.pem"));
            // A start makes both again if one is missing.
            if cert_file.exists() && key_file.exists() {
                let own = Settings { cert_file, key_file, ..Settings::default() };
                self.note(format!("--{prefix}auto-tls"), Connector::new(&own, &[], true));
            }
            return;
        }
        // The files in use have their own condition.
        if *settings != security(&self.running).tls {
            certificates::invalid(kind, settings).for_each(|it| self.fail(it, CHECKS));
        }
        let is_set = |path: &Path| !path.as_os_str().is_empty();
        let flag = |name: &str, path: &Path| format!("--{prefix}{name}={}", path.display());
        // A connector that skips the verification loads only the own certificates and keys.
        if !settings.is_empty()
            && let Err(error) = Connector::new(settings, &[], true)
        {
            let files = [
                ("cert-file", &settings.cert_file),
                ("key-file", &settings.key_file),
                ("client-cert-file", &settings.client_cert_file),
                ("client-key-file", &settings.client_key_file),
            ];
            let files = files.into_iter().filter(|(_, path)| is_set(path));
            let flags: Vec<_> = files.map(|(name, path)| flag(name, path)).collect();
            let checks =
                if matches!(error, tls::Error::Mismatch) { MISMATCH_CHECKS } else { CHECKS };
            self.fail(format!("{}: {error}", flags.join(" ")), checks);
        }
        if is_set(&settings.trusted_ca_file) {
            let trusted_ca_file = settings.trusted_ca_file.clone();
            let what = flag("trusted-ca-file", &trusted_ca_file);
            let only_cas = Settings { trusted_ca_file, ..Settings::default() };
            self.note(what, Connector::new(&only_cas, &[], false));
        }
        // The member would start, but refuse every connection.
        if is_set(&settings.crl_file) && settings.requires_client_certificates() {
            let name = if kind == UrlKind::Client { "client-crl-file" } else { "crl-file" };
            self.note(
                flag(name, &settings.crl_file),
                tls::check_revocation_list(&settings.crl_file),
            );
        }
    }

    /// Checks that the WAL has every segment since the newest snapshot file.
    fn log_files(&mut self) {
        let layout = &self.local.profile().layout;
        let snapshots = Snapshots::new(Arc::new(RealFs), &layout.snap_dir());
        let Ok(newest) = snapshots.with_keys(self.encryption.keys.clone()).newest() else { return };
        let index = newest.and_then(|it| it.metadata).map_or(0, |it| it.index);
        match wal::segments_from_index(&RealFs, &layout.wal_dir(), index) {
            Ok(segments) => {
                let dir = layout.wal_dir();
                for path in segments.iter().map(|it| it.path(&dir)).filter(|it| it.exists()) {
                    self.writable("the WAL", &path, Access::READ_OK);
                }
            }
            Err(wal::Error::Io { .. }) => {}
            Err(error) => {
                let failure = format!(
                    "a WAL segment or snapshot file is missing ({error}); wait for the member's \
                     next snapshot (see --snapshot-count), or replace the member"
                );
                self.failures.insert(failure, CHECKS);
            }
        }
    }

    /// Checks the files that a start opens for writing. Their open handles hide a lost permission.
    fn permissions(&mut self, next: &Config) {
        let layout = self.local.profile().layout.clone();
        for path in [layout.member_dir(), layout.snap_dir(), layout.backend_path()] {
            self.writable("--data-dir", &path, Access::READ_OK);
        }
        let flag = if self.running.wal_dir.is_some() { "--wal-dir" } else { "--data-dir" };
        self.writable(flag, &layout.wal_dir(), Access::READ_OK);
        let logs = next.log.outputs.iter().map(|output| ("--log-outputs", output));
        for (flag, output) in
            logs.chain(next.access_log.iter().map(|it| ("--access-log", &it.output)))
        {
            // A missing file is created, and for a rotated file so are its directories.
            let (path, levels) = match output {
                Output::File(path) => (path, 1),
                Output::Rotated(path, _) => (path, usize::MAX),
                Output::Stderr | Output::Stdout | Output::Journal => continue,
            };
            let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
            let mut existing = path.as_path();
            for parent in path.ancestors().skip(1).take(levels) {
                if !existing.exists() {
                    existing = parent;
                }
            }
            if existing == path && path.is_dir() {
                self.fail(format!("{flag}: {} is a directory", path.display()), CHECKS);
            }
            // The dot requires a directory.
            let existing = if existing == path { path.clone() } else { existing.join(".") };
            self.writable(flag, &existing, Access::EXISTS);
        }
    }

    fn writable(&mut self, what: &str, path: &Path, also: Access) {
        let result = access(path, Access::WRITE_OK | also);
        self.note(format!("{what}: cannot write to {}", path.display()), result);
    }
}

/// False for a pipe or a device, which would block or have other content. A missing file counts.
fn can_be_read_again(path: &Path) -> bool {
    path.metadata().ok().is_none_or(|it| it.is_file() || it.is_dir())
}
