//! The steps that replace members, and that rebuild a cluster from one member. No step deletes an
//! old file.

use super::host::{self, Directories, START, STOP};
use super::{Action, Risk, Step};
use crate::condition::Code;
use crate::facts::{Facts, Kind, MemberFacts, names};
use crate::release::major_minor;
use crate::shell::{line, quote, until};

/// Members refuse a membership change until they have been connected for five seconds.
const SETTLE: &str = "sleep 6";
/// The first release whose etcdutl has `--bump-revision`.
const ETCD_WITH_BUMP: [u32; 3] = [3, 5, 10];

/// `copies` are the voters with keys that stay. Their data is equal, and they keep a quorum.
pub(super) fn replace(facts: &Facts, bad: &[&MemberFacts], copies: &[&MemberFacts]) -> Vec<Step> {
    let source = copies.iter().find(|it| it.serves_reads()).unwrap_or(&copies[0]);
    let etcdctl = |words: &[&str]| facts.etcdctl_at(source.endpoint(), words);
    let mut steps = vec![save(facts, source)];
    steps.extend(save_lost(facts));
    // All are stopped first, so that none of them can lead and hand its data to a new member.
    steps.extend(hosts(bad).into_iter().map(|it| stop(facts, it)));
    steps.extend(upgrades(facts, bad, copies));
    for member in bad {
        let remove = etcdctl(&["member", "remove", &member.hex_id()]);
        let commands = [SETTLE.to_owned(), until(&etcdctl(&["member", "list"])), remove];
        let step = Step::destructive(format!("Remove {}.", member.name), commands);
        steps.push(step.about(member));
    }
    let kept = facts.members.iter().filter(|it| bad.iter().all(|bad| bad.id() != it.id()));
    steps.extend(grow(facts, source, kept.collect(), bad));
    steps
}

/// `copies` are the surviving voters with keys. They have the same data as far as all have applied.
pub(super) fn rebuild(facts: &Facts, copies: &[&MemberFacts]) -> Vec<Step> {
    let newest = copies.iter().rev().max_by_key(|it| it.status().map(|it| it.raft_applied_index));
    let source = *newest.expect("a rebuild needs a copy");
    let (all, at) = (Vec::from_iter(&facts.members), source.endpoint());
    let mut steps = vec![save(facts, source)];
    if facts.login_error.is_some() {
        steps[0].text += " If the login fails, continue: the later steps keep its files.";
    }
    steps.extend(save_lost(facts));
    // The source stops last, so that the others acknowledge no write without it.
    let mut others = all;
    others.retain(|it| it.id() != source.id() && !it.shares_host_with(source));
    steps.extend(hosts(&others).into_iter().chain([source]).map(|it| stop(facts, it)));
    steps.extend(upgrades(facts, &others, &[source]));
    steps.push(restore(facts, source));
    steps.push(Step::new(Action::Run, "Start the new cluster.", [START.to_owned()]).on(source));
    let wait = until(&facts.etcdctl_at(at, &["member", "list"]));
    steps.push(Step::new(Action::Run, "Wait until the new cluster serves.", [wait]));
    if source.has(Code::AlarmCorrupt) {
        steps.push(disarm(facts, at));
    }
    steps.extend(grow(facts, source, vec![source], &others));
    steps
}

pub(super) fn save(facts: &Facts, member: &MemberFacts) -> Step {
    let command = facts.save(member.endpoint(), &format!("{}-{:x}", member.name, member.id()));
    Step::new(Action::Save, format!("Save the data of {}.", member.name), [command])
}

/// Saves the lost members whose data is readable.
fn save_lost(facts: &Facts) -> impl Iterator<Item = Step> {
    let lost = facts.members.iter().filter(|it| facts.is_lost(it) && !it.is_damaged());
    lost.filter(|it| it.digest.is_ok()).map(|it| save(facts, it))
}

pub(super) fn disarm(facts: &Facts, endpoint: &str) -> Step {
    let command = facts.etcdctl_at(endpoint, &["alarm", "disarm"]);
    Step::destructive("Disarm the CORRUPT alarm.", [command])
}

/// One member for each host that has run one, in the order in which they are added again.
fn hosts<'a>(members: &[&'a MemberFacts]) -> Vec<&'a MemberFacts> {
    let mut sorted = members.to_vec();
    sorted.sort_by_key(|it| it.kind);
    let mut hosts: Vec<&MemberFacts> = Vec::new();
    for member in sorted {
        if !member.member.name.is_empty() && !hosts.iter().any(|it| it.shares_host_with(member)) {
            hosts.push(member);
        }
    }
    hosts
}

pub(super) fn stop(facts: &Facts, member: &MemberFacts) -> Step {
    if facts.has_left(member) {
        let text = "Stop the member. The writes that it took as another cluster remain only in its \
                    snapshot and its old files.";
        return Step {
            risk: Risk::DataLoss,
            ..Step::destructive(text, [STOP.to_owned()]).on(member)
        };
    }
    let text = if member.is_up() {
        "Stop the member."
    } else {
        "Stop the member. If the host is gone, make sure that it stays down, and use a new host \
         with the same address and configuration in the later steps."
    };
    Step::destructive(text, [STOP.to_owned()]).on(member)
}

