//! [`V2Store`]: reads the JSON of etcd's v2 store, which is the data of a Raft snapshot.

use retcd_state_machine::cluster::Member;
use retcd_state_machine::v2::CLUSTER_DIRECTORY;
use serde_json::{Map, Value};

/// The directory with the users and roles of the v2 API. Its own children stay when the last user is deleted.
const AUTH_DIRECTORY: &str = "/2";

pub(crate) struct V2Store(Value);

impl V2Store {
    /// Data that is no JSON counts as an empty store: etcd 3.8 writes none.
    pub(crate) fn parse(data: &[u8]) -> Self {
        V2Store(serde_json::from_str(&String::from_utf8_lossy(data)).unwrap_or_default())
    }

    /// The path of some key, directory, user or role of the v2 API.
    pub(crate) fn first_key(&self) -> Option<&str> {
        let tops = children(&self.0["Root"]).filter(|top| top["Path"] != CLUSTER_DIRECTORY);
        let mut directories = tops.flat_map(|top| match top["Path"].as_str() {
            Some(AUTH_DIRECTORY) => children(top).collect(),
            _ => vec![top],
        });
        directories.find_map(|directory| children(directory).next())?["Path"].as_str()
    }

    pub(crate) fn member(&self, id: u64) -> Option<Member> {
        let node = &self.cluster("members")["Children"][format!("{id:x}")];
        let mut fields = Map::from_iter([("id".to_owned(), id.into())]);
        for part in children(node) {
            fields.extend(serde_json::from_str::<Map<_, _>>(part["Value"].as_str()?).ok()?);
        }
        serde_json::from_value(fields.into()).ok().filter(|it: &Member| !it.peer_urls.is_empty())
    }

    pub(crate) fn removed(&self) -> impl Iterator<Item = u64> {
        let ids = self.cluster("removed_members")["Children"].as_object();
        ids.into_iter().flat_map(Map::keys).filter_map(|id| u64::from_str_radix(id, 16).ok())
    }

    fn cluster(&self, name: &str) -> &Value {
        &self.0["Root"]["Children"]["0"]["Children"][name]
    }
}

fn children(node: &Value) -> impl Iterator<Item = &Value> {
    node["Children"].as_object().into_iter().flat_map(Map::values)
}

/// For fuzzing: reads all that a conversion reads of a v2 store.
pub fn fuzz_v2_store(data: &[u8]) {
    let store = V2Store::parse(data);
    let _ = (store.first_key(), store.member(1), store.removed().count());
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Membership;

    #[test]
    fn written_members_are_read_back_and_are_no_keys() {
        let member = Member {
            id: 0xab,
            peer_urls: vec!["http://a:1".into()],
            is_learner: true,
            name: "a".into(),
            client_urls: vec!["http://a:2".into()],
            ..Member::default()
        };
        let json = Membership::of(std::slice::from_ref(&member), None).to_store_json();
        let store = V2Store::parse(&json);
        assert_eq!((store.member(0xab), store.member(7)), (Some(member), None));
        assert_eq!(store.first_key(), None);
    }

    #[test]
    fn keys_and_users_are_found_but_not_the_empty_directories_of_authentication() {
        let store = |top: &str, children: Value| {
            V2Store(json!({"Root": {"Children": {"top": {"Path": top, "Children": children}}}}))
        };
        assert_eq!(store("/1", json!({"a": {"Path": "/1/a"}})).first_key(), Some("/1/a"));
        let users = |users| json!({"users": {"Path": "/2/users", "Children": users}});
        assert_eq!(store("/2", users(json!({}))).first_key(), None);
        let with_user = store("/2", users(json!({"u": {"Path": "/2/users/u"}})));
        assert_eq!(with_user.first_key(), Some("/2/users/u"));
    }
}
