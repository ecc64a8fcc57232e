//! Names below a prefix, against a naive grouping of all keys.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use retcd_api::etcdserverpb as pb;
use retcd_api::retcdpb::{ChildrenRequest, UsageRequest};
use retcd_state_machine::Config;

use super::member::{Member, request};

/// The beginning that `key` shares with others: `depth` parts behind the prefix.
fn shared(key: &str, prefix: &str, depth: usize) -> Option<String> {
    let leading = usize::from(prefix.is_empty() && key.starts_with('/'));
    let parts: Vec<&str> = key[prefix.len() + leading..].split_inclusive('/').collect();
    let is_whole = parts.len() >= depth && parts[depth - 1].ends_with('/');
    is_whole.then(|| format!("{}{}", &key[..prefix.len() + leading], parts[..depth].concat()))
}

/// Names with the number of their keys; 0 for a key itself.
fn names(keys: &BTreeMap<String, bool>, prefix: &str, depth: usize) -> BTreeMap<String, i64> {
    let mut names = BTreeMap::new();
    for key in keys.iter().filter(|(key, is_live)| key.starts_with(prefix) && **is_live) {
        match shared(key.0, prefix, depth) {
            Some(name) => *names.entry(name).or_default() += 1,
            None => _ = names.insert(key.0.clone(), 0),
        }
    }
    names
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn names_below_a_prefix_are_found_page_by_page(
        keys in vec(("[ab/]{1,6}", any::<bool>()), 0..300),
        prefix in "[ab/]{0,2}",
        limit in 1..50_i64,
    ) {
        let mut member = Member::new(Config::default());
        let keys: BTreeMap<String, bool> = keys.into_iter().collect();
        for (key, is_live) in &keys {
            member.put(key.clone(), "");
            if !is_live {
                let delete = pb::DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
                member.propose(request(|request| request.delete_range = Some(delete))).unwrap();
            }
        }
        let reader = member.reader();
        let text = |name: &[u8]| String::from_utf8(name.to_vec()).unwrap();

        let mut found = Vec::new();
        let mut page = ChildrenRequest { prefix: prefix.clone().into(), limit, ..Default::default() };
        loop {
            let answer = reader.children(&page);
            found.extend(answer.children.iter().map(|child| (text(&child.name), child.keys)));
            let below = keys.iter().filter(|(key, is_live)| key.starts_with(&prefix) && **is_live);
            prop_assert_eq!(answer.keys, i64::try_from(below.count()).unwrap());
            if !answer.more {
                break;
            }
            prop_assert_eq!(answer.children.len(), usize::try_from(limit).unwrap());
            page.after = answer.children.last().unwrap().name.clone();
        }
        prop_assert_eq!(found, names(&keys, &prefix, 1).into_iter().collect::<Vec<_>>());

        for depth in [1, 2] {
            let answer = reader.usage(&UsageRequest {
                prefix: prefix.clone().into(),
                depth: i64::try_from(depth).unwrap(),
                limit: 10_000,
                ..Default::default()
            });
            let live = answer.names.iter().filter(|name| name.usage.unwrap().keys > 0);
            let counts: BTreeMap<_, _> =
                live.map(|name| (text(&name.name), name.usage.unwrap().keys)).collect();
            let expected = names(&keys, &prefix, depth).into_iter();
            prop_assert_eq!(counts, expected.map(|(name, keys)| (name, keys.max(1))).collect());
        }
    }
}

#[test]
fn long_names_make_shorter_answers() {
    let mut member = Member::new(Config::default());
    let keys: Vec<String> =
        (0..8).map(|number| format!("{number}{}", "x".repeat(300_000))).collect();
    for key in &keys {
        member.put(key.clone(), "");
    }
    let reader = member.reader();
    let (mut page, mut found) = (ChildrenRequest::default(), Vec::new());
    loop {
        let answer = reader.children(&page);
        assert!((1..=3).contains(&answer.children.len()));
        found.extend(answer.children.into_iter().map(|child| child.name));
        if !answer.more {
            break;
        }
        page.after = found.last().unwrap().clone();
    }
    assert_eq!(found, keys);
    let answer = reader.usage(&UsageRequest::default());
    assert_eq!((answer.names.len(), answer.count), (3, 8));
}
