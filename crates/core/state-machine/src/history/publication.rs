//! [`Declaration`]: what a member adds to its publication if it records histories.
//!
//! It is field 7100 of `ClusterMemberAttrSetRequest`, which etcd and older releases ignore. The
//! generated type lacks the field, because it is part of the published API.

use prost::Message;

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Declaration {
    #[prost(fixed64, optional, tag = "1")]
    pub(super) id: Option<u64>,
    #[prost(int64, optional, tag = "2")]
    pub(super) start_revision: Option<i64>,
    #[prost(uint64, tag = "3")]
    pub(super) learners_max: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Publication {
    #[prost(message, optional, tag = "7100")]
    declaration: Option<Declaration>,
}

/// The same for `InternalRaftRequest`.
#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(message, optional, tag = "1301")]
    publication: Option<Publication>,
}

impl Declaration {
    pub(super) fn read(entry_data: &[u8]) -> Option<Self> {
        Request::decode(entry_data).ok()?.publication?.declaration
    }

    pub(super) fn append(self, publication: &mut Vec<u8>) {
        publication.extend(Publication { declaration: Some(self) }.encode_to_vec());
    }
}
