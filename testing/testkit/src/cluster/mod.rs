//! A cluster of server processes, on loopback or in pods.
//!
//! A member is identified by its *slot*: 0 for the first one that was made, 1 for the second, and so on. Slots are not
//! reused: a member that replaces another one gets the next slot.
//!
//! Functions that wait poll the members until they report the expected state. When the deadline passes, or a member
//! exits that should run, the test panics with the last output of every member.
//!
//! ```no_run
//! # async fn example() {
//! use retcd_testkit::{Cluster, Plan};
//!
//! let mut cluster = Cluster::start(Plan::new(3)).await;
//! let leader = cluster.leader().await;
//! cluster.kill(leader);
//! let others = cluster.others(&[leader]);
//! assert_ne!(cluster.leader_among(&others).await, leader);
//! cluster.start_again(leader);
//! cluster.leader().await;
//! # }
//! ```

mod faults;
mod joining;
mod network;
mod node;
mod plan;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::cluster_client::ClusterClient;
use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::{
    MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
    StatusRequest, StatusResponse,
};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

pub use faults::MemberFault;
pub use plan::{MemberPlan, Mtls, Plan};

use crate::wait::Deadline;
use crate::{Authority, Links, NameServer, Process, ServerFlags, TIMEOUT};
use network::Network;
use node::{Node, State};

/// How long tests wait for what a cluster does within seconds, such as an election. Long, because test machines are
/// busy.
pub const CLUSTER_TIMEOUT: Duration = Duration::from_secs(120);
/// The time limit of one call to one member.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How many lines of each member's output a failure shows.
const LINES_SHOWN: usize = 60;

/// Members that form a cluster. Dropping it ends all processes.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
    network: Network,
    uses_join: bool,
}

impl Cluster {
    /// Starts all members at once, and waits until they serve and agree on a leader. Like all
    /// functions here that call a member, it must run inside a tokio runtime.
    ///
    /// # Panics
    /// They do not in time.
    pub async fn start(plan: Plan) -> Self {
        let mut cluster = Self::prepare(plan);
        cluster.start_all();
        if cluster.uses_join {
            for slot in cluster.slots() {
                cluster.joined(slot).await;
            }
        }
        cluster.leader().await;
        cluster
    }

    /// Chooses ports and directories, and signs certificates. All members are down.
    pub fn prepare(plan: Plan) -> Self {
        let network = Network::new(&plan);
        let members = plan.members.into_iter().enumerate();
        let nodes = members.map(|(slot, plan)| Node::new(slot, plan, &network)).collect();
        Cluster { nodes, network, uses_join: plan.uses_join }
    }

    /// Starts the members of a prepared cluster. Does not wait until they serve.
    pub fn start_all(&mut self) {
        let flags = if self.uses_join { self.join_flags() } else { self.bootstrap_flags("new") };
        for node in &mut self.nodes {
            node.bootstrap_flags.clone_from(&flags);
            node.start(&self.network);
        }
    }

