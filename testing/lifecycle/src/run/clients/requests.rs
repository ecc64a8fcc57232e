//! Random requests of every kind, odd and invalid ones too, from users with random permissions.
//!
//! Their responses are not predicted. What counts is that no member ends, that all members apply them alike, and that no user
//! reads or writes a key without the permission.

use std::time::Duration;

use retcd_checkers::Rng;
use retcd_client::api::etcdserverpb::compare::{CompareResult, TargetUnion};
use retcd_client::api::etcdserverpb::{AuthUserAddRequest, AuthUserListRequest};
use retcd_client::{
    Client, Compact, Compare, DeleteRangeRequest, Error, Get, PutRequest, RangeRequest, Txn, Watch,
    compare,
};
use tokio::task::JoinSet;

use crate::run::Run;
use crate::run::stop::{Outcome, violated};
use crate::story::{Choice, Program, pick};

pub(in crate::run) const APP_PREFIX: &str = "app/";
const DIRECTORIES: &[&str] = &["app/a/", "app/b/", "app/c/", "app/d/"];
const LEASES: i64 = 3;
/// No lease expires during a story.
const LEASE_SECONDS: u64 = 36_000;
/// For calls that wait, such as a watch without events.
const WAIT: Duration = Duration::from_millis(100);
const CONCURRENCY: usize = 32;
/// More than the average request adds to a database.
const REQUEST_BYTES: u64 = 200;

#[derive(Debug, Clone)]
pub(in crate::run) struct User {
    pub(in crate::run) name: String,
    /// Prefixes, each with `read`, `write` or `readwrite`.
    pub(in crate::run) permissions: Vec<(&'static str, &'static str)>,
}

impl User {
    pub(in crate::run) fn random(name: String, rng: &mut Rng) -> Self {
        let access = ["", "read", "write", "readwrite", "readwrite", "readwrite"];
        let permissions = DIRECTORIES.iter().map(|directory| (*directory, pick(rng, &access)));
        User { name, permissions: permissions.filter(|(_, access)| !access.is_empty()).collect() }
    }

    fn may(&self, access: &str, key: &[u8]) -> bool {
        let covers = |(prefix, granted): &(&str, &str)| {
            key.starts_with(prefix.as_bytes()) && granted.contains(access)
        };
        self.permissions.iter().any(covers)
    }
}

impl Run {
    pub(in crate::run) async fn send_requests(&mut self, count: u32) -> Outcome {
        self.cover(Choice::Requests);
        self.expected.fingerprint = None;
        let mut clients = Vec::new();
        for slot in self.slots(|host| host.is_working() && host.serves_keys()) {
            let host = &self.hosts[slot];
            clients.push((host.client.clone(), None));
            for user in &self.users {
                let client = self.settings.user_client(&host.addresses.client_url(), &user.name);
                clients.push((client, Some(user.clone())));
            }
        }
        let spares_older_etcd =
            self.has_host(|host| host.program.is_etcd() && host.program != Program::Etcd37);
        let written = u64::from(count) * REQUEST_BYTES;
        self.expected.written_bytes += written;
        self.expected.total_bytes += written;
        let mut running = JoinSet::new();
        let mut left = count;
        while self.must_serve() {
            while left > 0 && running.len() < CONCURRENCY {
                let (client, user) = clients[self.rng.index(clients.len())].clone();
                let rng = Rng::from_seed(self.rng.number());
                let mut requests = Requests { rng, spares_older_etcd };
                running.spawn(async move { (requests.send(&client).await, user) });
                left -= 1;
            }
            let Some(ended) = running.join_next().await else { break };
            if let (Ok(Some((access, key))), Some(user)) = ended.expect("a request does not panic")
                && !user.may(access, &key)
            {
                let detail = format!("{user:?} could {access} {}", key.escape_ascii());
                return Err(violated("a user has accessed a key without the permission", detail));
            }
            if left.is_multiple_of(64) {
                self.supervise()?;
            }
        }
        running.join_all().await;
        Ok(())
    }
}

