//! [`Life`]: a member from one start to its end, on threads of its own.
//!
//! It is the [`Supervisor`] of the server. Where the program `etcd` starts itself again after damage, this runs the server again.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use retcd_server::control::Control;
use retcd_server::host::{Failed, Host, Supervisor};
use retcd_server::server::{self, End};
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::Error;
use crate::disk::Disk;
use crate::setup::Setup;

/// That of a program's main thread, where the program `etcd` runs the same code.
const STACK_BYTES: usize = 8 << 20;
/// After so many restarts, each soon after the one before, damage ends the member.
const RESTARTS_MAX: u64 = 5;
const SOON: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub(crate) enum Stage {
    Starting,
    /// It has read its files.
    Started,
    AcceptsClients,
    /// Its threads have ended, and its files are closed.
    Ended,
}

#[derive(Debug, Clone)]
struct Progress {
    stage: Stage,
    error: Option<Error>,
}

pub(crate) struct Life {
    setup: Arc<Setup>,
    pub(crate) disk: Disk,
    stop: CancellationToken,
    halt: CancellationToken,
    is_halted_for_restart: AtomicBool,
    progress: watch::Sender<Progress>,
    /// While the server runs.
    control: Mutex<Option<Control>>,
    /// Each thread that is paused waits until its sender is dropped.
    paused: Mutex<Vec<mpsc::Sender<()>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Life {
    pub(crate) fn begin(setup: &Arc<Setup>) -> Result<Arc<Self>, Error> {
        let life = Arc::new(Life {
            setup: setup.clone(),
            disk: setup.new_disk(),
            stop: CancellationToken::new(),
            halt: CancellationToken::new(),
            is_halted_for_restart: AtomicBool::new(false),
            progress: watch::Sender::new(Progress { stage: Stage::Starting, error: None }),
            control: Mutex::default(),
            paused: Mutex::default(),
            thread: Mutex::default(),
        });
        let own = life.clone();
        let thread = std::thread::Builder::new().name("retcd".to_owned()).spawn(move || {
            let error = own.run().err();
            own.progress.send_replace(Progress { stage: Stage::Ended, error });
        });
        *life.thread.lock() =
            Some(thread.map_err(|error| Error::start(server::Error::Thread(error)))?);
        Ok(life)
    }

    /// Waits for this stage, or a later one. Returns the error with which the member has ended, if it has.
    pub(crate) async fn reached(&self, stage: Stage) -> Result<(), Error> {
        let mut progress = self.progress.subscribe();
        let reached = progress.wait_for(|progress| progress.stage >= stage).await;
        reached.expect("the sender is ours").error.clone().map_or(Ok(()), Err)
    }

    /// Records the error of a restart that could not spawn its thread.
    pub(crate) fn fail(&self, error: Error) {
        self.progress.send_modify(|progress| progress.error = Some(error));
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.progress.borrow().stage == Stage::Ended
    }

    /// `None` unless the server runs.
    pub(crate) fn ask<T>(&self, question: impl FnOnce(&Control) -> T) -> Option<T> {
        self.control.lock().as_ref().map(question)
    }

    pub(crate) fn stop(&self) {
        self.stop.cancel();
        self.release();
    }

    pub(crate) fn halt(&self) {
        self.halt.cancel();
        self.release();
    }

    pub(crate) fn halt_for_restart(&self) {
        if !self.is_ending() {
            self.is_halted_for_restart.store(true, Ordering::Release);
        }
        self.halt();
    }

    /// False if a stop or a kill has come before the restart.
    pub(crate) fn is_halted_for_restart(&self) -> bool {
        self.is_halted_for_restart.load(Ordering::Acquire)
    }

    /// Blocks until the member has ended.
    pub(crate) fn join(&self) {
        let thread = self.thread.lock().take();
        if let Some(thread) = thread {
            let _ = thread.join();
        }
    }

    /// Blocks the threads of all runtimes. The future ends when they all stand still.
    pub(crate) fn pause(&self) -> impl Future<Output = ()> + use<> {
        let mut standing = Vec::new();
        let mut paused = self.paused.lock();
        if paused.is_empty() && !self.is_ending() {
            self.ask(|control| {
                for runtime in control.runtimes() {
                    let ((release, released), (stands, stood)) =
                        (mpsc::channel(), oneshot::channel());
                    runtime.spawn(async move {
                        let _ = stands.send(());
                        let _ = released.recv();
                    });
                    paused.push(release);
                    standing.push(stood);
                }
            });
        }
        async move {
            for stood in standing {
                let _ = stood.await;
            }
        }
    }

    pub(crate) fn resume(&self) {
        self.paused.lock().clear();
    }

    pub(crate) fn is_paused(&self) -> bool {
        !self.paused.lock().is_empty()
    }

    pub(crate) fn slow_disk(&self, delay: Duration) {
        self.disk.set_delay(delay);
        if self.is_ending() {
            self.release();
        }
    }

    fn is_ending(&self) -> bool {
        self.stop.is_cancelled() || self.halt.is_cancelled()
    }

    /// Ends the faults that would keep threads from ending.
    fn release(&self) {
        self.resume();
        self.disk.set_delay(Duration::ZERO);
    }

    fn run(self: &Arc<Self>) -> Result<(), Error> {
        let mut restarts = 0;
        loop {
            let begun = Instant::now();
            let ended = self.run_server(restarts);
            self.setup.network.set_started(self.setup.number, false);
            self.control.lock().take();
            restarts = if begun.elapsed() > SOON { 1 } else { restarts + 1 };
            let has_started = self.progress.borrow().stage > Stage::Starting;
            let reason = match ended {
                Ok(End::Stopped) => return Ok(()),
                Ok(End::Removed) => return Err(Error::Removed),
                Err(Ending::Damage(_)) if restarts <= RESTARTS_MAX && !self.is_ending() => continue,
                Err(Ending::Start(_)) if self.is_ending() => return Ok(()),
                Err(Ending::Damage(reason) | Ending::Start(reason) | Ending::Failure(reason)) => {
                    reason
                }
            };
            return Err(if has_started { Error::Failed(reason) } else { Error::Start(reason) });
        }
    }

    fn run_server(self: &Arc<Self>, restarts: u64) -> Result<End, Ending> {
        let Setup { config, .. } = &*self.setup;
        let host = Host {
            listeners: self.setup.listen().map_err(|error| Ending::Start(error.to_string()))?,
            files: self.setup.files(self.disk.clone()),
            supervisor: self.clone(),
            stop: self.stop.clone(),
            halt: self.halt.child_token(),
            restarts,
            is_embedded: true,
        };
        let config = config.clone();
        let thread =
            std::thread::Builder::new().name("background".to_owned()).stack_size(STACK_BYTES);
        let thread =
            thread.spawn(move || server::run(&config, host)).map_err(server::Error::Thread)?;
        Ok(thread.join().map_err(|_| Ending::Failure("the member has panicked".to_owned()))??)
    }
}

/// How a run of the server has gone wrong.
enum Ending {
    Start(String),
    /// A restart may help.
    Damage(String),
    Failure(String),
}

impl From<server::Error> for Ending {
    fn from(error: server::Error) -> Self {
        match error {
            server::Error::Failed(Failed { reason, is_noted: true }) => Ending::Damage(reason),
            server::Error::Failed(Failed { reason, is_noted: false }) => Ending::Failure(reason),
            other => Ending::Start(other.to_string()),
        }
    }
}

impl Supervisor for Life {
    fn started(&self, control: Control) -> io::Result<()> {
        *self.control.lock() = Some(control);
        self.setup.network.set_started(self.setup.number, true);
        self.progress.send_modify(|progress| progress.stage = Stage::Started);
        Ok(())
    }

    fn accepts_clients(&self) {
        self.progress.send_modify(|progress| progress.stage = Stage::AcceptsClients);
    }

    fn failed(&self, _: &Failed) {
        self.release();
    }
}
