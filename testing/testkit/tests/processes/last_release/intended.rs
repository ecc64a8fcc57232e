//! The intended differences from the last release. An entry is for the correction of a wrong or unsafe result, which also
//! stands in the changelog, or for a list that may grow. An entry that no longer applies fails its test, so every release empties the table.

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

pub(super) const INTENDED: &[Intended] = &[
    Intended {
        area: Area::Outage,
        subject: "^etcdctl member list --command-timeout",
        lines: "^-",
        reason: "without a quorum a pipe gets no members, as from etcd: scripts wait for `started`",
    },
    Intended {
        area: Area::Auth,
        subject: "^GET @m1/metrics$",
        lines: "^-retcd_limit_",
        reason: "with authentication, these series showed users and prefixes without a login",
    },
    Intended {
        area: Area::Auth,
        subject: "^etcdctl top",
        lines: r"^-.*(none of 1|\|down|name is empty)|^\+.*(login required|\|denied)",
        reason: "a member that wants a login was reported as down",
    },
    Intended {
        area: Area::Members,
        subject: "^etcdctl top --count 1$",
        lines: r"^- +OLD/\d |^\+ +OLD/ ",
        reason: "keys with fewer parts than --depth were listed as prefixes, unlike for etcd members",
    },
    Intended {
        area: Area::Http,
        subject: "/v3/inspection/load",
        lines: r"^\+series\[\]",
        reason: "there are more series, which clients find by their names",
    },
];
