//! The calls that an etcd release serves and retcd refuses.
//!
//! The system test `etcdutl::check::clients` compares the table with real releases. The patch
//! numbers are from etcd's changelog. The data has only the minor version, so the report names them.

use retcd_config::Config;
use retcd_conversion::Version;
use retcd_state_machine::Reader;

use crate::{Report, Topic};

/// No release of a minor version is known to have the restriction.
const NEVER: u32 = u32::MAX;
/// The releases that fixed CVE-2026-33413 and CVE-2026-33343.
const GUARDED: [u32; 4] = [42, 28, 9, 0];
/// etcd 3.6.0 had these checks already.
const MAINTENANCE_GUARDED: [u32; 4] = [42, 28, 0, 0];

struct Restriction {
    /// In etcdctl's words.
    calls: &'static [&'static str],
    /// The first patch release that has it, of etcd 3.4, 3.5, 3.6 and 3.7.
    since: [u32; 4],
    scope: Scope,
    /// Completes "retcd refuses CALLS".
    condition: &'static str,
    advice: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Always,
    /// Only with authentication.
    Auth,
    /// Only with authentication, and without `--allow-legacy-access`.
    Legacy,
}

const RESTRICTIONS: &[Restriction] = &[
    Restriction {
        calls: &["member list"],
        since: GUARDED,
        scope: Scope::Legacy,
        condition: "without a login",
        advice: "Clients such as Patroni 4.0.6 and RabbitMQ 3.10 then cannot connect: upgrade \
                 them, or set --allow-legacy-access",
    },
    Restriction {
        calls: &["endpoint status"],
        since: MAINTENANCE_GUARDED,
        scope: Scope::Legacy,
        condition: "without a login",
        advice: "Give health checks and monitors a user, or set --allow-legacy-access",
    },
    Restriction {
        calls: &["compact"],
        since: GUARDED,
        scope: Scope::Auth,
        condition: "without the root role",
        advice: "A kube-apiserver without that role stops compacting, and the database fills up: \
                 grant the role, or set --auto-compaction-retention",
    },
    Restriction {
        calls: &["alarm disarm"],
        since: GUARDED,
        scope: Scope::Auth,
        condition: "without the root role",
        advice: "Grant that role to maintenance jobs",
    },
    Restriction {
        calls: &["move-leader"],
        since: MAINTENANCE_GUARDED,
        scope: Scope::Auth,
        condition: "without the root role",
        advice: "Grant that role to maintenance jobs",
    },
    Restriction {
        calls: &["downgrade"],
        since: [0, 28, 0, 0],
        scope: Scope::Auth,
        condition: "without the root role",
        advice: "Run it as root",
    },
    Restriction {
        calls: &["alarm list", "lease grant", "lease revoke", "lease timetolive"],
        since: GUARDED,
        scope: Scope::Auth,
        condition: "without a login",
        advice: "Give such clients a user",
    },
    Restriction {
        calls: &["lease keep-alive"],
        since: GUARDED,
        scope: Scope::Legacy,
        condition: "without a valid token and write permission for all keys of the lease",
        advice: "Patroni 4.0.6 then demotes its primary when its token expires: upgrade it, or set \
                 --allow-legacy-access",
    },
    Restriction {
        calls: &["lease list"],
        since: GUARDED,
        scope: Scope::Auth,
        condition: "without a login and read permission for all leased keys",
        advice: "Grant it",
    },
    Restriction {
        calls: &["lease timetolive --keys"],
        since: [26, 9, 0, 0],
        scope: Scope::Auth,
        condition: "without read permission for the keys",
        advice: "Grant it",
    },
    Restriction {
        calls: &["nested txn"],
        since: GUARDED,
        scope: Scope::Auth,
        condition: "without permission for its keys",
        advice: "Grant it before the first member migrates",
    },
    Restriction {
        calls: &["txn put with a lease", "txn put with prev_kv"],
        since: [44, 30, 11, 0],
        scope: Scope::Auth,
        condition: "without the permissions that such a put needs outside a txn",
        advice: "Grant them before the first member migrates",
    },
    Restriction {
        calls: &["watch --from-key"],
        since: [NEVER, 33, 14, 1],
        scope: Scope::Auth,
        condition: "without read permission for the whole range",
        advice: "Grant it, or watch a prefix",
    },
    Restriction {
        calls: &["role grant-permission for an empty range"],
        since: [25, 8, 0, 0],
        scope: Scope::Always,
        condition: "as invalid",
        advice: "Correct the range",
    },
    Restriction {
        calls: &["watch from a negative revision"],
        since: [38, 24, 6, 0],
        scope: Scope::Always,
        condition: "as compacted",
        advice: "Use revision 0",
    },
    Restriction {
        calls: &["get with an invalid sort order"],
        since: [NEVER, NEVER, 0, 0],
        scope: Scope::Always,
        condition: "with an error",
        advice: "Correct the request",
    },
];

pub(crate) fn check(config: &Config, state: &Reader, report: &mut Report) {
    let version = state.cluster_version().and_then(|text| text.parse::<Version>().ok());
    let minor = version.map_or(0, |it| it.minor).max(4);
    let applies = |it: &&Restriction| match it.scope {
        Scope::Always => true,
        Scope::Auth => state.auth_is_enabled(),
        Scope::Legacy => state.auth_is_enabled() && !config.allows_legacy_access,
    };
    for restriction in RESTRICTIONS.iter().filter(applies) {
        let releases = match restriction.first_patch(minor) {
            0 => continue,
            NEVER => format!("3.{minor}"),
            patch => format!("before 3.{minor}.{patch}"),
        };
        let Restriction { calls, scope, condition, advice, .. } = restriction;
        let calls = calls.join("`, `");
        let text =
            format!("retcd refuses `{calls}` {condition}, unlike etcd {releases}. {advice}.");
        // Within retcd's own minor version only corner cases differ.
        if *scope == Scope::Always || minor >= Version::OWN.minor {
            report.changes.push(text);
        } else {
            report.warn(Topic::Clients, text);
        }
    }
}

/// The calls that retcd refuses to some client that etcd 3.`minor`.`patch` serves.
pub fn newly_refused_calls(minor: u32, patch: u32) -> impl Iterator<Item = &'static str> {
    let added = RESTRICTIONS.iter().filter(move |it| patch < it.first_patch(minor));
    added.flat_map(|it| it.calls).copied()
}

impl Restriction {
    fn first_patch(&self, minor: u32) -> u32 {
        self.since.get(minor.saturating_sub(4) as usize).copied().unwrap_or(0)
    }
}
