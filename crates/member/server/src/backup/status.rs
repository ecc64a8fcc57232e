//! [`BackupStatus`]: the backup's lag and problems.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use retcd_api::retcdpb::BackupState;
use retcd_backup::Tail;
use retcd_backup::writer::{LAG_MAX, Status};
use retcd_telemetry::metrics::Metrics;

/// The backup's progress, for metrics and the member's status. Clones share the state.
#[derive(Clone)]
pub(crate) struct BackupStatus {
    pub(super) tail: Arc<Tail>,
    pub(super) status: Arc<Status>,
}

impl BackupStatus {
    pub(crate) fn sample(&self, metrics: &Metrics) {
        let Status { is_writing, failures, written_bytes, copied_ms, .. } = &*self.status;
        metrics.backup_lag_seconds.set(self.tail.lag().as_secs_f64());
        metrics.backup_has_problem.set_bool(self.problem().is_some());
        metrics.backup_is_writing.set_bool(is_writing.load(Ordering::Relaxed));
        metrics.backup_failures_total.copy_from(failures.load(Ordering::Relaxed));
        metrics.backup_written_bytes_total.copy_from(written_bytes.load(Ordering::Relaxed));
        let copied = copied_ms.load(Ordering::Relaxed) / 1000;
        metrics.backup_last_copy_timestamp_seconds.set_count(u64::try_from(copied).unwrap_or(0));
    }

    pub(crate) fn state(&self) -> BackupState {
        BackupState {
            is_writing: self.status.is_writing.load(Ordering::Relaxed),
            lag_seconds: self.tail.lag().as_secs_f64(),
            copy_time_ms: self.status.copied_ms.load(Ordering::Relaxed),
            problem: self.problem().unwrap_or_default(),
        }
    }

    /// The backup's problem, if any, for the errors in the member's status.
    pub(crate) fn problem(&self) -> Option<String> {
        if let Some(problem) = &*self.status.problem.lock() {
            return Some(format!("etcdserver: backup: {problem}"));
        }
        let lag = self.tail.lag();
        let silence = self.status.last_success.lock().map_or_default(|at| at.elapsed());
        let behind = if lag > LAG_MAX {
            format!("etcdserver: the backup is {} s behind", lag.as_secs())
        } else if silence > LAG_MAX {
            format!(
                "etcdserver: the backup has not been written or read for {} s",
                silence.as_secs()
            )
        } else {
            return None;
        };
        Some(match &*self.status.last_error.lock() {
            Some(error) => format!("{behind}: {error}"),
            None => behind,
        })
    }
}

#[cfg(test)]
mod tests {
    use retcd_backup::Position;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_idle_backup_has_a_problem_a_minute_after_its_last_success() {
        let tail = Arc::new(Tail::new(Position::default(), 1));
        let backup = BackupStatus { tail, status: Arc::default() };
        *backup.status.last_success.lock() = Some(Instant::now());
        *backup.status.last_error.lock() = Some("denied".to_owned());
        tokio::time::advance(LAG_MAX).await;
        assert_eq!(backup.problem(), None);
        tokio::time::advance(LAG_MAX).await;
        assert!(backup.problem().unwrap().ends_with("not been written or read for 120 s: denied"));
    }
}
