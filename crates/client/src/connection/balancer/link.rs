//! The task of a slot: it dials, monitors the connection, and looks for an alternative to it.

use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use tokio::time::{Instant, sleep};

use super::monitor::Monitor;
use super::probe::Health;
use super::replacement::{self, POLL_PAUSE, member_of};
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
        let Some(slots) = self.slots.upgrade() else { return };
        slots.resize(&slot.source);
        match outcome {
            Ok(connected) => {
                tracing::debug!(endpoint, "connected");
                // A restarted member may still be catching up.
                let may_lag = !is_first && slots.read().len() > 1;
                let health = if may_lag { Health::Late(Instant::now()) } else { Health::Healthy };
                slot.set_connection(connected.connection.clone(), health);
                slots.changes.send_replace(());
                drop(slots);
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
            let Connected { connection, claim, .. } = &connected;
            let monitor = Monitor { slot: &self.slot, connection, claim, slots: &self.slots, dial };
            let lookups = self.slot.source.addresses.refresh_forever();
            tokio::select! {
                () = monitor.run(|| self.replace(connection)) => {}
                () = self.follow_lookups() => {}
                _ = async { tokio::join!(lookups, self.learn_member(connection)) } => {}
            }
        })
    }

    /// Several addresses may lead to the same member, which cannot be asked once it hangs.
    async fn learn_member(&self, connection: &Arc<Connection>) -> Option<()> {
        while self.slots.upgrade()?.read().len() > 1 {
            sleep(POLL_PAUSE).await;
            if self.slot.healthy_connection().is_some() {
                return connection.member.set(member_of(connection).await?).ok();
            }
        }
        None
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
        let member = connection.member.get();
        let is_sole = self.slots.upgrade()?.without(&self.slot).iter().all(|it| match it.link() {
            Link::Ready(other, _) => member.is_some() && member == other.member.get(),
            Link::Idle | Link::Dialing { .. } => member.is_some(),
        });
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
        while let (Ok(()), Some(slots)) = (wanted.changed().await, self.slots.upgrade()) {
            slots.resize(&self.slot.source);
            if !slots.contains(&self.slot) && matches!(self.slot.link(), Link::Dialing { .. }) {
                return;
            }
        }
    }
}

impl Drop for LinkOwner {
    fn drop(&mut self) {
        self.slot.set_idle();
        if let Some(slots) = self.slots.upgrade() {
            slots.changes.send_replace(());
        }
    }
}
