//! Member startup: opens the files, builds the node and starts its threads.

use std::sync::Arc;
use std::time::Duration;

use retcd_audit_log::AccessLog;
use retcd_backup::{Position, Tail};
use retcd_config::{Config, Gate};
use retcd_http_server::memory_budget::MemoryBudget;
use retcd_peer::{self as peer, Network};
use retcd_replica::{Command, CommitLoop, commit_loop};
use retcd_startup::bootstrap::Boot;
use retcd_startup::lifeline::Lifeline;
use retcd_startup::member_profile::MemberProfile;
use retcd_startup::waiting_ports::WaitingPorts;
use retcd_startup::{StartContext, announced_urls, auth_file, exclusive_dir, files, mounts};
use retcd_storage::directories::Directories;
use retcd_storage_thread::{self as storage_thread, DiskSpace, Importer, StorageLoop, damage};
use retcd_telemetry::metrics::Metrics;
use retcd_telemetry::traces::Tracer;
use retcd_tokens::Tokens;
use tokio::runtime::Runtime;

use super::threads::Threads;
use super::{Error, Member};
use crate::backup::Backup;
use crate::host::Host;
use crate::node::committer::Committer;
use crate::node::mailbox::Mailbox;
use crate::node::memory_account::{self, MemoryAccount};
use crate::node::{Node, NodeSettings};
use crate::services::Services;

/// See [`commit_loop::Settings`]. Both are batching delays that wait for no response, so they do not depend on the round-trip time.
const GROUP_WAIT: Duration = Duration::from_micros(700);
const NOTICE_WAIT: Duration = Duration::from_millis(10);
/// Network disks are sold by IOPS, so overlapping syncs stay below 1,000 per second.
const SYNC_INTERVAL: Duration = Duration::from_micros(1020);

