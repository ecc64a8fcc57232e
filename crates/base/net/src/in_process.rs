//! Connections within one process, without a socket: for members that run in another program.
//!
//! That program decides where they lead. It gives a [`Route`] to the [`Dialer`](crate::Dialer) of one member, and puts the other end of
//! each connection into the [`Backlog`] of a [`Bound`](crate::Bound) of another.

use std::fmt::Debug;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Mutex, mpsc};

use crate::url::Url;

/// How many connections may wait to be accepted; more are refused.
const WAITING_MAX: usize = 4096;

/// The start of the URLs that only their own process can connect to.
pub const URL_PREFIX: &str = "unix://in-process-";

/// One end of a connection.
pub trait Pipe: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {}
impl<T: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin> Pipe for T {}

/// A connection that is being made.
pub type Connecting = Pin<Box<dyn Future<Output = io::Result<Box<dyn Pipe>>> + Send>>;

/// Connects to those URLs that are in this process.
pub trait Route: Debug + Send + Sync {
    /// `None` for a URL that is reached by a socket.
    fn connect(&self, url: &Url) -> Option<Connecting>;
}

/// The connections that wait for a listener.
#[derive(Debug, Clone)]
pub struct Backlog(mpsc::Sender<Box<dyn Pipe>>);

impl Backlog {
    /// # Errors
    /// [`io::ErrorKind::ConnectionRefused`] when the listener is gone, or too many connections wait.
    pub fn push(&self, pipe: impl Pipe + 'static) -> io::Result<()> {
        self.0.try_send(Box::new(pipe)).map_err(|_| io::ErrorKind::ConnectionRefused.into())
    }
}

/// The listener's end of a backlog. Clones take turns.
#[derive(Debug, Clone)]
pub(crate) struct Incoming(Arc<Mutex<mpsc::Receiver<Box<dyn Pipe>>>>);

impl Incoming {
    pub(crate) fn new() -> (Self, Backlog) {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        (Incoming(Arc::new(Mutex::new(receiver))), Backlog(sender))
    }

    /// Cancel-safe. Never ends when the backlog is gone.
    pub(crate) async fn next(&self) -> Box<dyn Pipe> {
        let next = self.0.lock().await.recv().await;
        match next {
            Some(pipe) => pipe,
            None => std::future::pending().await,
        }
    }
}
