//! The steps that replace members, and that end a CORRUPT alarm. No step deletes an old file.

use super::host::{Directories, START, STOP};
use super::{Action, Step};
use crate::condition::Code;
use crate::facts::{Facts, Kind, MemberFacts, names};
use crate::release::major_minor;
use crate::shell::{quote, until};

/// Members refuse a membership change until they have been connected for five seconds.
const SETTLE: &str = "sleep 6";

pub(super) fn steps(facts: &Facts) -> Vec<Step> {
    let (bad, kept) = facts.bad_and_kept();
    let source = match facts.verify(&kept) {
        Ok(source) => source,
        Err(step) => return vec![step],
    };
    let etcdctl = |words: &[&str]| facts.etcdctl_at(source.endpoint(), words);
    let readable = bad.iter().filter(|it| it.digest.is_ok() && facts.is_lost(it));
    let mut steps = vec![save(facts, source)];
    steps.extend(readable.filter(|it| !it.is_damaged()).map(|it| save(facts, it)));
    let hosts = hosts(&bad, &kept);
    // All are stopped first, so that none of them can lead and hand its data to a new member.
    steps.extend(hosts.iter().map(|it| stop(it)));
    steps.extend(upgrades(facts, &hosts, &kept));
    // All are removed before one is added: a cluster refuses an addition while a voter is down.
    for member in &bad {
        let remove = etcdctl(&["member", "remove", &member.hex_id()]);
        let commands = [SETTLE.to_owned(), until(&etcdctl(&["member", "list"])), remove];
        let note = successor(member, &kept).map(|it| {
            format!(
                " {} has its name or address, so no host is changed and no member added.",
                it.name
            )
        });
        let text = format!("Remove {}.{}", member.name, note.unwrap_or_default());
        steps.push(Step::destructive(text, commands).about(member));
    }
    let mut listed = kept.clone();
    for member in hosts {
        listed.push(member);
        steps.extend(add(facts, member, &listed, etcdctl));
    }
    steps.extend(disarm(facts, &kept, etcdctl(&["alarm", "disarm"])));
    steps
}

pub(super) fn save(facts: &Facts, member: &MemberFacts) -> Step {
    let mut command = facts.save(member.endpoint(), &format!("{}-{:x}", member.name, member.id()));
    // The data of a lost member is kept as it is, however stale.
    if facts.is_lost(member) {
        command += " --consistency=s";
    }
    Step::new(Action::Save, format!("Save the data of {}.", member.name), [command])
}

/// The alarm ends only if each member that it names is gone, or another member confirms its data.
fn disarm(facts: &Facts, kept: &[&MemberFacts], command: String) -> Option<Step> {
    let alarms = Some(facts.alarms(Code::AlarmCorrupt)).filter(|it| !it.is_empty())?;
    let has_comparison = kept.iter().filter(|it| it.can_hash()).count() > 1;
    let unconfirmed = names(kept.iter().copied().filter(|it| {
        let is_named = alarms.contains(&it.id()) || alarms.contains(&0);
        is_named && it.kind != Kind::Arbiter && !(has_comparison && it.can_hash())
    }));
    if !unconfirmed.is_empty() {
        let text = format!(
            "The alarm may be about {unconfirmed}, whose data no hash confirms. Replace such a \
             learner, and compare such a voter with a backup. Only then run `etcdctl alarm disarm`."
        );
        return Some(Step::new(Action::Decide, text, []));
    }
    let mut step = Step::destructive("Disarm the CORRUPT alarm.", [command]);
    if !facts.alarms(Code::AlarmNospace).is_empty() {
        step.text += " This also ends NOSPACE, which returns if a database is still full.";
    }
    Some(step)
}

/// The members whose hosts get a new member, in the order in which they are added. A host that
/// already runs a member that stays is left alone.
fn hosts<'a>(bad: &[&'a MemberFacts], kept: &[&MemberFacts]) -> Vec<&'a MemberFacts> {
    let mut sorted = bad.to_vec();
    sorted.sort_by_key(|it| it.kind);
    let mut hosts: Vec<&MemberFacts> = Vec::new();
    for member in sorted {
        let is_known = hosts.iter().any(|it| it.shares_host_with(member));
        let is_vacant = !member.member.name.is_empty() && successor(member, kept).is_none();
        hosts.extend((is_vacant && !is_known).then_some(member));
    }
    hosts
}

/// The member that may run on the host of a silent one. A name or URL that several members have, as
/// with a load balancer, is no sign of that.
fn successor<'a>(member: &MemberFacts, kept: &[&'a MemberFacts]) -> Option<&'a MemberFacts> {
    let only = |is_match: &dyn Fn(&MemberFacts) -> bool| {
        let mut matches = kept.iter().copied().filter(|it| is_match(it));
        matches.next().filter(|_| matches.next().is_none())
    };
    let by_url = |url: &String| {
        let advertises = |it: &MemberFacts| it.member.client_ur_ls.contains(url);
        let is_shared = kept.iter().any(|it| advertises(it));
        let answers = |it: &MemberFacts| member.answering_ids.get(url) == Some(&it.id());
        only(if is_shared { &advertises } else { &answers })
    };
    let found = only(&|it| it.name == member.name);
    found
        .or_else(|| member.member.client_ur_ls.iter().find_map(by_url))
        .filter(|_| member.status().is_none())
}

