//! Start and stop of a member.
//!
//! Start: bind the ports (one that is in use must fail before any file is changed), lock the data dir, read the state,
//! build the node, start its threads, connect to the other members, publish this member once there is a leader, accept
//! clients.
//!
//! Stop: transfer the leadership, accept no more connections, end the streams, wait for the running calls, disconnect
//! from the other members, close the proposal queue, let the commit thread finish what is in it, flush the database,
//! unlock the data dir.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use retcd_api::walpb;
use retcd_backup::{Position, Tail};
use retcd_config::{Config, Gate};
use retcd_consensus::InitialState;
use retcd_http_server::memory_budget::MemoryBudget;
use retcd_net::{Bound, Dialer};
use retcd_peer::{self as peer, Callbacks, Network};
use retcd_ports::client_port::{self, Connections, log_serving};
use retcd_ports::client_threads::ClientThreads;
use retcd_ports::connection_limit::{self, ConnectionLimit, Shares};
use retcd_ports::listeners::{self, ClientListener, Scope, TlsMode};
use retcd_ports::runtime;
use retcd_ports::signal;
use retcd_replica::commit_loop;
use retcd_state_machine::StateMachine;
use retcd_state_machine::backend::Failure;
use retcd_storage::backend::{self, LmdbBackend};
use retcd_storage::data_dir::{self, DataDir, Layout};
use retcd_storage::encryption::Keys;
use retcd_telemetry::metrics::Metrics;
use retcd_telemetry::traces::Tracer;
use retcd_tokens::{self as tokens, Tokens};
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::access_log::AccessLog;
use crate::arbiter;
use crate::background::{self, Inconsistent};
use crate::backup::Backup;
use crate::bootstrap::{self, Boot, PeerAccess};
use crate::damage;
use crate::database_files::MemberFiles;
use crate::disk_room::DiskRoom;
use crate::encryption::{self, Encryption};
use crate::member_thread;
use crate::memory_lock;
use crate::node::background_commit;
use crate::node::commit_thread::{self, Committer};
use crate::node::mailbox::Mailbox;
use crate::node::peers::NodeInbox;
use crate::node::slow_disk;
use crate::node::{Limits, NodeHandle};
use crate::replacement::{self, History, Prepared};
use crate::restart;
use crate::services::peer_requests::PeerService;
use crate::services::{Services, inspection, limits};
use crate::storage_thread::{self, Importer, StorageLoop};
use crate::welcome;

