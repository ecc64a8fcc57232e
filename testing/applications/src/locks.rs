//! Sessions, locks, elections and barriers. Two tasks share each session.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use retcd_client::Get;
use retcd_client::concurrency::{
    DoubleBarrier, Election, Error, Leadership, Locked, Mutex, RwMutex, Session,
};
use tokio::time::timeout;

use crate::oracle::{App, LIMIT, Oracle};

const MUTEX: &str = "app/locks/mutex";
const RW_MUTEX: &str = "app/locks/rw";
const ELECTION: &str = "app/locks/election";

pub(crate) const LOCK_HELD: &str = "a held guard means a held lock";
pub(crate) const LEADING: &str = "a held leadership means a won election";
pub(crate) const SESSION_LIVES: &str = "no session ends while there is a quorum";
pub(crate) const KEY_KEPT: &str = "a waiter keeps its key";
pub(crate) const EXCLUSION: &str = "holders exclude each other";
pub(crate) const RELEASE: &str = "releasing a held lock reports no loss";
const BARRIER: &str = "a barrier opens when all have arrived";

enum Guard {
    Lock(Locked),
    Leader(Leadership),
}

/// A guard that a task holds.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Hold {
    name: &'static str,
    token: i64,
    is_shared: bool,
}

async fn sessions(apps: &[App], ttl: Duration) -> Result<Vec<Session>, retcd_client::Error> {
    try_join_all(apps.iter().map(|app| Session::with_ttl(&app.client, ttl))).await
}

pub(crate) async fn run(oracle: &Oracle, apps: &[App]) -> anyhow::Result<()> {
    oracle.require(&[LOCK_HELD, LEADING]);
    let sessions = sessions(apps, LIMIT).await?;
    let holds = RefCell::default();
    let tasks = apps.iter().zip(&sessions).cycle().take(2 * apps.len());
    join_all(tasks.map(async |(app, session)| {
        while oracle.pace(400).await && !session.is_done() {
            use_lock(oracle, session, &holds).await;
        }
        oracle.check_available(SESSION_LIVES, !session.is_done(), &app.name);
    }))
    .await;

    let queued = async || oracle.read(Get::prefix("app/locks/")).await.kvs;
    let emptied = async {
        while !queued().await.is_empty() {
            oracle.pace(200).await;
        }
    };
    let is_empty = timeout(2 * LIMIT, emptied).await.is_ok();
    let left = queued().await;
    oracle.check("abandoned attempts leave no key", is_empty, format_args!("{left:?}"));
    try_join_all(sessions.iter().map(Session::close)).await?;
    Ok(())
}

async fn use_lock(oracle: &Oracle, session: &Session, holds: &RefCell<Vec<Hold>>) {
    let name = [MUTEX, RW_MUTEX, ELECTION][usize::try_from(oracle.below(3)).unwrap_or(0)];
    let is_shared = name == RW_MUTEX && oracle.below(3) > 0;
    let attempt = || oracle.cancelling(acquire(oracle, session, name, is_shared));
    let mut guard = match attempt().await {
        Some(Ok(guard)) => guard,
        Some(Err(Error::SessionExpired)) if !session.is_done() => {
            return oracle.violation(KEY_KEPT, name);
        }
        Some(Err(_)) | None => return,
    };
    if name == ELECTION
        && oracle.below(3) == 0
        && let Some(Ok(second)) = attempt().await
    {
        guard = second;
    }
    let (rule, key, token) = match &guard {
        Guard::Lock(locked) => (LOCK_HELD, locked.key(), locked.fencing_token()),
        Guard::Leader(leadership) => (LEADING, leadership.key(), leadership.create_revision()),
    };
    let hold = Hold { name, token, is_shared };
    let conflicts = |other: &Hold| {
        let is_same_leader = name == ELECTION && other.token == token;
        other.name == name && !is_same_leader && !(other.is_shared && is_shared)
    };
    oracle.check(EXCLUSION, !holds.borrow().iter().any(conflicts), name);
    holds.borrow_mut().push(hold);
    oracle.pace(40).await;
    let stored = oracle.read(Get::key(key.clone())).await.kvs;
    let is_held = stored.first().is_some_and(|kv| kv.create_revision == token);
    oracle.check(rule, is_held || !session.is_certain(), format_args!("{hold:?}: {stored:?}"));
    let position = holds.borrow().iter().position(|other| *other == hold);
    holds.borrow_mut().remove(position.expect("the hold was added"));

    let released = match guard {
        _ if oracle.below(3) == 0 => None,
        Guard::Lock(locked) => oracle.cancelling(locked.unlock()).await,
        Guard::Leader(leadership) => oracle.cancelling(leadership.resign()).await,
    };
    let is_wrong = released == Some(Err(Error::SessionExpired)) && session.is_certain();
    oracle.check(RELEASE, !is_wrong, name);
}

