//! Local failures, which are fatal: the disk or the data cannot be trusted, and continuing could give wrong answers.
//!
//! The [`Supervisor`](crate::host::Supervisor) learns of the first failure on the thread that has found it, and the program
//! `etcd` ends its process right there. In any other program the member halts: no thread begins another write, and all
//! connections close.

use std::sync::{Arc, OnceLock};

use retcd_api::error::{Code, RpcError};
use retcd_startup::lifeline::{Failed, Lifeline};
use retcd_state_machine::ReadError;
use retcd_state_machine::backend::Failure;
use retcd_storage_thread::{StorageHandle, damage};
use tokio_util::sync::CancellationToken;

/// Halts the member after a local failure.
pub(crate) struct Failures {
    pub(super) storage: StorageHandle,
    pub(super) damage: damage::Reporter,
    pub(super) lifeline: Lifeline,
    pub(super) failed: OnceLock<Failed>,
}

impl Failures {
    /// Converts a read error into the client's error. A local failure also halts the member.
    pub(crate) fn read_error(&self, error: ReadError) -> RpcError {
        match error {
            ReadError::Rejection(rejection) => RpcError::from(&rejection),
            ReadError::Failure(failure) => self.fail(&failure),
            ReadError::NeedsDisk => unreachable!("such a read is repeated as a disk job"),
            ReadError::TooLarge(bytes) => {
                let text =
                    format!("etcdserver: sorting takes {bytes} bytes of memory, which is too much");
                RpcError::other(Code::ResourceExhausted, text)
            }
        }
    }

    /// Halts the member, and writes a damage note if it is to be replaced. Returns the error for the call that hit the failure.
    pub(crate) fn fail(&self, failure: &Failure) -> RpcError {
        self.report(failure.to_string(), failure.is_damage);
        RpcError::Stopped
    }

    /// Halts a member that must not serve, although its files are intact.
    pub(crate) fn stop(&self, reason: String) {
        self.report(reason, false);
    }

    fn report(&self, reason: String, is_damage: bool) {
        // Only the first failure is reported, because it may have caused the later ones. Other callers block here.
        self.failed.get_or_init(|| {
            self.storage.abandon();
            let is_noted = is_damage && self.damage().leave_note(&reason);
            let failed = Failed { reason, is_noted };
            (self.lifeline.report_failure)(failed.clone());
            failed
        });
        self.lifeline.halt.cancel();
    }

    /// Fires when the member must stop immediately.
    pub(crate) fn halt(&self) -> &CancellationToken {
        &self.lifeline.halt
    }

    /// The failure that halted the member, if any.
    pub(crate) fn failed(&self) -> Option<&Failed> {
        self.failed.get()
    }

    /// The reporter for damaged files.
    pub(crate) fn damage(&self) -> &damage::Reporter {
        &self.damage
    }

    /// Until the guard is dropped, a panic of this thread or task is a failure.
    pub(crate) fn fail_on_panic(&self) -> PanicGuard<'_> {
        PanicGuard(self)
    }

    /// Wraps a task whose panic must fail the member.
    pub(crate) fn critical<F: Future>(
        self: &Arc<Self>,
        task: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let failures = self.clone();
        async move {
            let _guard = failures.fail_on_panic();
            task.await
        }
    }
}

/// See [`Failures::fail_on_panic`].
pub(crate) struct PanicGuard<'a>(&'a Failures);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.fail(&Failure::new("a thread of the member has panicked"));
        }
    }
}