fn stop(member: &MemberFacts) -> Step {
    let text = "Stop this member, but not another one that the host may run now. If the host is gone, \
                make sure that it stays down, and use a new one with its address and configuration.";
    Step::destructive(text, [STOP.to_owned()]).on(member)
}

/// Without the former members, the cluster version rises to the oldest release among the `kept`
/// ones. Older releases cannot join then.
fn upgrades(facts: &Facts, hosts: &[&MemberFacts], kept: &[&MemberFacts]) -> Vec<Step> {
    let oldest = kept.iter().filter_map(|it| it.release()).min();
    let oldest = oldest.filter(|_| !kept.iter().any(|it| it.holds_version()));
    let Some((major, minor)) = oldest else { return Vec::new() };
    let stored = || kept.iter().find_map(|it| major_minor(&it.status()?.storage_version));
    let version = facts.cluster_version().or_else(stored);
    let text = format!(
        "If the host has an etcd release before {major}.{minor}, install {major}.{minor} or retcd. \
         The next steps raise the cluster version to {major}.{minor}, which ends a rollback. To avoid \
         both, run a remaining retcd member with --hold-cluster-version."
    );
    let older =
        hosts.iter().filter(|it| it.release().or(version).is_some_and(|it| it < (major, minor)));
    older.map(|it| Step::new(Action::Upgrade, &text, []).on(it)).collect()
}

/// A voter is added as a voter: at least two others stay, so they keep their quorum, and no learner
/// has to give up its slot.
fn add(
    facts: &Facts,
    member: &MemberFacts,
    listed: &[&MemberFacts],
    etcdctl: impl Fn(&[&str]) -> String,
) -> Vec<Step> {
    let (name, urls) = (&member.name, peer_urls(member).join(","));
    let mut add = vec!["member", "add", "--peer-urls", &urls, "--", &member.member.name];
    if !member.is_voter() {
        add.insert(2, if member.kind == Kind::Observer { "--observer" } else { "--learner" });
    }
    let text = format!("Add {name} again, under a new ID.");
    let mut steps =
        vec![Step::new(Action::Run, text, [SETTLE.to_owned(), etcdctl(&add)]).about(member)];
    // A shadow never bootstraps a cluster.
    steps.extend((!member.is_shadow()).then(|| configure(member, listed)));

    let dirs = Directories::of(member);
    let text = format!("Move its old files aside, and start it.{}", dirs.hint());
    let commands = dirs.move_aside(facts.request.now).chain([START.to_owned()]);
    steps.push(Step::destructive(text, commands).on(member));

    let row = quote(&format!(", started, {}, ", member.member.name));
    let wait = until(&format!("{} | grep -F {row}", etcdctl(&["member", "list"])));
    steps.push(Step::new(Action::Run, format!("Wait for {name}."), [wait]).about(member));
    steps
}

fn configure(member: &MemberFacts, listed: &[&MemberFacts]) -> Step {
    let cluster = initial_cluster(listed);
    let flags = format!("--initial-cluster-state=existing and --initial-cluster={cluster}");
    let is_etcd = member.conditions.is_ok() && !member.is_retcd;
    // With --join the member would need a free learner slot, and perhaps a token.
    let join = if member.host_settings().map_or(!is_etcd, |it| it.joins) {
        " If it has --join, remove that and --join-token until the plan is done, and set \
         --cluster-id=any."
    } else {
        ""
    };
    let text = format!(
        "Do not skip this step, or the member may bootstrap a second cluster.{join} In its flags, \
         variables or configuration file, remove any --force-new-cluster and discovery flags, and \
         set {flags}"
    );
    let mut step = Step::new(Action::Configure, text, []).on(member);
    step.settings =
        [("initial-cluster-state", "existing".to_owned()), ("initial-cluster", cluster)].into();
    step.settings_with_join.clone_from(&step.settings);
    step.settings_with_join.extend([("join", String::new()), ("cluster-id", "any".to_owned())]);
    step
}

fn initial_cluster(members: &[&MemberFacts]) -> String {
    let entries = members.iter().flat_map(|member| {
        peer_urls(member).into_iter().map(|url| format!("{}={url}", member.name))
    });
    entries.collect::<Vec<_>>().join(",")
}

/// During a self-repair, a member's URLs have an uppercase scheme.
fn peer_urls(member: &MemberFacts) -> Vec<String> {
    let normalize = |url: &String| match url.split_once(':') {
        Some((scheme, rest)) => format!("{}:{rest}", scheme.to_ascii_lowercase()),
        None => url.clone(),
    };
    member.member.peer_ur_ls.iter().map(normalize).collect()
}
