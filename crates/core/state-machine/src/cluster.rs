//! Cluster membership: members and their kinds, learners, the cluster version and downgrades.
//!
//! Membership changes are Raft conf changes; their context is JSON in etcd's form. Every member checks a change when it
//! applies it, with the same result; a refused one changes nothing and is given to Raft without a node.

use std::collections::{BTreeMap, BTreeSet};

use retcd_api::membershippb;
use retcd_api::raftpb::{ConfChange, ConfChangeType, ConfState};
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

use crate::backend::{Change, Failure};
use crate::backup::Backup;
use crate::flush::meta_change;
use crate::rejection::Rejection;
use crate::rules::{KINDS_LEVEL, Levels};
use crate::schema::{Bucket, cluster as keys, meta};

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Member {
    pub id: u64,
    #[serde(rename = "peerURLs", default, deserialize_with = "null_as_empty")]
    pub peer_urls: Vec<String>,
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_learner: bool,
    #[serde(default, skip_serializing_if = "MemberKind::is_full")]
    pub kind: MemberKind,
    /// Empty until the member has started and published itself.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(
        rename = "clientURLs",
        default,
        deserialize_with = "null_as_empty",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub client_urls: Vec<String>,
}

/// What a member is for. etcd has only full members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberKind {
    /// Has all data and votes, or is a learner until it is promoted.
    #[default]
    Full,
    /// Has all data and serves clients, but stays a learner for Raft.
    Observer,
    /// Votes, and holds neither keys nor leases.
    Arbiter,
}

impl MemberKind {
    pub fn is_full(&self) -> bool {
        *self == MemberKind::Full
    }

    pub fn name(self) -> &'static str {
        match self {
            MemberKind::Full => "full",
            MemberKind::Observer => "observer",
            MemberKind::Arbiter => "arbiter",
        }
    }
}

/// The leader's decision on which voter a joining member replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Vacancy {
    /// No voter is absent, or none is ever replaced: the cluster grows.
    Additional,
    /// This voter has been absent for long enough to be replaced.
    Of(u64),
    /// Ask again.
    Undecided,
}

/// The context of a change that adds a member.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Addition {
    #[serde(flatten)]
    member: Member,
    /// The member exists as a learner and becomes a voter; nothing else of it changes.
    #[serde(default)]
    is_promote: bool,
    /// The promotion of the only member of a forced new cluster, which may have been an observer.
    #[serde(default, skip_serializing_if = "is_false")]
    is_forced: bool,
}

/// Paths of the members and the cluster version in the v2 store.
const V2_MEMBERS: &str = "/0/members/";
const V2_VERSION: &str = "/0/version";

/// A member's attributes in the v2 store.
#[derive(Debug, Deserialize)]
struct V2Attributes {
    #[serde(default)]
    name: String,
    #[serde(rename = "clientURLs", default, deserialize_with = "null_as_empty")]
    client_urls: Vec<String>,
}

/// The state of a downgrade.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Downgrade {
    /// Text such as `3.6.0`; empty when not enabled.
    #[serde(rename = "target-version", default)]
    pub target_version: String,
    #[serde(rename = "enabled", default)]
    pub is_enabled: bool,
}

impl Member {
    /// The context of a conf change that adds this member or, as a promotion, makes a learner a voter.
    pub fn to_addition_context(&self, is_promotion: bool) -> Vec<u8> {
        json(&Addition { member: self.clone(), is_promote: is_promotion, is_forced: false })
    }

    /// The context of a conf change that makes a learner a voter, even if it is an observer.
    pub fn to_forced_promotion_context(&self) -> Vec<u8> {
        json(&Addition { member: self.clone(), is_promote: true, is_forced: true })
    }

    /// The context of a conf change that bootstraps this member or updates its URLs; also how it is stored.
    pub fn to_json(&self) -> Vec<u8> {
        json(self)
    }

    pub fn is_started(&self) -> bool {
        !self.name.is_empty()
    }

    /// Whether it has run in the cluster. The first members have their names before that.
    /// Arbiters and shadows, which are learners, publish only a name.
    pub fn is_published(&self) -> bool {
        let may_lack_urls = self.is_learner || self.kind == MemberKind::Arbiter;
        !self.client_urls.is_empty() || may_lack_urls && self.is_started()
    }

