//! A gRPC server for discovery that can drain, crash, hang, or accept connections only to close
//! them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderValue, Request, Response};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// The duration of a `Watch` call, which keeps a draining connection open.
pub(crate) const STREAM_TIME: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Serve,
    /// Closes the port, sends GOAWAY, and finishes the open calls.
    Drain,
    /// Neither reads nor writes.
    Hang,
    /// Closes every connection at once.
    Close,
}

/// Dropping a server crashes it, unless it drains.
pub(crate) struct Server {
    pub(crate) address: String,
    mode: watch::Sender<Mode>,
    accepted: Arc<AtomicU64>,
}

impl Server {
    pub(crate) async fn start(mode: Mode) -> std::io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let ((mode, modes), accepted) = (watch::channel(mode), Arc::<AtomicU64>::default());
        let (mut end, count) = (modes.clone(), accepted.clone());
        tokio::spawn(async move {
            let accept = async {
                while let Ok((stream, _)) = listener.accept().await {
                    count.fetch_add(1, Ordering::Relaxed);
                    tokio::spawn(serve(stream, modes.clone()));
                }
            };
            tokio::select! {
                () = accept => {}
                _ = end.wait_for(|mode| *mode == Mode::Drain) => {}
            }
        });
        Ok(Server { address, mode, accepted })
    }

    pub(crate) fn set(&self, mode: Mode) {
        self.mode.send_replace(mode);
    }

    pub(crate) fn accepted(&self) -> u64 {
        self.accepted.load(Ordering::Relaxed)
    }
}

async fn serve(stream: TcpStream, mut modes: watch::Receiver<Mode>) -> Option<()> {
    if *modes.wait_for(|mode| *mode != Mode::Hang).await.ok()? != Mode::Serve {
        return None;
    }
    stream.set_nodelay(true).ok()?;
    let mut connection = h2::server::handshake(stream).await.ok()?;
    let mut mode = Mode::Serve;
    while mode != Mode::Close {
        tokio::select! {
            call = connection.accept(), if mode != Mode::Hang => {
                let (request, response) = call?.ok()?;
                tokio::spawn(respond(request, response));
            }
            changed = modes.changed(), if mode != Mode::Drain => {
                changed.ok()?;
                mode = *modes.borrow();
                if mode == Mode::Drain {
                    connection.graceful_shutdown();
                }
            }
        }
    }
    None
}

async fn respond(
    mut request: Request<h2::RecvStream>,
    mut response: SendResponse<Bytes>,
) -> Option<()> {
    let mut size = 0;
    while let Some(data) = request.body_mut().data().await {
        size += data.ok()?.len();
    }
    request.body_mut().flow_control().release_capacity(size).ok()?;
    let head = Response::builder().header("content-type", "application/grpc").body(()).ok()?;
    let mut body = response.send_response(head, false).ok()?;
    body.send_data(Bytes::from_static(&[0; 5]), false).ok()?;
    if request.uri().path().ends_with("/Watch") {
        tokio::time::sleep(STREAM_TIME).await;
    }
    // A retried call must have its one empty message, too.
    let status = HeaderValue::from_static(if size == 5 { "0" } else { "3" });
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", status);
    body.send_trailers(trailers).ok()
}
