//! Limits, as in `docs/secure/limits.md`. After setting one, a client tries to exceed it in each way that it has.
//!
//! Rates are limited for a user if there are users, and otherwise for a prefix.

use std::time::{Duration, Instant};

use retcd_client::api::retcdpb::{DecodeRequest, HistoryRequest};
use retcd_client::prost::Message;
use retcd_client::{Client, Delete, Error, Get, Put, Txn, Watch, key};

use crate::run::clients::{FEW_KEYS, FEW_PREFIX};
use crate::run::commands::Output;
use crate::run::host::Host;
use crate::run::stop::{Answer, Outcome, finding, require};
use crate::run::{PATIENCE, Run};
use crate::story::{Choice, Limit};

pub(super) const METERED_USER: &str = "metered";
pub(super) const METERED_PREFIX: &str = "metered/";
const LARGE_KEY: &str = "metered/large";
const LARGE_VALUE_BYTES: u32 = 200_000;
const BYTES_PER_SECOND: u32 = 100_000;
const WRITES_PER_SECOND: u32 = 5;
/// How long a client tries to exceed a rate.
const TRIAL: Duration = Duration::from_millis(700);

/// The calls that return a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Read {
    Range,
    Transaction,
    History,
    Watch,
    Decode,
}

/// The ways to give up a lock. Clients do not repeat them.
#[derive(Debug, Clone, Copy)]
enum Release {
    Unlock,
    Revoke,
    Delete,
}

impl Run {
    pub(super) async fn set_limit(&mut self, limit: Limit) -> Outcome {
        require(!self.has_host(|host| host.program.is_etcd()), "a cluster without etcd")?;
        self.make_writable().await?;
        // The feature level falls while a new member has not started.
        require(!self.has_host(Host::is_pending), "a cluster without a joining host")?;
        self.cover(Choice::SetLimit);
        if !self.expected.are_limits_certain || limit != Limit::Keys {
            self.clear_limits(limit != Limit::Keys && self.expected.are_limits_certain).await?;
        }
        let slot = self.any_voter()?;
        let client =
            self.settings.user_client(&self.hosts[slot].addresses.client_url(), METERED_USER);
        self.expected.limits.insert(limit);
        self.expected.former_limits.insert(limit);
        match limit {
            Limit::Keys => self.exceed_keys(slot).await,
            Limit::Reads => self.exceed_throughput(slot, &client).await,
            Limit::Writes => self.exceed_writes(slot, &client).await,
        }
    }

    pub(super) async fn remove_limits(&mut self) -> Outcome {
        require(!self.expected.limits.is_empty(), "a limit")?;
        self.make_writable().await?;
        require(
            self.working_voters().iter().any(|slot| self.hosts[*slot].is_retcd()),
            "a member of retcd",
        )?;
        self.cover(Choice::RemoveLimits);
        self.clear_limits(false).await
    }

    /// Removes the limit of rates, and unless it `keeps_keys` the other one. Either may not exist.
    async fn clear_limits(&mut self, keeps_keys: bool) -> Outcome {
        let few = format!("--prefix={FEW_PREFIX}");
        for scope in
            [Some(self.metered_scope()), (!keeps_keys).then_some(few)].into_iter().flatten()
        {
            self.until(PATIENCE, async |run| {
                let output = run.limit_command(&["remove", &scope]).await?;
                if output.error().contains("there is no limit") {
                    Ok(output)
                } else {
                    output.expect()
                }
            })
            .await?;
        }
        self.expected.limits.retain(|limit| keeps_keys && *limit == Limit::Keys);
        self.expected.are_limits_certain = true;
        Ok(())
    }

    fn metered_scope(&self) -> String {
        if self.settings.has(Choice::Auth) {
            format!("--for-user={METERED_USER}")
        } else {
            format!("--prefix={METERED_PREFIX}")
        }
    }

    async fn limit_command(&self, args: &[&str]) -> Outcome<Output> {
        let mut slots = self.working_voters();
        slots.retain(|slot| self.hosts[*slot].is_retcd());
        self.etcdctl_at(&slots, &[&["limit"], args].concat()).await
    }

    /// Sets a limit, and waits until a member has applied it.
    async fn apply_limit(&mut self, slot: usize, scope: &str, amount: &str) -> Outcome {
        self.until(PATIENCE, async |run| {
            run.limit_command(&["set", scope, amount]).await?.expect()?;
            run.hosts[slot].client.range(Get::key("probe")).await.or_unmet("a read").map(drop)
        })
        .await
    }

    async fn exceed_keys(&mut self, slot: usize) -> Outcome {
        self.background = None;
        self.apply_limit(slot, &format!("--prefix={FEW_PREFIX}"), &format!("--keys={FEW_KEYS}"))
            .await?;
        let count = self.until(PATIENCE, async |run| {
            let client = &run.hosts[slot].client;
            client.delete_range(Delete::prefix(FEW_PREFIX)).await.or_unmet("a delete")?;
            for number in 0..2 * FEW_KEYS {
                let _ = client.put(Put::new(format!("{FEW_PREFIX}{number}"), "")).await;
            }
            Ok(client.range(Get::prefix(FEW_PREFIX).count_only()).await.or_unmet("a read")?.count)
        });
        let count = count.await?;
        if count > FEW_KEYS {
            self.record(finding(
                "a prefix has more keys than its limit allows",
                format_args!("{count} of {FEW_KEYS}"),
            ));
        }
        Ok(())
    }

