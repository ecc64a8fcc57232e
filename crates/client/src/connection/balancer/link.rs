//! The task of a slot: it dials, monitors the connection, and looks for an alternative to it.

use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use tokio::time::{Instant, sleep};

use super::monitor::{FAILOVER_TICK, Monitor};
use super::probe::Health;
use super::replacement;
use super::slot::{Link, Slot};
use super::slots::Slots;
use super::source::Connected;
use crate::connection::http2::Connection;

/// Starts to dial an idle slot, or returns the end of its backoff.
pub(super) fn dial(slots: &Arc<Slots>, slot: &Arc<Slot>) -> Option<Instant> {
    slot.begin_dial().map(|is_first| spawn(slots, slot, |it| it.connect(is_first))).err()?
}

/// The slot becomes idle when this is dropped, also by a runtime that shuts down.
struct LinkOwner {
    slot: Arc<Slot>,
    slots: Weak<Slots>,
}

/// Runs `work` until the client is dropped.
fn spawn<F>(slots: &Arc<Slots>, slot: &Arc<Slot>, work: impl FnOnce(LinkOwner) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut changes = slots.changes.subscribe();
    let work = work(LinkOwner { slot: slot.clone(), slots: Arc::downgrade(slots) });
    tokio::spawn(async move {
        tokio::select! {
            () = work => {}
            () = async { while changes.changed().await.is_ok() {} } => {}
        }
    });
}

impl LinkOwner {
    async fn connect(self, is_first: bool) {
        let (slot, endpoint) = (&self.slot, &self.slot.source.name);
        let outcome = tokio::select! {
            biased;
            () = self.follow_lookups() => return,
            outcome = Box::pin(slot.source.connect(None)) => outcome,
        };
        self.resize();
        match outcome {
            Ok(connected) => {
                tracing::debug!(endpoint, "connected");
                // A restarted member may still be catching up.
                let is_trusted =
                    is_first || self.slots.upgrade().is_some_and(|it| it.read().len() == 1);
                let health =
                    if is_trusted { Health::Healthy } else { Health::Late(Instant::now()) };
                slot.set_connection(connected.connection.clone(), health);
                self.notify();
                self.monitor(connected).await;
            }
            Err(error) if slot.record_dial_failure(error.clone()) => {
                tracing::debug!(endpoint, %error, "failed to connect");
            }
            Err(error) => tracing::warn!(endpoint, %error, "failed to connect"),
        }
    }

    /// Boxed, because it spawns futures of its own type.
    fn monitor(self, connected: Connected) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async move {
            let (slot, slots) = (&self.slot, &self.slots);
            let Connected { connection, claim, .. } = &connected;
            let monitor = Monitor { slot, connection, claim, slots };
            let find =
                || async { tokio::join!(self.dial_others(connection), self.replace(connection)) };
            tokio::select! {
                () = monitor.run(find) => {}
                () = self.follow_lookups() => {}
                () = self.slot.source.addresses.refresh_forever() => {}
            }
        })
    }

    /// Dials the idle slots whenever calls could move there.
    async fn dial_others(&self, connection: &Connection) {
        loop {
            let has_calls = connection.take_activity(u32::MAX).can_fail_over;
            if let Some(slots) = self.slots.upgrade().filter(|_| has_calls) {
                slots.without(&self.slot).iter().for_each(|other| _ = dial(&slots, other));
            }
            sleep(FAILOVER_TICK).await;
        }
    }

    /// Gives this slot's place in the list to another connection that reaches a healthy member.
    async fn replace(&self, connection: &Arc<Connection>) -> Option<()> {
        let is_needed = || {
            self.slots.upgrade().is_some_and(|slots| {
                let is_awaited = slots.is_awaited.swap(false, Ordering::Relaxed)
                    || connection.take_activity(u32::MAX).can_fail_over;
                is_awaited && !slots.has_healthy() && slots.contains(&self.slot)
            })
        };
        let (source, turn) = (&self.slot.source, self.slots.upgrade()?.replacement_turn.clone());
        let others = self.slots.upgrade()?.without(&self.slot);
        let is_sole = !others.iter().any(|other| matches!(other.link(), Link::Ready(..)));
        let found = replacement::find(source, connection, &turn, is_sole, &is_needed);
        let connected = Box::pin(found).await;
        tracing::info!(endpoint = source.name, "another connection has reached a healthy member");
        let (slots, new) = (self.slots.upgrade()?, Slot::new(source));
        new.set_connection(connected.connection.clone(), Health::Healthy);
        new.confirm(Instant::now());
        slots.edit(|list| {
            let own = list.iter_mut().filter(|slot| Arc::ptr_eq(slot, &self.slot));
            own.for_each(|slot| *slot = new.clone());
        });
        spawn(&slots, &new, |it| it.monitor(connected));
        Some(())
    }

    /// Gives the endpoint a slot for each address. Returns if this slot is removed while it dials.
    async fn follow_lookups(&self) {
        let mut wanted = self.slot.source.addresses.wanted();
        while wanted.changed().await.is_ok() {
            if !self.resize() && matches!(self.slot.link(), Link::Dialing { .. }) {
                return;
            }
        }
    }

    /// Returns whether this slot is still listed.
    fn resize(&self) -> bool {
        let Some(slots) = self.slots.upgrade() else { return false };
        slots.resize(&self.slot.source);
        slots.contains(&self.slot)
    }

    fn notify(&self) {
        if let Some(slots) = self.slots.upgrade() {
            slots.changes.send_replace(());
        }
    }
}

impl Drop for LinkOwner {
    fn drop(&mut self) {
        self.slot.set_idle();
        self.notify();
    }
}