struct Requests {
    rng: Rng,
    /// etcd 3.5.1 panics on a value that an enum does not have. Members before 3.7 diverge from each other if a range fails in a
    /// transaction that writes, since only the member with the client evaluates the range. They diverge from later releases by
    /// checking no permission for a nested transaction, or for the lease and the previous value of a put in a transaction.
    spares_older_etcd: bool,
}

impl Requests {
    /// Sends one request. Returns a key that it has certainly read or written.
    async fn send(&mut self, client: &Client) -> Result<Option<(&'static str, Vec<u8>)>, Error> {
        let lease = self.lease();
        match self.rng.below(24) {
            0..4 => {
                let put = self.put();
                let key = put.key.to_vec();
                return client.put(put).await.map(|_| Some(("write", key)));
            }
            4..7 => {
                let found = client.range(self.range()).await?.kvs.pop();
                return Ok(found.map(|kv| ("read", kv.key.to_vec())));
            }
            7 => drop(client.delete_range(self.delete()).await?),
            8..17 => drop(client.txn(self.txn(2)).await?),
            17 => {
                let seconds = pick(&mut self.rng, &[LEASE_SECONDS, LEASE_SECONDS, 1 << 40]);
                client.grant_lease_with_id(lease, Duration::from_secs(seconds)).await?;
            }
            18 => match self.rng.below(3) {
                0 => drop(client.lease_revoke(lease).await?),
                1 => drop(client.lease_time_to_live(lease, true).await?),
                _ => drop(client.lease_keep_alive_once(lease).await?),
            },
            19 => return self.watch(client).await,
            20 => {
                let name =
                    format!("{}lock-{:x}", pick(&mut self.rng, DIRECTORIES), self.rng.number());
                let lease = self.lease_for_lock(client, &name).await?;
                let held = client.lock(name, lease).await?;
                client.unlock(held.key).await?;
            }
            21 => {
                let name =
                    format!("{}election-{:x}", pick(&mut self.rng, DIRECTORIES), self.rng.number());
                let lease = self.lease_for_lock(client, &name).await?;
                let won = client.campaign(name, lease, "value").await?;
                client.resign(won.leader.unwrap_or_default()).await?;
            }
            22 => drop(client.compact(Compact::at(i64::MAX)).await?),
            _ => {
                client.user_list(AuthUserListRequest {}).await?;
                let name = pick(&mut self.rng, &["", "guest"]).to_owned();
                client
                    .user_add(AuthUserAddRequest {
                        name,
                        password: "guest".to_owned(),
                        ..Default::default()
                    })
                    .await?;
            }
        }
        Ok(None)
    }

    async fn watch(&mut self, client: &Client) -> Result<Option<(&'static str, Vec<u8>)>, Error> {
        let (key, end) = self.interval();
        let watch = Watch::range(key, end).from_revision(pick(&mut self.rng, &[1, 0, i64::MAX]));
        let first_event = async {
            let mut watcher = client.with_own_streams().watcher();
            watcher.create(watch).await;
            loop {
                if let Some(kv) = watcher.next().await?.events.pop().and_then(|event| event.kv) {
                    return Ok(Some(("read", kv.key.to_vec())));
                }
            }
        };
        tokio::time::timeout(WAIT, first_event).await.unwrap_or(Ok(None))
    }

    fn key(&mut self) -> Vec<u8> {
        let names: [&[u8]; 6] = [b"0", b"1", b"2", b"", b"\0", b"\xff\n\"%"];
        [pick(&mut self.rng, DIRECTORIES).as_bytes(), pick(&mut self.rng, &names)].concat()
    }

    /// A key and the end of a range: none, the key itself, or any other key, which may lie before the first.
    fn interval(&mut self) -> (Vec<u8>, Vec<u8>) {
        let key = self.key();
        let end = match self.rng.below(6) {
            0 | 1 => Vec::new(),
            2 => retcd_client::prefix_end(&key),
            3 => key.clone(),
            _ => self.key(),
        };
        (key, end)
    }

