//! The parts of a report that describe the time after the migration: changes in behavior, and the rollback.

use retcd_config::Config;
use retcd_conversion::Version;
use retcd_go_format::size::format as size;
use retcd_net::Url;

use crate::data::Migration;
use crate::{Report, Topic};

pub(crate) fn describe(config: &Config, migration: &Migration, report: &mut Report) {
    let version = migration.state.cluster_version().and_then(|text| text.parse::<Version>().ok());
    let has_v2_api = version.is_none_or(|version| version <= Version::V3_5);
    if migration.is_restore && has_v2_api {
        report.warn(
            Topic::V2Keys,
            "a snapshot has no v2 keys; check a data directory to see whether the cluster has any",
        );
    }
    if !migration.old_peers.is_empty() {
        report.warn(Topic::OldMember, "etcd 3.4 and retcd cannot form a cluster: all members must be stopped before the first retcd starts");
    }
    let keys = &config.encryption;
    let is_plain = keys.key_file.is_empty() && keys.key_command.is_empty();
    let until = if is_plain { "you delete it" } else { "all other files are encrypted" };
    let kept = format!(
        "etcd's database ({}) is kept as member/snap/db.bbolt until {until}.",
        size(migration.source_bytes)
    );
    let has_tls = config.listen_client_urls.iter().chain(&config.listen_peer_urls).any(Url::is_tls);
    let changes = [
        (
            true,
            "The database becomes an LMDB file, which etcd and bbolt tools cannot open. Snapshots keep etcd's format.",
        ),
        (!migration.is_restore, &kept),
        (
            migration.is_restore,
            "The restore creates a new cluster, without the writes after the snapshot.",
        ),
        (
            migration.database.size.is_compressed,
            "Values are compressed, and the quota counts the compressed size.",
        ),
        (version < Some(Version::OWN), "The member has the API and the flag defaults of etcd 3.7."),
        (
            has_v2_api,
            "There is no v2 API. A retcd member exits if a client writes a v2 key through an etcd member.",
        ),
        (
            version < Some(Version::V3_6),
            "Errors in streams of the JSON gateway have `code` instead of `grpc_code`, `http_code` and `http_status`.",
        ),
        (
            has_tls,
            "TLS 1.2 has only cipher suites with forward secrecy and AES-GCM or ChaCha20, and sessions are not resumed.",
        ),
        (
            has_v2_api && has_tls && config.client_security.tls.requires_client_certificates(),
            "Client certificates that are signed with SHA-1, or have RSA keys below 1024 bits, are refused. This check cannot see them.",
        ),
        (
            config.heals_itself(),
            "A member with damaged files replaces itself from the other members (--self-heal).",
        ),
        (
            config.auto_disarm_after.is_some(),
            "The NOSPACE alarm is disarmed once there is space again (--auto-disarm-after).",
        ),
        (
            config.console.mode != retcd_console::Mode::Off,
            "The client URLs serve a web console at /console/ (--console).",
        ),
        (true, "There are no go_* metrics."),
    ];
    report.changes = changes
        .iter()
        .filter(|(applies, _)| *applies)
        .map(|(_, text)| (*text).to_owned())
        .collect();
    report.rollback = rollback(config, migration, version);
}

fn rollback(config: &Config, migration: &Migration, version: Option<Version>) -> Vec<String> {
    if version.is_some_and(|version| version < Version::V3_5) {
        let source =
            if migration.is_restore { "the snapshot" } else { "a copy of each data directory" };
        return vec![
            format!(
                "There is no export to etcd 3.4. Keep {source}; a rollback to it loses all later writes."
            ),
            "For a rollback without loss, upgrade to etcd 3.5 before you migrate.".to_owned(),
        ];
    }
    let release = version.map_or_else(|| "etcd".to_owned(), |version| format!("etcd {version}"));
    let hold = if config.holds_cluster_version {
        "--hold-cluster-version is set, so the cluster version and the feature level do not rise."
    } else {
        "Add --hold-cluster-version to each retcd member. Without it, the cluster version and the feature level rise when the last \
         etcd member is gone."
    };
    let wal_flag = config.wal_dir.as_ref().map(|dir| format!(" --wal-dir {}", dir.display()));
    vec![
        hold.to_owned(),
        format!(
            "While the version is held, any single member can return to {release}: stop it, run `etcdutl export --data-dir {}{} \
             --in-place`, and start etcd with its old settings. Keep etcd's --quota-backend-bytes and --max-learners for \
             retcd's first start, which records them for the rollback.",
            config.data_dir.display(),
            wal_flag.unwrap_or_default()
        ),
        "To release the hold, restart the members without the flag. Until then, limits, observers and arbiters are refused.".to_owned(),
    ]
}
