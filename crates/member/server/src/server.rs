//! Start and stop of a member. [`run`] is the entry point for every program, `etcd` included.
//!
//! Start: the [`Host`] has bound the ports (one that is in use must fail before any file is changed); lock the data dir, read
//! the state, build the node, start its threads, connect to the other members, publish this member once there is a leader,
//! accept clients.
//!
//! Stop: transfer the leadership, accept no more connections, end the streams, wait for the running calls, disconnect
//! from the other members, close the proposal queue, let the commit thread finish what is in it, flush the database,
//! unlock the data dir. A halt drops all connections instead of the first five steps.

mod client_thread;
mod error;
mod start;
mod tasks;
mod threads;

use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt};
use retcd_audit_log::AccessLog;
use retcd_config::{Config, Gate};
use retcd_net::Bound;
use retcd_peer::Callbacks;
use retcd_ports::client_port::{self, Connections, log_serving};
use retcd_ports::client_threads::ClientThreads;
use retcd_ports::connection_limit::{ConnectionLimit, Shares};
use retcd_ports::listeners::{ClientListener, Listeners, Scope, TlsMode};
use retcd_ports::runtime;
use retcd_startup::bootstrap;
use retcd_startup::waiting_ports::READY_TIMEOUT;
use retcd_state_machine::backend::Failure;
use retcd_storage_thread::Importer;
use retcd_telemetry::traces::Tracer;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::client_thread::ClientThread;
pub use self::error::Error;
use self::threads::Threads;
use crate::control::Control;
use crate::corruption::at_start::{self, InitialCheckError};
use crate::corruption::own_data;
use crate::database_transfer::{CheckedReceiver, MemberFiles};
use crate::host::{Host, Supervisor};
use crate::membership::{publish, self_repair};
use crate::node::background_commit;
use crate::node::committer::Committer;
use crate::node::peers::NodeInbox;
use crate::services::peer_requests::PeerService;
use crate::services::{Services, required_auth};

/// Runs a member on this thread and on others, until it is stopped, halted or removed, or fails. Afterwards its threads have ended
/// and its files are closed.
///
/// The member leaves thread-local state behind, so each run needs a new thread.
pub fn run(config: &Arc<Config>, host: Host) -> Result<End, Error> {
    // Check the file descriptor limit before any file is changed.
    let mut shares = Shares::new(1 + config.client_threads())?;
    if host.is_embedded {
        shares.clients = shares.clients.div_ceil(2);
    }
    let runtime = Arc::new(runtime::new().map_err(Error::Thread)?);
    let member = Arc::new(Member::start(config.clone(), &host, &runtime)?);
    let node = member.services.node.clone();

    let (serving, halt) = (member.clone(), host.halt);
    let Listeners { clients, peers, .. } = host.listeners;
    let serving = runtime.spawn(node.failures.critical(async move {
        let served =
            halt.run_until_cancelled(Box::pin(serving.serve(clients, peers, shares))).await;
        served.unwrap_or(Ok(Reason::End(End::Stopped)))
    }));
    let reason =
        background_commit::run(&runtime, member.client_threads, &member.committer, serving);
    let end = reason.unwrap_or(Ok(Reason::End(End::Stopped))).map(|reason| match reason {
        Reason::End(end) => end,
        Reason::Damaged(damage) => {
            // Fail the node, so that nothing more is written to files that the next start discards.
            node.failures.fail(&Failure::new(damage).with_damage(true));
            End::Stopped
        }
    });
    drop(runtime);
    member.services.calls.access_log.as_deref().into_iter().for_each(AccessLog::finish);
    drop(member);
    node.membership.network().release();
    if let Some(failed) = node.failures.failed() {
        return Err(Error::Failed(failed.clone()));
    }
    let end = end?;
    tracing::info!(name = config.name, data_dir = %config.data_dir.display(), "closed etcd server");
    Ok(end)
}

/// How a member has ended without an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The host program stopped the member.
    Stopped,
    /// The member was removed from the cluster.
    Removed,
}

