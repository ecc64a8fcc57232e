//! Fixes that several rules share, and the quoting of their commands.

use crate::doctor::facts::{Facts, MemberFacts};
use crate::doctor::report::Fix;

/// A line for a POSIX shell. Control characters are replaced, because no quoting makes them safe to paste into a terminal.
pub(super) fn shell(words: &[&str]) -> String {
    let words: Vec<String> = words.iter().map(|word| word.replace(char::is_control, "_")).collect();
    shlex::try_join(words.iter().map(String::as_str)).expect("NUL has been replaced")
}

pub(super) fn etcdctl_at(endpoint: &str, words: &[&str]) -> String {
    shell(&[&["etcdctl", "--endpoints", endpoint], words].concat())
}

/// A command for the whole cluster, sent to a member that works.
pub(super) fn etcdctl(facts: &Facts, words: &[&str]) -> String {
    etcdctl_at(best_endpoint(facts.with_keys()), words)
}

pub(super) fn endpoint(member: &MemberFacts) -> &str {
    let mut urls = std::iter::once(&member.seen.endpoint).chain(&member.member.client_ur_ls);
    urls.find(|url| !url.is_empty()).map_or("ENDPOINT", String::as_str)
}

fn best_endpoint<'a>(members: impl Iterator<Item = &'a MemberFacts>) -> &'a str {
    let best = members.min_by_key(|it| (!it.serves_reads(), it.member.is_learner, !it.is_up()));
    best.map_or("ENDPOINT", endpoint)
}

fn other_endpoint<'a>(facts: &'a Facts, member: &MemberFacts) -> &'a str {
    best_endpoint(facts.with_keys().filter(|it| it.id() != member.id()))
}

pub(super) fn systemctl(verb: &str) -> String {
    shell(&["systemctl", verb, "etcd"])
}

pub(super) fn read_log() -> String {
    shell(&["journalctl", "-u", "etcd", "-n", "200"])
}

pub(super) fn remove(facts: &Facts, member: &MemberFacts) -> String {
    etcdctl_at(other_endpoint(facts, member), &["member", "remove", &format!("{:x}", member.id())])
}

pub(super) fn replace(facts: &Facts, member: &MemberFacts) -> Fix {
    let urls = member.member.peer_ur_ls.join(",");
    let (kind, then) = match member.kind() {
        "observer" => ("--observer", ""),
        _ if member.member.is_learner => ("--learner", ""),
        _ => ("--learner", " Promote it when it has caught up."),
    };
    let add = ["member", "add", kind, "--peer-urls", &urls, "--", &member.member.name];
    // A learner frees a slot for its own replacement.
    let occupies_slot = |it: &&MemberFacts| {
        !member.member.is_learner && it.member.is_learner && it.kind() != "observer"
    };
    let learner = facts.members.iter().filter(occupies_slot).max_by_key(|it| it.is_shadow());
    let first = learner.map_or_else(String::new, |it| {
        format!("Remove the {} {} to free a learner slot. ", it.kind(), it.name)
    });
    let at = other_endpoint(facts, member);
    let removals = learner
        .into_iter()
        .chain([member])
        .map(|it| etcdctl_at(at, &["member", "remove", &format!("{:x}", it.id())]));
    Fix::new(
        format!(
            "{first}Stop {}, replace it, and start it with an empty data directory.{then}",
            member.name
        ),
        removals.chain([etcdctl_at(at, &add)]),
    )
}

/// For data that differs when no quorum shows which is right.
pub(super) fn choose_a_copy(facts: &Facts) -> Fix {
    let save = |it: &MemberFacts| {
        etcdctl_at(endpoint(it), &["snapshot", "save", &format!("{:x}.db", it.id())])
    };
    Fix::new(
        "Stop writes, save each member's data, and restore the cluster from the correct snapshot.",
        facts.with_keys().filter(|it| it.is_up() && !it.member.is_learner).map(save),
    )
}

/// Compacts at the current revision; `None` if there is no history.
pub(super) fn compact(facts: &Facts) -> Option<String> {
    let revision = facts.members.iter().filter_map(|it| Some(it.status()?.header?.revision)).max();
    let compacted = facts
        .members
        .iter()
        .filter_map(|it| it.metric("etcd_debugging_mvcc_compact_revision"))
        .max();
    let revision = revision.filter(|_| revision > compacted)?;
    Some(etcdctl(facts, &["compaction", "--physical", &revision.to_string()]))
}

pub(super) fn defragment(member: &MemberFacts) -> String {
    etcdctl_at(endpoint(member), &["defrag", "--command-timeout", "10m"])
}
