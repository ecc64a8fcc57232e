//! The users of the proxy: clients that send the same token share connections, streams and watches to the cluster.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb::{AuthenticateRequest, AuthenticateResponse, ResponseHeader};
use retcd_client::{Client, Error, Get, Leasing};
use retcd_http_server::grpc::Metadata;
use sha2::{Digest, Sha256};
use tokio::sync::{OnceCell, oneshot};

use super::errors;

/// The maximum of cached tokens. After a token is evicted, its new clients share nothing with its earlier clients.
const TOKENS_MAX: usize = 4096;
/// Time to live of the lease under leasing keys, in seconds: that of sessions in etcd.
const LEASING_TTL: i64 = 60;
/// How long a new watch waits for a quorum before it starts at one member's revision.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

static NEXT_USER_ID: AtomicU64 = AtomicU64::new(0);

/// All users, by token.
pub(super) struct Users {
    anonymous: Arc<User>,
    by_token: Mutex<HashMap<Box<str>, Arc<User>>>,
}

/// All clients that send the same token, or none.
pub(super) struct User {
    /// Never used twice.
    id: u64,
    has_token: bool,
    /// The digest of the name and password for which the token was issued through this proxy.
    login: Option<[u8; 32]>,
    /// Configured with the token, the namespace and read ordering.
    client: Client,
    /// A separate client for watches that start in the past, so that their backlog does not delay other watches.
    catch_up: Client,
    /// `--experimental-leasing-prefix`
    leasing_prefix: Option<Bytes>,
    leasing: OnceCell<Leasing>,
    /// Permission checks that wait for the next call to the cluster.
    checks: Mutex<HashMap<ReadCheck, Vec<oneshot::Sender<Answer>>>>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct ReadCheck {
    key: Bytes,
    end: Bytes,
    needs_leader: bool,
    is_linearizable: bool,
}

type Answer = Result<ResponseHeader, RpcError>;

impl Users {
    pub(super) fn new(client: &Client, leasing_prefix: Option<Bytes>) -> Self {
        let anonymous = Arc::new(User::new(client.clone(), false, None, leasing_prefix));
        Users { anonymous, by_token: Mutex::default() }
    }

    /// The user of clients without a token.
    pub(super) fn anonymous(&self) -> &Arc<User> {
        &self.anonymous
    }

    /// # Errors
    /// `InvalidAuthToken` for a token that no header can carry.
    pub(super) fn of(&self, metadata: &Metadata) -> Result<Arc<User>, RpcError> {
        let Some(token) = metadata.token().filter(|token| !token.is_empty()) else {
            return Ok(self.anonymous.clone());
        };
        self.with_token(&token, None)
    }

    /// Records which login a new token stands for.
    pub(super) fn note_login(
        &self,
        request: &AuthenticateRequest,
        response: &AuthenticateResponse,
    ) {
        // An unusable token is refused when a client sends it.
        let _ =
            self.with_token(&response.token, Some(Sha256::digest(request.encode_to_vec()).into()));
    }

