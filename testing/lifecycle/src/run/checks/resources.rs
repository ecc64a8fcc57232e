//! Resources: no copy of a database is much larger than its source, no process reads its data over and over, and no secret
//! is shown.

use crate::run::Run;
use crate::run::host::Host;
use crate::run::monitor::http_get;
use crate::run::settings::{ROOT_PASSWORD, VAULT_TOKEN};
use crate::run::stop::{Answer, Outcome, finding};
use crate::story::Choice;

const MEGABYTE: u64 = 1_000_000;
/// What the background clients and the granularity of files add to a database.
const DATABASE_SLACK: u64 = 4 * MEGABYTE;
/// Compression begins with the batch that takes a database over this size. So members that apply
/// the same entries in other batches differ by up to this much.
const UNCOMPRESSED_BYTES: u64 = 16 << 20;
/// A file reserves up to 32 MB after its end.
const FILE_SLACK: u64 = 36 * MEGABYTE;
/// A process may read all data of the story so many times: from its clients, for each follower, for each copy.
const READS_MAX: u64 = 12;
/// Log segments have 64 MB, whatever they hold.
const READ_SLACK: u64 = 400 * MEGABYTE;

/// What anyone can fetch who reaches a port without TLS.
const PUBLIC_PAGES: &[&str] = &["/debug/vars", "/metrics", "/health", "/version"];

impl Run {
    /// The source of a copy is at most the largest database of the last check, with what was written since.
    pub(super) async fn check_sizes(&mut self, members: &[usize]) -> Outcome {
        let largest = self.hosts.iter().map(|host| host.database_bytes).max().unwrap_or_default();
        let source = largest + 2 * self.expected.written_bytes;
        // A database for etcd is not compressed.
        let has_etcd = self.expected.had_etcd || self.has_host(|host| host.program.is_etcd());
        let mut sizes = Vec::new();
        for host in members.iter().map(|slot| &self.hosts[*slot]) {
            sizes.push(host.client.status().await.or_unmet("status")?.db_size.unsigned_abs());
        }
        for (&slot, size) in members.iter().zip(sizes) {
            let host = &mut self.hosts[slot];
            host.database_bytes = size;
            if host.program.is_etcd() {
                continue;
            }
            let copy = host.running.as_ref().map_or(0, |it| it.monitor.take_largest_copy());
            let name = host.name.clone();
            let was_absent = !self.expected.measured.contains(&host.id);
            let replayed = if was_absent { self.expected.full_database_bytes } else { 0 };
            let source = source.max(replayed) + self.expected.compressed_bytes;
            let detail = |size: u64| {
                format!("{} MB at {name}, from {} MB", size / MEGABYTE, source / MEGABYTE)
            };
            let has_other_batches =
                was_absent && copy == 0 && self.settings.has(Choice::Compression);
            let uncompressed = if has_other_batches { UNCOMPRESSED_BYTES } else { 0 };
            if size > source + source / 4 + DATABASE_SLACK + uncompressed {
                self.record(finding("a database is much larger than its source", detail(size)));
            }
            if copy > source + source / 2 + FILE_SLACK && !has_etcd {
                self.record(finding(
                    "a temporary copy is much larger than its source",
                    detail(copy),
                ));
            }
        }
        self.expected.measured = members.iter().map(|slot| self.hosts[*slot].id).collect();
        self.hosts
            .iter_mut()
            .filter(|host| !host.is_member())
            .for_each(|host| host.database_bytes = 0);
        self.check_bytes_read();
        Ok(())
    }

    fn check_bytes_read(&mut self) {
        let total = self.expected.total_bytes;
        for slot in self.slots(Host::is_retcd) {
            let host = &self.hosts[slot];
            let read = host.running.as_ref().and_then(|it| bytes_read(it.process.id()));
            if let Some(read) = read.filter(|read| *read > READS_MAX * total + READ_SLACK) {
                let detail = format!(
                    "{}, {}, has read {} MB; {} MB were written",
                    host.name,
                    host.kind,
                    read / MEGABYTE,
                    total / MEGABYTE
                );
                self.record(finding("a process reads its data over and over", detail));
            }
        }
    }

    pub(super) async fn check_secrets(&mut self) {
        let mut secrets = vec![
            ("root's password", ROOT_PASSWORD.to_owned()),
            ("the key command", VAULT_TOKEN.to_owned()),
        ];
        secrets.extend(self.keys.iter().map(|key| ("an encryption key", key.clone())));
        for slot in self.slots(|host| host.is_retcd() && host.is_working()) {
            let host = &self.hosts[slot];
            let log = std::fs::read_to_string(self.log_dir.join(format!("{}.log", host.name)));
            let mut texts = vec![("the log", log.unwrap_or_default())];
            let client_port = (!self.settings.has(Choice::Mtls)).then_some(&host.addresses.client);
            for port in client_port.into_iter().chain([&host.addresses.metrics]) {
                for page in PUBLIC_PAGES {
                    texts.push((
                        page,
                        http_get(port.socket_address(), page).await.unwrap_or_default(),
                    ));
                }
            }
            let name = host.name.clone();
            for (place, text) in &texts {
                for (what, _) in secrets.iter().filter(|(_, secret)| text.contains(secret)) {
                    self.record(finding(format_args!("{place} shows {what}"), &name));
                }
            }
        }
    }
}

/// What a process has read from files and sockets. Only Linux reports it.
fn bytes_read(process_id: u32) -> Option<u64> {
    let counters = std::fs::read_to_string(format!("/proc/{process_id}/io")).ok()?;
    counters.lines().next()?.strip_prefix("rchar: ")?.parse().ok()
}
