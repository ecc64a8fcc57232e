//! Data: acknowledged writes exist, and keys, leases and users are unchanged by steps that only move them.

use retcd_client::api::etcdserverpb::{AuthRoleGetRequest, AuthStatusRequest, AuthUserListRequest};
use retcd_client::{Client, Error, Get};

use crate::run::Run;
use crate::run::clients::APP_PREFIX;
use crate::run::host::Damage;
use crate::run::stop::{Answer, Outcome, finding, violated};
use crate::story::{Choice, Kind, Program};

impl Run {
    pub(super) async fn check_data(&mut self, members: &[usize]) -> Outcome {
        for &slot in members {
            let host = &self.hosts[slot];
            let verified = self.ledger.verify(&host.client, &host.name, false).await?;
            let found = self
                .fingerprint(&host.client)
                .await
                .or_unmet(format_args!("users and leases at {}", host.name))?;
            let expected = self.expected.fingerprint.get_or_insert_with(|| found.clone());
            if *expected != found {
                let only = |one: &[String], other: &[String]| {
                    one.iter().find(|it| !other.contains(it)).cloned()
                };
                let detail = format!(
                    "{} lacks {:?} and has {:?}",
                    host.name,
                    only(expected, &found),
                    only(&found, expected)
                );
                return Err(violated("keys, leases or users have changed by themselves", detail));
            }
            let host = &mut self.hosts[slot];
            (host.verified_writes, host.missed_bytes) = (verified, 0);
        }
        self.check_v2_keys();
        Ok(())
    }

    /// One line for each key, lease, user and role that only random requests change.
    async fn fingerprint(&self, client: &Client) -> Result<Vec<String>, Error> {
        let keys = client.range(Get::prefix(APP_PREFIX)).await?.kvs;
        let mut lines: Vec<String> = keys.iter().map(|kv| format!("{kv:?}")).collect();
        lines.extend(
            client.lease_leases().await?.leases.iter().map(|it| format!("lease {:x}", it.id)),
        );
        // etcd 3.4 has no such call.
        let is_enabled = if self.has_host(|host| host.program == Program::Etcd34) {
            self.settings.has(Choice::Auth)
        } else {
            client.auth_status(AuthStatusRequest {}).await?.enabled
        };
        lines.push(format!("authentication {is_enabled}"));
        lines.extend(
            client
                .user_list(AuthUserListRequest {})
                .await?
                .users
                .iter()
                .map(|it| format!("user {it}")),
        );
        for user in &self.users {
            let role = client.role_get(AuthRoleGetRequest { role: user.name.clone() }).await?;
            lines.push(format!("role {} {:?}", user.name, role.perm));
        }
        lines.sort();
        Ok(lines)
    }

    /// Only etcd 3.5 keeps these keys, so they are gone with its last member.
    fn check_v2_keys(&mut self) {
        if self.expected.has_v2_keys && !self.has_host(|host| host.program.is_before_3_6()) {
            self.expected.has_v2_keys = false;
            self.record(finding("keys of the v2 API are gone", "no member has refused"));
        }
    }

    /// Reads all values from a voter. One with a flipped bit would start to replace itself.
    pub(super) async fn check_values(&mut self) -> Outcome {
        let intact = self.slots(|host| {
            host.kind == Kind::Voter && host.is_working() && host.damage == Damage::None
        });
        if let Some(host) =
            intact.last().filter(|_| self.must_serve()).map(|slot| &self.hosts[*slot])
        {
            self.ledger.verify(&host.client, &host.name, true).await?;
        }
        Ok(())
    }
}
