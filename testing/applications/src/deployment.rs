//! Three members behind relays, and the faults of one of them.

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use retcd_client::api::resolver;
use retcd_client::{Client, Error, Get, RpcError};
use retcd_testkit::wait::until;
use retcd_testkit::{
    Authority, CLUSTER_TIMEOUT, Cluster, Fault as LinkFault, MemberFault, MemberPlan, Plan, Relay,
    RelayMode, clean_command,
};
use tokio::net::TcpListener;

pub(crate) const MEMBERS: usize = 3;
pub(crate) const HEADLESS_NAME: &str = "members.test";
pub(crate) const PASSWORD: &str = "password";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// SIGTERM.
    Stop,
    /// SIGKILL.
    Kill,
    /// SIGSTOP.
    Freeze,
    /// Packets to and from the other members are dropped. Clients still reach the member.
    CutOff,
    /// As `CutOff`, but the connections to the other members are reset.
    Reject,
    /// Packets to and from clients are delayed until the fault ends.
    BlackHole,
}

impl Fault {
    pub(crate) const ALL: [Fault; 6] =
        [Fault::Stop, Fault::Kill, Fault::Freeze, Fault::CutOff, Fault::Reject, Fault::BlackHole];
}

/// What applications are given to reach the members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// An endpoint for each member.
    Members,
    /// One address. Each connection goes to a random member, also to one that has a fault.
    Balancer,
    /// One name with an address for each member.
    HeadlessName,
}

impl Access {
    pub(crate) const ALL: [Access; 3] = [Access::Members, Access::Balancer, Access::HeadlessName];
}

/// Resolves [`HEADLESS_NAME`] in this process.
pub(crate) fn install_resolver() {
    resolver::set_source(|lookup| {
        if lookup.name() == HEADLESS_NAME {
            lookup.finish(Ok((0..MEMBERS).map(|slot| (member_ip(slot), 0).into()).collect()));
        } else {
            resolver::ask_libc(lookup);
        }
    });
}

fn member_ip(slot: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 0, 1 + u8::try_from(slot).expect("there are few members"))
}

/// Listeners on the same port of each member's IP address.
async fn listeners() -> anyhow::Result<Vec<TcpListener>> {
    let mut listeners = Vec::<TcpListener>::new();
    while listeners.len() < MEMBERS {
        let port = listeners.first().map_or(Ok(0), |it| it.local_addr().map(|it| it.port()))?;
        match TcpListener::bind((member_ip(listeners.len()), port)).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse => listeners.clear(),
            listener => listeners.push(listener?),
        }
    }
    Ok(listeners)
}

pub(crate) struct Deployment {
    pub(crate) cluster: Cluster,
    programs: PathBuf,
    /// The relays, with their member's slot. A load balancer has none.
    relays: Vec<(Option<usize>, Relay)>,
    /// An administrator's client for each member, which bypasses the relays.
    pub(crate) admins: Vec<Client>,
}

impl Deployment {
    pub(crate) async fn start(programs: &Path, flags: &[&str]) -> anyhow::Result<Self> {
        let member = MemberPlan::of(&programs.join("etcd")).with_args(flags);
        let cluster = Cluster::start(Plan::of(vec![member; MEMBERS]).with_links_by_process()).await;
        let admin = |slot| {
            let builder = Client::builder([cluster.endpoint(slot)]).credentials("root", PASSWORD);
            builder.timeout(Duration::from_secs(10)).build()
        };
        let admins = (0..MEMBERS).map(admin).collect::<Result<_, _>>()?;
        Ok(Deployment { cluster, programs: programs.to_owned(), relays: Vec::new(), admins })
    }