    /// Whether the member votes and holds keys: it is not a learner, an observer or an arbiter.
    pub fn is_full_voter(&self) -> bool {
        !self.is_learner && self.kind.is_full()
    }

    pub fn holds_keys(&self) -> bool {
        self.kind != MemberKind::Arbiter
    }

    /// Whether it is a learner that may become a voter. Only these count for the limit of learners.
    pub fn is_promotable(&self) -> bool {
        self.is_learner && self.kind != MemberKind::Observer
    }
}

/// The members of a new cluster, ascending by id, the same on all of them. `named`: names with their peer URLs.
pub fn first_members<'a>(
    named: impl Iterator<Item = (&'a str, Vec<String>)>,
    token: &str,
) -> Vec<Member> {
    let member = |(name, mut peer_urls): (&str, Vec<String>)| {
        peer_urls.sort();
        Member {
            id: member_id(&peer_urls, token),
            name: name.to_owned(),
            peer_urls,
            ..Member::default()
        }
    };
    let mut members: Vec<Member> = named.map(member).collect();
    members.sort_by_key(|member| member.id);
    members
}

/// A member's id: from its sorted peer URLs and the cluster token, or the time of its addition in seconds.
pub fn member_id(sorted_peer_urls: &[String], token: &str) -> u64 {
    let mut hash = Sha1::new();
    for url in sorted_peer_urls {
        hash.update(url);
    }
    hash.update(token);
    first_eight_bytes(hash)
}

/// The cluster's id: from the ids of its first members, ascending.
pub fn cluster_id(first: &[Member]) -> u64 {
    let mut hash = Sha1::new();
    for member in first {
        hash.update(member.id.to_be_bytes());
    }
    first_eight_bytes(hash)
}

fn first_eight_bytes(hash: Sha1) -> u64 {
    let digest = hash.finalize();
    u64::from_be_bytes(*digest.first_chunk().expect("SHA-1 has twenty bytes"))
}

/// The replicated membership.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cluster {
    members: BTreeMap<u64, Member>,
    /// Ids of removed members, which can never be used again.
    removed: BTreeSet<u64>,
    /// Ids that had a record when the database was opened, but were not in Raft's configuration.
    strays: BTreeSet<u64>,
    version: Option<String>,
    downgrade: Downgrade,
    levels: Levels,
    backup: Backup,
}

impl Cluster {
    pub(crate) fn new(levels: Levels, backup: Backup) -> Self {
        Cluster { levels, backup, ..Cluster::default() }
    }

    pub(crate) fn of(
        members: impl Iterator<Item = Member>,
        removed: impl IntoIterator<Item = u64>,
    ) -> Self {
        let members = members.map(|member| (member.id, member)).collect();
        Cluster { members, removed: removed.into_iter().collect(), ..Cluster::default() }
    }

    /// Corrects the learner flags that [etcd has left wrong](crate::member_history); returns the changes to store.
    ///
    /// A record that is not in the configuration stays until an entry removes it, since it counts for the rules level.
    pub(crate) fn follow(&mut self, conf_state: &ConfState) -> Vec<Change> {
        let mut changes = Vec::new();
        for (&id, member) in &mut self.members {
            let is_learner = conf_state.learners.contains(&id);
            if !is_learner && !conf_state.voters.contains(&id) {
                self.strays.insert(id);
            } else if member.is_learner != is_learner {
                member.is_learner = is_learner;
                changes.push(member_change(Bucket::Members, id, Some(member.to_json())));
            }
        }
        changes
    }

    pub(crate) fn strays(&self) -> impl Iterator<Item = u64> {
        self.strays.iter().copied().filter(|id| self.members.contains_key(id))
    }

