//! [`Cluster`]: several members in this process, and the faults between them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use retcd_client::{Builder, Client};
use retcd_server::control::Control;

use crate::life::Stage;
use crate::member::build;
use crate::network::{Network, peer_url};
use crate::setup::{self, OTHER_MEMBERS, PEER_URLS, Setup};
use crate::{Config, Error, Member};

/// Of members in memory: a quarter of the program's, so that tests wait less.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(25);
const ELECTION_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a leader is waited for, at least, and in election timeouts.
const PATIENCE: Duration = Duration::from_secs(10);
const PATIENCE_ELECTIONS: u32 = 10;
const LEADER_POLL: Duration = Duration::from_millis(2);

/// Members of one cluster that run in this process, connected without sockets. They end when it is dropped.
///
/// ```
/// use retcd::Cluster;
/// use retcd::client::Put;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let cluster = Cluster::start(3).await?;
/// cluster.leader().await?.kill().await;
/// cluster.client().put(Put::new("still", "there")).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "a cluster stops when it is dropped"]
pub struct Cluster {
    members: Vec<Member>,
    network: Arc<Network>,
}

impl Cluster {
    /// Starts so many members [in memory](Config::in_memory), and returns when they serve clients.
    ///
    /// # Errors
    /// As [`start_with`](Self::start_with).
    pub async fn start(size: usize) -> Result<Self, Error> {
        Self::start_with(vec![Config::in_memory(); size]).await
    }

    /// Starts one member for each configuration, and returns when they serve clients. Directories with data must come in the order of
    /// their first start.
    ///
    /// Members without a name are `member-1`, `member-2` and so on. Those in memory have a heartbeat of 25 ms and an election timeout of
    /// 250 ms, unless one of the two is set.
    ///
    /// ```
    /// use retcd::{Cluster, Config};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), retcd::Error> {
    /// let cluster = Cluster::start_with(vec![Config::in_memory().on_free_port(); 3]).await?;
    /// assert_eq!(cluster.endpoints().len(), 3);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Config`], also for peer URLs and other settings that connect members; [`Error::Start`].
    pub async fn start_with(configs: impl IntoIterator<Item = Config>) -> Result<Self, Error> {
        let configs: Vec<Config> = configs.into_iter().collect();
        let names: Vec<_> = configs
            .iter()
            .enumerate()
            .map(|(number, config)| setup::name(config, number))
            .collect();
        if names.is_empty() || names.iter().collect::<BTreeSet<_>>().len() < names.len() {
            return Err(Error::config(
                "a cluster needs at least one member, and each a name of its own",
            ));
        }
        let network = Network::new(configs.len());
        let mut setups = Vec::new();
        for (number, config) in configs.into_iter().enumerate() {
            setups.push(Setup::new(connect(config, number, &names)?, network.clone(), number)?);
        }
        let members = setups.into_iter().map(Member::begin).collect::<Result<_, _>>()?;
        let cluster = Cluster { members, network };
        cluster.all_reach(Stage::Started).await?;
        cluster.hasten_election().await;
        cluster.all_reach(Stage::AcceptsClients).await?;
        Ok(cluster)
    }

    async fn all_reach(&self, stage: Stage) -> Result<(), Error> {
        for member in &self.members {
            member.life().reached(stage).await?;
        }
        Ok(())
    }

    /// Has the first member stand for election, with growing pauses, until the timeouts would do the same.
    async fn hasten_election(&self) {
        let first = self.members[0].life();
        let (begun, mut due) = (Instant::now(), Duration::ZERO);
        while first.ask(Control::has_leader) == Some(false)
            && begun.elapsed() < self.election_timeout()
        {
            if begun.elapsed() >= due {
                first.ask(Control::campaign);
                due = 2 * begun.elapsed() + 5 * LEADER_POLL;
            }
            tokio::time::sleep(LEADER_POLL).await;
        }
    }

    fn election_timeout(&self) -> Duration {
        self.members
            .iter()
            .map(|member| member.setup.config.election_timeout)
            .max()
            .unwrap_or_default()
    }

    /// All members, in the order of their configurations. Those that have ended stay here.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// A new client of all members, with no socket in between. It uses them in turn, also those that are paused or cut off.
    pub fn client(&self) -> Client {
        build(self.client_builder())
    }