    /// Starts a relay for each member, with mTLS if there is a CA. Returns the endpoints for
    /// clients.
    pub(crate) async fn endpoints(
        &mut self,
        access: Access,
        ca: Option<&Authority>,
    ) -> anyhow::Result<Vec<String>> {
        let mut endpoints = Vec::new();
        for (slot, listener) in listeners().await?.into_iter().enumerate() {
            let tls = ca.map(|ca| ca.acceptor("server", &["h2"], true));
            let relay = Relay::start_on(listener, &[self.cluster.endpoint(slot)], tls);
            endpoints.push(relay.endpoint());
            self.relays.push((Some(slot), relay));
        }
        Ok(match access {
            Access::Members => endpoints,
            Access::HeadlessName => vec![endpoints[0].replace("127.0.0.1", HEADLESS_NAME)],
            Access::Balancer => {
                let relay =
                    Relay::start_on(TcpListener::bind("127.0.0.1:0").await?, &endpoints, None);
                let endpoint = relay.endpoint();
                self.relays.push((None, relay));
                vec![endpoint]
            }
        })
    }

    /// Waits until all members serve linearizable reads, and returns the leader.
    pub(crate) async fn leader(&mut self) -> usize {
        for slot in 0..MEMBERS {
            let process = self.cluster.process(slot);
            if let Some(status) = process.ended() {
                let log = String::from_utf8_lossy(&process.stderr()).into_owned();
                // Go prints the cause before the stacks of all goroutines.
                let is_log = |line: &&str| line.starts_with('{');
                let crash: Vec<_> = log.lines().filter(|line| !is_log(line)).take(30).collect();
                panic!(
                    "member {slot} has ended ({status})\n{}\n{}",
                    crash.join("\n"),
                    process.last_lines(10)
                );
            }
        }
        until(CLUSTER_TIMEOUT, async || {
            let mut leader = None;
            for (slot, admin) in self.admins.iter().enumerate() {
                admin.log_in_now().await?;
                admin.range(Get::key("health")).await?;
                let status = admin.status().await?;
                if status.header.is_some_and(|header| header.member_id == status.leader) {
                    leader = Some(slot);
                }
            }
            leader.context("no member leads")
        })
        .await
    }

    /// Whether all members have the same keys at one revision. Nothing may compact meanwhile.
    pub(crate) async fn has_consistent_data(&self) -> bool {
        until(CLUSTER_TIMEOUT, async || {
            let all = Get::all();
            let first = self.admins[0].range(all.clone()).await?;
            let all = all.at(first.header.unwrap_or_default().revision);
            for admin in &self.admins[1..] {
                match admin.range(all.clone()).await {
                    Ok(other) if other.kvs == first.kvs => {}
                    // A linearizable read has the revision, unless the member has skipped a write.
                    Ok(_) | Err(Error::Rpc(RpcError::FutureRev)) => return Ok(false),
                    Err(error) => return Err(error),
                }
            }
            Ok(true)
        })
        .await
    }

    pub(crate) async fn inject(&mut self, fault: Fault, slot: usize) {
        let fault = match fault {
            Fault::Stop => return self.cluster.stop(slot).await,
            Fault::BlackHole => return self.set_relays(slot, RelayMode::Silence),
            Fault::Kill => MemberFault::Kill,
            Fault::Freeze => MemberFault::Pause,
            Fault::CutOff => MemberFault::Isolated(LinkFault::Silent),
            Fault::Reject => MemberFault::Isolated(LinkFault::Refused),
        };
        self.cluster.inject(slot, fault);
    }

    pub(crate) fn heal(&mut self, slot: usize) {
        self.cluster.heal(slot);
        self.set_relays(slot, RelayMode::Pass);
    }

    /// Replaces the data of all members. `flag` is for `etcdutl snapshot restore`.
    pub(crate) fn restore(&mut self, snapshot: &Path, flag: &str) -> anyhow::Result<()> {
        (0..MEMBERS).for_each(|slot| self.cluster.kill(slot));
        for slot in 0..MEMBERS {
            std::fs::remove_dir_all(self.cluster.data_dir(slot))?;
            let output = clean_command(&self.programs.join("etcdutl"))
                .args(["snapshot", "restore", flag])
                .arg(snapshot)
                .args(self.cluster.restore_flags(slot))
                .output()?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
        (0..MEMBERS).for_each(|slot| self.cluster.start_again(slot));
        Ok(())
    }

    fn set_relays(&self, slot: usize, mode: RelayMode) {
        self.relays
            .iter()
            .filter(|(of, _)| *of == Some(slot))
            .for_each(|(_, relay)| relay.set(mode));
    }
}