    /// Sometimes one that does not exist.
    fn lease(&mut self) -> i64 {
        self.rng.below(LEASES.unsigned_abs()).cast_signed() + 1
    }

    /// A lock is a transaction with a put and ranges. Beside older etcd, its user must be allowed to read it, and its lease must
    /// have no keys of other users.
    async fn lease_for_lock(&mut self, client: &Client, name: &str) -> Result<i64, Error> {
        if self.spares_older_etcd {
            client.range(Get::key(name.to_owned())).await?;
            return Ok(client.grant_lease(Duration::from_secs(LEASE_SECONDS)).await?.id.0);
        }
        Ok(self.lease())
    }

    fn put(&mut self) -> PutRequest {
        let ignore_value = self.rng.one_in(15);
        let size = if self.rng.one_in(200) { 1_600_000 } else { pick(&mut self.rng, &[0, 8, 500]) };
        PutRequest {
            key: if self.rng.one_in(50) { Vec::new() } else { self.key() }.into(),
            value: vec![self.rng.number().to_le_bytes()[0]; size].into(),
            lease: if self.rng.one_in(8) { self.lease() } else { 0 },
            prev_kv: self.rng.one_in(5),
            ignore_value,
            ignore_lease: self.rng.one_in(15),
        }
    }

    fn range(&mut self) -> RangeRequest {
        let (key, end) = self.interval();
        let is_invalid = !self.spares_older_etcd && self.rng.one_in(30);
        RangeRequest {
            key: key.into(),
            range_end: end.into(),
            limit: pick(&mut self.rng, &[0, 0, 1, -1]),
            revision: if self.rng.one_in(10) { pick(&mut self.rng, &[-1, 1, i64::MAX]) } else { 0 },
            sort_order: pick(&mut self.rng, &[0, 0, 1, 2]),
            sort_target: if is_invalid { 9 } else { pick(&mut self.rng, &[0, 0, 1, 2, 3, 4]) },
            serializable: self.rng.one_in(4),
            keys_only: self.rng.one_in(4),
            count_only: self.rng.one_in(8),
            min_mod_revision: pick(&mut self.rng, &[0, 0, 0, 50]),
            ..RangeRequest::default()
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, end) = self.interval();
        DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: self.rng.one_in(3) }
    }

    fn condition(&mut self) -> Compare {
        let results = [
            CompareResult::Equal,
            CompareResult::NotEqual,
            CompareResult::Greater,
            CompareResult::Less,
        ];
        let operand = match self.rng.below(4) {
            0 => TargetUnion::Version(1),
            1 => TargetUnion::CreateRevision(0),
            2 => TargetUnion::Lease(self.lease()),
            _ => TargetUnion::Value(Vec::new().into()),
        };
        let (key, end) = self.interval();
        Compare { range_end: end.into(), ..compare(key, pick(&mut self.rng, &results), operand) }
    }

    fn txn(&mut self, depth: u32) -> Txn {
        let mut txn = Txn::new();
        if self.rng.one_in(3) {
            txn = txn.when(self.condition());
        }
        for (is_otherwise, count) in [(false, 1 + self.rng.below(3)), (true, self.rng.below(3) / 2)]
        {
            if is_otherwise {
                txn = txn.otherwise();
            }
            for _ in 0..count {
                txn = match self.rng.below(8) {
                    0 if depth > 0 && !self.spares_older_etcd => txn.txn(self.txn(depth - 1)),
                    1 => txn.delete_range(self.delete()),
                    2..5 if !self.spares_older_etcd => txn.range(self.range()),
                    _ if self.spares_older_etcd => {
                        txn.put(PutRequest { lease: 0, prev_kv: false, ..self.put() })
                    }
                    _ => txn.put(self.put()),
                };
            }
        }
        txn
    }
}