/// Why a member stops serving.
#[derive(Debug)]
enum Reason {
    End(End),
    /// The member's files are damaged, and the cluster can continue without it.
    Damaged(String),
}

/// A started member.
struct Member {
    config: Arc<Config>,
    services: Arc<Services>,
    supervisor: Arc<dyn Supervisor>,
    stop_request: CancellationToken,
    /// Whether the member has started on keys of its own, which it may compare before serving.
    has_stored_keys: bool,
    /// Exports the spans of calls.
    tracer: Option<Arc<Tracer>>,
    /// Triggered at a stop: ends listeners, background tasks and streams.
    stop: CancellationToken,
    importer: Importer,
    committer: Arc<Committer>,
    /// The number of client threads, which is also the index of the background runtime.
    client_threads: u16,
    _threads: Threads,
}

impl Member {
    /// Connects to the other members, publishes this one and serves clients. Returns after the last connection has
    /// ended.
    async fn serve(
        &self,
        clients: Vec<ClientListener>,
        peers: Vec<(Bound, TlsMode)>,
        shares: Shares,
    ) -> Result<Reason, Error> {
        let tasks = TaskTracker::new();
        let threads = self.start_client_threads(&tasks)?;
        let node = &self.services.node;
        if self.has_stored_keys && self.config.feature_gates.is_enabled(Gate::InitialCorruptCheck) {
            let check = at_start::check(node, &self.services.reader);
            let Some(check) = self.stop_request.run_until_cancelled(check).await else {
                return Ok(Reason::End(End::Stopped));
            };
            if let Err(
                error @ InitialCheckError::Inconsistent { is_outvoted: true, revision, .. },
            ) = &check
            {
                tracing::error!(%error, "this member's data differs from the quorum's");
                own_data::stop_before_start(&self.services.own_data, *revision).await;
                return Ok(Reason::End(End::Stopped));
            }
            check?;
        }
        self.start_network(peers, shares.peers, &tasks)?;
        let reader = &self.services.reader;
        tasks.spawn(
            self.until_stop(client_thread::deliver_answers(node.clone(), self.client_threads)),
        );
        let is_serving = CancellationToken::new();
        self.start_tasks(&tasks, &threads.handles()[0], &is_serving);
        let connections = TaskTracker::new();
        let accept = |listeners: Vec<ClientListener>, limit: &ConnectionLimit| {
            for ClientListener { bound, scope, tls_mode } in listeners {
                log_serving(bound.url(), scope, &tls_mode);
                // Connections without a socket take no descriptor.
                let unlimited = || ConnectionLimit::new("clients", usize::MAX);
                let limit = if bound.is_in_process() { unlimited() } else { limit.clone() };
                let listener = bound.into_listener().map_err(Error::Thread)?;
                let connections = Connections::new(
                    self.services.clone(),
                    client_port::Settings::new(&self.config, scope, self.tracer.clone()),
                    tls_mode,
                    threads.handles(),
                    connections.clone(),
                    self.stop.clone(),
                );
                tasks.spawn(self.until_stop(connections.accept(listener, limit)));
            }
            Ok::<(), Error>(())
        };
        let (metrics, clients): (Vec<_>, Vec<_>) =
            clients.into_iter().partition(|listener| listener.scope == Scope::Metrics);
        // Liveness probes use these ports, and must succeed while the member waits for the others.
        accept(metrics, &ConnectionLimit::new("readers of metrics", shares.metrics))?;
        let serve = async {
            let mut ready = std::pin::pin!(async {
                self.screen_peers().await;
                publish::publish(node, reader, &self.config).await;
                required_auth::enable(&self.services).await;
            });
            // Publishing never completes without a quorum. Accept clients after a timeout, so that they get errors instead of hanging.
            let is_ready = tokio::time::timeout(READY_TIMEOUT, &mut ready).await.is_ok();
            if !is_ready {
                tracing::warn!("timed out waiting for the ready notification");
            } else if self.has_stored_keys {
                self.services.own_data.until_first_compared().await;
            }
            accept(clients, &ConnectionLimit::new("clients", shares.clients))?;
            self.supervisor.accepts_clients();
            if !is_ready {
                ready.await;
            }
            tracing::info!("ready to serve client requests");
            self.services.grpc_health.log_status();
            self.supervisor.ready();
            is_serving.cancel();
            std::future::pending().await
        };
        let reason = tokio::select! {
            reason = self.reason_to_stop() => reason,
            failed = serve => return failed,
        };

        tracing::info!(name = self.config.name, data_dir = %self.config.data_dir.display(), "closing etcd server");
        node.leadership.transfer_before_stop().await;
        self.stop.cancel();
        tasks.close();
        tasks.wait().await;
        connections.close();
        // Running calls may need a few round trips to other members.
        let _ = tokio::time::timeout(self.config.peer_timeout(), connections.wait()).await;
        node.membership.network().stop().await;
        drop(threads);
        // A stop request takes precedence over the restart after damage, which would lose the request.
        let is_restart = matches!(reason, Reason::Damaged(_));
        Ok(if is_restart && self.stop_request.is_cancelled() {
            Reason::End(End::Stopped)
        } else {
            reason
        })
    }

