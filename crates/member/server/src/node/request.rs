//! Encoding of requests for the log: etcd's `InternalRaftRequest`.
//!
//! A client's bytes never enter the log. Decoders disagree on explicit defaults and on repeated
//! fields, so the entry is encoded from the decoded request. Its keys and values still point into
//! the received buffer, and are copied only once.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use retcd_api::retcdpb::stamp::Kind;
use retcd_state_machine::EtcdRelease;
use retcd_state_machine::auth::Identity;
use retcd_state_machine::stamps::Author;

/// The kind of a proposed request. The value is its field number in `InternalRaftRequest`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum Request {
    Put = 4,
    DeleteRange = 5,
    Txn = 6,
    Compaction = 7,
    LeaseGrant = 8,
    LeaseRevoke = 9,
    Alarm = 10,
    LeaseCheckpoint = 11,
    AuthEnable = 1000,
    AuthDisable = 1011,
    Authenticate = 1012,
    AuthStatus = 1013,
    AuthUserAdd = 1100,
    AuthUserDelete = 1101,
    AuthUserGet = 1102,
    AuthUserChangePassword = 1103,
    AuthUserGrantRole = 1104,
    AuthUserRevokeRole = 1105,
    AuthUserList = 1106,
    AuthRoleList = 1107,
    AuthRoleAdd = 1200,
    AuthRoleDelete = 1201,
    AuthRoleGet = 1202,
    AuthRoleGrantPermission = 1203,
    AuthRoleRevokePermission = 1204,
    ClusterVersionSet = 1300,
    ClusterMemberAttrSet = 1301,
    DowngradeInfoSet = 1302,
}

/// The number of `InternalRaftRequest.header`.
const HEADER_FIELD: u32 = 100;

/// The number of `InternalRaftRequest.limits_set`.
pub(super) const LIMITS_FIELD: u32 = 7001;
/// The tags of `RequestHeader.time_ms` and `RequestHeader.author`.
const TIME_TAG: u64 = 7001 << 3;
const AUTHOR_TAG: u64 = 7002 << 3 | 2;

/// When and by whom a change is proposed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stamp<'a> {
    time_ms: u64,
    author: Author<'a>,
    /// The older etcd release whose checks decide the entry.
    release: Option<EtcdRelease>,
}

impl<'a> Stamp<'a> {
    pub(super) fn now(author: Author<'a>, release: Option<EtcdRelease>) -> Self {
        let now = super::coarse_clock::since_epoch();
        Stamp { time_ms: now.as_secs() * 1000 + u64::from(now.subsec_millis()), author, release }
    }

    /// The length of the field `author`. `None` if it is omitted: for an unknown author, or a user, whom the header already names.
    fn author_len(&self) -> Option<usize> {
        (!matches!(self.author.kind, Kind::User | Kind::Unknown))
            .then(|| 1 + self.author.name.len())
    }

    fn encoded_len(&self) -> usize {
        let field = |len| encoded_len_varint(AUTHOR_TAG) + encoded_len_varint(len as u64) + len;
        encoded_len_varint(TIME_TAG)
            + encoded_len_varint(self.time_ms)
            + self.author_len().map_or(0, field)
    }

    fn encode(&self, data: &mut Vec<u8>) {
        encode_varint(TIME_TAG, data);
        encode_varint(self.time_ms, data);
        if let Some(len) = self.author_len() {
            encode_varint(AUTHOR_TAG, data);
            encode_varint(len as u64, data);
            data.push(self.author.kind as u8);
            data.extend_from_slice(self.author.name);
        }
    }
}

/// A request that can be written to an entry.
pub(crate) trait Payload {
    fn byte_len(&self) -> usize;
    fn append_to(&self, entry: &mut Vec<u8>);
}

impl<M: Message> Payload for M {
    fn byte_len(&self) -> usize {
        self.encoded_len()
    }

    fn append_to(&self, entry: &mut Vec<u8>) {
        self.encode_raw(entry);
    }
}

/// A request that this member has encoded itself, with fields that the generated type lacks.
pub(crate) struct Extended<'a>(pub(crate) &'a [u8]);

impl Payload for Extended<'_> {
    fn byte_len(&self) -> usize {
        self.0.len()
    }

    fn append_to(&self, entry: &mut Vec<u8>) {
        entry.extend_from_slice(self.0);
    }
}