/// Why a member does not start, or could not go on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Listeners(#[from] listeners::Error),
    #[error(transparent)]
    DataDir(#[from] data_dir::Error),
    #[error(transparent)]
    Bootstrap(#[from] bootstrap::Error),
    #[error(transparent)]
    Failure(#[from] Failure),
    #[error(transparent)]
    Backend(#[from] backend::Error),
    #[error("start a thread: {0}")]
    Thread(#[source] io::Error),
    #[error(transparent)]
    Descriptors(#[from] connection_limit::TooLow),
    #[error(transparent)]
    Memory(#[from] memory_lock::Error),
    #[error(transparent)]
    Inconsistent(#[from] Inconsistent),
    #[error(transparent)]
    Tokens(#[from] tokens::Error),
    #[error("--backup-url: {0}")]
    Backup(#[from] retcd_backup::Error),
    #[error(
        "{damage}; `etcdutl recover` makes a new cluster of what is whole in this data directory and in others"
    )]
    Unforced { damage: String },
    #[error(transparent)]
    OtherKind(#[from] arbiter::OtherKind),
    #[error(transparent)]
    Encryption(#[from] encryption::Error),
    #[error("--access-log: {0}")]
    AccessLog(#[from] retcd_config::logging::Error),
    #[error(transparent)]
    Replacement(#[from] replacement::Error),
}

impl Error {
    /// Whether the member's files do not have what was written to them.
    fn is_damage(&self) -> bool {
        match self {
            Error::Bootstrap(error) => error.is_damage(),
            Error::Failure(failure) => failure.is_damage,
            Error::Backend(error) => error.is_damage(),
            _ => false,
        }
    }
}

/// See [`commit_loop::Settings`].
const GROUP_WAIT: Duration = Duration::from_micros(700);
const NOTICE_WAIT: Duration = Duration::from_millis(10);
/// How long running calls may take to end at a stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a damaged member checks whether the others can do without it.
const MAJORITY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Distance between two checkpoints of a long lease's remaining time.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);
/// How long the member waits for a leader before it serves without one.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a removed member keeps running: its last answers and messages have to leave.
const REMOVAL_DELAY: Duration = Duration::from_millis(500);

/// Runs a member until SIGTERM or SIGINT, then stops it in order.
pub fn run(config: Config) -> Result<(), Error> {
    retcd_failpoints::start();
    let config = Arc::new(config);
    let listeners = listeners::open(&config)?;
    // Before any file is changed.
    let shares = Shares::new(1 + config.client_threads())?;

    let runtime = Arc::new(runtime::new().map_err(Error::Thread)?);
    if config.memory_mlock {
        memory_lock::lock()?;
    }
    let member = Arc::new(Member::start(config, listeners.dialer, &listeners.peers, &runtime)?);
    let serving = member.clone();
    let (clients, peers) = (listeners.clients, listeners.peers);
    let serving = runtime.spawn(async move { serving.serve(clients, peers, shares).await });
    let node = &member.services.node;
    let end =
        background_commit::run(&runtime, member.client_threads, node, &member.committer, serving)?;
    let signal = match end {
        End::Signal(signal) => Some(signal),
        End::Removed => None,
        // Nothing more is written to files that the next start gives up.
        End::Damaged(damage) => member.services.node.fatal(&Failure::new(damage).with_damage(true)),
    };
    drop(runtime);
    Arc::into_inner(member).expect("nothing else serves with it").stop();
    signal.into_iter().for_each(signal::exit_by);
    Ok(())
}

/// Locks the data dir, and waits as long as another process has it: a member that this one replaces may still be ending.
fn wait_for_data_dir(layout: &Layout) -> Result<DataDir, data_dir::Error> {
    const PAUSE: Duration = Duration::from_millis(100);
    const BETWEEN_WARNINGS: Duration = Duration::from_secs(10);
    let mut warned: Option<Instant> = None;
    loop {
        match DataDir::open(layout.clone()) {
            Err(data_dir::Error::Locked { path }) => {
                if warned.is_none_or(|warned| warned.elapsed() > BETWEEN_WARNINGS) {
                    tracing::warn!(
                        path = %path.display(),
                        "the data dir is locked by another process, waiting for its end"
                    );
                    warned = Some(Instant::now());
                }
                std::thread::sleep(PAUSE);
            }
            opened => return opened,
        }
    }
}

/// Reads the member's files. If they are damaged, or a note says so, the member is replaced and starts with empty ones,
/// or the start is refused. Only a start decides that: a running member reports damage and ends.
fn boot(
    config: &Config,
    data_dir: &DataDir,
    access: &PeerAccess<'_>,
    damage: &damage::Reporter,
) -> Result<(Boot, Arc<LmdbBackend>), Error> {
    let layout = data_dir.layout();
    if !damage.is_enabled() {
        let booted = if config.joining.urls.is_empty() {
            try_boot(config, data_dir, access, Prepared::Nothing)
        } else {
            try_boot(
                config,
                data_dir,
                access,
                replacement::prepare(config, data_dir, None, access)?,
            )
        };
        return booted.map_err(|error| {
            let damage = error.to_string();
            let is_unforced = config.force_new_cluster && error.is_damage();
            if is_unforced { Error::Unforced { damage } } else { error }
        });
    }
    restart::prepare();
    let noted = damage::read_note(layout).and_then(|note| still_damaged(note, layout));
    let prepared = replacement::prepare(config, data_dir, noted, access)?;
    // The damaged files are set aside, or were repaired. A note that stays would be about the new ones.
    damage::remove_note(&config.data_dir)?;
    match try_boot(config, data_dir, access, prepared) {
        Err(error) if error.is_damage() => {
            let prepared = replacement::prepare(config, data_dir, Some(error.to_string()), access)?;
            try_boot(config, data_dir, access, prepared)
        }
        booted => booted,
    }
}

/// The damage that a note is about, if another look at the files finds some.
fn still_damaged(note: damage::Note, layout: &Layout) -> Option<String> {
    let text = match note {
        damage::Note::OtherData(text) => return Some(text),
        damage::Note::Files(text) => text,
    };
    let checked = LmdbBackend::check_all(&layout.backend_path());
    // Something is found again and again that this check does not see.
    let is_repeated = restart::consecutive() > 2;
    if retcd_replica::replacement::is_damaged(true, checked.is_ok() && !is_repeated) {
        return Some(checked.err().map_or(text, |error| error.to_string()));
    }
    tracing::warn!(damage = text, "all files are whole again; this member goes on with them");
    None
}

fn try_boot(
    config: &Config,
    data_dir: &DataDir,
    access: &PeerAccess<'_>,
    prepared: Prepared,
) -> Result<(Boot, Arc<LmdbBackend>), Error> {
    let (config, joined) = match prepared {
        Prepared::Nothing => (config, None),
        Prepared::Joined(joined) => (config, Some(joined)),
        Prepared::Founder => (&replacement::as_founder(config), None),
    };
    let mut backend = None;
    let open = |snapshot: &walpb::Snapshot, initial: &InitialState| {
        // The database library may have crashed because of a damaged page.
        if restart::consecutive() > 0 {
            LmdbBackend::check_all(&data_dir.layout().backend_path())?;
        }
        let opened = Arc::new(storage_thread::recover(
            data_dir.layout(),
            backend_options(config, access.keys),
            snapshot,
            initial,
        )?);
        // Before the log gets more entries, so that an older release refuses these files. Without room the next commit does it.
        opened
            .use_current_key()
            .or_else(|error| if error.is_shortage() { Ok(()) } else { Err(error) })?;
        if let Some(bytes) = config.bootstrap_defrag_threshold_bytes {
            storage_thread::defragment_at_start(&opened, bytes)?;
        }
        let machine =
            opened.skim(|| StateMachine::open(opened.clone(), state_machine_config(config)))?;
        // The pages that the scan has read need not stay in this process's memory.
        opened.trim_resident()?;
        backend = Some(opened);
        Ok(machine)
    };
    let boot = bootstrap::boot(config, data_dir, open, access, joined)?;
    replacement::note_start(data_dir.layout(), boot.ids.member)?;
    Ok((boot, backend.expect("the state machine was opened")))
}

/// Why a member stops.
#[derive(Debug)]
enum End {
    Signal(signal::Signal),
    /// Its files are damaged, and the others can do without it.
    Damaged(String),
    /// It was removed from the cluster.
    Removed,
}

/// A member whose threads run.
struct Member {
    config: Arc<Config>,
    services: Arc<Services>,
    /// Whether it compares its data with the other members' before it serves.
    checks_at_start: bool,
    /// Exports the spans of calls.
    tracer: Option<Arc<Tracer>>,
    /// Triggered at a stop: ends listeners, background tasks and streams.
    stop: CancellationToken,
    importer: Importer,
    committer: Arc<Mutex<Committer>>,
    commit_thread: JoinHandle<()>,
    slow_disk_thread: JoinHandle<()>,
    storage_thread: JoinHandle<()>,
    backup: Option<Backup>,
    /// Threads that serve clients. The background runtime has the next number.
    client_threads: u16,
}

impl Member {
    /// `dialer`, `listeners` and `runtime` are for requests between members.
    fn start(
        config: Arc<Config>,
        dialer: Dialer,
        listeners: &[(Bound, TlsMode)],
        runtime: &Runtime,
    ) -> Result<Self, Error> {
        let tokens = Tokens::load(&config.auth_token)?;
        let layout = arbiter::layout(&config)?;
        let data_dir = wait_for_data_dir(&layout)?;
        let encryption = Arc::new(Encryption::load(&config, &layout)?);
        let access_log = config.access_log.as_ref().map(AccessLog::open).transpose()?;
        let peer_access =
            PeerAccess { keys: &encryption.keys, runtime, dialer: &dialer, listeners };
        // Started again with the same flags, a forced new cluster would remove members that were added since.
        let damage = if config.self_heal && !config.force_new_cluster {
            damage::Reporter::new(&config.data_dir)
        } else {
            damage::Reporter::default()
        };
        let (boot, backend) = boot(&config, &data_dir, &peer_access, &damage)?;
        let Boot { ids, wal, machine, raft, snapshots, snapshot_index, log_bytes, is_new, peers } =
            boot;
        tracing::info!(
            cluster_id = %format!("{:x}", ids.cluster),
            local_member_id = %format!("{:x}", ids.member),
            commit_index = raft.commit_index(),
            "{}",
            if is_new { "starting local member" } else { "restarting local member" }
        );

        let reader = machine.reader();
        let client_threads = u16::try_from(config.client_threads()).unwrap_or(u16::MAX - 1);
        let mailboxes = (0..=client_threads).map(|_| Mailbox::default()).collect();
        let memory = Arc::new(MemoryBudget::new(config.request_memory_bytes()));
        let room = DiskRoom::new(wal.shortage());
        let (storage, storage_requests) = storage_thread::channel(room, memory.clone());
        let metrics = Arc::new(Metrics::new(config.extensive_metrics, &config.feature_gates));
        let tracer = config.tracing.clone();
        let tracer = tracer.map(|settings| Arc::new(Tracer::new(settings, metrics.clone())));
        let limits = Limits {
            request_bytes_max: config.max_request_bytes,
            request_timeout: config.request_timeout(),
            heartbeat_interval: config.heartbeat_interval,
            election_timeout: config.election_timeout,
            apply_warning: config.warning_apply_duration,
            revokes_under_overload: config.feature_gates.is_enabled(Gate::PriorityRequest),
            memory: memory.clone(),
        };
        let network = Network::new(
            peer::Settings {
                member_id: ids.member,
                cluster_id: ids.cluster,
                peer_urls: config.initial_advertise_peer_urls.to_strings(),
                dialer,
                dial_timeout: Duration::from_secs(1) + config.election_timeout,
                read_timeout: config.raft_read_timeout,
                write_timeout: config.raft_write_timeout,
            },
            metrics.clone(),
        );
        let applied = Position { term: machine.applied_term(), index: machine.applied_index() };
        let tail = config.backup.is_some().then(|| Arc::new(Tail::new(applied, reader.revision())));
        let node = NodeHandle::new(
            ids,
            limits,
            reader.clone(),
            raft,
            mailboxes,
            storage,
            damage,
            network,
            metrics,
            tail.clone(),
        );
        node.add_peers(&peers);
        node.load_members();

        let settings = commit_loop::Settings {
            // An arbiter reads them from its disk.
            catch_up_entries: if config.is_arbiter { 0 } else { config.snapshot_catchup_entries },
            request_timeout: config.request_timeout(),
            is_unsynced: config.unsafe_no_fsync,
            group_wait: GROUP_WAIT,
            notice_wait: NOTICE_WAIT,
        };
        let committer = Committer::new(&node, machine, wal, snapshots.clone(), settings);
        let commit_loop = committer.commit_loop();
        let committer = Arc::new(Mutex::new(committer));
        let importer = Importer::new(
            data_dir.layout(),
            backend_options(&config, &encryption.keys),
            node.metrics().clone(),
            memory,
        );
        let importer = if config.is_arbiter { importer.without_keys() } else { importer };
        let inputs = storage_thread::Inputs {
            member_id: ids.member,
            reader: reader.clone(),
            metrics: node.metrics().clone(),
            backend,
            snapshots,
            snapshot_index,
            log_bytes,
            settings: storage_settings(&config),
            importer: importer.clone(),
            data_dir,
            encryption: encryption.clone(),
        };
        let log = node.clone();
        let note_snapshot = move |record| log.note_snapshot(record);
        let storage_loop = StorageLoop::new(inputs, storage_requests, note_snapshot);
        let checks_at_start = !is_new
            && !config.is_arbiter
            && config.feature_gates.is_enabled(Gate::InitialCorruptCheck);
        let backup = config.backup.as_ref().zip(tail);
        let backup = backup
            .map(|(backup, tail)| {
                let background = runtime.handle().clone();
                Backup::start(
                    config.clone(),
                    backup,
                    node.clone(),
                    reader.clone(),
                    tail,
                    background,
                )
            })
            .transpose()?;
        let status = backup.as_ref().map(Backup::status);
        access_log.as_ref().map(AccessLog::start).transpose().map_err(Error::Thread)?;
        let services = Arc::new(Services::new(
            config.clone(),
            node.clone(),
            reader,
            tokens,
            status,
            encryption,
            access_log,
        ));
        Ok(Member {
            config,
            services,
            checks_at_start,
            tracer,
            stop: CancellationToken::new(),
            importer,
            committer: committer.clone(),
            commit_thread: spawn_vital("commit", &node, move |node| {
                commit_thread::run(node, &committer)
            })?,
            slow_disk_thread: spawn_vital("slow-disk", &node, move |node| {
                slow_disk::run(node, &commit_loop)
            })?,
            storage_thread: spawn_vital("storage", &node, move |_| storage_loop.run())?,
            backup,
            client_threads,
        })
    }

    /// Connects to the other members, publishes this one and serves clients. Returns after the last connection has
    /// ended.
    async fn serve(
        &self,
        clients: Vec<ClientListener>,
        peers: Vec<(Bound, TlsMode)>,
        shares: Shares,
    ) -> Result<End, Error> {
        let mut signals = signal::Signals::new().map_err(Error::Thread)?;
        let node = &self.services.node;
        if self.checks_at_start {
            let limit = self.config.request_timeout();
            let check = background::check_before_start(node, &self.services.reader, limit).await;
            if let Err(error @ Inconsistent::Inconsistent { is_outvoted: true, .. }) = &check
                && node.damage().is_enabled()
            {
                tracing::error!(%error, "this member has other data than a majority");
                return Ok(End::Damaged(damage::OTHER_DATA.to_owned()));
            }
            check?;
        }
        let tasks = TaskTracker::new();
        self.start_network(peers, shares.peers, &tasks)?;
        let reader = &self.services.reader;
        tasks.spawn(
            self.until_stop(member_thread::deliver_answers(node.clone(), self.client_threads)),
        );
        background::start(&self.config, node, reader, self.tracer.as_ref(), &self.stop, &tasks);
        tasks.spawn(self.until_stop(inspection::measure_load(self.services.clone())));
        let finish = replacement::finish(node.clone(), reader.clone(), self.config.clone());
        tasks.spawn(self.until_stop(finish));
        let encryption = &self.services.encryption;
        tasks.spawn(self.until_stop(encryption::follow_source(encryption.clone())));
        tasks.spawn(self.until_stop(encryption::move_log_on(self.services.clone())));
        tasks.spawn(self.until_stop(limits::keep_agreed(self.services.clone())));
        if self.config.is_arbiter {
            let dir = Layout::of_arbiter(&self.config.data_dir).wal_dir();
            tasks.spawn(self.until_stop(arbiter::give_entries(
                node.clone(),
                dir,
                encryption.keys.clone(),
            )));
        }
        let connections = TaskTracker::new();
        let (services, committer, stop) =
            (self.services.clone(), self.committer.clone(), self.stop.clone());
        let threads = ClientThreads::start(self.client_threads, move |number, runtime, end| {
            member_thread::run(&services, &committer, number, runtime, &stop, end);
        });
        let threads = threads.map_err(Error::Thread)?;
        let accept = |listeners: Vec<ClientListener>, limit: &ConnectionLimit| {
            for ClientListener { bound, scope, tls_mode } in listeners {
                log_serving(bound.url(), scope, &tls_mode);
                let listener = bound.into_listener().map_err(Error::Thread)?;
                let connections = Connections::new(
                    self.services.clone(),
                    client_port::Settings::new(&self.config, scope, self.tracer.clone()),
                    tls_mode,
                    threads.handles(),
                    connections.clone(),
                    self.stop.clone(),
                );
                tasks.spawn(self.until_stop(connections.accept(listener, limit.clone())));
            }
            Ok::<(), Error>(())
        };
        let (metrics, clients): (Vec<_>, Vec<_>) =
            clients.into_iter().partition(|listener| listener.scope == Scope::Metrics);
        // Probes ask there whether the member lives, which it does while it waits for the others.
        accept(metrics, &ConnectionLimit::new("readers of metrics", shares.metrics))?;
        let serve = async {
            let mut ready = std::pin::pin!(background::publish(node, reader, &self.config));
            // Without a quorum this may never end. Then clients get errors that say so.
            let is_ready = tokio::time::timeout(READY_TIMEOUT, &mut ready).await.is_ok();
            if !is_ready {
                tracing::warn!("timed out waiting for the ready notification");
            }
            accept(clients, &ConnectionLimit::new("clients", shares.clients))?;
            if !is_ready {
                ready.await;
            }
            self.announce();
            background::keep_rules_published(node, reader, &self.config).await;
            std::future::pending().await
        };
        let end = tokio::select! {
            end = self.end(&mut signals) => end,
            failed = serve => return failed,
        };

        tracing::info!(name = self.config.name, data_dir = %self.config.data_dir.display(), "closing etcd server");
        node.transfer_before_stop().await;
        self.stop.cancel();
        tasks.close();
        tasks.wait().await;
        connections.close();
        let _ = tokio::time::timeout(STOP_TIMEOUT, connections.wait()).await;
        node.network().stop().await;
        threads.join();
        if let End::Damaged(_) = end {
            // A restart would forget a signal that came meanwhile.
            return Ok(tokio::select! {
                biased;
                signal = signals.next() => End::Signal(signal),
                () = std::future::ready(()) => end,
            });
        }
        Ok(end)
    }

    /// Says that clients are served: in the log, to systemd, and to whoever sits before it.
    fn announce(&self) {
        tracing::info!("ready to serve client requests");
        signal::notify_supervisor();
        welcome::print(&self.config);
    }

    /// Waits for a reason to stop.
    async fn end(&self, signals: &mut signal::Signals) -> End {
        tokio::select! {
            signal = signals.next() => {
                tracing::info!(signal = signal.name(), "received signal; shutting down");
                End::Signal(signal)
            }
            () = self.services.node.removal().cancelled() => {
                // The client that removed it gets the answer, and the other members the commit index.
                tokio::time::sleep(REMOVAL_DELAY).await;
                End::Removed
            }
            damage = self.until_replaceable() => End::Damaged(damage),
        }
    }

    /// Waits for a report of damage, and then until the others can replace this member. Until then it serves what is whole.
    async fn until_replaceable(&self) -> String {
        let node = &self.services.node;
        let damage = node.damage().reported().await;
        let can_be_replaced = || {
            node.others_have_majority()
                && replacement::has_room(node, &self.services.reader, &self.config)
                && !History::load(&self.config.data_dir).is_too_often()
        };
        // Without room for the note it goes on, too.
        while !(can_be_replaced() && node.damage().leave_note(damage)) {
            if let Some(to) = node.transferee(&node.raft_status()) {
                node.transfer_leader(to);
            }
            tokio::time::sleep(MAJORITY_CHECK_INTERVAL).await;
        }
        damage.to_owned()
    }

    fn start_network(
        &self,
        peers: Vec<(Bound, TlsMode)>,
        connections_max: usize,
        tasks: &TaskTracker,
    ) -> Result<(), Error> {
        let limit = ConnectionLimit::new("members", connections_max);
        let network = self.services.node.network();
        network.start(self.callbacks());
        for (bound, tls_mode) in peers {
            tracing::info!(address = %bound.url(), "serving peer traffic");
            let listener = bound.into_listener().map_err(Error::Thread)?;
            let (network, limit) = (network.clone(), limit.clone());
            let serve = async move { network.serve(listener, tls_mode, limit).await };
            tasks.spawn(self.until_stop(serve));
        }
        Ok(())
    }

    /// What the peer transport calls.
    fn callbacks(&self) -> Callbacks {
        Callbacks {
            inbox: Arc::new(NodeInbox { node: self.services.node.clone() }),
            requests: Arc::new(PeerService { services: self.services.clone() }),
            snapshot_source: Arc::new(self.services.node.exporter()),
            snapshot_receiver: Arc::new(self.importer.clone()),
            database_files: Some(Arc::new(MemberFiles::new(
                self.services.node.clone(),
                self.services.reader.clone(),
                self.importer.clone(),
            ))),
        }
    }

    fn until_stop<F: Future<Output = ()>>(&self, task: F) -> impl Future<Output = ()> + use<F> {
        let stop = self.stop.clone();
        async move { stop.run_until_cancelled(task).await.unwrap_or_default() }
    }

    /// Ends the node's threads, after everything that was accepted is applied and written.
    fn stop(self) {
        self.services.access_log.iter().for_each(AccessLog::finish);
        self.services.node.close();
        let _ = self.commit_thread.join();
        slow_disk::stop(&self.services.node, self.slow_disk_thread.thread());
        let _ = self.slow_disk_thread.join();
        if let Some(backup) = self.backup {
            backup.stop();
        }
        self.services.node.stop_storage();
        let _ = self.storage_thread.join();
        tracing::info!(name = self.config.name, data_dir = %self.config.data_dir.display(), "closed etcd server");
    }
}

/// Starts a thread of the node, whose failure ends the process.
fn spawn_vital(
    name: &str,
    node: &NodeHandle,
    run: impl FnOnce(&NodeHandle) -> Result<(), Failure> + Send + 'static,
) -> Result<JoinHandle<()>, Error> {
    let node = node.clone();
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || {
            if let Err(failure) = run(&node) {
                node.fatal(&failure);
            }
        })
        .map_err(Error::Thread)
}

fn storage_settings(config: &Config) -> storage_thread::Settings {
    let count = |number| usize::try_from(number).unwrap_or(usize::MAX);
    storage_thread::Settings {
        flush_interval: config.backend_batch_interval,
        compaction_records: count(config.compaction_batch_limit),
        compaction_pause: config.compaction_sleep_interval,
        snapshot_entries: config.snapshot_count,
        wal_files_max: count(config.max_wals),
        snapshots_max: count(config.max_snapshots),
        purges_each_segment: config.is_arbiter,
    }
}

fn backend_options(config: &Config, keys: &Keys) -> backend::Options {
    backend::Options { compresses: config.compresses_values(), ..backend::Options::with_keys(keys) }
}

fn state_machine_config(config: &Config) -> retcd_state_machine::Config {
    let minimum_ttl =
        config.heartbeat_interval * u32::try_from(config.election_ticks()).unwrap_or(u32::MAX) * 3
            / 2;
    let cache_bytes = usize::try_from(config.value_cache_bytes()).unwrap_or(usize::MAX);
    retcd_state_machine::Config {
        quota_bytes: config.quota_backend_bytes,
        cache_bytes,
        // In proportion to the memory for values. Watchers that lag further behind read from the disk.
        history_bytes: (cache_bytes / 8).clamp(4 << 20, 16 << 20),
        lease: retcd_state_machine::lease::Config {
            min_ttl_secs: i64::try_from(minimum_ttl.as_millis().div_ceil(1000)).unwrap_or(i64::MAX),
            checkpoint_interval: CHECKPOINT_INTERVAL,
            revoke_retry: config.request_timeout(),
        },
        answer_bytes_max: MemoryBudget::new(config.request_memory_bytes()).largest_request(),
        learners_max: config.learners_max(),
        token_ttl: config.auth_token_ttl,
        holds_keys: !config.is_arbiter,
    }
}
