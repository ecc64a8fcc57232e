//! [`Details`]: the fields that say what an administrative call or a state change has changed.
//!
//! Such calls are rare, so their requests are decoded as the services decode them.

use std::fmt::Display;
use std::io::Write;

use bytes::Bytes;
use prost::Message;
use retcd_api::authpb::permission::Type;
use retcd_api::etcdserverpb::alarm_request::AlarmAction;
use retcd_api::etcdserverpb::downgrade_request::DowngradeAction;
use retcd_api::{etcdserverpb as pb, retcdpb, v3electionpb};
use retcd_routes::Rpc;
use retcd_state_machine::cluster::MemberKind;
use retcd_state_machine::inventory::Item;
use retcd_state_machine::limits::amounts;

use crate::fields::number;
use crate::text::{TEXT_BYTES_MAX, push_list, push_text};

/// Members of a JSON object, each with a leading comma.
#[derive(Debug, Default)]
#[must_use]
pub struct Details(Vec<u8>);

impl Details {
    /// `answer` is the response without its header. A malformed request has no details.
    #[inline]
    pub fn of_call(rpc: Rpc, request: &Bytes, answer: Option<&[u8]>) -> Self {
        match rpc {
            Rpc::Put if number(request, 6) != 0 => Details::default().plain("ignore_lease", true),
            Rpc::Put | Rpc::Range | Rpc::Txn | Rpc::DeleteRange => Details::default(),
            _ => Details::decode(rpc, request.clone(), answer).unwrap_or_default(),
        }
    }

    fn decode(rpc: Rpc, request: Bytes, answer: Option<&[u8]>) -> Option<Self> {
        let none = Details::default();
        Some(match rpc {
            Rpc::Compact => {
                let pb::CompactionRequest { revision, physical } = Message::decode(request).ok()?;
                none.plain("compact_revision", revision).plain("physical", physical)
            }
            Rpc::LeaseGrant => {
                let ttl = answer.map_or_else(|| number(&request, 1), |answer| number(answer, 3));
                none.plain("ttl", ttl.cast_signed())
            }
            Rpc::JoinToken => none.plain("ttl", number(&request, 1).cast_signed()),
            Rpc::Proclaim => {
                let leader = v3electionpb::ProclaimRequest::decode(request).ok()?.leader?;
                none.id("lease", leader.lease.cast_unsigned())
            }
            Rpc::MemberAdd | Rpc::AddObserver => {
                let add = pb::MemberAddRequest::decode(request).ok()?;
                let kind =
                    if rpc == Rpc::MemberAdd { MemberKind::Full } else { MemberKind::Observer };
                let added = answer.and_then(|it| pb::MemberAddResponse::decode(it).ok()?.member);
                let details = none.id("member", added.map_or(0, |member| member.id));
                details.list("peer_urls", &add.peer_ur_ls).kind(kind, add.is_learner)
            }
            Rpc::MemberUpdate => {
                none.list("peer_urls", &pb::MemberUpdateRequest::decode(request).ok()?.peer_ur_ls)
            }
            Rpc::Alarm => {
                let pb::AlarmRequest { action, member_id, alarm } =
                    Message::decode(request).ok()?;
                none.choice("action", action, AlarmAction::as_str_name)
                    .choice("alarm", alarm, pb::AlarmType::as_str_name)
                    .id("member", member_id)
            }
            Rpc::Downgrade => {
                let pb::DowngradeRequest { action, version } = Message::decode(request).ok()?;
                none.choice("action", action, DowngradeAction::as_str_name).text("version", version)
            }
            Rpc::UserAdd => {
                let options = pb::AuthUserAddRequest::decode(request).ok()?.options;
                none.plain("certificate_only", options.is_some_and(|it| it.no_password))
            }
            Rpc::RoleGrantPermission => {
                let grant = pb::AuthRoleGrantPermissionRequest::decode(request).ok()?.perm?;
                none.range(&grant.key, &grant.range_end).permission_type(grant.perm_type)
            }
            Rpc::RoleRevokePermission => {
                let revoke = pb::AuthRoleRevokePermissionRequest::decode(request).ok()?;
                none.range(&revoke.key, &revoke.range_end)
            }
            // The response also has the amounts that the request left unchanged.
            Rpc::SetLimit => none.limit(&match answer {
                Some(answer) => retcdpb::SetLimitResponse::decode(answer).ok()?.limit?,
                None => retcdpb::SetLimitRequest::decode(request).ok()?.limit?,
            }),
            _ => none,
        })
    }