    /// The slots of all members except removed ones.
    pub fn slots(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&slot| !self.nodes[slot].is_removed()).collect()
    }

    /// The slots of the members that serve clients: all but arbiters.
    pub fn slots_with_keys(&self) -> Vec<usize> {
        let has_keys = |slot: &usize| !self.nodes[*slot].plan.has_flag("--arbiter");
        self.slots().into_iter().filter(has_keys).collect()
    }

    /// The slots of all members except these and removed ones.
    pub fn others(&self, slots: &[usize]) -> Vec<usize> {
        self.slots().into_iter().filter(|slot| !slots.contains(slot)).collect()
    }

    pub fn name(&self, slot: usize) -> &str {
        self.nodes[slot].name()
    }

    /// The id of a member that has served before.
    pub fn id(&self, slot: usize) -> u64 {
        self.nodes[slot].id
    }

    /// `host:port` for clients.
    pub fn endpoint(&self, slot: usize) -> String {
        self.nodes[slot].endpoint()
    }

    /// The peer URL that the member advertises.
    pub fn peer_url(&self, slot: usize) -> String {
        self.nodes[slot].advertised_peer_url()
    }

    pub fn data_dir(&self, slot: usize) -> PathBuf {
        self.nodes[slot].data_dir()
    }

    /// The flags of a member, for a test that starts another process in its place.
    pub fn flags(&self, slot: usize) -> ServerFlags {
        self.nodes[slot].flags()
    }

    /// Changes the flags of a member, from its next start on.
    pub fn flags_mut(&mut self, slot: usize) -> &mut ServerFlags {
        &mut self.nodes[slot].server.flags
    }

    /// Changes how a member is started, from its next start on.
    pub fn plan_mut(&mut self, slot: usize) -> &mut MemberPlan {
        &mut self.nodes[slot].plan
    }

    /// The name, data directory, URLs and certificates of a member, for [`Self::adopt`].
    pub fn args(&self, slot: usize) -> Vec<String> {
        self.flags(slot).args().into_iter().chain(self.network.tls_flags()).collect()
    }

    /// The value of `--initial-cluster`, with all current members.
    pub fn initial_cluster(&self) -> String {
        let entry = |slot| self.flags(slot).cluster_entry();
        self.slots().into_iter().map(entry).collect::<Vec<_>>().join(",")
    }

    /// The flags with which `etcdutl snapshot restore` creates a member's data directory.
    pub fn restore_flags(&self, slot: usize) -> [String; 4] {
        [
            format!("--name={}", self.name(slot)),
            format!("--data-dir={}", self.data_dir(slot).display()),
            format!("--initial-cluster={}", self.initial_cluster()),
            format!("--initial-advertise-peer-urls={}", self.peer_url(slot)),
        ]
    }

    /// The CA of [`Plan::with_mtls`]. It has signed `member`, and `root` for clients.
    pub fn authority(&self) -> &Authority {
        self.network.ca.as_ref().expect("the cluster has mutual TLS")
    }

    /// The name server of [`Plan::in_pods`].
    pub fn names(&self) -> &NameServer {
        self.network.pods.as_ref().expect("the cluster is in pods").names()
    }

    /// The proxies between the members.
    ///
    /// # Panics
    /// The cluster was made without [`Plan::with_links`].
    pub fn links(&self) -> &Links {
        self.network.links.as_ref().expect("the cluster has links")
    }

    /// A connection to one member. It is opened by the first call, and again after the member restarts.
    pub fn channel(&self, slot: usize) -> Channel {
        let connect = || self.grpc_endpoint(slot).connect_timeout(CALL_TIMEOUT).connect_lazy();
        self.nodes[slot].channel.get_or_init(connect).clone()
    }

    /// The address and TLS settings of a member, for further connections.
    pub fn grpc_endpoint(&self, slot: usize) -> Endpoint {
        let url = self.flags(slot).client_url;
        let endpoint = Endpoint::from_shared(url).expect("the URL is well formed");
        match self.network.client_tls() {
            Some(tls) => endpoint.tls_config(tls).expect("the certificates are well formed"),
            None => endpoint,
        }
    }

    /// The process of a member that has one.
    pub fn process(&mut self, slot: usize) -> &mut Process {
        self.try_process(slot).unwrap_or_else(|| panic!("member {slot} has no process"))
    }

    /// The process of a member, unless it is down or removed.
    pub fn try_process(&mut self, slot: usize) -> Option<&mut Process> {
        self.nodes[slot].process()
    }

    /// Marks a member as down, and returns its process. Dropping that kills it, and silences a pod.
    pub fn take_process(&mut self, slot: usize) -> Option<Process> {
        self.try_process(slot)?;
        match std::mem::replace(&mut self.nodes[slot].state, State::Down) {
            State::Running(process) | State::Paused(process) => Some(process),
            State::Down | State::Removed => None,
        }
    }

    /// Takes a process that the caller has started as that of a member that is down.
    pub fn adopt(&mut self, slot: usize, process: Process) {
        self.nodes[slot].state = State::Running(process);
    }

    /// Waits until all running members agree on a leader, and returns it. Ignores members that are paused or down.
    pub async fn leader(&mut self) -> usize {
        self.leader_among(&self.running()).await
    }

    /// Waits until these members agree that one of them is the leader, and returns it.
    pub async fn leader_among(&mut self, slots: &[usize]) -> usize {
        let deadline = Deadline::after(CLUSTER_TIMEOUT);
        loop {
            if let Some(leader) = self.common_leader(slots).await {
                return leader;
            }
            self.check(&deadline, slots, || format!("{slots:?} agree on no leader"));
            tokio::time::sleep(deadline.pause()).await;
        }
    }

    /// The leader, if all of these members name it, in the same term.
    async fn common_leader(&mut self, slots: &[usize]) -> Option<usize> {
        let mut common = None;
        for &slot in slots {
            let status = self.status(slot).await.ok()?;
            let view = (status.leader, status.raft_term);
            if *common.get_or_insert(view) != view {
                return None;
            }
        }
        let (leader, _) = common?;
        // An arbiter leads only for a moment.
        let mut fit = self.slots_with_keys().into_iter().filter(|slot| slots.contains(slot));
        fit.find(|&slot| leader != 0 && self.nodes[slot].id == leader)
    }

    /// Calls `Maintenance.Status` of one member.
    pub async fn status(&mut self, slot: usize) -> Result<StatusResponse, Status> {
        let mut maintenance = MaintenanceClient::new(self.channel(slot));
        let status = with_timeout(maintenance.status(StatusRequest {})).await?;
        let id = status.header.as_ref().map_or(0, |header| header.member_id);
        let node = &mut self.nodes[slot];
        if node.id != id {
            node.id = id;
            if let Some(links) = &self.network.links {
                links.register_name(&format!("{id:x}"), slot);
            }
        }
        Ok(status)
    }

    /// Waits until a member answers calls.
    pub async fn serving(&mut self, slot: usize) {
        let deadline = Deadline::after(CLUSTER_TIMEOUT);
        while let Err(error) = self.status(slot).await {
            self.check(&deadline, &[slot], || format!("member {slot} does not serve: {error}"));
            tokio::time::sleep(deadline.pause()).await;
        }
    }

    /// Waits until a condition holds.
    ///
    /// # Panics
    /// [`CLUSTER_TIMEOUT`] passes. The message has `what` and the last output of every member.
    pub async fn until(&mut self, what: &str, holds: impl AsyncFn(&mut Cluster) -> bool) {
        let deadline = Deadline::after(CLUSTER_TIMEOUT);
        while !holds(self).await {
            self.check(&deadline, &[], || format!("not in time: {what}"));
            tokio::time::sleep(deadline.pause()).await;
        }
    }

    /// Stops a member by SIGTERM, and waits until it has ended.
    pub async fn stop(&mut self, slot: usize) {
        self.process(slot).terminate();
        self.wait_for_exit(slot).await;
        self.nodes[slot].state = State::Down;
    }

    /// Kills a member by SIGKILL, as a crash would.
    pub fn kill(&mut self, slot: usize) {
        let process = self.process(slot);
        process.kill();
        process.wait(TIMEOUT);
        self.nodes[slot].state = State::Down;
    }

    /// Pauses a member's process until [`Self::resume`].
    pub fn pause(&mut self, slot: usize) {
        let node = &mut self.nodes[slot];
        node.state = match std::mem::replace(&mut node.state, State::Down) {
            State::Running(process) => {
                process.pause();
                State::Paused(process)
            }
            State::Paused(_) | State::Down | State::Removed => panic!("member {slot} does not run"),
        };
    }

    /// Continues a member after [`Self::pause`].
    pub fn resume(&mut self, slot: usize) {
        let node = &mut self.nodes[slot];
        node.state = match std::mem::replace(&mut node.state, State::Down) {
            State::Paused(process) => {
                process.resume();
                State::Running(process)
            }
            State::Running(_) | State::Down | State::Removed => {
                panic!("member {slot} is not paused")
            }
        };
    }

    /// Starts a member that is down again, on its data. Does not wait until it serves.
    pub fn start_again(&mut self, slot: usize) {
        self.nodes[slot].start(&self.network);
    }

    /// Starts a member that is down again, on its data, with another server program. Does not wait until it serves.
    pub fn start_again_as(&mut self, slot: usize, binary: &Path) {
        binary.clone_into(&mut self.nodes[slot].plan.binary);
        self.nodes[slot].start(&self.network);
    }

    /// Starts a member that is down again, on its data, with another program or other flags. Does not wait until it serves.
    pub fn start_again_with(&mut self, slot: usize, plan: MemberPlan) {
        self.nodes[slot].plan = plan;
        self.nodes[slot].start(&self.network);
    }

    /// Stops a member, starts it again, and waits until it serves and knows the leader.
    pub async fn restart(&mut self, slot: usize) {
        self.stop(slot).await;
        self.start_again(slot);
        self.leader().await;
    }

    /// Adds a member, as voter or learner, and waits until it serves.
    ///
    /// May take some seconds: a cluster refuses new voters until its members have been connected for five seconds.
    pub async fn add(&mut self, plan: MemberPlan, is_learner: bool) -> usize {
        let slot = self.nodes.len();
        let node = Node::new(slot, plan, &self.network);
        let request = MemberAddRequest { peer_ur_ls: vec![node.advertised_peer_url()], is_learner };
        self.reconfigure("add a member", async |mut cluster| {
            match with_timeout(cluster.member_add(request.clone())).await {
                // An earlier attempt was committed, but its response was lost.
                Err(status) if is_error(&status, &RpcError::PeerUrlExist) => Ok(()),
                other => other.map(|_| ()),
            }
        })
        .await;
        self.nodes.push(node);
        self.nodes[slot].bootstrap_flags = self.bootstrap_flags("existing");
        self.nodes[slot].start(&self.network);
        self.serving(slot).await;
        slot
    }

    /// Promotes a learner to a voter, as soon as it is in sync with the leader.
    pub async fn promote(&mut self, slot: usize) {
        let request = MemberPromoteRequest { id: self.id(slot) };
        self.reconfigure("promote a member", async |mut cluster| {
            match with_timeout(cluster.member_promote(request)).await {
                Err(status) if is_error(&status, &RpcError::MemberNotLearner) => Ok(()),
                other => other.map(|_| ()),
            }
        })
        .await;
    }

    /// Sets the peer URLs of a member in the member list. Its flags stay.
    pub async fn set_peer_urls(&mut self, slot: usize, urls: &[String]) {
        let request = MemberUpdateRequest { id: self.id(slot), peer_ur_ls: urls.to_vec() };
        self.reconfigure("update a member", async |mut cluster| {
            match with_timeout(cluster.member_update(request.clone())).await {
                // An earlier attempt was committed, but its response was lost.
                Err(status) if is_error(&status, &RpcError::PeerUrlExist) => Ok(()),
                other => other.map(|_| ()),
            }
        })
        .await;
    }

    /// Removes a member from the cluster, and kills its process if it still runs afterwards.
    pub async fn remove(&mut self, slot: usize) {
        let request = MemberRemoveRequest { id: self.id(slot) };
        let removed = std::mem::replace(&mut self.nodes[slot].state, State::Removed);
        self.reconfigure("remove a member", async |mut cluster| {
            match with_timeout(cluster.member_remove(request)).await {
                Err(status) if is_error(&status, &RpcError::MemberNotFound) => Ok(()),
                other => other.map(|_| ()),
            }
        })
        .await;
        drop(removed);
    }

    /// Removes a member and adds a new voter. Returns the slot of the new one.
    pub async fn replace(&mut self, slot: usize, plan: MemberPlan) -> usize {
        self.remove(slot).await;
        self.add(plan, false).await
    }

    /// Requests a membership change from one running member after the other, until it succeeds.
    ///
    /// # Panics
    /// It is refused with an error that is not transient, or does not succeed in time.
    async fn reconfigure(
        &mut self,
        what: &str,
        change: impl AsyncFn(ClusterClient<Channel>) -> Result<(), Status>,
    ) {
        let deadline = Deadline::after(CLUSTER_TIMEOUT);
        for attempt in 0.. {
            let running = self.running();
            let slot = running[attempt % running.len()];
            match change(ClusterClient::new(self.channel(slot))).await {
                Ok(()) => return,
                Err(status) => {
                    let problem = || format!("member {slot} cannot {what}: {status}");
                    assert!(is_transient(&status), "{}\n{}", problem(), self.last_lines());
                    self.check(&deadline, &[], problem);
                }
            }
            tokio::time::sleep(deadline.pause()).await;
        }
    }

    /// The slots of members that are neither down nor paused.
    fn running(&self) -> Vec<usize> {
        self.slots().into_iter().filter(|&slot| self.nodes[slot].is_running()).collect()
    }

    /// `--initial-cluster` with all current members, and `--initial-cluster-state`.
    fn bootstrap_flags(&self, state: &str) -> Vec<String> {
        ["--initial-cluster", &self.initial_cluster(), "--initial-cluster-state", state]
            .map(str::to_owned)
            .to_vec()
    }

    /// Waits until a process has ended.
    async fn wait_for_exit(&mut self, slot: usize) {
        let deadline = Deadline::after(CLUSTER_TIMEOUT);
        while self.process(slot).ended().is_none() {
            self.check(&deadline, &[], || format!("member {slot} does not end"));
            tokio::time::sleep(deadline.pause()).await;
        }
    }

    /// Panics if the deadline has passed, or if one of these members has exited.
    fn check(&mut self, deadline: &Deadline, slots: &[usize], problem: impl Fn() -> String) {
        for &slot in slots {
            if let State::Running(process) | State::Paused(process) = &mut self.nodes[slot].state
                && let Some(status) = process.ended()
            {
                let lines = process.last_lines(LINES_SHOWN);
                panic!("{}, and member {slot} has ended ({status})\n{lines}", problem());
            }
        }
        assert!(!deadline.has_passed(), "{}\n{}", problem(), self.last_lines());
    }

    /// The last output of every member that has a process.
    pub fn last_lines(&self) -> String {
        let mut all = String::new();
        for node in &self.nodes {
            if let State::Running(process) | State::Paused(process) = &node.state {
                writeln!(all, "--- {} ---\n{}", node.name(), process.last_lines(LINES_SHOWN))
                    .expect("a string takes everything");
            }
        }
        all
    }
}

/// Awaits the response to a call, for at most [`CALL_TIMEOUT`].
async fn with_timeout<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(response) => response.map(Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("no response in time")),
    }
}

fn is_error(status: &Status, error: &RpcError) -> bool {
    RpcError::from_message(status.message()).as_ref() == Some(error)
}

/// Whether a membership change may succeed a moment later: there is no leader, the members have not been connected for
/// long enough, or a learner lags behind.
fn is_transient(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled)
        || is_error(status, &RpcError::ProposalDropped)
        || is_error(status, &RpcError::MemberNotEnoughStarted)
        || is_error(status, &RpcError::LearnerNotReady)
}
