//! The bundle for a bug report: the report, and each member's status, settings and metrics, in one JSON file.
//!
//! Fields, flags and metric labels are copied by allowlist. The members' error texts are left out.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;

use retcd_api::etcdserverpb::{Member, StatusResponse};
use retcd_health::Report;
use retcd_health::facts::{Facts, Observed};
use retcd_health::hash_comparison::{Content, Digest};
use retcd_health::metrics::{Metrics, Sample};
use serde_json::{Value, json};

/// Labels whose values neither clients nor operators choose. A sample with any other label is left out.
const LABELS: &str = "API From Local Remote To Type action alarm_type cluster_version code file grpc_code grpc_method \
    grpc_service grpc_type hop kind le member_id op quantile queue server_go_version server_id server_version severity stage state status \
    success thread type use version";
/// The metrics whose label `name` is safe. Elsewhere it may be a user or a prefix.
const WITH_SAFE_NAME: [&str; 3] =
    ["etcd_server_feature_enabled", "etcd_server_healthcheck", "etcd_server_healthchecks_total"];

/// Fails if the file exists, since that would keep its owner and mode.
pub(crate) fn save_bundle(path: &str, facts: &Facts, report: &Report) -> io::Result<()> {
    let text = format!("{:#}\n", bundle(facts, report));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(text.as_bytes()).inspect_err(|_| drop(std::fs::remove_file(path)))
}

fn bundle(facts: &Facts, report: &Report) -> Value {
    let mut bundle = report.to_json(facts);
    bundle["etcdctl_release"] = json!(env!("CARGO_PKG_VERSION"));
    bundle["unix_time"] = json!(facts.request.now);
    for finding in bundle["findings"].as_array_mut().into_iter().flatten() {
        finding["detail"] = Value::Null;
    }
    // Commands name users and files.
    for pointer in ["/plan", "/notices", "/verdict/problems", "/verdict/warnings"] {
        bundle.pointer_mut(pointer).map(Value::take);
    }
    for (position, member) in facts.members.iter().enumerate() {
        let (entry, seen) = (&mut bundle["members"][position], &member.seen);
        entry["status"] = observed(&seen.status, status);
        entry["member_list"] =
            observed(&seen.list, |list| list.members.iter().map(listed).collect());
        entry["settings"] = observed(&seen.settings, |settings| json!(settings));
        entry["metrics"] = observed(&seen.metrics, metrics);
        entry["clock_offset_seconds"] = observed(&seen.clock_offset, |bounds| json!(bounds));
        entry["hash"] = observed(&member.digest, digest);
    }
    for chain in &facts.chains {
        bundle["certificates"][chain.source.to_string()] =
            observed(&chain.periods, |periods| json!(periods));
    }
    redact(bundle)
}

fn observed<T>(fact: &Observed<T>, convert: impl FnOnce(&T) -> Value) -> Value {
    fact.as_ref().map_or_else(|reason| json!({"missing": reason.to_string()}), convert)
}

fn status(status: &StatusResponse) -> Value {
    json!({
        "revision": status.header.map(|header| header.revision),
        "leader": format!("{:x}", status.leader),
        "raft_term": status.raft_term,
        "raft_index": status.raft_index,
        "raft_applied_index": status.raft_applied_index,
        "db_size": status.db_size,
        "db_size_in_use": status.db_size_in_use,
        "db_size_quota": status.db_size_quota,
        "storage_version": status.storage_version,
        "error_count": status.errors.len(),
    })
}

fn listed(member: &Member) -> Value {
    json!({
        "id": format!("{:x}", member.id),
        "is_learner": member.is_learner,
        "peer_urls": member.peer_ur_ls,
        "client_urls": member.client_ur_ls,
    })
}

fn digest(digest: &Digest) -> Value {
    let revision = digest.revision;
    match digest.content {
        Content::Hash { has_keys: Some(false), .. } => {
            json!({"revision": revision, "missing": "no keys"})
        }
        Content::Hash { compact_revision, hash, .. }
        | Content::OtherCompaction { compact_revision, hash } => {
            json!({"revision": revision, "compact_revision": compact_revision, "hash": hash})
        }
        Content::NoRevision { .. } => json!({"revision": revision, "missing": "no such revision"}),
    }
}

/// Lines in Prometheus's text format.
fn metrics(metrics: &Metrics) -> Value {
    let line = |Sample { name, labels, value }: &Sample| {
        let mut pairs = Vec::new();
        for (label, value) in labels {
            let is_safe = LABELS.split(' ').any(|known| known == label)
                || label == "name" && WITH_SAFE_NAME.contains(&name.as_str());
            pairs.push(is_safe.then(|| format!("{label}=\"{value}\""))?);
        }
        Some(if pairs.is_empty() {
            format!("{name} {value}")
        } else {
            format!("{name}{{{}}} {value}", pairs.join(","))
        })
    };
    metrics.samples.iter().filter_map(line).collect()
}

/// Hides each word with the user information or the query of a URL. etcd accepts both in the URLs of members.
fn redact(value: Value) -> Value {
    let hide = |text: &str| {
        let words =
            text.split(' ').map(|word| if word.contains(['@', '?']) { "(hidden)" } else { word });
        words.collect::<Vec<_>>().join(" ")
    };
    match value {
        Value::String(text) => hide(&text).into(),
        Value::Array(items) => items.into_iter().map(redact).collect(),
        Value::Object(fields) => {
            fields.into_iter().map(|(key, value)| (hide(&key), redact(value))).collect()
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use retcd_api::etcdserverpb::MemberListResponse;
    use retcd_health::facts::{Chain, ChainSource, Issuer, Missing, Request};
    use retcd_health::{Response, Settings, condition, examine, merge};

    use super::*;

    #[test]
    fn a_bundle_omits_error_texts_commands_unknown_labels_and_credentials_in_urls() {
        let client_ur_ls = vec!["http://a:SECRET@b:1".into()];
        let members = vec![Member { id: 1, name: "a".into(), client_ur_ls, ..Member::default() }];
        let mut response = Response::missing("b:1", &Missing::Login);
        response.member_id = Some(1);
        response.seen.list = Ok(MemberListResponse { header: None, members });
        response.seen.metrics = Ok(Metrics::parse("a{name=\"SECRET\"} 1\nb{new=\"SECRET\"} 1"));
        response.seen.settings = Ok(Settings::parse(["--data-dir=/SECRET"]));
        let mut facts = merge(Request::default(), &[response], None);
        facts.request.shell.flags.push(("user", "SECRET".into()));
        let codes = (0..).map_while(|code| condition::Code::try_from(code).ok());
        facts.members[0].conditions = Ok(codes.map(|it| condition::new(it, "SECRET")).collect());
        let source = ChainSource::PeerUrl("https://b:1?token=SECRET".into());
        facts.chains.push(Chain { source, periods: Ok(Vec::new()), issuer: Issuer::Unknown });
        let bundle = bundle(&facts, &examine(&facts)).to_string();
        assert!(bundle.contains("backup-stale") && !bundle.contains("SECRET"), "{bundle}");
    }
}
