//! The notes below the table of members: alarms, errors, and why figures are missing.
//!
//! Scripts find a member's row by the name at its start, so the notes that are made here begin with a fixed word. The lines
//! in a pipe are those of 0.2.1: a new kind of note has [`Note::is_piped`] off.

use std::collections::{BTreeMap, BTreeSet};

use retcd_api::etcdserverpb::StatusResponse;

use super::members::{Members, State};
use crate::print::color::Style;

const STATUS_PERMISSION: &str = "this user may not read the status of members, which etcd may show only to root; pass another --user";

#[derive(PartialEq)]
pub(super) struct Note {
    pub(super) style: Style,
    pub(super) text: String,
    /// Whether a frame in a pipe has it. Otherwise it goes to stderr.
    pub(super) is_piped: bool,
}

impl Note {
    /// Why figures of a member are missing from the table.
    pub(super) fn absence(text: String) -> Self {
        Note { style: Style::Warning, text, is_piped: true }
    }

    pub(super) fn extra(style: Style, text: String) -> Self {
        Note { style, text, is_piped: false }
    }
}

/// The most urgent first.
pub(super) fn of(members: &Members) -> Vec<Note> {
    let statuses = || members.states.iter().filter_map(|it| Some((it, it.status.as_ref().ok()?)));
    let alarms = alarms(statuses().map(|(_, status)| status), &members.names);

    let denials: BTreeSet<_> = members.states.iter().filter_map(State::denial).collect();
    let denials = denials.into_iter().map(|denial| denial.explain(STATUS_PERMISSION));

    let errors = statuses().flat_map(|(state, status)| {
        let errors = status.errors.iter().filter(|error| alarm(error).is_none());
        errors.map(move |error| (error.trim().trim_start_matches("etcdserver: "), state))
    });
    let errors =
        grouped(members, errors).map(|(error, names)| format!("error at {names}: {error}"));

    let answering = members.states.iter().filter(|state| state.answers());
    let unread = answering.filter_map(|state| Some((state.metrics_error.as_deref()?, state)));
    let unread = grouped(members, unread).map(|(error, names)| {
        format!("no rates or memory for {names}: cannot read /metrics ({error})")
    });

    let missing = members.errors().chain(members.notes.iter().cloned());
    let warnings = members.leader_notes.iter().cloned().chain(errors).chain(unread);
    let alarms = alarms.into_iter().map(|text| Note::extra(Style::Critical, text));
    alarms
        .chain(denials.chain(missing).map(Note::absence))
        .chain(warnings.map(|text| Note::extra(Style::Warning, text)))
        .collect()
}

/// Which members run which release. Scripts read etcd's version from the table, so this is a line of its own.
pub(super) fn releases(members: &Members) -> Option<String> {
    let known = members.states.iter().map(|state| (state.overview.release.as_str(), state));
    let groups = grouped(members, known.filter(|(release, _)| !release.is_empty()));
    let groups: Vec<_> = groups.map(|(release, names)| format!("{release} ({names})")).collect();
    (!groups.is_empty()).then(|| format!("releases: {}", groups.join(", ")))
}

/// Each text once, with the names of the members that have it.
fn grouped<'a>(
    members: &'a Members,
    texts: impl Iterator<Item = (&'a str, &'a State)>,
) -> impl Iterator<Item = (&'a str, String)> {
    let mut names = BTreeMap::<_, BTreeSet<_>>::new();
    for (text, state) in texts {
        names.entry(text).or_default().insert(members.name(state));
    }
    names.into_iter().map(|(text, names)| (text, Vec::from_iter(names).join(", ")))
}

/// One note per type of alarm. Alarms are replicated, so every member reports all of them.
fn alarms<'a>(
    statuses: impl Iterator<Item = &'a StatusResponse>,
    names: &BTreeMap<u64, String>,
) -> Vec<String> {
    let mut raised = BTreeMap::<_, BTreeSet<_>>::new();
    for (kind, id) in statuses.flat_map(|status| &status.errors).filter_map(|error| alarm(error)) {
        let name = names.get(&id).cloned().unwrap_or_else(|| match id {
            0 => "the cluster".to_owned(),
            id => format!("member {id:x}"),
        });
        raised.entry(kind).or_default().insert(name);
    }
    let note = |(kind, names): (&str, BTreeSet<String>)| {
        let advice = match kind {
            "NOSPACE" => {
                "puts are refused. Delete keys or raise --quota-backend-bytes, then run `etcdctl compact`, \
                 `defrag` and `alarm disarm`."
            }
            "CORRUPT" => {
                "writes are refused. Run `etcdctl doctor` to see which member to replace, before you disarm it."
            }
            _ => "see `etcdctl alarm list`.",
        };
        format!("alarm {kind} for {}: {advice}", Vec::from_iter(names).join(", "))
    };
    raised.into_iter().map(note).collect()
}

/// The type and the member ID of an alarm in protobuf's text format, whose spaces differ between releases of etcd.
fn alarm(error: &str) -> Option<(&str, u64)> {
    let words: Vec<&str> = error.split([' ', ':']).filter(|word| !word.is_empty()).collect();
    match words[..] {
        ["memberID", id, "alarm", kind] => Some((kind, id.parse().ok()?)),
        ["alarm", kind] => Some((kind, 0)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alarm_is_noted_once_however_members_word_it() {
        let status = |errors: &[&str]| StatusResponse {
            errors: errors.iter().map(|&error| error.to_owned()).collect(),
            ..Default::default()
        };
        let statuses = [
            status(&["memberID:1 alarm:NOSPACE ", "alarm:CORRUPT "]),
            status(&["memberID:1  alarm:NOSPACE", "memberID:255 alarm:NOSPACE"]),
            status(&["etcdserver: no leader", "etcdserver: backup: alarm: none"]),
        ];
        let notes = alarms(statuses.iter(), &[(1, "a".to_owned())].into());
        let starts: Vec<_> = notes.iter().filter_map(|note| note.split(':').next()).collect();
        assert_eq!(starts, ["alarm CORRUPT for the cluster", "alarm NOSPACE for a, member ff"]);
    }
}
