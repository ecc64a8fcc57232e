//! Start: reads the state from a backend.

use std::ops::ControlFlow;
use std::sync::Arc;

use prost::Message;
use retcd_api::etcdserverpb::{AlarmMember, AlarmType};
use retcd_api::leasepb;
use retcd_mutants::{Mutant, is_on};

use crate::alarm::Alarms;
use crate::auth::Auth;
use crate::backend::{Backend, Failure};
use crate::backup::Backup;
use crate::cluster::Cluster;
use crate::flush::Pending;
use crate::history::HistoryRecord;
use crate::lease::Lessor;
use crate::limits::LimitTable;
use crate::mvcc::index::Index;
use crate::mvcc::tail::Tail;
use crate::mvcc::{Compactions, RecordKey};
use crate::operations::load::{Loaded, load};
use crate::recent_reads::RecentReads;
use crate::rules::Levels;
use crate::schema::{Bucket, meta, parse_conf_state, parse_number};
use crate::stamps;
use crate::store::{Store, Tally};

/// Reads everything. The leases go to `lessor`, with their keys.
pub(crate) fn open(
    backend: Arc<dyn Backend>,
    lessor: &mut Lessor,
    recent_reads: Arc<RecentReads>,
    holds_keys: bool,
) -> Result<Store, Failure> {
    lessor.restore(stored_leases(&*backend)?);
    let Loaded { index, sizes, runs, revision } = load(&*backend, lessor)?;
    let finished = compact_revision(&*backend, meta::FINISHED_COMPACT_REVISION)?;
    let scheduled = compact_revision(&*backend, meta::SCHEDULED_COMPACT_REVISION)?;
    let compacted = finished.max(scheduled);
    // The newest records may have been compacted away, and then the compaction is what remains of their revision.
    let revision = revision.max(compacted).max(1);

    let mut compactions = Compactions::new(finished, runs);
    if scheduled > finished {
        compactions.resume(scheduled);
    }
    let applied_index = number(&*backend, meta::CONSISTENT_INDEX)?;
    let counted = if is_on(Mutant::ForgetLimitUse) { &Index::default() } else { &index };
    let limits = LimitTable::new(&LimitTable::read(&*backend)?, &LimitTable::default(), counted);
    let conf_state = backend.get(Bucket::Meta, meta::CONF_STATE)?;
    let conf_state = conf_state.map(|json| parse_conf_state(&json)).transpose()?;
    let mut cluster = stored_cluster(&*backend, applied_index)?;
    let mut pending = Pending::new(applied_index);
    if let Some(conf_state) = conf_state.as_ref().filter(|it| !it.voters.is_empty()) {
        cluster.follow(conf_state).into_iter().for_each(|change| pending.push(change));
    }
    let applied_term = number(&*backend, meta::TERM)?;
    // A log begins with one entry of term 1 per member.
    let is_at_start = applied_term == 1 && applied_index <= cluster.members().count() as u64;
    let start_revision = is_at_start.then_some(revision);
    let (mut history, mut change) = HistoryRecord::open(&*backend, holds_keys, start_revision)?;
    let alarms = stored_alarms(&*backend)?;
    if is_at_start {
        let members = alarms.list(AlarmType::Nospace).into_iter().map(|alarm| alarm.member_id);
        change = history.set_restored_alarms(members).or(change);
    }
    if let Some(change) = change {
        pending.push(change);
    }
    Ok(Store {
        history: history.into(),
        limits: Arc::new(limits),
        stamps: stamps::Unflushed::default(),
        index,
        is_index_lost: false,
        tail: Tail::new(revision),
        pending,
        revision,
        newest: revision,
        compacted,
        compactions,
        applied_index,
        applied_term,
        conf_state,
        stored_etcd_release: number(&*backend, meta::ETCD_RELEASE)?,
        cluster: cluster.into(),
        alarms: alarms.into(),
        auth: stored_auth(&*backend)?.into(),
        cached_bytes: 0,
        recent_reads,
        is_cache_full: false,
        scratch: Vec::new(),
        tally: Tally::default(),
        sizes,
        generation: 0,
        backend,
    })
}

fn compact_revision(backend: &dyn Backend, key: &[u8]) -> Result<i64, Failure> {
    let Some(bytes) = backend.get(Bucket::Meta, key)? else { return Ok(-1) };
    match RecordKey::decode(&bytes) {
        Some((revision, _)) => Ok(revision.main),
        None => Err(Failure::new("a compaction revision in bucket `meta` is no revision")),
    }
}

fn number(backend: &dyn Backend, key: &[u8]) -> Result<u64, Failure> {
    backend.get(Bucket::Meta, key)?.map_or(Ok(0), |value| parse_number(&value))
}

fn stored_leases(backend: &dyn Backend) -> Result<Vec<leasepb::Lease>, Failure> {
    let mut leases = Vec::new();
    for_each_entry(backend, Bucket::Lease, |_, value| {
        leases.push(
            leasepb::Lease::decode(value)
                .map_err(|error| Failure::because("a stored lease", error))?,
        );
        Ok(())
    })?;
    Ok(leases)
}

fn stored_alarms(backend: &dyn Backend) -> Result<Alarms, Failure> {
    let mut alarms = Alarms::default();
    for_each_entry(backend, Bucket::Alarm, |key, _| {
        alarms.restore(
            &AlarmMember::decode(key).map_err(|error| Failure::because("a stored alarm", error))?,
        );
        Ok(())
    })?;
    Ok(alarms)
}

fn stored_auth(backend: &dyn Backend) -> Result<Auth, Failure> {
    let mut auth = Auth::default();
    for bucket in [Bucket::Auth, Bucket::AuthUsers, Bucket::AuthRoles] {
        for_each_entry(backend, bucket, |key, value| auth.restore(bucket, key, value))?;
    }
    auth.restored();
    Ok(auth)
}

fn stored_cluster(backend: &dyn Backend, applied_index: u64) -> Result<Cluster, Failure> {
    let mut cluster = Cluster::new(Levels::read(backend, applied_index)?, Backup::read(backend)?);
    for bucket in [Bucket::Members, Bucket::MembersRemoved, Bucket::Cluster] {
        for_each_entry(backend, bucket, |key, value| cluster.restore(bucket, key, value))?;
    }
    Ok(cluster)
}

fn for_each_entry(
    backend: &dyn Backend,
    bucket: Bucket,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut outcome = Ok(());
    backend.scan(bucket, &[], &mut |key, value| {
        outcome = visit(key, value);
        if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    outcome
}