async fn acquire(
    oracle: &Oracle,
    session: &Session,
    name: &str,
    is_shared: bool,
) -> Result<Guard, Error> {
    let locked = match name {
        MUTEX if oracle.below(3) == 0 => Mutex::new(session, name).try_lock().await,
        MUTEX => Mutex::new(session, name).lock().await,
        RW_MUTEX if is_shared => RwMutex::new(session, name).read().await,
        RW_MUTEX => RwMutex::new(session, name).write().await,
        _ => {
            let value = oracle.below(2).to_string();
            return Election::new(session, name).campaign(value).await.map(Guard::Leader);
        }
    };
    locked.map(Guard::Lock)
}

/// All applications pass one barrier after the other.
pub(crate) async fn barriers(oracle: &Oracle, apps: &[App]) -> anyhow::Result<()> {
    oracle.require(&[BARRIER]);
    let sessions = sessions(apps, 6 * LIMIT).await?;
    while oracle.pace(1500).await {
        let name = format!("app/barriers/{}", oracle.below(u64::MAX));
        let (arrived, leaving) = (Cell::new(0), Cell::new(0));
        let round = try_join_all(sessions.iter().map(async |session| {
            oracle.pace(200).await;
            arrived.set(arrived.get() + 1);
            let entered = DoubleBarrier::new(session, &name, apps.len()).enter().await?;
            oracle.check(BARRIER, arrived.get() == apps.len(), "enter");
            leaving.set(leaving.get() + 1);
            entered.leave().await?;
            oracle.check(BARRIER, leaving.get() == apps.len(), "leave");
            Ok::<_, Error>(())
        }));
        let outcome = timeout(4 * LIMIT, round).await;
        oracle.check(BARRIER, matches!(outcome, Ok(Ok(_))), format_args!("{outcome:?}"));
    }
    for (app, session) in apps.iter().zip(&sessions) {
        oracle.check("no long session ends at an error", !session.is_done(), &app.name);
    }
    Ok(())
}

/// Each application shuts down while it holds a lock.
pub(crate) async fn shut_down(oracle: &Oracle, apps: &[App]) -> anyhow::Result<()> {
    for (app, session) in apps.iter().zip(sessions(apps, 60 * LIMIT).await?) {
        let locked = Mutex::new(&session, "app/last").try_lock().await?;
        let outcome = app.client.shutdown().await;
        let is_released = oracle.read(Get::key(locked.key().clone())).await.kvs.is_empty();
        let detail = format!("{}: {outcome:?}", app.name);
        oracle.check("a shutdown releases locks", outcome.is_ok() && is_released, detail);
    }
    Ok(())
}

/// Sessions whose leases are in the snapshot, but whose locks are not.
pub(crate) struct RestoredSessions(Vec<Session>);

impl RestoredSessions {
    const TTL: Duration = Duration::from_secs(15);

    pub(crate) async fn start(apps: &[App]) -> anyhow::Result<Self> {
        Ok(RestoredSessions(sessions(apps, Self::TTL).await?))
    }

    pub(crate) async fn lock(&self) -> Vec<Result<Locked, Error>> {
        let lock = async |session: &Session| {
            Mutex::new(session, &format!("app/restored/{}", session.lease())).lock().await
        };
        join_all(self.0.iter().map(lock)).await
    }

    /// Checks that the sessions end after the restore.
    pub(crate) async fn check(&self, oracle: &Oracle, guards: Vec<Result<Locked, Error>>) {
        let holders = self.0.iter().zip(&guards).filter(|(_, guard)| guard.is_ok());
        let ended = timeout(Self::TTL, join_all(holders.map(|(session, _)| session.done()))).await;
        oracle.check("a restore that loses a lock ends its session", ended.is_ok(), "still alive");
    }
}