    /// The same, for a client with a timeout or credentials.
    pub fn client_builder(&self) -> Builder {
        self.network.client(0..self.members.len(), ())
    }

    /// The [endpoints](Member::endpoints) of all members.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().flat_map(Member::endpoints).collect()
    }

    /// Waits until a majority confirms a leader, and returns it. A former leader that is cut off or paused does not count.
    ///
    /// # Errors
    /// [`Error::NoLeader`] after ten seconds, or ten election timeouts if that is longer.
    pub async fn leader(&self) -> Result<&Member, Error> {
        let find = async {
            loop {
                if let Some(member) = self.newest_leader()
                    && let Some(confirmed) = member.life().ask(Control::confirm_leadership)
                {
                    tokio::select! {
                        true = confirmed => return member,
                        () = self.until_succeeded(member) => {}
                    }
                }
                tokio::time::sleep(LEADER_POLL).await;
            }
        };
        let patience = PATIENCE.max(PATIENCE_ELECTIONS * self.election_timeout());
        tokio::time::timeout(patience, find).await.map_err(|_| Error::NoLeader)
    }

    /// The member that leads in the highest term, by its own knowledge.
    fn newest_leader(&self) -> Option<&Member> {
        let leaders = self
            .members
            .iter()
            .filter_map(|member| Some((member.life().ask(Control::leading_term)??, member)));
        leaders.max_by_key(|(term, _)| *term).map(|(_, member)| member)
    }

    /// Waits until another member leads or none does, but not for longer than an election timeout.
    async fn until_succeeded(&self, member: &Member) {
        let begun = Instant::now();
        while self.newest_leader().is_some_and(|leader| std::ptr::eq(leader, member))
            && begun.elapsed() < self.election_timeout()
        {
            tokio::time::sleep(LEADER_POLL).await;
        }
    }

    /// Splits the cluster in two: these members, and all others. Messages between the two sides do not arrive until
    /// [`heal`](Self::heal) or the next partition. Clients still reach all members.
    ///
    /// # Panics
    /// If a member belongs to another cluster.
    pub fn partition<'a>(&self, side: impl IntoIterator<Item = &'a Member>) {
        let number = |member: &Member| {
            assert!(
                Arc::ptr_eq(&member.setup.network, &self.network),
                "{member:?} is no member of this cluster"
            );
            member.setup.number
        };
        let side: BTreeSet<usize> = side.into_iter().map(number).collect();
        self.network.set_cuts(|one, other| side.contains(&one) != side.contains(&other));
    }

    /// Ends a [partition](Self::partition).
    pub fn heal(&self) {
        self.partition([]);
    }

    /// Lets so much time pass for all leases at once, and returns when those that have expired are revoked. As in any cluster, a new
    /// leader gives all leases their full time again.
    ///
    /// # Errors
    /// As [`leader`](Self::leader).
    pub async fn advance_clock(&self, by: Duration) -> Result<(), Error> {
        self.leader().await?.advance_clock(by).await;
        Ok(())
    }
}

/// All at the same time: the others would otherwise elect a leader for nothing.
impl Drop for Cluster {
    fn drop(&mut self) {
        self.members.iter().for_each(|member| member.life().halt());
    }
}

/// Makes a configuration that of a member with this number, among members with these names.
fn connect(config: Config, number: usize, names: &[String]) -> Result<Config, Error> {
    if let Some(flag) = config.given(&PEER_URLS).or_else(|| config.given(&OTHER_MEMBERS)) {
        return Err(Error::Config(format!(
            "a Cluster connects its members by itself; --{flag} is for Member::start"
        )));
    }
    let is_quick =
        config.dir.is_none() && config.given(&["heartbeat-interval", "election-timeout"]).is_none();
    let config = if is_quick {
        config.heartbeat_interval(HEARTBEAT_INTERVAL).election_timeout(ELECTION_TIMEOUT)
    } else {
        config
    };
    let members =
        names.iter().enumerate().map(|(number, name)| (name, peer_url(number).to_string()));
    Ok(setup::in_process_peer(config, number).initial_cluster(members))
}