    /// Loads one stored entry of the buckets `members`, `members_removed` and `cluster`.
    pub(crate) fn restore(
        &mut self,
        bucket: Bucket,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), Failure> {
        match bucket {
            Bucket::Members => {
                let member: Member = parse(value)?;
                self.members.insert(member.id, member);
            }
            Bucket::MembersRemoved => {
                let text = String::from_utf8_lossy(key);
                let id = u64::from_str_radix(&text, 16).map_err(|error| {
                    Failure::because(format!("removed member id {text:?}"), error)
                })?;
                self.removed.insert(id);
            }
            Bucket::Cluster if key == keys::VERSION => {
                self.version = Some(String::from_utf8_lossy(value).into_owned());
            }
            Bucket::Cluster if key == keys::DOWNGRADE => self.downgrade = parse(value)?,
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    pub(crate) fn member(&self, id: u64) -> Option<&Member> {
        self.members.get(&id)
    }

    pub(crate) fn removed(&self) -> impl Iterator<Item = u64> {
        self.removed.iter().copied()
    }

    pub(crate) fn version(&self) -> Option<&str> {
        self.version.as_deref()
    }

    pub(crate) fn downgrade(&self) -> &Downgrade {
        &self.downgrade
    }

    pub(crate) fn levels(&self) -> &Levels {
        &self.levels
    }

    pub(crate) fn backup(&self) -> &Backup {
        &self.backup
    }

    /// By which [rules](crate::rules) this entry is applied.
    pub(crate) fn rules_level(&self) -> u32 {
        if self.downgrade.is_enabled {
            return 0;
        }
        self.levels.lowest(self.members.keys().copied())
    }

    /// A member that has run and is not known to understand the [kinds](Kind) of members.
    pub(crate) fn member_without_kinds(&self) -> Option<&Member> {
        let knows_kinds = |member: &Member| self.levels.of(member.id) >= Some(KINDS_LEVEL);
        self.members.values().find(|member| member.is_published() && !knows_kinds(member))
    }

    /// Whether a change may be made now.
    pub(crate) fn check(
        &self,
        change: &ConfChange,
        learners_max: usize,
    ) -> Result<Result<(), Rejection>, Failure> {
        let id = change.node_id;
        if self.removed.contains(&id) {
            return Ok(Err(Rejection::MemberNotFound(id)));
        }
        match change.r#type() {
            ConfChangeType::ConfChangeRemoveNode => Ok(self.check_removal(id)),
            ConfChangeType::ConfChangeUpdateNode => {
                let update: Member = parse(&change.context)?;
                Ok(self.known(id).and_then(|_| self.check_urls(&update.peer_urls, id)))
            }
            ConfChangeType::ConfChangeAddNode | ConfChangeType::ConfChangeAddLearnerNode => {
                let addition: Addition = parse(&change.context)?;
                Ok(if addition.is_promote {
                    self.check_promotion(id, addition.is_forced)
                } else {
                    let is_learner = change.r#type() == ConfChangeType::ConfChangeAddLearnerNode
                        && addition.member.is_promotable();
                    self.check_addition(id, &addition.member, is_learner, learners_max)
                })
            }
        }
    }

    fn known(&self, id: u64) -> Result<&Member, Rejection> {
        self.members.get(&id).ok_or(Rejection::MemberNotFound(id))
    }

    /// The server refuses the last voter's removal, too, but not with `--strict-reconfig-check=false`. Raft cannot apply
    /// it, and arbiters alone could serve nothing.
    fn check_removal(&self, id: u64) -> Result<(), Rejection> {
        let has_other = self.members.values().any(|it| it.is_full_voter() && it.id != id);
        if self.known(id)?.is_full_voter() && !has_other {
            return Err(Rejection::LastVoter(id));
        }
        Ok(())
    }

    fn check_promotion(&self, id: u64, is_forced: bool) -> Result<(), Rejection> {
        match self.known(id)? {
            member if member.is_promotable() || member.is_learner && is_forced => Ok(()),
            member if member.is_learner => Err(Rejection::MemberIsObserver(id)),
            _ => Err(Rejection::MemberNotLearner(id)),
        }
    }

    fn check_addition(
        &self,
        id: u64,
        member: &Member,
        is_learner: bool,
        learners_max: usize,
    ) -> Result<(), Rejection> {
        if self.members.contains_key(&id) {
            return Err(Rejection::MemberExists(id));
        }
        self.check_urls(&member.peer_urls, id)?;
        let learners = self.members.values().filter(|member| member.is_promotable()).count();
        if is_learner && learners >= learners_max {
            return Err(Rejection::TooManyLearners { limit: learners_max });
        }
        Ok(())
    }

    /// No peer URL belongs to two members.
    fn check_urls(&self, urls: &[String], id: u64) -> Result<(), Rejection> {
        let mut others = self.members.values().filter(|member| member.id != id);
        if others.any(|member| member.peer_urls.iter().any(|url| urls.contains(url))) {
            return Err(Rejection::PeerUrlExists);
        }
        Ok(())
    }

    /// Makes a change that [`check`](Self::check) has accepted; returns the changes to store.
    pub(crate) fn apply(&mut self, change: &ConfChange) -> Result<Vec<Change>, Failure> {
        let id = change.node_id;
        match change.r#type() {
            ConfChangeType::ConfChangeRemoveNode => {
                self.members.remove(&id);
                self.removed.insert(id);
                let mut changes = self.levels.remove(id);
                changes.extend(self.backup.remove_member(id));
                changes.push(member_change(Bucket::Members, id, None));
                changes.push(member_change(Bucket::MembersRemoved, id, Some(b"removed".to_vec())));
                return Ok(changes);
            }
            ConfChangeType::ConfChangeUpdateNode => {
                let update: Member = parse(&change.context)?;
                self.members.entry(id).or_default().peer_urls = update.peer_urls;
            }
            ConfChangeType::ConfChangeAddNode | ConfChangeType::ConfChangeAddLearnerNode => {
                let addition: Addition = parse(&change.context)?;
                if addition.is_promote {
                    let member = self.members.entry(id).or_default();
                    member.is_learner = false;
                    if addition.is_forced {
                        member.kind = MemberKind::Full;
                    }
                } else {
                    self.members.insert(id, Member { id, ..addition.member });
                }
            }
        }
        Ok(self.stored(id))
    }

