//! The contents of a store as clients see them: keys, leases, users, roles and limits.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use retcd_client::api::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleListRequest, AuthStatusRequest, AuthUserGetRequest,
    AuthUserListRequest,
};
use retcd_client::{Client, Error, Get};

use crate::run::stop::{Answer, Outcome, violated};
use crate::run::{PATIENCE, Run};

/// The only key that is not part of the contents. Steps write it to see whether a member follows.
pub(super) const PULSE_KEY: &str = "pulse";
pub(super) const WRONG_STATE: &str =
    "a restore succeeds with another state than that of its target";

const PAGE_KEYS: i64 = 500;

/// One line for each item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Contents {
    pub(super) keys: BTreeSet<String>,
    /// Leases, users, roles and limits, which change without a new revision.
    pub(super) unversioned: BTreeSet<String>,
}

impl Contents {
    /// Reads the present state, which must not change meanwhile.
    pub(super) async fn read(client: &Client) -> Result<Self, Error> {
        Ok(Contents {
            keys: read_keys(client, 0).await?,
            unversioned: read_unversioned(client).await?,
        })
    }

    /// Requires that what was `found` at a host equals these contents.
    pub(super) fn expect(&self, found: &Contents, summary: &str, host: &str) -> Outcome {
        if self == found {
            return Ok(());
        }
        let only = |one: &Contents, other: &Contents| {
            let unversioned = one.unversioned.difference(&other.unversioned);
            let lines: Vec<_> = unversioned.chain(one.keys.difference(&other.keys)).collect();
            format!("{} items {:?}", lines.len(), &lines[..lines.len().min(3)])
        };
        let (missing, extra) = (only(self, found), only(found, self));
        Err(violated(summary, format_args!("{host} lacks {missing}, and has another {extra}")))
    }
}

impl Run {
    /// Waits until a host serves, and reads its contents.
    pub(super) async fn contents_at(&mut self, slot: usize) -> Outcome<Contents> {
        self.until(PATIENCE, async |run| {
            run.expect_running(slot)?;
            let host = &run.hosts[slot];
            let contents = Contents::read(&host.client).await;
            contents.or_unmet(format_args!("a read at {} ({})", host.name, host.complaint()))
        })
        .await
    }

    /// Requires these contents at each working member.
    pub(super) async fn expect_everywhere(
        &mut self,
        expected: &Contents,
        summary: &str,
    ) -> Outcome {
        for slot in self.slots(|host| host.is_working() && host.serves_keys()) {
            expected.expect(&self.contents_at(slot).await?, summary, &self.hosts[slot].name)?;
        }
        Ok(())
    }
}

/// The keys at a revision. 0 stands for the newest one.
pub(super) async fn read_keys(client: &Client, revision: i64) -> Result<BTreeSet<String>, Error> {
    let (mut lines, mut from) = (BTreeSet::new(), vec![0]);
    loop {
        let page = client.range(Get::from_key(from).at(revision).limit(PAGE_KEYS)).await?;
        for kv in page.kvs.iter().filter(|kv| kv.key != PULSE_KEY) {
            let mut hasher = DefaultHasher::new();
            kv.value.hash(&mut hasher);
            lines.insert(format!(
                "key {} create={} mod={} version={} lease={:x} hash={:x}",
                kv.key.escape_ascii(),
                kv.create_revision,
                kv.mod_revision,
                kv.version,
                kv.lease,
                hasher.finish()
            ));
        }
        match page.kvs.last().filter(|_| page.more) {
            Some(last) => from = [&last.key[..], b"\0"].concat(),
            None => return Ok(lines),
        }
    }
}

async fn read_unversioned(client: &Client) -> Result<BTreeSet<String>, Error> {
    let is_enabled = client.auth_status(AuthStatusRequest {}).await?.enabled;
    let mut lines = BTreeSet::from([format!("authentication {is_enabled}")]);
    for lease in client.lease_leases().await?.leases {
        let ttl = client.lease_time_to_live(lease.id, false).await?.granted_ttl;
        lines.insert(format!("lease {:x} ttl={ttl}", lease.id));
    }
    for name in client.user_list(AuthUserListRequest {}).await?.users {
        let roles = client.user_get(AuthUserGetRequest { name: name.clone() }).await?.roles;
        lines.extend(roles.iter().map(|role| format!("user {name} role={role}")));
        lines.insert(format!("user {name}"));
    }
    for role in client.role_list(AuthRoleListRequest {}).await?.roles {
        let permissions = client.role_get(AuthRoleGetRequest { role: role.clone() }).await?.perm;
        lines.extend(permissions.iter().map(|permission| format!("role {role} {permission:?}")));
        lines.insert(format!("role {role}"));
    }
    let limits = client.inspection().limits().await?.limits;
    lines.extend(limits.into_iter().filter_map(|it| it.limit).map(|limit| format!("{limit:?}")));
    Ok(lines)
}