    pub(crate) fn item(self, item: Item<'_>) -> Self {
        let object = |name| self.text("object", name);
        match item {
            Item::Member(member) => object("member")
                .list("names", &[&member.name])
                .id("member", member.id)
                .list("peer_urls", &member.peer_urls)
                .list("client_urls", &member.client_urls)
                .kind(member.kind, member.is_learner),
            Item::Role(role) => object("role").list("names", &[role]),
            Item::Permission { role, key, range_end, kind } => object("permission")
                .list("names", &[role])
                .range(key, range_end)
                .permission_type(kind.into()),
            Item::User { name, is_certificate_only } => {
                object("user").list("names", &[name]).plain("certificate_only", is_certificate_only)
            }
            Item::UserRole { user, role } => object("user_role").list("names", &[user, role]),
            Item::Authentication => object("authentication"),
            Item::Limit(limit) => {
                let name =
                    if limit.user.is_empty() { &limit.prefix } else { limit.user.as_bytes() };
                object("limit").list("names", &[name]).limit(limit)
            }
        }
    }

    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn text(self, field: &str, text: impl AsRef<[u8]>) -> Self {
        let mut details = self.plain(field, "");
        push_text(&mut details.0, text.as_ref());
        details
    }

    /// A long list ends with the element `…`.
    pub fn list(self, field: &str, texts: &[impl AsRef<[u8]>]) -> Self {
        let mut bytes = 0;
        let fitting = texts.iter().take_while(|text| {
            bytes += text.as_ref().len().clamp(16, TEXT_BYTES_MAX);
            bytes <= 2 * TEXT_BYTES_MAX
        });
        let (kept, omitted) = texts.split_at(fitting.count());
        let mark = omitted.first().map(|_| "…".as_bytes());
        let mut details = self.plain(field, "");
        push_list(&mut details.0, kept.iter().map(AsRef::as_ref).chain(mark));
        details
    }

    /// Omits the ID 0.
    pub fn id(self, field: &str, id: u64) -> Self {
        if id == 0 { self } else { self.plain(field, format_args!("\"{id:x}\"")) }
    }

    pub fn kind(self, kind: MemberKind, is_learner: bool) -> Self {
        let name = match kind {
            MemberKind::Observer => "observer",
            MemberKind::Full | MemberKind::Arbiter if is_learner => "learner",
            MemberKind::Arbiter => "arbiter",
            MemberKind::Full => "voter",
        };
        self.text("kind", name)
    }

    /// `value` must display as JSON.
    pub(crate) fn plain(mut self, field: &str, value: impl Display) -> Self {
        // Writing to memory does not fail.
        let _ = write!(self.0, ",\"{field}\":{value}");
        self
    }

    /// A value of an enum in lower case, or its number if it is unknown.
    fn choice<E: TryFrom<i32>>(
        self,
        field: &str,
        value: i32,
        name: fn(&E) -> &'static str,
    ) -> Self {
        let known = E::try_from(value).map(|value| name(&value).to_lowercase());
        self.text(field, known.unwrap_or_else(|_| value.to_string()))
    }

    fn permission_type(self, value: i32) -> Self {
        self.choice("type", value, Type::as_str_name)
    }

    fn range(self, key: &[u8], range_end: &[u8]) -> Self {
        self.text("key", key).text("range_end", range_end)
    }

    fn limit(self, limit: &retcdpb::Limit) -> Self {
        let mut allowed = limit.allowed.unwrap_or_default();
        let set = amounts(&mut allowed).into_iter().filter(|(_, amount)| **amount > 0);
        let set: Vec<_> = set.map(|(name, amount)| format!("\"{name}\":{amount}")).collect();
        self.text("scope", if limit.user.is_empty() { "prefix" } else { "user" })
            .plain("limits", format_args!("{{{}}}", set.join(",")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_is_cut_and_says_so() {
        for url in [String::new(), "\n".repeat(5000)] {
            let Details(text) = Details::default().list("urls", &vec![url; 1000]);
            let list: Vec<String> = serde_json::from_slice(&text[8..]).unwrap();
            assert!(text.len() < 13 << 10 && list.len() > 2 && list.last().unwrap() == "…");
        }
    }
}
