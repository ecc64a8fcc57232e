//! Entries of etcd's v2 API. Up to 3.5, etcd publishes members and the cluster version with them, and may have users' keys in them.

use bytes::Bytes;
use prost::Message;

/// The way out for a cluster that has keys of the v2 API.
pub const ADVICE: &str = "retcd has no v2 API, and would lose such data. Keep running etcd, or delete the v2 keys, users and roles \
    there and restart each member with --snapshot-count=1 and again without it, which gets them out of the log. \
    `etcdctl snapshot save` and `etcdutl snapshot restore` migrate only the v3 keys";

/// Names a path of the v2 store as its clients know it.
pub fn describe(path: &str) -> String {
    let kinds = [("/1", "key"), ("/2/users/", "user"), ("/2/roles/", "role")];
    let found = kinds.iter().find_map(|(prefix, kind)| Some((*kind, path.strip_prefix(prefix)?)));
    let (kind, name) = found.unwrap_or(("setting", path));
    format!("the v2 {kind} {name:?}")
}

/// The directory of the v2 store that has the cluster's own data.
pub const CLUSTER_DIRECTORY: &str = "/0";

/// The fields of `etcdserverpb.Request` that matter. Paths and values need not be UTF-8.
#[derive(Clone, PartialEq, Message)]
struct Fields {
    #[prost(bytes = "bytes", tag = "2")]
    method: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    value: Bytes,
}

/// What an entry of the v2 API does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Sets a member's attributes or the cluster version.
    Metadata { path: String, value: String },
    /// Writes a key of a user, or a user or role of the v2 API.
    Write { path: String },
    /// Reads, deletes or expires keys. A member without such keys has nothing to do.
    Other,
}

impl Request {
    /// Returns `None` for any other entry.
    pub fn decode(data: &Bytes) -> Option<Self> {
        let Fields { method, path, value } = Fields::decode(data.clone()).ok()?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let path = text(&path);
        let is_metadata =
            path.strip_prefix(CLUSTER_DIRECTORY).is_some_and(|rest| rest.starts_with('/'));
        match &*method {
            b"PUT" if is_metadata => Some(Request::Metadata { path, value: text(&value) }),
            b"PUT" | b"POST" => Some(Request::Write { path }),
            b"DELETE" | b"QGET" | b"SYNC" => Some(Request::Other),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use retcd_api::etcdserverpb as pb;

    use super::*;

    fn decode(method: &'static str, path: &'static str, value: &'static [u8]) -> Option<Request> {
        let fields = Fields { method: method.into(), path: path.into(), value: value.into() };
        Request::decode(&fields.encode_to_vec().into())
    }

    #[test]
    fn only_writes_outside_the_clusters_directory_carry_data() {
        let version = Request::Metadata { path: "/0/version".into(), value: "3.5.0".into() };
        assert_eq!(decode("PUT", "/0/version", b"3.5.0"), Some(version));
        for (method, path) in [("PUT", "/1/version"), ("POST", "/1/queue"), ("PUT", "/2/users/a")] {
            assert_eq!(decode(method, path, b"\xff"), Some(Request::Write { path: path.into() }));
        }
        for method in ["DELETE", "QGET", "SYNC"] {
            assert_eq!(decode(method, "/1/a", b""), Some(Request::Other));
        }
    }

    #[test]
    fn an_entry_of_the_v3_api_is_none_of_them() {
        let put = pb::PutRequest { key: "PUT".into(), ..Default::default() };
        let request = pb::InternalRaftRequest { put: Some(put), ..Default::default() };
        assert_eq!(Request::decode(&request.encode_to_vec().into()), None);
    }
}
