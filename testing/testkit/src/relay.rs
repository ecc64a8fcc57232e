//! A relay between a client and a server that can drop answers, hold back data and close connections.

use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

use crate::TIMEOUT;

/// How long another connection may take.
const CONNECTION_TIMEOUT: Duration = TIMEOUT.saturating_mul(3);

/// What the relay does with data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Forwards it.
    Pass,
    /// Drops the answers of the server.
    DropReplies,
    /// Holds data back in both directions, and leaves connections open.
    Silence,
    /// Closes new connections at once.
    Refuse,
}

/// Listens on a port of its own until it is dropped.
#[derive(Debug)]
pub struct Relay {
    address: SocketAddr,
    mode: watch::Sender<Mode>,
    /// How often connections were cut.
    cuts: watch::Sender<usize>,
    /// How many connections there have been.
    connections: watch::Receiver<usize>,
    accepting: JoinHandle<()>,
}

impl Relay {
    /// Forwards to `host:port`.
    ///
    /// # Panics
    /// There is no free port.
    pub async fn start(server: &str) -> Self {
        Self::start_with(server, None).await
    }

    /// Like [`Self::start`], but with TLS between client and relay.
    ///
    /// # Panics
    /// There is no free port.
    pub async fn start_with(server: &str, tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("there is a free port");
        Self::start_on(listener, &[server.to_owned()], tls)
    }

    /// A load balancer: forwards each connection to a random one of `servers`, healthy or not.
    ///
    /// # Panics
    /// The listener has no address.
    pub fn start_on(listener: TcpListener, servers: &[String], tls: Option<TlsAcceptor>) -> Self {
        let address = listener.local_addr().expect("it is bound");
        let (mode, modes) = watch::channel(Mode::Pass);
        let (cuts, cut) = watch::channel(0);
        let (counter, connections) = watch::channel(0);
        let servers: Vec<Arc<str>> = servers.iter().map(|server| server.as_str().into()).collect();
        let accepting = tokio::spawn(async move {
            loop {
                let Ok((client, _)) = listener.accept().await else { return };
                counter.send_modify(|count| *count += 1);
                if *modes.borrow() == Mode::Refuse {
                    continue;
                }
                let mut cut = cut.clone();
                cut.mark_unchanged();
                let server = servers.iter().min_by_key(|_| RandomState::new().hash_one(()));
                let Some(server) = server else { continue };
                let serving = serve(client, server.clone(), tls.clone(), modes.clone());
                tokio::spawn(async move {
                    tokio::select! {
                        biased; // After a cut nothing is forwarded, whatever the mode is by then.
                        _ = cut.changed() => {}
                        () = serving => {}
                    }
                });
            }
        });
        Relay { address, mode, cuts, connections, accepting }
    }

    /// `host:port` of the relay.
    pub fn endpoint(&self) -> String {
        self.address.to_string()
    }

    /// What happens from now on, also on connections that are open.
    pub fn set(&self, mode: Mode) {
        self.mode.send_replace(mode);
    }

    /// Closes all connections there are now.
    pub fn cut(&self) {
        self.cuts.send_modify(|count| *count += 1);
    }

    /// How many connections there have been.
    pub fn connections(&self) -> usize {
        *self.connections.borrow()
    }

    /// Waits until there have been more connections than `count`.
    ///
    /// # Panics
    /// There are none in time.
    pub async fn until_more_than(&mut self, count: usize) {
        let more = self.connections.wait_for(|now| *now > count);
        let more = tokio::time::timeout(CONNECTION_TIMEOUT, more).await;
        assert!(
            more.is_ok_and(|more| more.is_ok()),
            "no other connection in {CONNECTION_TIMEOUT:?}"
        );
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.accepting.abort();
        self.cut();
    }
}

async fn serve(
    client: TcpStream,
    server: Arc<str>,
    tls: Option<TlsAcceptor>,
    modes: watch::Receiver<Mode>,
) {
    let Ok(server) = TcpStream::connect(&*server).await else { return };
    // Fails only for a connection that is closed already.
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    match tls {
        None => forward(client, server, modes).await,
        Some(tls) => {
            if let Ok(client) = tls.accept(client).await {
                forward(client, server, modes).await;
            }
        }
    }
}

async fn forward(
    client: impl AsyncRead + AsyncWrite,
    server: TcpStream,
    modes: watch::Receiver<Mode>,
) {
    let (from_client, to_client) = tokio::io::split(client);
    let (from_server, to_server) = server.into_split();
    tokio::select! {
        () = copy(from_client, to_server, modes.clone(), false) => {}
        () = copy(from_server, to_client, modes, true) => {}
    }
}

async fn copy(
    from: impl AsyncRead,
    to: impl AsyncWrite,
    mut modes: watch::Receiver<Mode>,
    is_reply: bool,
) {
    tokio::pin!(from, to);
    let mut buffer = vec![0; 16 * 1024];
    loop {
        let Ok(count) = from.read(&mut buffer).await else { return };
        // Also holds back what was read just before the mode changed.
        if modes.wait_for(|mode| *mode != Mode::Silence).await.is_err() || count == 0 {
            return;
        }
        let is_dropped = is_reply && *modes.borrow() == Mode::DropReplies;
        if !is_dropped && to.write_all(&buffer[..count]).await.is_err() {
            return;
        }
    }
}
