//! The intended differences from the last release. An entry is for the correction of a wrong or
//! unsafe result, which also stands in the changelog, or for a list that may grow. An entry that no
//! longer applies fails its test, so every release empties the table.

/// The test that observes a difference.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Area {
    Auth,
    Files,
    Flags,
    Grpc,
    Http,
    Keys,
    Members,
    Outage,
    Protobuf,
    Tables,
}

pub(super) struct Intended {
    pub(super) area: Area,
    /// A regular expression for the command or request.
    pub(super) subject: &'static str,
    /// A regular expression for the lines that may differ, with their `-` or `+`.
    pub(super) lines: &'static str,
    pub(super) reason: &'static str,
}

pub(super) const INTENDED: &[Intended] = &[];