    fn with_token(&self, token: &str, login: Option<[u8; 32]>) -> Result<Arc<User>, RpcError> {
        let mut by_token = self.by_token.lock();
        if let Some(user) = by_token.get(token) {
            return Ok(user.clone());
        }
        let client = self.anonymous.client.with_token(token).map_err(errors::rpc)?;
        let user = Arc::new(User::new(client, true, login, self.anonymous.leasing_prefix.clone()));
        if by_token.len() >= TOKENS_MAX {
            by_token.clear();
        }
        by_token.insert(token.into(), user.clone());
        Ok(user)
    }
}

impl User {
    fn new(
        client: Client,
        has_token: bool,
        login: Option<[u8; 32]>,
        leasing_prefix: Option<Bytes>,
    ) -> Self {
        let catch_up = client.with_own_streams();
        User {
            id: NEXT_USER_ID.fetch_add(1, Ordering::Relaxed),
            has_token,
            login,
            client,
            catch_up,
            leasing_prefix,
            leasing: OnceCell::new(),
            checks: Mutex::default(),
        }
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    /// Whether the user sends an auth token, and so has permissions that may be revoked.
    pub(super) fn has_token(&self) -> bool {
        self.has_token
    }

    /// Whether the watches of `other` may share an upstream watch of this user. The cluster checks
    /// and limits only the user of that watch, so both must gain and lose their rights together.
    pub(super) fn shares_with(&self, other: &User) -> bool {
        self.id == other.id || self.login.is_some() && self.login == other.login
    }

    /// The client for calls.
    pub(super) fn client(&self, needs_leader: bool, timeout: Option<Duration>) -> Client {
        let client = if needs_leader { self.client.needing_leader() } else { self.client.clone() };
        match timeout {
            Some(timeout) => client.with_timeout(timeout),
            None => client,
        }
    }

    /// The client for watches. `is_behind`: the watch may have a large backlog.
    pub(super) fn watching(&self, needs_leader: bool, is_behind: bool) -> Client {
        let client = if is_behind { &self.catch_up } else { &self.client };
        if needs_leader { client.needing_leader() } else { client.clone() }
    }

    /// The leasing cache, started on first use. `None` without a leasing prefix.
    pub(super) async fn leasing(&self) -> Result<Option<&Leasing>, Error> {
        let Some(prefix) = &self.leasing_prefix else { return Ok(None) };
        let start = || Leasing::start(&self.client, prefix.clone(), LEASING_TTL);
        self.leasing.get_or_try_init(start).await.map(Some)
    }

    /// Asks the cluster whether this user may watch a range. The returned revision is the current
    /// one, or at least the one before `start_revision` if that is not 0.
    pub(super) async fn may_watch(
        self: Arc<Self>,
        key: Bytes,
        end: Bytes,
        start_revision: i64,
        needs_leader: bool,
    ) -> Answer {
        let local = ReadCheck { key, end, needs_leader, is_linearizable: false };
        if start_revision > 0 {
            let header = self.check(local.clone()).await?;
            if header.revision >= start_revision - 1 {
                return Ok(header);
            }
        }
        match self.check(ReadCheck { is_linearizable: true, ..local.clone() }).await {
            // A member also creates watches without a quorum.
            Err(error)
                if matches!(
                    error.code(),
                    Code::Unavailable | Code::DeadlineExceeded | Code::Unknown
                ) =>
            {
                self.check(local).await
            }
            answer => answer,
        }
    }

    /// Equal checks that arrive during a call share the next one.
    fn check(self: &Arc<Self>, check: ReadCheck) -> impl Future<Output = Answer> + Send + use<> {
        let (sender, answer) = oneshot::channel();
        let mut checks = self.checks.lock();
        let is_running = checks.contains_key(&check);
        checks.entry(check.clone()).or_default().push(sender);
        drop(checks);
        if !is_running {
            tokio::spawn(self.clone().run_checks(check));
        }
        async move { answer.await.unwrap_or(Err(RpcError::Stopped)) }
    }

    async fn run_checks(self: Arc<Self>, check: ReadCheck) {
        loop {
            let waiting = {
                let mut checks = self.checks.lock();
                let waiting = checks.get_mut(&check).map_or_default(std::mem::take);
                if waiting.is_empty() {
                    checks.remove(&check);
                    return;
                }
                waiting
            };
            let ReadCheck { key, end, needs_leader, is_linearizable } = check.clone();
            let request = Get::range(key, end).count_only().limit(1);
            let request = if is_linearizable { request } else { request.serializable() };
            let client = self.client(needs_leader, is_linearizable.then_some(QUORUM_TIMEOUT));
            let answer = client.range(request).await;
            let answer =
                answer.map(|answer| answer.header.unwrap_or_default()).map_err(errors::rpc);
            for sender in waiting {
                let _ = sender.send(answer.clone());
            }
        }
    }
}