impl Member {
    /// `runtime` is for requests between members.
    pub(super) fn start(
        config: Arc<Config>,
        host: &Host,
        runtime: &Runtime,
    ) -> Result<Self, Error> {
        let Host { listeners, files, stop, halt, restarts, .. } = host;
        let supervisor = host.supervisor.clone();
        let report_failure = Arc::new(move |failed| supervisor.failed(&failed));
        let lifeline = &Lifeline { report_failure, stop: stop.clone(), halt: halt.clone() };
        let tokens = Tokens::load(&config.auth_token)?;
        auth_file::check(&config)?;
        let ports = WaitingPorts::new(&config, &listeners.clients);
        lifeline.block_on(runtime, mounts::wait(&config, ports))?;
        exclusive_dir::check(&config)?;
        let profile = Arc::new(MemberProfile::of(&config)?);
        let data_dir = files::lock(&profile.layout, files.waits_for_lock)?;
        let ports = WaitingPorts::new(&config, &listeners.clients);
        let load = async { files::load_keys(&config, &profile, ports).await.map_err(Error::from) };
        let encryption = Arc::new(lifeline.block_on(runtime, load)?);
        let access_log = config.access_log.as_ref().map(AccessLog::open).transpose()?;
        let directories = Directories::default();
        let context = StartContext {
            directories: &directories,
            keys: &encryption.keys,
            profile: &profile,
            runtime,
            dialer: &listeners.dialer,
            listeners: &listeners.peers,
            client_listeners: &listeners.clients,
            files,
            lifeline,
        };
        let damage = if config.heals_itself() {
            damage::Reporter::new(&config.data_dir, directories.clone())
        } else {
            damage::Reporter::default()
        };
        let (boot, backend) = files::boot(&config, &data_dir, &context, &damage, *restarts)?;
        directories.open(data_dir.layout())?;
        let Boot {
            ids,
            wal,
            machine,
            mut raft,
            snapshots,
            snapshot_index,
            log_bytes,
            is_new,
            needs_screening,
            peers,
        } = boot;
        tracing::info!(
            cluster_id = %format!("{:x}", ids.cluster),
            local_member_id = %format!("{:x}", ids.member),
            commit_index = raft.commit_index(),
            history_id = machine.reader().history_record().id().map(tracing::field::display),
            "{}",
            if is_new { "starting local member" } else { "restarting local member" }
        );

        let is_shadow = config.joining.is_shadow;
        if is_shadow {
            raft.forbid_campaigns();
        }
        let reader = machine.reader();
        let listed_urls = reader.member(ids.member).map(|member| member.peer_urls);
        announced_urls::check(&config, &profile.client_urls, listed_urls.clone());
        let client_threads = u16::try_from(config.client_threads()).unwrap_or(u16::MAX - 1);
        let mailboxes = (0..=client_threads).map(|_| Mailbox::default()).collect();
        let account = MemoryAccount::new(config.memory(), !host.is_embedded);
        let memory = Arc::new(MemoryBudget::new(account.plan().request_bytes));
        let disk_space = DiskSpace::new(wal.shortage());
        let (storage, storage_requests) = storage_thread::channel(disk_space, memory.clone());
        let metrics = Arc::new(Metrics::new(config.extensive_metrics, &config.feature_gates));
        let tracer = config.tracing.clone();
        let tracer = tracer.map(|settings| Arc::new(Tracer::new(settings, metrics.clone())));
        let access_log = access_log.map(|log| Arc::new(log.with_first_index(raft.commit_index())));
        if let Some(log) = &access_log {
            log.note_state(&reader);
        }
        let settings = NodeSettings {
            access_log: access_log.clone(),
            profile: profile.clone(),
            directories: directories.clone(),
            is_shadow,
            bootstrapped: retcd_startup::bootstrap_time::load(data_dir.layout()),
            quota_bytes: config.quota_backend_bytes,
            request_bytes_max: config.max_request_bytes,
            request_timeout: config.request_timeout(),
            peer_timeout: config.peer_timeout(),
            heartbeat_interval: config.heartbeat_interval,
            election_timeout: config.election_timeout,
            apply_warning: config.warning_apply_duration,
            revokes_under_overload: config.feature_gates.is_enabled(Gate::PriorityRequest),
            memory: memory.clone(),
            account,
        };
        let network = Network::new(
            peer::Settings {
                member_id: ids.member,
                cluster_id: ids.cluster,
                peer_urls: announced_urls::own_peer_urls(&config, listed_urls),
                dialer: listeners.dialer.clone(),
                dial_timeout: config.peer_timeout(),
                read_timeout: config.raft_read_timeout,
                write_timeout: config.raft_write_timeout,
            },
            metrics.clone(),
        );
        if needs_screening {
            network.begin_screening();
        }
        let applied = Position { term: machine.applied_term(), index: machine.applied_index() };
        let tail = config.backup.is_some().then(|| Arc::new(Tail::new(applied, reader.revision())));
        if let Some(tail) = &tail {
            tail.set_logged_before_start(raft.last_index());
        }
        let node = Node::new(
            ids,
            settings,
            reader.clone(),
            raft,
            mailboxes,
            storage,
            damage,
            lifeline.clone(),
            network,
            metrics,
            tail.clone(),
        );
        memory_account::update(&node, node.local.account().plan().limit_bytes);
        node.membership.add_peers(&peers);
        node.membership.load_members();

        let settings = commit_loop::Settings {
            catch_up_entries: profile.catch_up_entries,
            catch_up_bytes: if retcd_failpoints::has_small_log() { 64 << 10 } else { 16 << 20 },
            request_timeout: config.request_timeout(),
            sync: retcd_replica::SyncSettings {
                is_unsynced: config.unsafe_no_fsync,
                slow_from: node.channels.scheduler().policy().offload_from,
                interval: SYNC_INTERVAL,
            },
            group_wait: GROUP_WAIT,
            notice_wait: NOTICE_WAIT,
        };
        let replica = node.replica.clone();
        let commit_loop = CommitLoop::new(replica, machine, wal, snapshots.clone(), settings);
        let committer = Arc::new(Committer::new(node.clone(), commit_loop));
        let importer = Importer::new(
            data_dir.layout(),
            files::backend_options(&config, &context),
            node.local.metrics().clone(),
            memory,
        );
        let importer = if profile.holds_keys { importer } else { importer.without_keys() };
        let inputs = storage_thread::Inputs {
            member_id: ids.member,
            reader: reader.clone(),
            metrics: node.local.metrics().clone(),
            backend,
            snapshots,
            snapshot_index,
            log_bytes,
            settings: storage_settings(&config, &profile),
            importer: importer.clone(),
            data_dir,
            encryption: encryption.clone(),
        };
        let channels = node.channels.clone();
        let note_snapshot = move |record| channels.command(Command::SnapshotSaved(record));
        let storage_loop = StorageLoop::new(inputs, storage_requests, note_snapshot);
        let has_stored_keys = !is_new && !is_shadow && profile.holds_keys;
        let mut threads = Threads::new(node.clone());
        let backup = config.backup.as_ref().zip(tail);
        threads.backup = backup
            .map(|(backup, tail)| {
                let background = runtime.handle().clone();
                Backup::start(
                    config.clone(),
                    backup,
                    node.clone(),
                    reader.clone(),
                    tail,
                    encryption.keys.clone(),
                    background,
                )
            })
            .transpose()?;
        let status = threads.backup.as_ref().map(Backup::status);
        let services = Arc::new(Services::new(
            config.clone(),
            node.clone(),
            reader,
            tokens,
            status,
            encryption,
            is_new,
        ));
        threads.start(committer.clone(), storage_loop).map_err(Error::Thread)?;
        access_log.as_deref().map(AccessLog::start).transpose().map_err(Error::Thread)?;
        Ok(Member {
            config,
            services,
            supervisor: host.supervisor.clone(),
            stop_request: stop.clone(),
            has_stored_keys,
            tracer,
            stop: lifeline.halt.child_token(),
            importer,
            committer,
            client_threads,
            _threads: threads,
        })
    }
}

fn storage_settings(config: &Config, profile: &MemberProfile) -> storage_thread::Settings {
    let count = |number| usize::try_from(number).unwrap_or(usize::MAX);
    storage_thread::Settings {
        flush_interval: config.backend_batch_interval,
        compaction_records: count(config.compaction_batch_limit),
        compaction_pause: config.compaction_sleep_interval,
        snapshot_entries: config.snapshot_count,
        wal_files_max: count(config.max_wals),
        snapshots_max: count(config.max_snapshots),
        log_bytes: profile.retained_log_bytes,
    }
}