    /// Sets what a member publishes after its start. Ignored when it was removed meanwhile.
    pub(crate) fn set_attributes(
        &mut self,
        request: &membershippb::ClusterMemberAttrSetRequest,
    ) -> Vec<Change> {
        let Some(member) = self.members.get_mut(&request.member_id) else { return Vec::new() };
        let attributes = request.member_attributes.clone().unwrap_or_default();
        member.name = attributes.name;
        member.client_urls = attributes.client_urls;
        if request.is_arbiter && member.kind.is_full() {
            member.kind = MemberKind::Arbiter;
        }
        let mut changes = self.levels.publish(request.member_id, request.rules_level);
        if let Some(place) = &request.backup {
            changes.extend(self.backup.publish(request.member_id, place));
        }
        changes.extend(self.stored(request.member_id));
        changes
    }

    /// Applies a write of etcd 3.5 to its v2 store: a member's name and client URLs, or the cluster version. Other
    /// paths are ignored.
    pub(crate) fn apply_v2(&mut self, path: &str, value: &str) -> Vec<Change> {
        if path == V2_VERSION {
            return self.set_version(value);
        }
        let id = path.strip_prefix(V2_MEMBERS).and_then(|path| path.strip_suffix("/attributes"));
        let id = id.and_then(|id| u64::from_str_radix(id, 16).ok());
        let attributes = serde_json::from_str::<V2Attributes>(value);
        let (Some(member_id), Ok(attributes)) = (id, attributes) else { return Vec::new() };
        let member_attributes =
            membershippb::Attributes { name: attributes.name, client_urls: attributes.client_urls };
        self.set_attributes(&membershippb::ClusterMemberAttrSetRequest {
            member_id,
            member_attributes: Some(member_attributes),
            ..Default::default()
        })
    }

    /// Sets the cluster version, and with it the storage version if the release has one. A late proposal may name a lower
    /// one than the present: from rules level 1 on it is ignored.
    pub(crate) fn set_version(&mut self, version: &str) -> Vec<Change> {
        let is_lower = self.version.as_deref().is_some_and(|now| numbers(version) < numbers(now));
        if is_lower && self.rules_level() >= 1 {
            return Vec::new();
        }
        self.version = Some(version.to_owned());
        let mut changes = vec![cluster_change(keys::VERSION, version.into())];
        if has_storage_version(version) {
            changes.push(meta_change(meta::STORAGE_VERSION, version.into()));
        }
        changes
    }

    pub(crate) fn set_downgrade(
        &mut self,
        request: &membershippb::DowngradeInfoSetRequest,
    ) -> Vec<Change> {
        let target_version = if request.enabled { request.ver.clone() } else { String::new() };
        self.downgrade = Downgrade { target_version, is_enabled: request.enabled };
        vec![cluster_change(keys::DOWNGRADE, json(&self.downgrade))]
    }

    fn stored(&self, id: u64) -> Vec<Change> {
        let member = self.members.get(&id);
        member
            .map(|member| member_change(Bucket::Members, id, Some(member.to_json())))
            .into_iter()
            .collect()
    }
}

