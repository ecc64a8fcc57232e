//! `-w protobuf`: the encoded reply.

use prost::Message;
use retcd_api::etcdserverpb::{AuthEnableResponse, ResponseHeader, WatchResponse};

use super::{Output, Reply, unsupported};
use retcd_command_line::{Exit, Failure};

pub(super) fn render(reply: &Reply<'_>) -> Result<Output, Failure> {
    let header = |header: &Option<ResponseHeader>| {
        ResponseHeader { leader_id: 0, ..header.unwrap_or_default() }.encode_to_vec()
    };
    let out = match reply {
        Reply::Put(reply) => reply.encode_to_vec(),
        Reply::Range(reply) => reply.encode_to_vec(),
        Reply::DeleteRange(reply) => reply.encode_to_vec(),
        Reply::Txn(reply) => reply.encode_to_vec(),
        Reply::Watch(reply) => watch(reply).encode_to_vec(),
        Reply::MemberList(reply, _) => reply.encode_to_vec(),
        Reply::MemberAdd(reply, _) => reply.encode_to_vec(),
        Reply::MemberChange(change) => change.reply.encode_to_vec(),
        Reply::Downgrade(_, reply) => reply.encode_to_vec(),
        Reply::Alarm(reply) => reply.encode_to_vec(),
        Reply::RoleGet(_, reply) => reply.encode_to_vec(),
        Reply::RoleList(reply) => reply.encode_to_vec(),
        Reply::UserGet(_, reply) => reply.encode_to_vec(),
        Reply::UserList(reply) => reply.encode_to_vec(),
        Reply::AuthStatus(reply) => reply.encode_to_vec(),
        // All messages that have only a header are the same on the wire.
        Reply::MoveLeader(done) | Reply::Done(done) => {
            AuthEnableResponse { header: done.header }.encode_to_vec()
        }
        // etcdctl encodes only the header of lease replies, since its structs for them are no protobuf messages.
        Reply::LeaseGrant(reply) => header(&reply.header),
        Reply::LeaseKeepAlive(reply) => header(&reply.header),
        Reply::LeaseTimeToLive(reply, _) => header(&reply.header),
        Reply::LeaseLeases(reply) => header(&reply.header),
        Reply::LeaseRevoke(..) => {
            return Err(Failure::new(
                Exit::BadFeature,
                "marshal unsupported for a lease revoke reply",
            ));
        }
        Reply::EndpointHealth(_) | Reply::EndpointStatus(_) | Reply::EndpointHashKv(_) => {
            return Err(unsupported("protobuf"));
        }
    };
    Ok(Output { out: without_leader(&out).unwrap_or(out), err: Vec::new() })
}

/// Removes the leader from the header, which is the first field. etcdctl 3.7 does not know it. `None` if there is no header.
fn without_leader(reply: &[u8]) -> Option<Vec<u8>> {
    const HEADER: u8 = 0x0a;
    let mut rest = reply.strip_prefix(&[HEADER])?;
    let header = ResponseHeader::decode_length_delimited(&mut rest).ok()?;
    let mut out = vec![HEADER];
    out.extend(ResponseHeader { leader_id: 0, ..header }.encode_length_delimited_to_vec());
    out.extend_from_slice(rest);
    Some(out)
}

/// The fields of a watch reply that etcd's client keeps: no id, no reason, no fragments.
fn watch(reply: &WatchResponse) -> WatchResponse {
    WatchResponse {
        header: reply.header,
        events: reply.events.clone(),
        compact_revision: reply.compact_revision,
        canceled: reply.canceled,
        created: reply.created,
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use retcd_api::etcdserverpb::{PutResponse, RangeResponse};

    use super::*;

    #[test]
    fn the_header_is_that_of_etcd_3_7() {
        let header = |leader_id| ResponseHeader { revision: 7, leader_id, ..Default::default() };
        let range =
            |leader| RangeResponse { header: Some(header(leader)), count: 3, ..Default::default() };
        let Ok(Output { out, .. }) = render(&Reply::Range(&range(9))) else {
            panic!("it is printed")
        };
        assert_eq!(out, range(0).encode_to_vec());
        let without = PutResponse::default();
        assert!(render(&Reply::Put(&without)).is_ok_and(|output| output.out.is_empty()));
    }
}