/// An `InternalRaftRequest` around a request. Also returns its length without the stamp, which is the length that etcd
/// would log.
pub(super) fn encode_request(
    request: Request,
    message: &dyn Payload,
    id: u64,
    caller: Option<&Identity>,
    stamp: Option<Stamp<'_>>,
) -> (Bytes, usize) {
    const LEN_DELIMITED: u32 = 2;
    const ID: u8 = 1 << 3;
    const USERNAME: u8 = 2 << 3 | 2;
    const AUTH_REVISION: u8 = 3 << 3;
    const RELEASE_BYTES: usize = 5;
    let (message_len, release) = (message.byte_len(), stamp.and_then(|it| it.release));
    let tag = u64::from((request as u32) << 3 | LEN_DELIMITED);
    let header_tag = u64::from(HEADER_FIELD << 3 | LEN_DELIMITED);
    let caller_len = caller.map_or(0, |Identity { user, revision }| {
        let user_len = encoded_len_varint(user.len() as u64) + user.len();
        1 + user_len + 1 + encoded_len_varint(*revision)
    });
    let plain_header_len = 1 + encoded_len_varint(id) + caller_len;
    let header_len = plain_header_len + stamp.as_ref().map_or(0, Stamp::encoded_len);
    let len_with = |header_len: usize| {
        encoded_len_varint(tag)
            + encoded_len_varint(message_len as u64)
            + message_len
            + encoded_len_varint(header_tag)
            + encoded_len_varint(header_len as u64)
            + header_len
    };
    let len = len_with(header_len);
    let mut data = Vec::with_capacity(len + release.map_or(0, |_| RELEASE_BYTES));
    encode_varint(tag, &mut data);
    encode_varint(message_len as u64, &mut data);
    message.append_to(&mut data);
    encode_varint(header_tag, &mut data);
    encode_varint(header_len as u64, &mut data);
    data.push(ID);
    encode_varint(id, &mut data);
    if let Some(Identity { user, revision }) = caller {
        data.push(USERNAME);
        encode_varint(user.len() as u64, &mut data);
        data.extend_from_slice(user.as_bytes());
        data.push(AUTH_REVISION);
        encode_varint(*revision, &mut data);
    }
    if let Some(stamp) = stamp {
        stamp.encode(&mut data);
    }
    debug_assert_eq!(data.len(), len);
    if let Some(release) = release {
        release.append_to(&mut data);
    }
    (data.into(), len_with(plain_header_len))
}

#[cfg(test)]
mod tests {
    use retcd_api::etcdserverpb as pb;

    use super::*;

    #[test]
    fn a_request_is_wrapped_as_etcd_wraps_it() {
        let put = pb::PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
        let wrap = |caller| {
            let (data, _) = encode_request(Request::Put, &put, 300, caller, None);
            pb::InternalRaftRequest::decode(data).unwrap()
        };
        let decoded = wrap(None);
        assert_eq!(decoded.put.as_ref(), Some(&put));
        let header = pb::RequestHeader { id: 300, ..Default::default() };
        assert_eq!(decoded.header.as_ref(), Some(&header));
        let caller = Identity { user: "u".repeat(200), revision: 1 << 40 };
        let header = pb::RequestHeader {
            id: 300,
            username: caller.user.clone(),
            auth_revision: 1 << 40,
            ..Default::default()
        };
        assert_eq!(wrap(Some(&caller)).header.as_ref(), Some(&header));
    }

    #[test]
    fn a_stamp_is_in_the_header_and_does_not_count_for_the_size() {
        let stamp = Stamp {
            time_ms: 1 << 41,
            author: Author { kind: Kind::Certificate, name: &[b'n'; 200] },
            release: EtcdRelease::parse("3.5.1"),
        };
        let (data, counted) = encode_request(Request::Put, &(), 1, None, Some(stamp));
        assert_eq!(counted, encode_request(Request::Put, &(), 1, None, None).0.len());
        let header = pb::InternalRaftRequest::decode(data).unwrap().header.unwrap();
        assert_eq!((header.time_ms, header.author[0], header.author.len()), (1 << 41, 2, 201));
    }

    #[test]
    fn every_request_kind_is_a_field_of_the_log_entry() {
        let empty = |request| {
            pb::InternalRaftRequest::decode(encode_request(request, &(), 1, None, None).0).unwrap()
        };
        assert!(empty(Request::DeleteRange).delete_range.is_some());
        assert!(empty(Request::Txn).txn.is_some());
        assert!(empty(Request::Compaction).compaction.is_some());
        assert!(empty(Request::LeaseGrant).lease_grant.is_some());
        assert!(empty(Request::LeaseRevoke).lease_revoke.is_some());
        assert!(empty(Request::Alarm).alarm.is_some());
        assert!(empty(Request::LeaseCheckpoint).lease_checkpoint.is_some());
        assert!(empty(Request::AuthEnable).auth_enable.is_some());
        assert!(empty(Request::AuthDisable).auth_disable.is_some());
        assert!(empty(Request::Authenticate).authenticate.is_some());
        assert!(empty(Request::AuthStatus).auth_status.is_some());
        assert!(empty(Request::AuthUserAdd).auth_user_add.is_some());
        assert!(empty(Request::AuthUserDelete).auth_user_delete.is_some());
        assert!(empty(Request::AuthUserGet).auth_user_get.is_some());
        assert!(empty(Request::AuthUserChangePassword).auth_user_change_password.is_some());
        assert!(empty(Request::AuthUserGrantRole).auth_user_grant_role.is_some());
        assert!(empty(Request::AuthUserRevokeRole).auth_user_revoke_role.is_some());
        assert!(empty(Request::AuthUserList).auth_user_list.is_some());
        assert!(empty(Request::AuthRoleList).auth_role_list.is_some());
        assert!(empty(Request::AuthRoleAdd).auth_role_add.is_some());
        assert!(empty(Request::AuthRoleDelete).auth_role_delete.is_some());
        assert!(empty(Request::AuthRoleGet).auth_role_get.is_some());
        assert!(empty(Request::AuthRoleGrantPermission).auth_role_grant_permission.is_some());
        assert!(empty(Request::AuthRoleRevokePermission).auth_role_revoke_permission.is_some());
        assert!(empty(Request::ClusterVersionSet).cluster_version_set.is_some());
        assert!(empty(Request::ClusterMemberAttrSet).cluster_member_attr_set.is_some());
        assert!(empty(Request::DowngradeInfoSet).downgrade_info_set.is_some());
    }
}