    /// Starts the client threads, and passes the member's [`Control`] to the supervisor.
    fn start_client_threads(&self, tasks: &TaskTracker) -> Result<ClientThreads, Error> {
        let (services, committer, stop) =
            (self.services.clone(), self.committer.clone(), self.stop.clone());
        let shared: Arc<[_]> = (0..self.client_threads).map(|_| ClientThread::default()).collect();
        let interval = self.config.heartbeat_interval;
        tasks.spawn(self.until_stop(client_thread::supervise(shared.clone(), interval)));
        let threads = ClientThreads::start(self.client_threads, move |number, runtime, end| {
            let thread = &shared[usize::from(number)];
            client_thread::run(&services, &committer, thread, number, runtime, &stop, end);
        });
        let threads = threads.map_err(Error::Thread)?;
        let control = Control {
            services: self.services.clone(),
            background: Handle::current(),
            client_threads: threads.handles(),
        };
        self.supervisor.started(control).map_err(Error::Thread)?;
        Ok(threads)
    }

    /// Fails the member if it has lost its log.
    async fn screen_peers(&self) {
        let node = &self.services.node;
        let has_leader = || node.status.leader().is_some();
        if let Err(peer) = node.membership.network().screen_peers(has_leader).await {
            let error = bootstrap::Error::AlreadyBootstrapped(node.local.member_id());
            node.failures.stop(format!("according to member {peer:x}, {error}"));
            std::future::pending::<()>().await;
        }
    }

    async fn reason_to_stop(&self) -> Reason {
        tokio::select! {
            () = self.stop_request.cancelled() => Reason::End(End::Stopped),
            () = self.services.node.membership.removal().cancelled() => {
                // Allow time to answer the client that removed this member, and to send the commit index to the other members.
                tokio::time::sleep(self.config.election_timeout / 2).await;
                Reason::End(End::Removed)
            }
            damage = self_repair::until_replaceable(&self.services.self_repair) => Reason::Damaged(damage),
        }
    }

    fn start_network(
        &self,
        peers: Vec<(Bound, TlsMode)>,
        connections_max: usize,
        tasks: &TaskTracker,
    ) -> Result<(), Error> {
        let limit = ConnectionLimit::new("members", connections_max);
        let network = self.services.node.membership.network();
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
            snapshot_source: Arc::new(self.services.health.quota.clone()),
            snapshot_receiver: Arc::new(CheckedReceiver {
                importer: self.importer.clone(),
                failures: self.services.node.failures.clone(),
            }),
            database_files: Some(Arc::new(MemberFiles::new(
                self.services.node.clone(),
                self.services.reader.clone(),
                self.importer.clone(),
            ))),
        }
    }

    /// The result is boxed, so that tokio's task code is compiled once instead of once per task.
    fn until_stop(
        &self,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        let task = self.stop.clone().run_until_cancelled_owned(task.boxed());
        self.services.node.failures.critical(task.map(drop)).boxed()
    }
}