/// Without the `former` members, the cluster version rises to the oldest release among the `kept`
/// ones. Older releases cannot join then.
fn upgrades(facts: &Facts, former: &[&MemberFacts], kept: &[&MemberFacts]) -> Vec<Step> {
    let oldest = kept.iter().filter_map(|it| it.release()).min();
    let oldest = oldest.filter(|_| !kept.iter().any(|it| it.holds_version()));
    let Some((major, minor)) = oldest else { return Vec::new() };
    let stored = || kept.iter().find_map(|it| major_minor(&it.status()?.storage_version));
    let version = facts.cluster_version().or_else(stored);
    let may_be_older =
        |it: &&MemberFacts| it.release().or(version).is_some_and(|it| it < (major, minor));
    let text = format!(
        "If the host has an etcd release before {major}.{minor}, install {major}.{minor} or retcd. \
         The next steps raise the cluster version to {major}.{minor}, which ends a rollback. To avoid \
         both, run a remaining retcd member with --hold-cluster-version."
    );
    let older = hosts(former).into_iter().filter(may_be_older);
    older.map(|it| Step::new(Action::Upgrade, &text, []).on(it)).collect()
}

/// Makes a cluster of one member from that member's own files, with the tool of its software.
fn restore(facts: &Facts, member: &MemberFacts) -> Step {
    let dirs = Directories::of(facts, member);
    let (data, old) = (&dirs.data, dirs.old(&dirs.data));
    let (mut command, note) = if member.is_retcd {
        let mut command = format!("etcdutl recover {}", dirs.old_pair());
        let key_file = host::settings(member).map_or("", |it| &it.encryption_key_file);
        if !key_file.is_empty() {
            command = command + " --encryption-key-file " + &quote(key_file);
        }
        let note = "Copies of other members' directories, also an arbiter's, may have more: list \
                    them too. Add any --encryption-key-command. If the member has a --cluster-id, \
                    change it to `any`.";
        (command, note)
    } else {
        // Only retcd's etcdutl has `recover`, and etcd cannot read what that tool restores.
        let command = format!(
            "! etcdutl --help | grep -qw recover && \
             etcdutl snapshot restore {old}/member/snap/db --skip-hash-check"
        );
        let version = member.status().map_or("", |it| &it.version).split(['.', '-']);
        if version.map_while(|number| number.parse::<u32>().ok()).ge(ETCD_WITH_BUMP) {
            let bump = " --bump-revision 1000000000 --mark-compacted";
            (command + bump, "The command fails unless etcdutl is that of etcd.")
        } else {
            (command, "The command fails unless etcdutl is that of etcd. Restart all watchers.")
        }
    };
    let identity = line(&[
        "--name",
        &member.member.name,
        "--initial-cluster",
        &initial_cluster(&[member]),
        "--initial-advertise-peer-urls",
        &peer_urls(member).join(","),
        "--initial-cluster-token",
        &format!("rebuilt-{}", facts.request.now),
    ]);
    command = format!("{command} {identity} --data-dir {data}");
    let text = format!(
        "Create a new cluster from this member's data. Acknowledged writes that it lacks, and that \
         {} had, are lost. If a backup is newer than revision {}, restore that instead. {note} If \
         etcdutl fails, correct it and continue from that command: the old files are intact.{}",
        names(facts.members.iter().filter(|it| facts.is_lost(it))),
        member.status().and_then(|it| it.header).unwrap_or_default().revision,
        dirs.hint()
    );
    let commands = dirs.move_aside().chain([command]).chain(dirs.install_restored());
    let step = Step::new(Action::Run, text, commands);
    Step { risk: Risk::DataLoss, ..step.on(member) }
}

/// Adds new members on the hosts of `former` to the `listed` ones, one at a time.
fn grow<'a>(
    facts: &Facts,
    source: &MemberFacts,
    mut listed: Vec<&'a MemberFacts>,
    former: &[&'a MemberFacts],
) -> Vec<Step> {
    let etcdctl = |words: &[&str]| facts.etcdctl_at(source.endpoint(), words);
    let mut steps = Vec::new();
    for member in hosts(former) {
        let (name, urls) = (&member.name, peer_urls(member).join(","));
        // Two voters keep their quorum beside a third that has not started, and need no free learner
        // slot. A single voter would lose its quorum.
        let needs_promotion =
            member.is_voter() && listed.iter().filter(|it| it.is_voter()).count() == 1;
        let mut add = vec!["member", "add", "--peer-urls", &urls, "--", &member.member.name];
        if member.kind == Kind::Observer {
            add.insert(2, "--observer");
        } else if needs_promotion || !member.is_voter() {
            add.insert(2, "--learner");
        }
        let text = format!("Add {name} again, under a new ID.");
        steps.push(Step::new(Action::Run, text, [SETTLE.to_owned(), etcdctl(&add)]).about(member));
        listed.push(member);
        // A shadow never bootstraps a cluster.
        steps.extend((!member.is_shadow()).then(|| configure(member, &listed)));

        let dirs = Directories::of(facts, member);
        let text = format!("Move its old files aside, and start it.{}", dirs.hint());
        steps.push(Step::destructive(text, dirs.move_aside().chain([START.to_owned()])).on(member));

        let row = quote(&format!(", started, {}, ", member.member.name));
        let row = format!("{} | grep -F {row}", etcdctl(&["member", "list"]));
        let mut wait = Step::new(Action::Run, format!("Wait for {name}."), [until(&row)]);
        if needs_promotion {
            // A promotion that times out may have succeeded.
            let promote =
                format!(r#"{} "$({row} | cut -d, -f1)""#, etcdctl(&["member", "promote"]));
            wait.commands.push(until(&format!("{row} | grep -F ', false' || {promote}")));
            wait.text = format!("Wait for {name}, and promote it when it has caught up.");
        }
        steps.push(wait.about(member));
    }
    steps
}

fn configure(member: &MemberFacts, listed: &[&MemberFacts]) -> Step {
    let cluster = initial_cluster(listed);
    let flags = format!("--initial-cluster-state=existing and --initial-cluster={cluster}");
    let is_etcd = member.conditions.is_ok() && !member.is_retcd;
    // With --join the member would need a free learner slot, and perhaps a token.
    let join = if host::settings(member).map_or(!is_etcd, |it| it.joins) {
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
