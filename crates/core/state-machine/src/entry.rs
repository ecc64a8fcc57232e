//! Decoding of requests from the log, however deeply they are nested.
//!
//! The decoder refuses messages below a hundred levels. The server has decoded a client's request alone, but in an entry
//! it is one level deeper, and members of Go accept transactions that are nested more deeply. A committed entry must
//! decode on every member, or all of them would stop at it. So when the whole does not decode, its parts are decoded one
//! by one, each with all levels.

use bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost::{DecodeError, Message};
use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request;

/// The deepest nesting of transactions. etcd counts every nested one as an operation, of which it allows 128.
const TXN_LEVELS_MAX: usize = 256;

/// Decodes the request of an entry; `None` for one of the [v2 API](crate::v2).
///
/// # Errors
/// The entry is damaged.
pub fn decode_request(data: &Bytes) -> Result<Option<pb::InternalRaftRequest>, DecodeError> {
    match pb::InternalRaftRequest::decode(data.clone()) {
        Ok(request) => Ok(Some(request)),
        Err(error) => match decode_parts(data.clone()) {
            Some(request) => Ok(Some(request)),
            None if crate::v2::Request::decode(data).is_some() => Ok(None),
            None => Err(error),
        },
    }
}

/// Decodes a request part by part; `None` if it is malformed.
pub(crate) fn decode_parts(mut data: Bytes) -> Option<pb::InternalRaftRequest> {
    let mut request = pb::InternalRaftRequest::default();
    while !data.is_empty() {
        let Field { number, whole, message } = Field::take(&mut data)?;
        let Some(message) = message else {
            request.merge(whole).ok()?;
            continue;
        };
        match number {
            3 => merge(&mut request.range, message),
            4 => merge(&mut request.put, message),
            5 => merge(&mut request.delete_range, message),
            6 => merge_txn(request.txn.get_or_insert_default(), message, TXN_LEVELS_MAX),
            7 => merge(&mut request.compaction, message),
            8 => merge(&mut request.lease_grant, message),
            9 => merge(&mut request.lease_revoke, message),
            10 => merge(&mut request.alarm, message),
            1000 => merge(&mut request.auth_enable, message),
            1011 => merge(&mut request.auth_disable, message),
            1012 => merge(&mut request.authenticate, message),
            1013 => merge(&mut request.auth_status, message),
            1100 => merge(&mut request.auth_user_add, message),
            1101 => merge(&mut request.auth_user_delete, message),
            1102 => merge(&mut request.auth_user_get, message),
            1103 => merge(&mut request.auth_user_change_password, message),
            1104 => merge(&mut request.auth_user_grant_role, message),
            1105 => merge(&mut request.auth_user_revoke_role, message),
            1106 => merge(&mut request.auth_user_list, message),
            1107 => merge(&mut request.auth_role_list, message),
            1200 => merge(&mut request.auth_role_add, message),
            1201 => merge(&mut request.auth_role_delete, message),
            1202 => merge(&mut request.auth_role_get, message),
            1203 => merge(&mut request.auth_role_grant_permission, message),
            1204 => merge(&mut request.auth_role_revoke_permission, message),
            // Members make the others themselves.
            _ => request.merge(whole).ok(),
        }?;
    }
    Some(request)
}

fn merge<M: Message + Default>(part: &mut Option<M>, message: Bytes) -> Option<()> {
    part.get_or_insert_default().merge(message).ok()
}

fn merge_txn(txn: &mut pb::TxnRequest, mut data: Bytes, levels: usize) -> Option<()> {
    let levels = levels.checked_sub(1)?;
    while !data.is_empty() {
        let field = Field::take(&mut data)?;
        match (field.number, field.message) {
            (2, Some(message)) => txn.success.push(operation(message, levels)?),
            (3, Some(message)) => txn.failure.push(operation(message, levels)?),
            _ => txn.merge(field.whole).ok()?,
        }
    }
    Some(())
}

fn operation(mut data: Bytes, levels: usize) -> Option<pb::RequestOp> {
    let mut operation = pb::RequestOp::default();
    while !data.is_empty() {
        let field = Field::take(&mut data)?;
        if let (4, Some(message)) = (field.number, field.message) {
            let mut txn = match operation.request.take() {
                Some(Request::RequestTxn(txn)) => txn,
                _ => pb::TxnRequest::default(),
            };
            merge_txn(&mut txn, message, levels)?;
            operation.request = Some(Request::RequestTxn(txn));
        } else {
            operation.merge(field.whole).ok()?;
        }
    }
    Some(operation)
}

/// A field of an encoded message.
struct Field {
    number: u32,
    /// With its number and type.
    whole: Bytes,
    /// Its content, if it may be a message.
    message: Option<Bytes>,
}

