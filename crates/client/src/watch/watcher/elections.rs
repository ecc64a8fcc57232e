//! Watches that require a leader, and that resume during an election.
//!
//! An open stream survives three election timeouts without a leader, but an etcd member refuses a
//! new one at once. A leader that stops closes its streams and then transfers its leadership, so
//! its watches resume just when the other members have no leader.

use std::time::Duration;

use retcd_api::error::RpcError;
use tokio::time::Instant;

use super::Watcher;
use crate::Error;

/// Three default election timeouts.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);

impl Watcher {
    /// Whether a member without a leader has refused to resume the watches, and an election may
    /// still be in progress.
    pub(super) fn waits_for_election(&mut self, error: &Error) -> bool {
        let is_resuming = self.breaks > 0 && !self.watches.values().any(|watch| watch.is_confirmed);
        is_resuming
            && *error == Error::Rpc(RpcError::NoLeader)
            && self.leaderless_since.get_or_insert_with(Instant::now).elapsed() < LEADERLESS_MAX
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use bytes::Bytes;
    use http::{HeaderMap, Response};
    use prost::Message;
    use retcd_api::etcdserverpb::WatchResponse;
    use retcd_api::mvccpb::Event;
    use tokio::io::DuplexStream;

    use super::*;
    use crate::watch::watcher::ids::WatchIds;
    use crate::{Client, Watch};

    /// How the member handles a stream.
    #[derive(Clone, Copy)]
    enum Step {
        /// Sends headers and then the error, as etcd does with TLS.
        Refuse,
        /// Creates the watch and sends an event. The stream then ends with `Unavailable`.
        ServeUntil(&'static str),
    }
    use Step::*;

    const STOP: Step = ServeUntil("transport is closing");
    const NO_LEADER: Error = Error::Rpc(RpcError::NoLeader);

    fn unavailable(message: &str) -> HeaderMap {
        let mut fields = HeaderMap::new();
        fields.insert("grpc-status", 14.into());
        fields.insert("grpc-message", message.parse().unwrap());
        fields
    }

    fn frame(reply: &WatchResponse) -> Bytes {
        let length = u32::try_from(reply.encoded_len()).unwrap().to_be_bytes();
        [&[0], &length[..], &reply.encode_to_vec()].concat().into()
    }

    /// Takes a step for each watch stream that requires a leader, and refuses all other calls.
    async fn serve(stream: DuplexStream, steps: Arc<Mutex<Vec<Step>>>) -> Option<()> {
        let mut connection = h2::server::handshake(stream).await.ok()?;
        loop {
            let (request, mut respond) = connection.accept().await?.ok()?;
            let is_watch = request.uri().path() == crate::connection::WATCH
                && request.headers().contains_key("hasleader");
            let step = is_watch.then(|| steps.lock().unwrap().pop()).flatten();
            let mut body = respond.send_response(Response::new(()), false).ok()?;
            let mut message = RpcError::NoLeader.message();
            if let Some(ServeUntil(end)) = step {
                let reply = WatchResponse {
                    watch_id: WatchIds::Chosen.for_creation(1),
                    ..Default::default()
                };
                body.send_data(frame(&WatchResponse { created: true, ..reply.clone() }), false)
                    .ok()?;
                body.send_data(
                    frame(&WatchResponse { events: vec![Event::default()], ..reply }),
                    false,
                )
                .ok()?;
                message = end;
            }
            body.send_trailers(unavailable(message)).ok()?;
        }
    }

    /// Watches until an error. Returns the number of events, and the time since the last one.
    async fn watch(steps: &[Step]) -> (usize, Duration) {
        let steps = Arc::new(Mutex::new(steps.iter().rev().copied().collect::<Vec<_>>()));
        let client = Client::builder(["member:1"]).require_leader().dial_with(move |_| {
            let (near, far) = tokio::io::duplex(1 << 16);
            tokio::spawn(serve(far, steps.clone()));
            Some(async { Ok(near) })
        });
        let mut watcher = client.build().unwrap().watcher();
        watcher.add(Watch::key("k"));
        let (mut events, mut last) = (0, Instant::now());
        loop {
            match watcher.next().await {
                Ok(reply) => (events, last) = (events + reply.events.len(), Instant::now()),
                Err(error) => {
                    assert_eq!(error, NO_LEADER);
                    return (events, last.elapsed());
                }
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_resumes_after_each_election_but_ends_if_no_leader_is_elected() {
        let election = [&[Refuse; 6][..], &[STOP]].concat();
        let (events, waited) = watch(&[&[STOP][..], &election.repeat(4)].concat()).await;
        assert_eq!(events, 5);
        assert!((LEADERLESS_MAX..2 * LEADERLESS_MAX).contains(&waited), "{waited:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_first_stream_and_a_lost_leader_end_a_watch_at_once() {
        assert_eq!(watch(&[Refuse, STOP]).await.0, 0);
        let lost = ServeUntil(RpcError::NoLeader.message());
        assert_eq!(watch(&[STOP, lost, STOP]).await.0, 2);
    }
}
