//! Publication: after a start, the member proposes its name, its client URLs, the newest [rules] that it knows, and where
//! its [backup] is.
//!
//! [rules]: retcd_state_machine::rules
//! [backup]: retcd_state_machine::backup

use std::time::Duration;

use prost::Message;
use retcd_api::error::RpcError;
use retcd_api::membershippb;
use retcd_config::{Config, logging};
use retcd_health::shadow_name;
use retcd_peer::Minor;
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::MemberKind;
use retcd_state_machine::rules::NEWEST_LEVEL;

use super::versions::{held_version, set_version};
use crate::node::{Extended, LocalMember, Node, Request, Status};

/// Both intervals poll only local state, so they can be short.
const LEADER_POLL: Duration = Duration::from_millis(1);
const MEMBER_POLL: Duration = Duration::from_millis(5);
/// Pause after a proposal has failed, however long that took.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Waits for a leader and publishes this member. A sole voter starts the election itself, and sets the first cluster
/// version.
pub(crate) async fn publish(node: &Node, reader: &Reader, config: &Config) {
    while node.status.leader().is_none() {
        if node.status.is_sole_voter() {
            node.leadership.campaign();
        }
        tokio::time::sleep(LEADER_POLL).await;
    }
    // The entry that adds this member must be applied first.
    while reader.member(node.local.member_id()).is_none() {
        tokio::time::sleep(MEMBER_POLL).await;
    }
    super::list_repair::adopt_advertised_urls(node, reader, config).await;
    let membershippb::Attributes { name, client_urls } = own_attributes(&node.local, config);
    let attributes = format!("{{Name:{name} ClientURLs:[{}]}}", client_urls.join(" "));
    let levels = levels_to_publish(node, reader, config).await;
    propose_attributes(node, reader, config, &levels, None).await;
    tracing::info!(
        local_member_id = %format!("{:x}", node.local.member_id()),
        local_member_attributes = attributes,
        cluster_id = %format!("{:x}", node.local.cluster_id()),
        publish_timeout = %logging::took(config.request_timeout()),
        "published local member to cluster through raft"
    );
    warn_of_other_kind(&node.status, config);
    if config.holds_cluster_version {
        tracing::info!(
            cluster_version = reader.cluster_version(),
            feature_level = own_level(reader, config),
            "holding the cluster version and the feature level; to release them, restart every member without --hold-cluster-version"
        );
    } else if let Some(version) = held_version(reader).filter(|_| !node.local.is_shadow()) {
        tracing::warn!(
            cluster_version = version.short_text(),
            "--hold-cluster-version is not set; the rollback of single members closes once no member \
             runs the older etcd or has that flag"
        );
    }
    if node.status.is_sole_voter() && reader.cluster_version().is_none() {
        set_version(&node.proposer, Minor::own()).await;
    }
}

/// A shadow publishes no client URL, so that applications never find it in the member list.
fn own_attributes(local: &LocalMember, config: &Config) -> membershippb::Attributes {
    let urls = &local.profile().client_urls;
    let (name, client_urls) = if local.is_shadow() {
        (shadow_name::encode(&config.name, urls), Vec::new())
    } else {
        (config.name.clone(), urls.clone())
    };
    membershippb::Attributes { name, client_urls }
}

/// Warns if `--observer` disagrees with this member's kind. Adding or removing the flag does not change an existing member.
fn warn_of_other_kind(status: &Status, config: &Config) {
    let mismatch = match (status.kind() == MemberKind::Observer, config.joining.is_observer) {
        (true, false) if !config.joining.urls.is_empty() => {
            "this member is an observer and has no vote, although --observer is not set"
        }
        (false, true) => "this member is not an observer, although --observer is set",
        _ => return,
    };
    tracing::warn!(
        "{mismatch}; to change that, run `etcdctl member remove`, set --join and --cluster-id=any, and only then empty its data directory"
    );
}

/// Records in the replicated state that the backup has a copy of the database, and whether its directory is a mount point.
pub(crate) async fn publish_backup_copy(
    node: &Node,
    reader: &Reader,
    config: &Config,
    is_mounted: bool,
) {
    let levels = levels_to_publish(node, reader, config).await;
    propose_attributes(node, reader, config, &levels, Some(is_mounted)).await;
}

/// The feature levels to publish. Never empty, since the member's attributes are published with each level.
async fn levels_to_publish(node: &Node, reader: &Reader, config: &Config) -> Vec<u32> {
    // The level to hold must not come from a stale state.
    while config.holds_cluster_version
        && !matches!(node.reads.read_barrier().await, Ok(()) | Err(RpcError::Stopped))
    {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    let level = own_level(reader, config);
    let missing = reader.missing_rules_levels(node.local.member_id(), level);
    if missing.is_empty() { vec![level] } else { missing }
}

fn own_level(reader: &Reader, config: &Config) -> u32 {
    if config.holds_cluster_version { reader.held_rules_level() } else { NEWEST_LEVEL }
}

/// Publishes this member again whenever the members' feature levels were reset.
pub(crate) async fn keep_rules_published(node: &Node, reader: &Reader, config: &Config) {
    loop {
        // Publish without delay: if this member fails first, the cluster stays at level 0 until it returns.
        node.membership.publications_changed().await;
        if reader.member(node.local.member_id()).is_some() {
            let missing =
                reader.missing_rules_levels(node.local.member_id(), own_level(reader, config));
            propose_attributes(node, reader, config, &missing, None).await;
        }
    }
}

/// Proposes this member's attributes once per feature level. `mounted_backup` is set if the backup has a copy, and tells
/// whether its directory is a mount point.
async fn propose_attributes(
    node: &Node,
    reader: &Reader,
    config: &Config,
    rules_levels: &[u32],
    mounted_backup: Option<bool>,
) {
    let local = &node.local;
    let backup = config.backup.as_ref().map(|backup| membershippb::BackupPlace {
        location: backup.location.clone(),
        is_encrypted: backup.key_file.is_some(),
        has_copy: mounted_backup.is_some(),
        is_mounted: mounted_backup.unwrap_or_default(),
    });
    for rules_level in rules_levels {
        let publish = membershippb::ClusterMemberAttrSetRequest {
            member_id: local.member_id(),
            member_attributes: Some(own_attributes(local, config)),
            rules_level: *rules_level,
            backup: backup.clone(),
            is_arbiter: !local.profile().holds_keys,
        };
        let mut message = publish.encode_to_vec();
        reader.history_record().declare(config.learners_max(), &mut message);
        propose_until_done(node, Request::ClusterMemberAttrSet, &message).await;
    }
}

async fn propose_until_done(node: &Node, request: Request, message: &[u8]) {
    loop {
        let installed = node.status.database_installed();
        let outcome = match node.proposer.propose(request, &Extended(message), None) {
            Ok(pending) => tokio::select! {
                outcome = pending => outcome.map(drop),
                // If the installed database already contains the request, no answer will come.
                () = installed => continue,
            },
            Err(error) => Err(error),
        };
        match outcome {
            Ok(()) | Err(RpcError::Stopped) => return,
            Err(error) => {
                tracing::warn!(%error, ?request, "an internal request failed; retrying");
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
