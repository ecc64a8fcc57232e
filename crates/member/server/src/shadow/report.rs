//! The findings of a shadow, and their presentation in the log, the status and the metrics.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use retcd_api::retcdpb::{ComparedMember, ShadowReport};
use retcd_config::logging;
use retcd_health::shadow_name;
use retcd_startup::shadow_record::{Difference, Record};
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::Member;
use retcd_telemetry::metrics::Metrics;

use crate::node::{Database, Node};

pub(crate) struct Shadow {
    data_dir: PathBuf,
    database: Arc<Database>,
    state: Mutex<State>,
    /// Held while the record is saved.
    saving: Mutex<()>,
}

#[derive(Default)]
struct State {
    record: Record,
    compared_revisions: i64,
    verified_revision: i64,
    matched_at: Option<SystemTime>,
    members: BTreeMap<u64, Findings>,
}

#[derive(Clone, Default)]
struct Findings {
    verified_revision: i64,
    /// Why the last comparison had no result.
    skipped: Option<String>,
    hash_period: Duration,
    watch_error: Option<String>,
    usage: Option<Result<Usage, String>>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    pub(crate) cpu_cores: f64,
    pub(crate) memory_bytes: u64,
    pub(crate) database_bytes: u64,
}

/// The full voters, except `own`.
pub(crate) fn voters(reader: &Reader, own: u64) -> Vec<Member> {
    let mut voters = reader.members();
    voters.retain(|member| member.is_full_voter() && member.id != own);
    voters
}

fn unwatched_voters(report: &ShadowReport) -> u64 {
    report.members.iter().filter(|member| !member.watch_error.is_empty()).count() as u64
}

impl Shadow {
    /// `data_dir` is the configured path.
    pub(crate) fn open(node: &Node, data_dir: &Path) -> Self {
        let data_dir = node.local.directories().through_handle(data_dir);
        let stored = Record::load(&data_dir).unwrap_or_default();
        let record = Record { member: node.local.member_id(), ..stored };
        Shadow {
            data_dir,
            database: node.database.clone(),
            state: Mutex::new(State { record, ..State::default() }),
            saving: Mutex::default(),
        }
    }

    pub(crate) fn report(&self, reader: &Reader) -> ShadowReport {
        let own = self.state.lock().record.member;
        let mut members = voters(reader, own);
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let members = reader.member(own).into_iter().chain(members);
        let state = self.state.lock();
        let mut report = ShadowReport {
            compared_revisions: state.compared_revisions,
            verified_revision: state.verified_revision,
            differences: u32::try_from(state.record.differences.len()).unwrap_or(u32::MAX),
            first_differing_revision: state.first_difference().map_or(0, |it| it.revision),
            members: members.map(|member| state.row(&member)).collect(),
            ..Default::default()
        };
        report.summary = state.summary(unwatched_voters(&report));
        report
    }

    /// Describes the differences, if there are any.
    pub(crate) fn problem(&self) -> Option<String> {
        self.state.lock().problem()
    }

    pub(crate) fn sample(&self, reader: &Reader, metrics: &Metrics) {
        let report = self.report(reader);
        metrics
            .shadow_compared_revisions_total
            .with([])
            .copy_from(report.compared_revisions.cast_unsigned());
        metrics.shadow_differences_total.with([]).copy_from(report.differences.into());
        metrics
            .shadow_verified_revision
            .with([])
            .set_count(report.verified_revision.cast_unsigned());
        metrics
            .shadow_first_differing_revision
            .with([])
            .set_count(report.first_differing_revision.cast_unsigned());
        metrics.shadow_unwatched_voters.with([]).set_count(unwatched_voters(&report));
        let matched_at =
            self.state.lock().matched_at.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        metrics
            .shadow_last_match_timestamp_seconds
            .with([])
            .set_count(matched_at.unwrap_or_default().as_secs());
        metrics.shadow_member_usage.clear();
        for member in report.members.iter().filter(|member| member.database_bytes > 0) {
            let id = format!("{:x}", member.member);
            let usage = &metrics.shadow_member_usage;
            usage.with([&id, "cpu_cores"]).set(member.cpu_cores);
            usage.with([&id, "memory_bytes"]).set_count(member.memory_bytes);
            usage.with([&id, "database_bytes"]).set_count(member.database_bytes);
        }
    }

    pub(crate) fn log(&self, reader: &Reader) {
        let ShadowReport {
            compared_revisions,
            differences,
            first_differing_revision,
            summary,
            members,
            ..
        } = self.report(reader);
        let describe = |it: &ComparedMember| {
            if it.database_bytes == 0 {
                return format!("{}: {}", it.name, it.result);
            }
            let [memory, database] = [it.memory_bytes, it.database_bytes].map(logging::size);
            let cpu = 100.0 * it.cpu_cores;
            format!(
                "{}: {}, CPU {cpu:.1}%, memory {memory}, database {database}",
                it.name, it.result
            )
        };
        let members = members.iter().map(describe).collect::<Vec<_>>().join("; ");
        if differences == 0 {
            tracing::info!(summary, compared_revisions, differences, members, "shadow verdict");
        } else {
            tracing::error!(
                summary,
                compared_revisions,
                differences,
                first_differing_revision,
                members,
                "shadow verdict"
            );
        }
    }

    pub(crate) fn differs_from(&self, voter: u64) -> bool {
        self.state.lock().record.differences.contains_key(&voter)
    }