fn member_change(bucket: Bucket, id: u64, value: Option<Vec<u8>>) -> Change {
    Change { bucket, key: format!("{id:x}").into_bytes(), value }
}

fn cluster_change(key: &[u8], value: Vec<u8>) -> Change {
    Change { bucket: Bucket::Cluster, key: key.to_vec(), value: Some(value) }
}

/// 3.6 was the first release that stores a storage version.
fn has_storage_version(version: &str) -> bool {
    numbers(version) >= (3, 6)
}

/// Major and minor number.
fn numbers(version: &str) -> (u32, u32) {
    let mut numbers = version.split('.').map(|number| number.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("these types have a JSON form")
}

fn parse<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Failure> {
    serde_json::from_slice(bytes).map_err(|error| Failure::because("membership JSON", error))
}

/// Go writes an empty list as `null`.
fn null_as_empty<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<String>, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the signature that serde calls")]
fn is_false(value: &bool) -> bool {
    !value
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, url: &str) -> Member {
        Member { id, peer_urls: vec![url.to_owned()], ..Member::default() }
    }

    fn change(kind: ConfChangeType, node_id: u64, context: Vec<u8>) -> ConfChange {
        ConfChange { r#type: kind.into(), node_id, context: context.into(), id: 0 }
    }

    fn add(member: &Member) -> ConfChange {
        let kind = if member.is_learner {
            ConfChangeType::ConfChangeAddLearnerNode
        } else {
            ConfChangeType::ConfChangeAddNode
        };
        change(kind, member.id, member.to_addition_context(false))
    }

    fn check(cluster: &Cluster, change: &ConfChange) -> Result<(), Rejection> {
        cluster.check(change, 1).unwrap()
    }

    fn cluster(members: &[Member]) -> Cluster {
        let mut cluster = Cluster::default();
        for member in members {
            assert_eq!(check(&cluster, &add(member)), Ok(()));
            cluster.apply(&add(member)).unwrap();
        }
        cluster
    }

    /// Ids as they are in etcd with default flags.
    #[test]
    fn ids_are_those_of_etcd() {
        let named = [("default", vec!["http://localhost:2380".to_owned()])];
        let members = first_members(named.into_iter(), "etcd-cluster");
        assert_eq!(format!("{:x}", members[0].id), "8e9e05c52164694d");
        assert_eq!(format!("{:x}", cluster_id(&members)), "cdf818194e3a8c32");
    }

    #[test]
    fn members_have_the_json_of_etcd() {
        let mut member = member(7, "http://a:1");
        assert_eq!(member.to_json(), br#"{"id":7,"peerURLs":["http://a:1"]}"#);
        member.is_learner = true;
        member.name = "n".into();
        member.client_urls = vec!["c".into()];
        let text =
            r#"{"id":7,"peerURLs":["http://a:1"],"isLearner":true,"name":"n","clientURLs":["c"]}"#;
        assert_eq!(member.to_json(), text.as_bytes());
        assert_eq!(parse::<Member>(text.as_bytes()).unwrap(), member);
        let go = br#"{"id":7,"peerURLs":null,"name":"","isPromote":true}"#;
        assert!(parse::<Addition>(go).unwrap().is_promote);
    }

    #[test]
    fn ids_and_urls_are_used_once() {
        let mut cluster = cluster(&[member(1, "http://a:1"), member(2, "http://b:1")]);
        assert_eq!(
            check(&cluster, &add(&member(1, "http://c:1"))),
            Err(Rejection::MemberExists(1))
        );
        assert_eq!(check(&cluster, &add(&member(3, "http://a:1"))), Err(Rejection::PeerUrlExists));
        let update =
            |url| change(ConfChangeType::ConfChangeUpdateNode, 1, member(1, url).to_json());
        assert_eq!(check(&cluster, &update("http://b:1")), Err(Rejection::PeerUrlExists));
        assert_eq!(check(&cluster, &update("http://a:1")), Ok(()));
        let remove = change(ConfChangeType::ConfChangeRemoveNode, 2, Vec::new());
        assert_eq!(check(&cluster, &remove), Ok(()));
        cluster.apply(&remove).unwrap();
        assert_eq!(check(&cluster, &remove), Err(Rejection::MemberNotFound(2)));
        assert_eq!(
            check(&cluster, &add(&member(2, "http://b:1"))),
            Err(Rejection::MemberNotFound(2))
        );
    }

    #[test]
    fn the_last_voter_stays() {
        let learner = Member { is_learner: true, ..member(2, "http://b:1") };
        let cluster = cluster(&[member(1, "http://a:1"), learner]);
        let remove = |id| change(ConfChangeType::ConfChangeRemoveNode, id, Vec::new());
        assert_eq!(check(&cluster, &remove(1)), Err(Rejection::LastVoter(1)));
        assert_eq!(check(&cluster, &remove(2)), Ok(()));
    }

    #[test]
    fn an_update_keeps_a_learner_and_a_promotion_makes_it_a_voter() {
        let learner = Member { is_learner: true, ..member(2, "http://b:1") };
        let mut cluster = cluster(&[member(1, "http://a:1"), learner.clone()]);
        let second = Member { is_learner: true, ..member(3, "http://c:1") };
        assert_eq!(check(&cluster, &add(&second)), Err(Rejection::TooManyLearners { limit: 1 }));
        let update =
            change(ConfChangeType::ConfChangeUpdateNode, 2, member(2, "http://d:1").to_json());
        cluster.apply(&update).unwrap();
        assert!(cluster.member(2).unwrap().is_learner);
        let promote =
            change(ConfChangeType::ConfChangeAddNode, 2, learner.to_addition_context(true));
        assert_eq!(check(&cluster, &promote), Ok(()));
        cluster.apply(&promote).unwrap();
        assert_eq!(cluster.member(2).unwrap(), &member(2, "http://d:1"));
        assert_eq!(check(&cluster, &promote), Err(Rejection::MemberNotLearner(2)));
    }

    #[test]
    fn members_of_etcd_3_5_publish_themselves_through_the_v2_store() {
        let mut cluster = cluster(&[member(0x1a, "http://a:1")]);
        cluster.apply_v2("/0/members/1a/attributes", r#"{"name":"n","clientURLs":["http://a:2"]}"#);
        let known = cluster.member(0x1a).unwrap();
        assert_eq!(
            (known.name.as_str(), known.client_urls.as_slice()),
            ("n", &["http://a:2".to_owned()][..])
        );
        cluster.apply_v2("/0/version", "3.5.0");
        assert_eq!(cluster.version(), Some("3.5.0"));
        for (path, value) in
            [("/0/members/1a/attributes", "no JSON"), ("/0/members/zz/attributes", "{}")]
        {
            assert!(cluster.apply_v2(path, value).is_empty(), "{path}");
        }
    }

    #[test]
    fn learner_flags_follow_the_raft_configuration() {
        let stale = Member { is_learner: true, ..member(2, "http://b:1") };
        let members =
            [member(1, "http://a:1"), stale, member(3, "http://c:1"), member(4, "http://d:1")];
        let mut cluster = cluster(&members);
        let conf_state = ConfState { voters: vec![1, 2], learners: vec![3], ..Default::default() };
        assert_eq!(cluster.follow(&conf_state).len(), 2);
        let learners = cluster.members().filter(|it| it.is_learner).map(|it| it.id);
        assert_eq!(learners.collect::<Vec<_>>(), [3]);
        assert_eq!(cluster.strays().collect::<Vec<_>>(), [4]);
        cluster.apply(&change(ConfChangeType::ConfChangeRemoveNode, 4, Vec::new())).unwrap();
        assert_eq!(cluster.strays().count(), 0);
    }

    #[test]
    fn what_is_stored_is_restored() {
        let mut original = cluster(&[member(0xabc, "http://a:1"), member(2, "http://b:1")]);
        let mut changes = original.stored(0xabc);
        changes.extend(
            original.apply(&change(ConfChangeType::ConfChangeRemoveNode, 2, Vec::new())).unwrap(),
        );
        changes.extend(original.set_version("3.7.0"));
        let downgrade =
            membershippb::DowngradeInfoSetRequest { enabled: true, ver: "3.6.0".into() };
        changes.extend(original.set_downgrade(&downgrade));
        let mut restored = Cluster::default();
        for change in changes {
            if let Some(value) = change.value {
                restored.restore(change.bucket, &change.key, &value).unwrap();
            }
        }
        assert_eq!(restored.members, original.members);
        assert_eq!(restored.removed, original.removed);
        assert_eq!(
            (restored.version(), restored.downgrade()),
            (Some("3.7.0"), original.downgrade())
        );
    }
}
