//! One call to a service: its deadline, and a retry if no server has processed the request.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Request, Response};
use http_body::Frame;
use tokio::time::{Instant, Sleep, sleep};
use tonic::Status;
use tonic::body::Body;
use tower_service::Service;

use super::pool::Picker;
use crate::connection::http2::timeout_value;
use crate::locking::lock;

pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

const TIMEOUT_HEADER: &str = "grpc-timeout";
/// A request is kept for a retry up to gRPC's default message size. This copies no data.
const REPLAY_BYTES_MAX: usize = 4 << 20;
const ATTEMPTS_MAX: usize = 5;

pub(super) async fn call(
    mut picker: Picker,
    request: Request<Body>,
) -> Result<Response<Body>, BoxError> {
    let (mut head, body) = request.into_parts();
    let timeout = head.headers.get(TIMEOUT_HEADER).and_then(parse_timeout);
    let mut timer = timeout.map(|timeout| Box::pin(sleep(timeout)));
    let deadline = timer.as_ref().map(|timer| timer.deadline());
    let recording = Arc::new(Mutex::new(Recording::new(body)));
    let attempts = async {
        loop {
            let mut connection = picker.pick().await.map_err(Status::unavailable)?;
            poll_fn(|context| connection.channel.poll_ready(context)).await?;
            if let Some(deadline) = deadline {
                let remaining = timeout_value(deadline.saturating_duration_since(Instant::now()));
                head.headers.insert(TIMEOUT_HEADER, remaining.try_into()?);
            }
            let attempt = lock(&recording).attempt;
            let body = Body::new(Replay { recording: recording.clone(), attempt, position: 0 });
            let outcome = connection.channel.call(Request::from_parts(head.clone(), body)).await;
            let mut recording = lock(&recording);
            let Err(error) = &outcome else {
                recording.is_answered = true;
                return Ok::<_, BoxError>(outcome?);
            };
            let is_unsent = !recording.is_polled && (!connection.is_ready() || is_canceled(error));
            if !(is_unsent || is_refused(error)) || !recording.rewind() {
                return Ok(outcome?);
            }
            tracing::debug!(%error, "retrying a call that the server has not processed");
        }
    };
    // The response comes first, so that a call that was sent ends with tonic's own timeout error.
    let response = tokio::select! {
        biased;
        response = attempts => response?,
        Some(()) = async { timer.as_mut()?.await; Some(()) } => {
            let is_sent = lock(&recording).is_polled;
            return Err(if is_sent { tonic::TimeoutExpired(()).into() } else { no_endpoint().into() });
        }
    };
    Ok(match timer {
        Some(timer) => response.map(|body| Body::new(TimedBody { body, timer })),
        None => response,
    })
}

fn no_endpoint() -> Status {
    Status::deadline_exceeded("no endpoint of the service was ready before the deadline")
}

/// Whether the connection closed while the request was still queued.
fn is_canceled(error: &(dyn std::error::Error + 'static)) -> bool {
    cause::<hyper::Error>(error).is_some_and(hyper::Error::is_canceled)
}

/// Whether the server has declared that it will not process the request (RFC 9113, section 8.7).
fn is_refused(error: &(dyn std::error::Error + 'static)) -> bool {
    cause::<h2::Error>(error).is_some_and(|error| {
        let reason =
            if error.is_go_away() { h2::Reason::NO_ERROR } else { h2::Reason::REFUSED_STREAM };
        error.is_remote() && error.reason() == Some(reason)
    })
}

fn cause<'a, E: std::error::Error + 'static>(
    error: &'a (dyn std::error::Error + 'static),
) -> Option<&'a E> {
    std::iter::successors(Some(error), |error| error.source()).find_map(|it| it.downcast_ref())
}

fn parse_timeout(value: &HeaderValue) -> Option<Duration> {
    let text = value.to_str().ok()?;
    let (count, unit) = text.split_at(text.len().checked_sub(1)?);
    let unit = match unit {
        "n" => Duration::from_nanos(1),
        "u" => Duration::from_micros(1),
        "m" => Duration::from_millis(1),
        "S" => Duration::from_secs(1),
        "M" => Duration::from_secs(60),
        "H" => Duration::from_secs(3600),
        _ => return None,
    };
    unit.checked_mul(count.parse().ok()?)
}

/// A request body, and the data that attempts have read from it.
struct Recording {
    /// `None` after its end.
    body: Option<Body>,
    /// `None` once the request cannot be replayed.
    data: Option<Vec<Bytes>>,
    bytes: usize,
    /// Only this attempt may read.
    attempt: usize,
    is_polled: bool,
    is_answered: bool,
}

impl Recording {
    fn new(body: Body) -> Self {
        let (body, data) = (Some(body), Some(Vec::new()));
        Recording { body, data, bytes: 0, attempt: 1, is_polled: false, is_answered: false }
    }

    /// Starts the next attempt. Returns false if there can be none.
    fn rewind(&mut self) -> bool {
        (self.attempt, self.is_polled) = (self.attempt + 1, false);
        self.data.is_some() && self.attempt <= ATTEMPTS_MAX
    }
}

/// The body of one attempt: the recorded data, and then the rest of the request.
struct Replay {
    recording: Arc<Mutex<Recording>>,
    attempt: usize,
    position: usize,
}

