//! [`MemberProfile`]: how a member's kind changes what it stores and serves. No other file of the server reads `--arbiter`.

use std::path::PathBuf;

use prost::Message;
use retcd_api::etcdserverpb::Metadata;
use retcd_config::Config;
use retcd_state_machine::cluster::MemberKind;
use retcd_storage::data_dir::Layout;
use retcd_storage::fs::RealFs;
use retcd_storage::wal;

use crate::shadow_record::Record;

const SEGMENT_BYTES_MIN: u64 = 4_000_000;
/// A longer log gets larger segments, since a reader keeps all of them open.
const SEGMENTS_MAX: u64 = 150;

pub struct MemberProfile {
    /// The kind that the flags ask for. The cluster may have added an observer that has no such flag.
    pub kind: MemberKind,
    /// Without keys, a member neither serves data nor compares it with other members.
    pub holds_keys: bool,
    pub layout: Layout,
    pub(crate) segment_bytes: u64,
    /// WAL bytes that an arbiter keeps for lagging members. `None`: `--max-wals` applies.
    pub retained_log_bytes: Option<u64>,
    /// Applied entries that stay in memory for followers that lag.
    pub catch_up_entries: u64,
    /// The client URLs to publish. Clients that use all members skip a member without any.
    pub client_urls: Vec<String>,
}

impl MemberProfile {
    /// # Errors
    /// The data directory has the files of another kind of member.
    pub fn of(config: &Config) -> Result<Self, OtherKind> {
        let dir = &config.data_dir;
        let (member, arbiter) = (Layout::new(dir, config.wal_dir.clone()), Layout::of_arbiter(dir));
        let is_used = |layout: &Layout| wal::exists(&RealFs, &layout.wal_dir());
        let segment_bytes = config.arbiter_log_bytes / SEGMENTS_MAX;
        if is_used(&member) || member.backend_path().exists() {
            let is_own = |record: Record| own_id(&member).is_none_or(|id| id == record.member);
            match (Record::load(dir).is_some_and(is_own), config.joining.is_shadow) {
                (true, false) => return Err(OtherKind::Shadow(dir.clone())),
                (false, true) => return Err(OtherKind::NoShadow(dir.clone())),
                (true, true) | (false, false) => {}
            }
        }
        match config.is_arbiter {
            true if is_used(&member) => Err(OtherKind::Member(dir.clone())),
            false if is_used(&arbiter) => Err(OtherKind::Arbiter(dir.clone())),
            true => Ok(MemberProfile {
                kind: MemberKind::Arbiter,
                holds_keys: false,
                layout: arbiter,
                segment_bytes: segment_bytes.clamp(SEGMENT_BYTES_MIN, wal::SEGMENT_BYTES),
                retained_log_bytes: Some(config.arbiter_log_bytes),
                catch_up_entries: 0,
                client_urls: Vec::new(),
            }),
            false => Ok(MemberProfile {
                kind: if config.joining.is_observer {
                    MemberKind::Observer
                } else {
                    MemberKind::Full
                },
                holds_keys: true,
                layout: member,
                segment_bytes: wal::SEGMENT_BYTES,
                retained_log_bytes: None,
                catch_up_entries: config.snapshot_catchup_entries,
                client_urls: config.advertise_client_urls.to_strings(),
            }),
        }
    }
}

/// The member ID in the WAL's metadata.
pub fn own_id(layout: &Layout) -> Option<u64> {
    let mut log = wal::Reader::open(&RealFs, &layout.wal_dir()).ok()?;
    while let Some(item) = log.next_item().ok()? {
        if item.kind == wal::RecordType::Metadata {
            return Some(Metadata::decode(item.data).ok()?.node_id);
        }
    }
    None
}

/// The data directory belongs to an arbiter or a shadow but that flag is not set, or the reverse.
#[derive(Debug, thiserror::Error)]
pub enum OtherKind {
    #[error("{} has the files of an arbiter, which holds no keys: start it with --arbiter", .0.display())]
    Arbiter(PathBuf),
    #[error("{} has the files of a member with keys: an arbiter needs an empty data directory", .0.display())]
    Member(PathBuf),
    #[error("{} has the files of a shadow: add --shadow. Without that flag, --join makes a host with an empty directory a voter", .0.display())]
    Shadow(PathBuf),
    #[error("{} has the files of a member that is not a shadow: give the shadow a new data directory", .0.display())]
    NoShadow(PathBuf),
}
