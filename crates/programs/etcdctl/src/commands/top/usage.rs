//! The sizes and changes of prefixes, from the `Usage` call of a retcd member.
//!
//! `Usage` lists a key with too few parts under its own name: at depth 2, `OLD/1` is not counted in `OLD/`. If a reply has all
//! names, such keys are added up here. Otherwise they may have displaced other names, so the prefixes are measured level by level:
//!
//! ```text
//!   the keys directly under a prefix  =  its total  −  the totals of its subprefixes
//! ```
//!
//! If even one level has too many names for a reply, `Children` finds its subprefixes. That visits every name, so it is cached.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use retcd_api::retcdpb::{ChildrenRequest, NameUsage, Usage, UsageRequest, UsageResponse};
use retcd_client::{Error, Inspection};

use super::names::{NAME_BYTES_MAX, bounded, prune};
use super::split::Split;

/// Names per reply of `Usage`.
const NAMES: usize = 1000;
/// Names per reply of `Children`: its maximum.
const CHILDREN: i64 = 10_000;
/// Of one prefix, this many of the largest, of the busiest and of the unlisted subprefixes are measured.
const SUBPREFIXES_MAX: usize = 50;
/// Bounds the calls of one round.
const PREFIXES_MAX: usize = 300;
/// The subprefixes of all cached listings.
const LISTED_BYTES_MAX: usize = 8 << 20;
/// A member rests so many times as long as its answers took.
const REST: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// A member that hangs is not busy, so its delay must not be multiplied without a bound.
const PAUSE_MAX: Duration = Duration::from_secs(20);
const LISTING_LIFETIME_MIN: Duration = Duration::from_secs(30);
const LISTING_LIFETIME_MAX: Duration = Duration::from_secs(120);

pub(super) type Groups = BTreeMap<Vec<u8>, Usage>;

/// Measures prefixes, round after round.
pub(super) struct Meter {
    inspection: Inspection,
    split: Split,
    /// The revision of the last round, after which changes are counted.
    since: i64,
    listings: BTreeMap<Vec<u8>, Listing>,
    /// The time of this round's `Usage` calls.
    busy: Duration,
}

/// What lies directly under a prefix.
#[derive(Clone)]
struct Listing {
    /// At most one more than can be listed and measured.
    subprefixes: Vec<Bytes>,
    /// Whether subprefixes are missing because their names are too long.
    is_cut: bool,
    keys: i64,
    bytes: i64,
    expires: Instant,
}

impl Meter {
    pub(super) fn new(inspection: Inspection, split: Split) -> Self {
        Meter { inspection, split, since: 0, listings: BTreeMap::new(), busy: Duration::ZERO }
    }

    /// How long to wait before the next round.
    pub(super) fn pause(&self) -> Duration {
        (self.busy * REST).clamp(PAUSE_MIN, PAUSE_MAX)
    }

    /// The largest and the busiest prefixes, with the changes since the last round.
    pub(super) async fn round(&mut self) -> Result<Groups, Error> {
        self.busy = Duration::ZERO;
        self.listings.retain(|_, listing| listing.expires > Instant::now());
        let (mut groups, mut revision) = (Groups::new(), None);
        let mut pending = VecDeque::from([(Bytes::new(), self.split.depth)]);
        for _ in 0..PREFIXES_MAX {
            prune_groups(&mut groups);
            let Some((prefix, depth)) = pending.pop_front() else { break };
            let reply = self.usage(&prefix, depth).await?;
            revision.get_or_insert_with(|| reply.header.unwrap_or_default().revision);
            if is_whole(&reply) {
                groups.extend(self.folded(&reply.names));
                continue;
            }
            // Prefixes of the full depth are exact in any reply.
            let full = reply.names.iter().filter(|it| self.split.is_full(&it.name));
            groups.extend(self.folded(full));
            let level = if depth == 1 { reply } else { self.usage(&prefix, 1).await? };
            let subprefixes = self.add_level(&prefix, level, &mut groups).await?;
            if depth == 1 {
                groups.extend(self.folded(&subprefixes));
                continue;
            }
            let mut undivided = BTreeSet::new();
            for name in most_used(subprefixes.clone()) {
                if name.len() > NAME_BYTES_MAX {
                    // Its subprefixes would all look the same, and might not fit into a request.
                    let start = &name[..NAME_BYTES_MAX];
                    groups
                        .retain(|other, _| !other.starts_with(start) || undivided.contains(other));
                    undivided.insert(bounded(&name));
                    groups.extend(self.folded(subprefixes.iter().filter(|it| it.name == name)));
                } else {
                    // A copy, so that the reply is freed.
                    pending.push_back((Bytes::copy_from_slice(&name), depth - 1));
                }
            }
        }
        self.since = revision.unwrap_or(self.since);
        Ok(groups)
    }