type NextFrame = Poll<Option<Result<Frame<Bytes>, Status>>>;

impl http_body::Body for Replay {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> NextFrame {
        let Replay { recording, attempt, position } = self.get_mut();
        let recording = &mut *lock(recording);
        if recording.attempt != *attempt {
            return Poll::Ready(Some(Err(Status::cancelled("the call was retried"))));
        }
        recording.is_polled = true;
        if let Some(data) = recording.data.as_ref().and_then(|data| data.get(*position)) {
            *position += 1;
            return Poll::Ready(Some(Ok(Frame::data(data.clone()))));
        }
        let Some(body) = &mut recording.body else { return Poll::Ready(None) };
        let Some(frame) = ready!(Pin::new(body).poll_frame(context)) else {
            recording.body = None;
            return Poll::Ready(None);
        };
        match (frame.as_ref().ok().and_then(Frame::data_ref), &mut recording.data) {
            (Some(new), Some(data))
                if !recording.is_answered && recording.bytes < REPLAY_BYTES_MAX =>
            {
                data.push(new.clone());
                recording.bytes += new.len();
                *position += 1;
            }
            _ => recording.data = None,
        }
        Poll::Ready(Some(frame))
    }
}

/// A response body that fails at the call's deadline. tonic's timeout ends with the headers.
struct TimedBody {
    body: Body,
    timer: Pin<Box<Sleep>>,
}

impl http_body::Body for TimedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> NextFrame {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            return Poll::Ready(frame);
        }
        ready!(self.timer.as_mut().poll(context));
        self.body = Body::empty();
        Poll::Ready(Some(Err(Status::deadline_exceeded(
            "the response did not end before the deadline",
        ))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use retcd_api::health::HealthCheckRequest;
    use retcd_api::health::health_client::HealthClient;
    use retcd_api::http2::frame::{self, HEAD_BYTES, Head, flag, kind};
    use retcd_testkit::wait::in_time;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::super::pool::{Pool, Target};
    use super::super::{Policy, ServiceChannel};
    use super::*;
    use crate::connection::dial::{Address, Dialer};

    /// Reads one request, sends GOAWAY with this last stream ID, and returns the request's data.
    async fn go_away(listener: &TcpListener, last_stream: u8) -> Vec<u8> {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(&frame::head(0, kind::SETTINGS, 0, 0)).await.unwrap();
        stream.read_exact(&mut [0; 24]).await.unwrap();
        let (mut head, mut data) = ([0; HEAD_BYTES], Vec::new());
        loop {
            stream.read_exact(&mut head).await.unwrap();
            let head = Head::parse(head);
            let mut body = vec![0; head.body_len];
            stream.read_exact(&mut body).await.unwrap();
            if head.kind == kind::DATA {
                data.extend(body);
                if head.has(flag::END_STREAM) {
                    break;
                }
            }
        }
        let mut output = Vec::new();
        frame::push(&mut output, kind::GOAWAY, 0, 0, &[0, 0, 0, last_stream, 0, 0, 0, 0]);
        stream.write_all(&output).await.unwrap();
        stream.shutdown().await.unwrap();
        let _ = stream.read_to_end(&mut output).await;
        data
    }

    async fn pool_of_one() -> (TcpListener, Pool) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let dialer = Dialer::new(Address::parse(&url).unwrap(), None, Duration::MAX).unwrap();
        let pool = Pool::start(Policy::RoundRobin);
        let target = Target { dialer, destination: url.parse().unwrap(), lease: 0 };
        pool.set_targets([(url, target)].into());
        (listener, pool)
    }

    #[tokio::test]
    async fn an_endpoint_is_not_picked_once_it_is_removed() {
        let (listener, pool) = pool_of_one().await;
        let mut picker = pool.picker();
        tokio::select! { _ = go_away(&listener, 0) => {}, it = picker.pick() => assert!(it.is_ok()) }
        pool.set_targets([].into());
        assert!(tokio::time::timeout(Duration::ZERO, picker.pick()).await.is_err());
    }

    #[tokio::test]
    async fn only_a_request_that_the_server_has_not_processed_is_sent_again() {
        let (listener, pool) = pool_of_one().await;
        let mut stub = HealthClient::new(ServiceChannel::of(&pool));
        let server = async { (go_away(&listener, 0).await, go_away(&listener, 1).await) };
        let call = stub.check(HealthCheckRequest { service: "request".into() });
        // A third attempt would wait for a connection forever.
        let (outcome, (first, second)) = in_time(async { tokio::join!(call, server) }).await;
        assert!(outcome.is_err() && first.ends_with(b"request"));
        assert_eq!(first, second);
    }

    #[test]
    fn timeouts_are_parsed_as_they_are_written() {
        for nanos in [1, 5_000_000_000, 200_000_000_000, 360_000_000_000_000] {
            let timeout = Duration::from_nanos(nanos);
            assert_eq!(parse_timeout(&timeout_value(timeout).parse().unwrap()), Some(timeout));
        }
        for invalid in ["", "S", "1", "-1S", "1s"] {
            assert_eq!(parse_timeout(&invalid.parse().unwrap()), None);
        }
    }
}