    pub(crate) fn verified_revision(&self, voter: u64) -> i64 {
        self.state.lock().members.get(&voter).map_or(0, |it| it.verified_revision)
    }

    pub(crate) fn note_match(&self, voter: u64, revisions: RangeInclusive<i64>) {
        let (first, last) = revisions.into_inner();
        let mut state = self.state.lock();
        if let Some(base_revision) = self.database.base_revision() {
            let uncounted = state.verified_revision.max(base_revision).max(first - 1);
            state.compared_revisions += (last - uncounted).max(0);
        }
        state.verified_revision = state.verified_revision.max(last);
        state.matched_at = Some(SystemTime::now());
        let findings = state.members.entry(voter).or_default();
        (findings.verified_revision, findings.skipped) = (last, None);
    }

    pub(crate) fn note_hash_period(&self, voter: u64, period: Duration) {
        self.state.lock().members.entry(voter).or_default().hash_period = period;
    }

    /// Logs the first of consecutive errors.
    pub(crate) fn note_watch_error(&self, voter: u64, error: Option<String>) {
        let mut state = self.state.lock();
        let known = &mut state.members.entry(voter).or_default().watch_error;
        if known.is_none() && error.is_some() {
            let voter = format!("{voter:x}");
            tracing::warn!(
                voter,
                error,
                "the shadow cannot watch all keys of a voter, so it finds a difference only with the next hash"
            );
        }
        *known = error;
    }

    pub(crate) fn note_skipped(&self, voter: u64, reason: String) {
        self.state.lock().members.entry(voter).or_default().skipped = Some(reason);
    }

    pub(crate) fn note_usage(&self, member: u64, usage: Result<Usage, String>) {
        self.state.lock().members.entry(member).or_default().usage = Some(usage);
    }

    /// Saves the difference before it is reported, so that a restart does not forget it. Returns true if it is new or more precise.
    pub(crate) async fn note_difference(
        self: &Arc<Self>,
        voter: u64,
        difference: Difference,
    ) -> bool {
        let shadow = self.clone();
        let save = tokio::task::spawn_blocking(move || {
            let _saving = shadow.saving.lock();
            let mut record = shadow.state.lock().record.clone();
            if record.differences.insert(voter, difference) == Some(difference) {
                return false;
            }
            if let Err(error) = record.save(&shadow.data_dir) {
                tracing::warn!(%error, "cannot save the difference that this shadow has found");
            }
            shadow.state.lock().record = record;
            true
        });
        save.await.unwrap_or(false)
    }
}

impl State {
    fn first_difference(&self) -> Option<&Difference> {
        self.record.differences.values().min_by_key(|it| (it.revision, !it.is_first))
    }

    fn problem(&self) -> Option<String> {
        let first = self.first_difference()?;
        let ids: Vec<_> = self.record.differences.keys().map(|id| format!("{id:x}")).collect();
        let noun = if ids.len() == 1 { "voter" } else { "voters" };
        Some(format!(
            "the shadow's keys differ from those of {noun} {}; {first}",
            ids.join(" and ")
        ))
    }

    fn summary(&self, unwatched_voters: u64) -> String {
        let verdict = match (self.problem(), self.matched_at) {
            (Some(problem), _) => {
                format!("Difference found: {problem}. Do not migrate until the cause is known.")
            }
            (None, None) => "No revision has been compared yet.".to_owned(),
            (None, Some(at)) => format!(
                "No differences in {} compared revisions, up to revision {}. {} The last match was {} s ago.",
                self.compared_revisions,
                self.verified_revision,
                self.scope(),
                at.elapsed().unwrap_or_default().as_secs()
            ),
        };
        let delay = match unwatched_voters {
            0 => String::new(),
            count => format!(
                " The shadow cannot watch {count} of the voters, so it finds differences later."
            ),
        };
        format!(
            "{verdict}{delay} The shadow takes up a learner slot until you run `etcdctl member remove {:x}`.",
            self.record.member
        )
    }

    fn scope(&self) -> &'static str {
        if self.compared_revisions == 0 {
            "This proves nothing yet: only revisions that the shadow has applied since its start \
             count, not copied ones."
        } else {
            "Only revisions that the shadow has applied since its start count, not copied ones."
        }
    }

    fn row(&self, member: &Member) -> ComparedMember {
        let findings = self.members.get(&member.id).cloned().unwrap_or_default();
        let mut row = ComparedMember {
            result: match (self.record.differences.get(&member.id), findings.skipped) {
                _ if member.id == self.record.member => "this shadow".to_owned(),
                (Some(difference), _) => difference.to_string(),
                (None, Some(reason)) => format!("last comparison skipped: {reason}"),
                (None, None) if findings.verified_revision == 0 => "not compared yet".to_owned(),
                (None, None) => format!("matches at revision {}", findings.verified_revision),
            },
            ..Default::default()
        };
        if !self.record.differences.contains_key(&member.id) {
            row.hash_period_seconds = findings.hash_period.as_secs();
            row.watch_error = findings.watch_error.unwrap_or_default();
        }
        match findings.usage {
            Some(Ok(usage)) => {
                row.cpu_cores = usage.cpu_cores;
                row.memory_bytes = usage.memory_bytes;
                row.database_bytes = usage.database_bytes;
            }
            Some(Err(error)) => row.metrics_error = error,
            None => {}
        }
        (row.member, row.name) = (member.id, shadow_name::plain(&member.name).to_owned());
        row
    }
}
