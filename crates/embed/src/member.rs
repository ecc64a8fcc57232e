//! [`Member`]: the handle of a member that runs in this process.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use retcd_client::{Builder, Client};
use tokio::sync::watch;

use crate::life::{Life, Stage};
use crate::network::{self, Network};
use crate::setup::Setup;
use crate::{Config, Error};

/// A client with an empty store of its own, which lives as long as the client and its clones.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), retcd::client::Error> {
/// let client = retcd::test_client().await;
/// client.put(retcd::client::Put::new("color", "red")).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Panics
/// If the member does not start.
pub async fn test_client() -> Client {
    match Member::start(Config::in_memory()).await {
        Ok(member) => member.into_client(),
        Err(error) => panic!("{error}"),
    }
}

/// A member that runs in this process.
///
/// Dropping it [kills](Self::kill) it, and blocks for the moment until its threads have ended, its ports and files are closed, and a
/// temporary directory is removed. Nothing that it has acknowledged is lost by that.
#[must_use = "a member stops when it is dropped"]
pub struct Member {
    pub(crate) setup: Arc<Setup>,
    /// A restart replaces it.
    life: Mutex<Arc<Life>>,
    /// Has a receiver for each restart that has not replaced `life` yet.
    restarts: watch::Sender<()>,
}

impl Member {
    /// Starts a member, and returns when it serves clients.
    ///
    /// One that has other members waits up to five seconds for a leader, so start the first ones of a cluster at the same time.
    /// Dropping the future gives up the start.
    ///
    /// # Errors
    /// [`Error::Config`], [`Error::Start`].
    pub async fn start(config: Config) -> Result<Self, Error> {
        let member = Self::begin(Setup::new(config, Network::new(1), 0)?)?;
        member.life().reached(Stage::AcceptsClients).await?;
        Ok(member)
    }

    pub(crate) fn begin(setup: Setup) -> Result<Self, Error> {
        let setup = Arc::new(setup);
        let life = Mutex::new(Life::begin(&setup)?);
        Ok(Member { setup, life, restarts: watch::Sender::new(()) })
    }

    pub(crate) fn life(&self) -> Arc<Life> {
        self.life.lock().clone()
    }

    /// A new client of this member alone, with no socket in between. It goes on after a [restart](Self::restart).
    pub fn client(&self) -> Client {
        build(self.client_builder())
    }

    /// The same, for a client with a timeout or credentials.
    pub fn client_builder(&self) -> Builder {
        self.setup.network.client([self.setup.number], ())
    }

    /// A client that owns this member: the member is dropped with the client's last clone.
    pub fn into_client(self) -> Client {
        let (network, number) = (self.setup.network.clone(), self.setup.number);
        build(network.client([number], self))
    }

    /// The URLs for other clients, such as `http://127.0.0.1:40123`. Empty for a member without a port: see
    /// [`Config::on_free_port`].
    pub fn endpoints(&self) -> Vec<String> {
        let in_process = network::client_url(self.setup.number);
        let urls = self.setup.config.advertise_client_urls.iter();
        urls.filter(|url| **url != in_process).map(ToString::to_string).collect()
    }

    /// Its name in the list of members.
    pub fn name(&self) -> &str {
        &self.setup.config.name
    }

    /// Its id, while it runs.
    pub fn id(&self) -> Option<u64> {
        self.life().ask(retcd_server::control::Control::member_id)
    }

    /// Where its files are.
    pub fn data_dir(&self) -> &Path {
        &self.setup.config.data_dir
    }

    /// Waits until the member has ended. A [restart](Self::restart) does not end the wait.
    /// Cancel-safe.
    ///
    /// # Errors
    /// [`Error::Failed`] or [`Error::Removed`], unless [`stop`](Self::stop) or [`kill`](Self::kill) has ended it.
    /// [`Error::Start`] after a restart that has failed.
    pub async fn wait(&self) -> Result<(), Error> {
        self.restarts.closed().await;
        loop {
            let life = self.life();
            life.reached(Stage::Ended).await?;
            if !life.is_halted_for_restart() {
                return Ok(());
            }
            self.restarts.closed().await;
            if Arc::ptr_eq(&life, &self.life()) {
                // The restart was given up, or has failed.
                return life.reached(Stage::Ended).await;
            }
        }
    }

    /// Stops the member in order, as SIGTERM stops the program: it hands over its leadership, and gives running calls two seconds.
    ///
    /// # Errors
    /// As [`wait`](Self::wait).
    pub async fn stop(&self) -> Result<(), Error> {
        self.restarts.closed().await;
        let life = self.life();
        life.stop();
        life.reached(Stage::Ended).await
    }

    /// Ends the member without warning: its clients and the other members see a crash. Its data stays for a
    /// [restart](Self::restart).
    pub async fn kill(&self) {
        self.restarts.closed().await;
        let life = self.life();
        life.halt();
        let _ = life.reached(Stage::Ended).await;
    }

    /// Starts the member again with its data and its ports, after it is killed if it runs. A pause and faults of its disk are over.
    ///
    /// Returns when it has read its files. Calls wait until it has a leader.
    ///
    /// # Errors
    /// [`Error::Start`].
    pub async fn restart(&self) -> Result<(), Error> {
        let restarting = self.restarts.subscribe();
        let old = self.life();
        old.halt_for_restart();
        let _ = old.reached(Stage::Ended).await;
        let life = {
            let mut life = self.life.lock();
            // Otherwise another task has restarted it meanwhile.
            if life.has_ended() {
                life.join();
                *life = Life::begin(&self.setup).inspect_err(|error| life.fail(error.clone()))?;
            }
            life.clone()
        };
        drop((old, restarting));
        life.reached(Stage::Started).await
    }

    /// Freezes the member, as SIGSTOP or a stalled machine does: its connections stay open, and it answers nothing.
    pub async fn pause(&self) {
        self.life().pause().await;
    }

    /// Ends a [pause](Self::pause).
    pub fn resume(&self) {
        self.life().resume();
    }

    /// Makes each sync of the member's log take so much longer. [`Duration::ZERO`] ends that at once, and [`Duration::MAX`] is a
    /// disk that hangs.
    pub fn slow_disk(&self, delay: Duration) {
        self.life().slow_disk(delay);
    }

    /// Makes the next sync of the member's log fail, which ends it with [`Error::Failed`].
    pub fn fail_disk(&self) {
        self.life().disk.fail();
    }

    /// Lets so much time pass for all leases at once, and returns when those that have expired are revoked. Other timers stay as they
    /// are.
    ///
    /// Only the leader's clock counts: see [`Cluster::advance_clock`](crate::Cluster::advance_clock). A member that is paused does it
    /// when it resumes.
    pub async fn advance_clock(&self, by: Duration) {
        let life = self.life();
        let advanced = life.ask(|control| control.advance_lease_clock(by));
        if let Some(advanced) = advanced.filter(|_| !life.is_paused()) {
            advanced.await;
        }
    }
}

pub(crate) fn build(builder: Builder) -> Client {
    builder.build().expect("the endpoints in this process are valid")
}

impl Drop for Member {
    fn drop(&mut self) {
        let life = self.life.get_mut();
        life.halt();
        life.join();
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Member")
            .field("name", &self.name())
            .field("data_dir", &self.data_dir())
            .finish_non_exhaustive()
    }
}