    /// Adds the keys directly under `prefix`, given its reply of depth 1. Returns its subprefixes.
    async fn add_level(
        &mut self,
        prefix: &Bytes,
        reply: UsageResponse,
        groups: &mut Groups,
    ) -> Result<Vec<NameUsage>, Error> {
        let is_whole = is_whole(&reply);
        let (mut subprefixes, keys): (Vec<_>, Vec<_>) =
            reply.names.into_iter().partition(|it| self.split.has_part_after(prefix, &it.name));
        groups.extend(self.folded(&keys));
        // Keys without any prefix are not added up, so the largest of them are enough.
        if is_whole || prefix.is_empty() {
            return Ok(subprefixes);
        }
        let listing = self.listing(prefix).await?;
        let listed: BTreeSet<_> = subprefixes.iter().map(|it| it.name.clone()).collect();
        let unlisted: Vec<_> =
            listing.subprefixes.into_iter().filter(|name| !listed.contains(name)).collect();
        let own = groups.entry(bounded(prefix)).or_default();
        if listing.is_cut || unlisted.len() > SUBPREFIXES_MAX {
            (own.keys, own.bytes) = (listing.keys, listing.bytes);
            return Ok(subprefixes);
        }
        for name in unlisted {
            subprefixes.push(NameUsage { usage: self.usage(&name, 1).await?.total, name });
        }
        *own = reply.total.unwrap_or_default();
        for subprefix in &subprefixes {
            add(own, subprefix, -1);
        }
        Ok(subprefixes)
    }

    fn folded<'a>(&self, names: impl IntoIterator<Item = &'a NameUsage>) -> Groups {
        let mut groups = Groups::new();
        for name in names {
            add(groups.entry(bounded(self.split.prefix(&name.name))).or_default(), name, 1);
        }
        groups
    }

    async fn usage(&mut self, prefix: &Bytes, depth: usize) -> Result<UsageResponse, Error> {
        let request = UsageRequest {
            prefix: prefix.clone(),
            separator: self.split.separator.clone().into(),
            depth: i64::try_from(depth).unwrap_or(i64::MAX),
            limit: i64::try_from(NAMES).unwrap_or(i64::MAX),
            since_revision: self.since,
        };
        let start = Instant::now();
        let reply = self.inspection.usage(request).await;
        self.busy += start.elapsed();
        reply
    }

    async fn listing(&mut self, prefix: &Bytes) -> Result<Listing, Error> {
        if let Some(listing) = self.listings.get(&bounded(prefix)) {
            return Ok(listing.clone());
        }
        let start = Instant::now();
        let cached = self.listings.values().flat_map(|listing| &listing.subprefixes);
        let mut listed_bytes: usize = cached.map(Bytes::len).sum();
        let mut listing =
            Listing { subprefixes: Vec::new(), is_cut: false, keys: 0, bytes: 0, expires: start };
        let mut request = ChildrenRequest {
            prefix: prefix.clone(),
            separator: self.split.separator.clone().into(),
            after: Bytes::new(),
            limit: CHILDREN,
        };
        loop {
            let page = self.inspection.children(request.clone()).await?;
            for child in &page.children {
                if !self.split.has_part_after(prefix, &child.name) {
                    listing.keys += 1;
                    listing.bytes += child.bytes;
                } else if listed_bytes + child.name.len() > LISTED_BYTES_MAX {
                    listing.is_cut = true;
                } else if listing.subprefixes.len() <= 2 * NAMES + SUBPREFIXES_MAX {
                    listed_bytes += child.name.len();
                    // A copy, so that the page is freed.
                    listing.subprefixes.push(Bytes::copy_from_slice(&child.name));
                }
            }
            let Some(last) = page.children.last().filter(|_| page.more) else { break };
            request.after = last.name.clone();
        }
        listing.expires = Instant::now()
            + (start.elapsed() * REST).clamp(LISTING_LIFETIME_MIN, LISTING_LIFETIME_MAX);
        self.listings.insert(bounded(prefix), listing.clone());
        Ok(listing)
    }
}

/// Keeps the largest and the busiest of too many groups.
fn prune_groups(groups: &mut Groups) {
    let changed = groups.iter().filter(|(_, usage)| usage.changes > 0);
    let mut busiest: Groups = changed.map(|(name, usage)| (name.clone(), *usage)).collect();
    prune(&mut busiest, |_, usage| usage.changes);
    prune(groups, |_, usage| usage.bytes);
    groups.extend(busiest);
}

/// Whether a reply lists all names.
fn is_whole(reply: &UsageResponse) -> bool {
    usize::try_from(reply.count).is_ok_and(|count| count <= reply.names.len())
}

fn add(sum: &mut Usage, name: &NameUsage, sign: i64) {
    let usage = name.usage.unwrap_or_default();
    sum.keys += sign * usage.keys;
    sum.bytes += sign * usage.bytes;
    sum.changes += sign * usage.changes;
}

/// The names of the largest and of the busiest prefixes.
fn most_used(mut prefixes: Vec<NameUsage>) -> BTreeSet<Bytes> {
    let mut names = BTreeSet::new();
    let measures: [fn(Usage) -> i64; 2] = [|usage| usage.bytes, |usage| usage.changes];
    for measure in measures {
        let measure = |prefix: &NameUsage| prefix.usage.map_or(0, measure);
        prefixes.sort_by_key(|prefix| std::cmp::Reverse(measure(prefix)));
        let first = prefixes.iter().take(SUBPREFIXES_MAX).filter(|prefix| measure(prefix) > 0);
        names.extend(first.map(|prefix| prefix.name.clone()));
    }
    names
}
