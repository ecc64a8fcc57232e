//! The busiest users, addresses and prefixes, and the latest slow requests, of several members together.

use std::collections::BTreeMap;

use retcd_api::retcdpb::{ClientLoad, LoadShare};

use crate::measures::rounded;

/// Names per list that are reported for their requests. As many more may be reported for their bytes.
const NAMES_MAX: usize = 20;
const SLOW_REQUESTS_MAX: usize = 50;

pub fn merge_clients<'a>(loads: impl Iterator<Item = &'a ClientLoad> + Clone) -> ClientLoad {
    let merge =
        |list: fn(&ClientLoad) -> &Vec<LoadShare>| busiest(loads.clone().flat_map(list).cloned());
    let mut merged = ClientLoad {
        users: merge(|load| &load.users),
        addresses: merge(|load| &load.addresses),
        prefixes: merge(|load| &load.prefixes),
        slow_requests: loads.flat_map(|load| &load.slow_requests).cloned().collect(),
    };
    merged.slow_requests.sort_by_key(|request| std::cmp::Reverse(request.time_ms));
    merged.slow_requests.truncate(SLOW_REQUESTS_MAX);
    merged
}

/// Adds up shares with the same name, and keeps those with the most requests or the most bytes. The most requests come first.
pub fn busiest(shares: impl Iterator<Item = LoadShare>) -> Vec<LoadShare> {
    let mut by_name = BTreeMap::<_, LoadShare>::new();
    for share in shares {
        let sum = by_name.entry(share.name.clone()).or_default();
        sum.name = share.name;
        sum.reads += share.reads;
        sum.writes += share.writes;
        sum.bytes += share.bytes;
    }
    let mut all: Vec<_> = by_name.into_values().collect();
    all.sort_by(|a, b| (b.reads + b.writes).total_cmp(&(a.reads + a.writes)));
    let mut bytes: Vec<_> = all.iter().map(|share| share.bytes).collect();
    bytes.sort_by(|a, b| b.total_cmp(a));
    let bytes_unlisted = bytes.get(NAMES_MAX).copied().unwrap_or_default();
    let kept = all
        .into_iter()
        .enumerate()
        .filter(|(rank, it)| *rank < NAMES_MAX || it.bytes > bytes_unlisted);
    kept.map(|(_, mut share)| {
        [share.reads, share.writes, share.bytes] =
            [share.reads, share.writes, share.bytes].map(rounded);
        share
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_with_few_large_requests_is_among_the_busiest() {
        let share = |name: String, reads: f64, bytes: f64| LoadShare {
            name: name.into(),
            reads,
            bytes,
            ..Default::default()
        };
        let many =
            (0..100).map(|number| share(format!("client {number}"), f64::from(number), 10.0));
        let others = [share("lister".into(), 0.1, 1e6), share("client 1".into(), 200.0, 0.0)];
        let kept = busiest(many.chain(others));
        assert_eq!(kept.len(), NAMES_MAX + 1);
        assert_eq!(kept[0], share("client 1".into(), 201.0, 10.0));
        assert_eq!(kept[NAMES_MAX].name, "lister");
    }
}
