//! The notes below the table of members: alarms, errors, and why figures are missing.
//!
//! Scripts find a member's row by the name at its start, so the notes that are made here begin with
//! a fixed word.

use std::collections::{BTreeMap, BTreeSet};

use retcd_health::condition::{Code, ConditionSeverity, is_alarm};
use retcd_health::{Level, examine, notes};

use super::members::Members;
use crate::print::color::Style;
use crate::survey::monitor::State;

const STATUS_PERMISSION: &str = "this user may not read the status of members, which etcd may show only to root; pass another --user";

pub(super) type Note = (Style, String);

/// The most urgent first.
pub(super) fn of(members: &Members) -> Vec<Note> {
    let facts = &members.facts;
    let denials: BTreeSet<_> = members.states.iter().filter_map(State::denial).collect();
    let denials = denials.into_iter().map(|denial| denial.explain(STATUS_PERMISSION));

    let conditions = |word: &'static str, is_unfit: bool| {
        let known = members.states.iter().filter_map(|it| Some((it, facts.member(it.id?)?)));
        let texts = known.flat_map(move |(state, member)| {
            let own = member.conditions().filter(|it| !is_alarm(it));
            own.filter(move |it| (it.severity() == ConditionSeverity::Unfit) == is_unfit)
                .map(move |it| (it.evidence.as_str(), state))
        });
        grouped(members, texts).map(move |(text, names)| format!("{word} at {names}: {text}"))
    };

    let answering = members.states.iter().filter(|state| state.answers());
    let unread = answering.filter_map(|state| {
        Some((members.figures.get(state.endpoint())?.as_ref().err()?.to_string(), state))
    });
    let unread = grouped(members, unread)
        .map(|(error, names)| format!("no rates or memory for {names}: {error}"));

    let (mut headline, mut missing, mut impaired) = (None, Vec::new(), Vec::new());
    if members.monitor.shows_all && facts.list.is_some() {
        let verdict = examine(facts).verdict;
        (missing, impaired) = (notes::missing(facts, &verdict), notes::impaired(facts));
        let text = format!("verdict: {}. Run `etcdctl doctor` for a plan.", verdict.summary);
        headline = match verdict.level {
            Level::Healthy => None,
            Level::Unknown | Level::Degraded => Some((Style::Warning, text)),
            Level::Critical => Some((Style::Critical, text)),
        };
    }
    let missing = members.errors(!missing.is_empty()).chain(missing);
    let conditions = conditions("error", true).chain(conditions("notice", false));
    let warnings = denials.chain(missing).chain(impaired).chain(conditions).chain(unread);
    headline
        .into_iter()
        .chain(alarms(members))
        .chain(warnings.map(|text| (Style::Warning, text)))
        .collect()
}

/// Which members run which release, for a terminal that is too narrow for that column.
pub(super) fn releases(members: &Members) -> Option<String> {
    let known = members.states.iter().map(|state| (state.overview.release.as_str(), state));
    let groups = grouped(members, known.filter(|(release, _)| !release.is_empty()));
    let groups: Vec<_> = groups.map(|(release, names)| format!("{release} ({names})")).collect();
    (!groups.is_empty()).then(|| format!("releases: {}", groups.join(", ")))
}

/// Each text once, with the names of the members that have it.
fn grouped<'a, T: Ord>(
    members: &'a Members,
    texts: impl Iterator<Item = (T, &'a State)>,
) -> impl Iterator<Item = (T, String)> {
    let mut names = BTreeMap::<_, BTreeSet<_>>::new();
    for (text, state) in texts {
        names.entry(text).or_default().insert(members.name(state));
    }
    names.into_iter().map(|(text, names)| (text, Vec::from_iter(names).join(", ")))
}

/// One note per type of alarm.
fn alarms(members: &Members) -> impl Iterator<Item = Note> {
    let types = [
        (Code::AlarmCorrupt, "CORRUPT", "writes are refused. The alarm may name a healthy member."),
        (Code::AlarmNospace, "NOSPACE", "puts are refused."),
    ];
    types.into_iter().filter_map(|(code, kind, effect)| {
        let names = members.facts.alarms(code).into_iter().map(|id| match members.names.get(&id) {
            Some(name) => name.clone(),
            None if id == 0 => "the cluster".to_owned(),
            None => format!("member {id:x}"),
        });
        let names = names.collect::<Vec<_>>().join(", ");
        let text = format!("alarm {kind} for {names}: {effect}");
        (!names.is_empty()).then_some((Style::Critical, text))
    })
}
