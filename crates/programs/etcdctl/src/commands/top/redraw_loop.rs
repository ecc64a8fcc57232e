//! The loop of `top`: polls the members and draws a frame, once per [`INTERVAL`].

use std::time::Duration;

use retcd_api::retcdpb::LimitUse;
use retcd_command_line::{Failure, Flag};
use tokio::time::{MissedTickBehavior, interval};

use super::keys::Keys;
use super::members::Members;
use super::screen::{Input, Screen};
use super::view;
use crate::commands::limit::hide_passwords;
use crate::failure;
use crate::interrupts::Interrupts;

pub(super) const INTERVAL: Flag = Flag::duration("interval", "2s", "refresh interval");
/// The shortest interval: a faster one would only load the members.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// A member that does not answer within this time is shown as down, so that it does not delay the
/// frame.
pub(super) const TIMEOUT_MAX: Duration = Duration::from_secs(2);
/// A frame waits no longer for the limits, nor the first one for prefixes.
const EXTRAS_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) async fn run(
    members: &mut Members,
    mut client: retcd_client::Client,
    mut keys: Option<Keys>,
    pause: Duration,
    frames: Option<u64>,
) -> Result<(), Failure> {
    let mut interrupts = Interrupts::listen()?;
    let (mut screen, mut input) = Screen::open(frames.is_some());
    let mut ticks = interval(pause.max(INTERVAL_MIN));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut shown = 0;
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = interrupts.next() => return Ok(()),
            pressed = input.next() => match pressed {
                Input::Quit => return Ok(()),
                Input::Refresh => ticks.reset(),
            },
        }
        let poll = async {
            let is_first = shown == 0;
            let ((), limits) =
                tokio::join!(members.poll(), extras(&client, keys.as_ref().filter(|_| is_first)));
            let Some(replacement) = members.replacement_client() else { return limits };
            client = replacement;
            if let Some(keys) = &mut keys {
                keys.restart(&client);
            }
            extras(&client, keys.as_ref().filter(|_| is_first)).await
        };
        let limits = tokio::select! {
            limits = poll => limits,
            () = interrupts.next() => return Ok(()),
        };
        if let Some(error) = members.permanent_error().filter(|_| shown == 0) {
            return Err(failure::request(error));
        }
        let prefixes = keys.as_ref().map(Keys::take);
        screen.show(&view::frame(members, &limits, prefixes.as_ref(), screen.size()))?;
        shown += 1;
        if frames == Some(shown) {
            return Ok(());
        }
    }
}

/// Reads the limits, and waits for the first prefixes of `keys`. Takes at most [`EXTRAS_TIMEOUT`].
async fn extras(client: &retcd_client::Client, keys: Option<&Keys>) -> Vec<LimitUse> {
    let limits = tokio::time::timeout(EXTRAS_TIMEOUT, async {
        // Members of etcd have none.
        let mut limits = client.inspection().limits().await.unwrap_or_default().limits;
        hide_passwords(client, &mut limits).await;
        limits
    });
    let first_prefixes = tokio::time::timeout(EXTRAS_TIMEOUT, async {
        if let Some(keys) = keys {
            keys.first_result().await;
        }
    });
    tokio::join!(limits, first_prefixes).0.unwrap_or_default()
}
