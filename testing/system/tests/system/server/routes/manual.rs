//! Generates the tables of the manual's security model.

use retcd_routes::{AdminRoute, Effect, PeerRoute, Permission, Policy, Rpc};
use retcd_testkit::generated_end;

const MARK: &str = "<!-- the rest is written by a test; see CONTRIBUTING.md -->\n";

#[test]
fn the_security_model_lists_every_route() {
    let methods = Rpc::ALL.iter().map(|rpc| {
        let (_, service) = rpc.service().rsplit_once('.').unwrap();
        let (paths, policy) = (codes(rpc.gateway_paths()), rpc.policy());
        let (method, needs, audit) = (rpc.method(), needs(policy), audit(policy));
        format!("| `{service}.{method}` | {paths} | {needs} | {audit} |")
    });
    let paths = AdminRoute::ALL.iter().map(|route| {
        let ports = if route.is_on_metrics_port() { "client, metrics" } else { "client" };
        let (paths, policy) = (codes(route.patterns()), route.policy());
        format!("| {paths} | {ports} | {} | {} |", needs(policy), audit(policy))
    });
    let peers = PeerRoute::ALL.iter().map(|route| {
        let (paths, policy) = (codes(route.patterns()), route.policy());
        format!("| {paths} | `{}` | {} | {} |", route.name(), needs(policy), audit(policy))
    });
    let tables = [
        table("gRPC and the JSON gateway", "Method | Path under `/v3/`", methods),
        table("Other HTTP routes", "Path | Ports", paths),
        table("Peer routes", "Path | Name", peers),
    ];
    generated_end("secure/model.md", MARK, &tables.concat());
}

fn table(title: &str, columns: &str, rows: impl Iterator<Item = String>) -> String {
    let rows = rows.collect::<Vec<_>>().join("\n");
    format!("\n## {title}\n\n| {columns} | Needs | Audited |\n|---|---|---|---|\n{rows}\n")
}

fn codes(texts: &[&str]) -> String {
    texts.iter().map(|text| format!("`{text}`")).collect::<Vec<_>>().join(", ")
}

fn needs(policy: Policy) -> String {
    let options =
        policy.options.iter().map(|(name, it)| format!("; for {name}: {}", describe(*it)));
    [describe(policy.permission).to_owned()].into_iter().chain(options).collect()
}

fn describe(permission: Permission) -> &'static str {
    match permission {
        Permission::Anyone => "nothing",
        Permission::Login => "a login",
        Permission::Read => "`read`",
        Permission::Write => "`write`",
        Permission::ReadWrite => "`readwrite`",
        Permission::ReadLease => "`read` on the lease's keys",
        Permission::WriteLease => "`write` on the lease's keys",
        Permission::ReadAllLeases => "`read` on the keys of all leases",
        Permission::Owner => "the root role, except for the caller's own",
        Permission::Root => "the root role",
        Permission::RootOrMember => "a token with the root role, or membership",
        Permission::Member => "membership",
        Permission::TransferId => "the random ID from `DatabaseOpen`",
        Permission::JoinToken => "a join token, or peer mTLS",
    }
}

fn audit(policy: Policy) -> String {
    let when = match policy.effect {
        Effect::Change => "yes",
        Effect::Read => "as a read",
        Effect::Probe => "no",
    };
    match policy.audit_fields {
        [] => when.to_owned(),
        fields => format!("{when}: {}", codes(fields)),
    }
}