impl Field {
    /// Takes the first field off `data`.
    fn take(data: &mut Bytes) -> Option<Self> {
        let mut rest = data.clone();
        let (number, wire_type) = decode_key(&mut rest).ok()?;
        let message = if wire_type == WireType::LengthDelimited {
            let len = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
            (len <= rest.len()).then(|| rest.split_to(len)).map(Some)?
        } else {
            skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
            None
        };
        let whole = data.split_to(data.len() - rest.len());
        Some(Field { number, whole, message })
    }
}

/// Whether a request changes users or roles, or switches authentication on or off.
pub(crate) fn changes_permissions(request: &pb::InternalRaftRequest) -> bool {
    request.auth_enable.is_some()
        || request.auth_disable.is_some()
        || request.auth_user_add.is_some()
        || request.auth_user_delete.is_some()
        || request.auth_user_change_password.is_some()
        || request.auth_user_grant_role.is_some()
        || request.auth_user_revoke_role.is_some()
        || request.auth_role_add.is_some()
        || request.auth_role_delete.is_some()
        || request.auth_role_grant_permission.is_some()
        || request.auth_role_revoke_permission.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_of_the_v2_api_is_no_request_and_no_damage() {
        let decode = |method: &str| {
            let (method, path) = (method.to_owned(), "/0/version".to_owned());
            let request = pb::Request { id: 7, method, path, ..Default::default() };
            decode_request(&request.encode_to_vec().into())
        };
        assert_eq!((decode("PUT"), decode("DELETE")), (Ok(None), Ok(None)));
        assert!(decode("PATCH").is_err());
    }

    /// A message with one field, which has this content.
    fn around(number: u32, content: &[u8]) -> Vec<u8> {
        let mut message = Vec::new();
        prost::encoding::encode_key(number, WireType::LengthDelimited, &mut message);
        prost::encoding::encode_varint(content.len() as u64, &mut message);
        message.extend_from_slice(content);
        message
    }

    /// A transaction with a put in the innermost of so many levels.
    fn nested(levels: usize) -> Vec<u8> {
        let put = pb::PutRequest { key: "k".into(), ..Default::default() };
        let mut txn = around(2, &around(2, &put.encode_to_vec()));
        for _ in 1..levels {
            txn = around(2, &around(4, &txn));
        }
        txn
    }

    fn levels(mut txn: &pb::TxnRequest) -> usize {
        let mut levels = 1;
        while let Some(Request::RequestTxn(inner)) = &txn.success[0].request {
            (txn, levels) = (inner, levels + 1);
        }
        levels
    }

    #[test]
    fn every_transaction_that_a_member_accepts_decodes_in_an_entry() {
        let accepted = (1..).take_while(|&levels| pb::TxnRequest::decode(&*nested(levels)).is_ok());
        let deepest = accepted.last().unwrap();
        let entry = |levels| Bytes::from(around(6, &nested(levels)));
        assert!(
            (deepest - 1..=deepest)
                .any(|levels| { pb::InternalRaftRequest::decode(entry(levels)).is_err() })
        );
        for count in [1, deepest, 128, TXN_LEVELS_MAX] {
            let request = decode_parts(entry(count)).unwrap();
            assert_eq!(levels(&request.txn.unwrap()), count);
        }
        assert_eq!(decode_parts(entry(TXN_LEVELS_MAX + 1)), None);
    }

    /// Unknown groups may be nested, too.
    #[test]
    fn every_request_that_a_member_accepts_decodes_in_an_entry() {
        // Field 99 as a group, and its end.
        let groups = |count| [b"\x9b\x06".repeat(count), b"\x9c\x06".repeat(count)].concat();
        let deepest = (1..).take_while(|&count| pb::PutRequest::decode(&*groups(count)).is_ok());
        let message = groups(deepest.last().unwrap());
        let requests = [3, 4, 5, 6, 7, 8, 9, 10].into_iter();
        for number in requests.chain(1011..=1013).chain(1100..=1107).chain(1200..=1204) {
            let entry = Bytes::from(around(number, &message));
            assert!(pb::InternalRaftRequest::decode(entry.clone()).is_err());
            let request = decode_parts(entry).unwrap();
            assert_ne!(request, pb::InternalRaftRequest::default(), "{number}");
        }
    }

    #[test]
    fn parts_make_the_same_request_as_the_whole() {
        let txn = pb::TxnRequest::decode(&*nested(5)).unwrap();
        let put = pb::PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
        let header = pb::RequestHeader { id: 7, ..Default::default() };
        let request = pb::InternalRaftRequest {
            header: Some(header),
            txn: Some(txn),
            put: Some(put),
            id: 9,
            ..Default::default()
        };
        let data = Bytes::from(request.encode_to_vec());
        assert_eq!(decode_parts(data.clone()), Some(request));
        assert_eq!(decode_parts(data.slice(..data.len() - 1)), None);
        assert_eq!(decode_parts(Bytes::from_static(b"\x23")), None);
    }
}
