//! The background tasks of a member. [`TASKS`] is their only list.
//!
//! A task runs until it returns, or is dropped when the member stops. One whose flag is off returns
//! at once. A panic in any of them fails the member.

use futures_util::future::{BoxFuture, FutureExt};
use retcd_storage_thread::encryption;
use retcd_telemetry::traces::Exporter;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::Members::{All, Arbiter, NotShadow, Shadow, WithKeys};
use super::Member;
use crate::corruption::{compactions, own_data, periodic};
use crate::health::{certificates, conditions, migration, restart};
use crate::maintenance::{auto_compaction, auto_defrag, key_rotation, scrub, stale_alarms};
use crate::membership::{admission, list_repair, publish, self_repair, versions};
use crate::node::{LocalMember, arbiter, catch_up, history_mark, memory_account, ticks};
use crate::services::lease::expiry;
use crate::services::{Services, limits, required_auth};
use crate::shadow::{promotion, usage, voter_check};

const TASKS: &[Task] = &[
    // Raft and its log.
    task(All, |s| ticks::tick(&s.node, &s.config).boxed()),
    task(All, |s| ticks::advance(&s.node, &s.config).boxed()),
    task(All, |s| history_mark::write(&s.node, &s.reader).boxed()),
    task(WithKeys, |s| {
        let may_exceed_quota = |member, compacts| s.health.quota.may_exceed(member, compacts);
        catch_up::send_evicted_entries(&s.node, &s.reader, &s.encryption.keys, may_exceed_quota)
            .boxed()
    }),
    task(Arbiter, |s| arbiter::report_log_start(&s.node).boxed()),
    task(Arbiter, |s| arbiter::send_missing_entries(&s.node, &s.encryption.keys).boxed()),
    // Services.
    task(All, |s| expiry::run(&s.node, &s.reader, &s.config).boxed()),
    task(NotShadow, |s| limits::keep_agreed(s).boxed()),
    task(All, |s| required_auth::keep_enabled(s).boxed()).once_ready(),
    // Membership.
    task(All, |s| publish::keep_rules_published(&s.node, &s.reader, &s.config).boxed())
        .once_ready(),
    task(NotShadow, |s| versions::monitor(&s.node, &s.reader, &s.config).boxed()),
    task(NotShadow, |s| versions::monitor_downgrade(&s.node, &s.reader, &s.config).boxed()),
    task(NotShadow, |s| list_repair::run(&s.node, &s.reader).boxed()),
    task(All, |s| self_repair::settle(&s.self_repair, &s.encryption).boxed()),
    task(All, |s| admission::warn_about_open_port(&s.calls).boxed()),
    // Maintenance.
    task(NotShadow, |s| auto_compaction::run(&s.node, &s.reader, &s.config).boxed()),
    task(All, |s| auto_defrag::run(&s.node, &s.reader, &s.config).boxed()),
    task(NotShadow, |s| stale_alarms::disarm_corrupt(&s.node, &s.reader).boxed()),
    task(All, |s| encryption::follow_source(s.encryption.clone()).boxed()),
    task(NotShadow, |s| key_rotation::advance_log(&s.node, &s.reader, &s.encryption).boxed()),
    // Corruption checks.
    task(NotShadow, |s| periodic::check(&s.node, &s.reader, &s.config).boxed()),
    task(NotShadow, |s| compactions::check(&s.node, &s.reader, &s.config).boxed()),
    task(WithKeys, |s| own_data::check(&s.own_data).boxed()),
    task(WithKeys, |s| own_data::check_beside_etcd(&s.own_data).boxed()),
    task(All, |s| scrub::run(&s.node, &s.reader).boxed()),
    // Health and load.
    task(All, |s| memory_account::run(&s.node).boxed()),
    task(All, |s| conditions::log(&s.health).boxed()),
    task(All, |s| conditions::probe_reads(&s.health).boxed()),
    task(All, |s| restart::track(&s.health).boxed()),
    task(All, |s| certificates::track(&s.health).boxed()),
    task(All, |s| migration::track_free_space(&s.health).boxed()),
    task(All, |s| s.calls.load.measure(s.node.local.metrics(), s).boxed()).locking_the_store(),
    // Shadow.
    task(Shadow, |s| promotion::leave_if_promoted(&s.node, &s.reader).boxed()),
    task(Shadow, |s| {
        voter_check::run(&s.node, &s.reader, &s.config, s.calls.shadow.as_ref()).boxed()
    }),
    task(Shadow, |s| {
        usage::measure(&s.node, &s.reader, &s.config, s.calls.shadow.as_deref()).boxed()
    }),
];

/// The members that run a task. A task that depends on the leadership or on a vote checks that
/// itself, since both change while the member runs.
#[derive(Clone, Copy)]
enum Members {
    All,
    /// For a task that changes the cluster.
    NotShadow,
    /// Neither an arbiter nor a shadow.
    WithKeys,
    Arbiter,
    Shadow,
}

impl Members {
    fn include(self, local: &LocalMember) -> bool {
        match self {
            All => true,
            NotShadow => !local.is_shadow(),
            WithKeys => local.profile().holds_keys && !local.is_shadow(),
            Arbiter => !local.profile().holds_keys,
            Shadow => local.is_shadow(),
        }
    }
}

#[derive(Clone, Copy)]
struct Task {
    members: Members,
    run: fn(&Services) -> BoxFuture<'_, ()>,
    waits_until_ready: bool,
    locks_store: bool,
}

const fn task(members: Members, run: fn(&Services) -> BoxFuture<'_, ()>) -> Task {
    Task { members, run, waits_until_ready: false, locks_store: false }
}

impl Task {
    /// The task begins after the member has published itself and enabled required authentication.
    const fn once_ready(self) -> Self {
        Task { waits_until_ready: true, ..self }
    }

    /// The task runs on a client thread, because the background runtime must not lock the store.
    const fn locking_the_store(self) -> Self {
        Task { locks_store: true, ..self }
    }
}

impl Member {
    /// Starts the tasks, normally on the caller's runtime. `ready` fires when the member is ready.
    pub(super) fn start_tasks(
        &self,
        tracker: &TaskTracker,
        client_thread: &Handle,
        ready: &CancellationToken,
    ) {
        let (node, background) = (&self.services.node, Handle::current());
        for task in TASKS.iter().filter(|task| task.members.include(&node.local)) {
            let (services, ready) = (self.services.clone(), ready.clone());
            let run = self.until_stop(async move {
                if task.waits_until_ready {
                    ready.cancelled().await;
                }
                (task.run)(&services).await;
            });
            tracker.spawn_on(run, if task.locks_store { client_thread } else { &background });
        }
        // The exporter is not dropped at a stop, since it then sends the remaining spans.
        if let Some(tracer) = &self.tracer {
            let export = Exporter::new(tracer.clone()).run(self.stop.clone());
            tracker.spawn(node.failures.critical(export.boxed()));
        }
    }
}