    async fn exceed_throughput(&mut self, slot: usize, client: &Client) -> Outcome {
        let value = vec![b'v'; LARGE_VALUE_BYTES as usize];
        let put = async |run: &mut Run| {
            run.hosts[slot].client.put(Put::new(LARGE_KEY, value.clone())).await.or_unmet("a put")
        };
        let revision = self.until(PATIENCE, put).await?.header.unwrap_or_default().revision;
        let mut reads = vec![Read::Range, Read::Transaction, Read::History, Read::Watch];
        // It names no key, so only the limit of a user applies to it.
        reads.extend(self.settings.has(Choice::Auth).then_some(Read::Decode));
        for (number, read) in (0..).zip(reads) {
            // A changed limit forgives what the last trial has taken in advance.
            let amount = format!("--throughput={}", BYTES_PER_SECOND + number);
            self.apply_limit(slot, &self.metered_scope(), &amount).await?;
            let (begun, mut bytes) = (Instant::now(), 0_u32);
            while begun.elapsed() < TRIAL && bytes < 20 * LARGE_VALUE_BYTES {
                let size = tokio::time::timeout(TRIAL, read.size(client, revision, &value)).await;
                bytes += size
                    .ok()
                    .and_then(Result::ok)
                    .and_then(|it| u32::try_from(it).ok())
                    .unwrap_or(0);
            }
            // A burst of one second, and a call that is larger than the rest of it.
            let seconds = begun.elapsed().as_secs_f64();
            if f64::from(bytes)
                > f64::from(BYTES_PER_SECOND) * (1.0 + seconds) + 2.0 * f64::from(LARGE_VALUE_BYTES)
            {
                let detail = format!(
                    "{bytes} bytes in {seconds:.1} s, with {BYTES_PER_SECOND} allowed per second"
                );
                self.record(finding(
                    format_args!("a limit of throughput does not count this read: {read:?}"),
                    detail,
                ));
            }
        }
        Ok(())
    }

    async fn exceed_writes(&mut self, slot: usize, client: &Client) -> Outcome {
        self.expected.fingerprint = None;
        for (number, release) in (0..).zip([Release::Unlock, Release::Revoke, Release::Delete]) {
            let rate = WRITES_PER_SECOND + number;
            self.apply_limit(slot, &self.metered_scope(), &format!("--writes={rate}")).await?;
            let lock = async |_: &mut Run| {
                let lease =
                    client.grant_lease(Duration::from_secs(36_000)).await.or_unmet("a lease")?.id;
                let name = format!("{METERED_PREFIX}lock-{lease}");
                Ok((lease, client.lock(name, lease).await.or_unmet("a lock")?.key))
            };
            let (lease, lock_key) = self.until(PATIENCE, lock).await?;
            let (begun, mut writes) = (Instant::now(), 0_u32);
            while writes < 20 * rate
                && client.put(Put::new(format!("{METERED_PREFIX}work"), "")).await.is_ok()
            {
                writes += 1;
            }
            let seconds = begun.elapsed().as_secs_f64();
            if f64::from(writes) > f64::from(rate) * (2.0 + seconds) {
                let detail =
                    format!("{writes} writes in {seconds:.1} s, with {rate} allowed per second");
                self.record(finding("a limit of writes is not enforced", detail));
            }
            let released = match release {
                Release::Unlock => client.unlock(lock_key).await.map(drop),
                Release::Revoke => client.lease_revoke(lease).await.map(drop),
                Release::Delete => client.delete_range(Delete::key(lock_key)).await.map(drop),
            };
            if let Err(error) = released
                && error.to_string().contains("limited")
            {
                self.record(finding(
                    format_args!("a limit refuses this release of a lock: {release:?}"),
                    error,
                ));
            }
        }
        Ok(())
    }
}

impl Read {
    /// Reads the large value, and returns the size of the response.
    async fn size(self, client: &Client, revision: i64, value: &[u8]) -> Result<usize, Error> {
        Ok(match self {
            Read::Range => client.range(Get::key(LARGE_KEY)).await?.encoded_len(),
            Read::Transaction => {
                let create =
                    Txn::new().when(key(LARGE_KEY).is_absent()).put(Put::new(LARGE_KEY, ""));
                client.txn(create.otherwise().range(Get::key(LARGE_KEY))).await?.encoded_len()
            }
            Read::History => {
                let request =
                    HistoryRequest { key: LARGE_KEY.into(), limit: 1, ..Default::default() };
                client.inspection().history(request).await?.encoded_len()
            }
            Read::Watch => {
                let mut watcher = client.watcher();
                watcher.create(Watch::key(LARGE_KEY).from_revision(revision)).await;
                loop {
                    let response = watcher.next().await?;
                    if response.canceled || !response.events.is_empty() {
                        break response.encoded_len();
                    }
                }
            }
            Read::Decode => {
                let request = DecodeRequest { value: value.to_vec().into(), ..Default::default() };
                client.inspection().decode(request).await?.encoded_len()
            }
        })
    }
}
