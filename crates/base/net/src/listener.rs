//! Listening sockets for clients and peers, and the connections that they accept.
//!
//! The steps are [`bind`] → [`Bound`] → [`Listener`] → [`Socket`] → [`Stream`]. `bind` needs no runtime, so a
//! member binds all its ports before it starts anything, and fails with the name of the one that is taken.
//! A [`Socket`] belongs to no runtime either: one task may accept and hand connections to other runtimes,
//! where [`Socket::into_stream`] registers them.
//!
//! As Go's listeners do, every TCP listener sets `SO_REUSEADDR` (a restart must not wait for old connections
//! to time out), and one on `0.0.0.0` or `[::]` takes both IP versions. Every connection gets `TCP_NODELAY` and
//! `SO_KEEPALIVE`, which ends connections whose other side has vanished, and keeps quiet ones alive in load balancers.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, UdpSocket};
use std::os::unix::net::{UnixListener as StdUnixListener, UnixStream as StdUnixStream};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::{Domain, Protocol, SockRef, TcpKeepalive, Type};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio_rustls::TlsStream;

use crate::dns::HostsFile;
use crate::in_process::{Backlog, Incoming, Pipe};
use crate::tls::{self, Names};
use crate::url::Url;

/// How many connections may wait to be accepted; the kernel cuts it to `net.core.somaxconn`.
const BACKLOG: i32 = 4096;

/// The kernel asks a silent client this often, from the first silence of this length on.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// A client is gone that does not answer this many times.
const KEEPALIVE_RETRIES: u32 = 9;

/// Socket options of `--socket-reuse-port` and `--socket-reuse-address`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Options {
    /// Several listeners may share the port (`SO_REUSEPORT`).
    pub reuse_port: bool,
}

/// Why an address cannot be listened on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("listen on {url}: {source}")]
    Bind { url: Url, source: io::Error },
    #[error("listen on {0}: another process listens on this socket")]
    SocketInUse(Url),
    #[error(transparent)]
    Url(#[from] crate::url::Error),
}

/// Binds the address of `url`.
///
/// # Errors
/// [`Error`] names the URL, also when the port is taken or the address is not one of this machine.
pub fn bind(url: &Url, options: Options) -> Result<Bound, Error> {
    url.check_bindable()?;
    let failed = |source| Error::Bind { url: url.clone(), source };
    let socket = if let Some(path) = url.socket_path() {
        remove_dead_socket(path, url)?;
        let listener = StdUnixListener::bind(path).map_err(failed)?;
        listener.set_nonblocking(true).map_err(failed)?;
        BoundSocket::Unix(listener, path.to_owned())
    } else {
        let (host, port) = url.host().zip(url.port()).expect("the URL has no socket path");
        BoundSocket::Tcp(bind_tcp(host, port, options).map_err(failed)?)
    };
    Ok(Bound { url: url.clone(), socket })
}

/// Predicts the result of [`bind`] after the `earlier` URLs, without taking the address. It does
/// not notice other processes, nor whether this host has the IP address.
///
/// # Errors
/// The URL cannot be bound, or overlaps with an earlier one.
pub fn check_bind(url: &Url, earlier: &[Url], options: Options) -> Result<(), Error> {
    url.check_bindable()?;
    let failed = |source| Error::Bind { url: url.clone(), source };
    if earlier.iter().any(|other| overlap(url, other, options)) {
        return Err(failed(io::ErrorKind::AddrInUse.into()));
    }
    let Some(dir) = url.socket_path().and_then(Path::parent) else { return Ok(()) };
    // The dot requires a directory.
    rustix::fs::access(dir.join("."), rustix::fs::Access::WRITE_OK).map_err(|it| failed(it.into()))
}

/// Whether binding one URL takes the address of the other.
fn overlap(one: &Url, other: &Url, options: Options) -> bool {
    let Some((host, other_host)) = one.host().zip(other.host()) else {
        return one.socket_path() == other.socket_path();
    };
    let ips = [host, other_host].map(|host| candidates(host)[0]);
    let shares_ip = ips[0] == ips[1] || ips.iter().any(IpAddr::is_unspecified);
    shares_ip && one.port() == other.port() && one.port() != Some(0) && !options.reuse_port
}

/// Checks that this host has the IP address of `url`. It binds a free UDP port there for a moment.
///
/// # Errors
/// [`Error::Bind`].
pub fn check_local(url: &Url) -> Result<(), Error> {
    let Some(host) = url.host() else { return Ok(()) };
    let results = candidates(host).into_iter().map(|ip| UdpSocket::bind((ip, 0)).map(drop));
    let result = results.reduce(Result::or).expect("there is at least one candidate");
    result.map_err(|source| Error::Bind { url: url.clone(), source })
}

/// The host of a Go listen address as an IP address: the wildcard for an empty host, and for a
/// name its first IPv4 address, or else its first one.
///
/// # Errors
/// The name cannot be resolved.
pub async fn listen_ip(host: &str) -> io::Result<IpAddr> {
    let host = if host.is_empty() { "0.0.0.0" } else { host };
    let found = retcd_api::resolver::current_addresses(host, 0).await?;
    let first = found.iter().map(SocketAddr::ip).min_by_key(IpAddr::is_ipv6);
    first.ok_or_else(|| io::Error::other("no such host"))
}

/// Binds a non-blocking socket. `host` is an IP address or `localhost`.
///
/// # Errors
/// The port is taken, or the address is not one of this host.
pub fn bind_tcp(host: &str, port: u16, options: Options) -> io::Result<std::net::TcpListener> {
    let mut last = None;
    for ip in candidates(host) {
        match bind_address(SocketAddr::new(ip, port), options) {
            Ok(listener) => return Ok(listener),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
            // This machine lacks the address or the whole IP version: the other one may do.
            Err(error) => last = Some(error),
        }
    }
    Err(last.expect("there is at least one candidate"))
}

/// The addresses to try, in Go's order.
fn candidates(host: &str) -> Vec<IpAddr> {
    // An IPv4-mapped address is an IPv4 address.
    match host.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        Ok(ip) if ip.is_unspecified() => {
            vec![Ipv6Addr::UNSPECIFIED.into(), Ipv4Addr::UNSPECIFIED.into()]
        }
        Ok(ip) => vec![ip],
        Err(_) => {
            let mut listed = HostsFile::read().addresses(host);
            listed.sort_by_key(IpAddr::is_ipv6);
            [listed, vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]].concat()
        }
    }
}

fn bind_address(address: SocketAddr, options: Options) -> io::Result<std::net::TcpListener> {
    let socket =
        socket2::Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(options.reuse_port)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// A socket file outlives a killed process. It is removed when no process listens on it.
fn remove_dead_socket(path: &Path, url: &Url) -> Result<(), Error> {
    match StdUnixStream::connect(path) {
        Ok(_) => Err(Error::SocketInUse(url.clone())),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            std::fs::remove_file(path).map_err(|source| Error::Bind { url: url.clone(), source })
        }
        // Nothing there, or something that `bind` will fail for.
        Err(_) => Ok(()),
    }
}

/// A bound address: connections queue in the kernel until a [`Listener`] accepts them.
#[derive(Debug)]
pub struct Bound {
    url: Url,
    socket: BoundSocket,
}

#[derive(Debug)]
enum BoundSocket {
    Tcp(std::net::TcpListener),
    Unix(StdUnixListener, PathBuf),
    InProcess(Incoming),
}

/// Releases the address. Errors are ignored: there is no caller to report to, and a socket file that stays is removed at the next start.
impl Drop for BoundSocket {
    fn drop(&mut self) {
        let _ = match &*self {
            // Closing is not enough: a child process that another thread starts shares the socket until it executes its program.
            Self::Tcp(listener) => SockRef::from(listener).shutdown(Shutdown::Both),
            Self::Unix(_, path) => std::fs::remove_file(path),
            Self::InProcess(_) => Ok(()),
        };
    }
}

impl Bound {
    /// Takes connections from within this process, which knows it by `url`.
    pub fn in_process(url: Url) -> (Self, Backlog) {
        let (incoming, backlog) = Incoming::new();
        (Bound { url, socket: BoundSocket::InProcess(incoming) }, backlog)
    }

    /// Whether its connections have no socket.
    pub fn is_in_process(&self) -> bool {
        matches!(self.socket, BoundSocket::InProcess(_))
    }

    /// As it was given to [`bind`].
    pub fn url(&self) -> &Url {
        &self.url
    }

    /// The bound address, with the real port where the URL has port 0; none for a socket path.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        match &self.socket {
            BoundSocket::Tcp(listener) => listener.local_addr().ok(),
            BoundSocket::Unix(..) | BoundSocket::InProcess(_) => None,
        }
    }

    /// Registers with the runtime of the caller.
    ///
    /// # Errors
    /// The reactor's; too many open files.
    ///
    /// # Panics
    /// Outside of a tokio runtime with IO enabled.
    pub fn into_listener(self) -> io::Result<Listener> {
        let lent = self.lend()?;
        Ok(Listener { _bound: Some(self.socket), ..lent })
    }

    /// The same for a while: the address stays bound when the listener is dropped.
    ///
    /// # Errors
    /// The reactor's; too many open files.
    pub fn lend(&self) -> io::Result<Listener> {
        let inner = match &self.socket {
            BoundSocket::Tcp(listener) => {
                Acceptor::Tcp(TcpListener::from_std(listener.try_clone()?)?)
            }
            BoundSocket::Unix(listener, _) => {
                Acceptor::Unix(UnixListener::from_std(listener.try_clone()?)?)
            }
            BoundSocket::InProcess(incoming) => Acceptor::InProcess(incoming.clone()),
        };
        Ok(Listener { url: self.url.clone(), inner, _bound: None })
    }
}

/// Accepts connections. A unix socket's file goes away with it.
#[derive(Debug)]
pub struct Listener {
    url: Url,
    inner: Acceptor,
    /// `None` if the address is only lent.
    _bound: Option<BoundSocket>,
}

#[derive(Debug)]
enum Acceptor {
    Tcp(TcpListener),
    Unix(UnixListener),
    InProcess(Incoming),
}

impl Listener {
    pub fn url(&self) -> &Url {
        &self.url
    }

    /// Waits for a connection. Cancel-safe.
    ///
    /// # Errors
    /// What stays for a while, such as too many open files: the caller pauses and tries again. Connections
    /// that broke before they were accepted are skipped.
    pub async fn accept(&self) -> io::Result<Socket> {
        loop {
            match self.accept_one().await {
                Err(error) if concerns_one_connection(&error) => {}
                result => return result,
            }
        }
    }

    async fn accept_one(&self) -> io::Result<Socket> {
        // Back to the standard library's types: the connection may be served by another runtime.
        match &self.inner {
            Acceptor::Tcp(listener) => {
                let (stream, remote) = listener.accept().await?;
                stream.set_nodelay(true)?;
                let keepalive = TcpKeepalive::new()
                    .with_time(KEEPALIVE_INTERVAL)
                    .with_interval(KEEPALIVE_INTERVAL)
                    .with_retries(KEEPALIVE_RETRIES);
                SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
                Ok(Socket::Tcp(stream.into_std()?, remote))
            }
            Acceptor::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                Ok(Socket::Unix(stream.into_std()?))
            }
            Acceptor::InProcess(incoming) => Ok(Socket::InProcess(incoming.next().await)),
        }
    }
}

fn concerns_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{
        ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted, InvalidInput,
    };
    // Setting an option on a connection that the client has already reset gives EINVAL on some kernels.
    let kinds = [ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted, InvalidInput];
    kinds.contains(&error.kind())
}

/// An accepted connection that belongs to no runtime yet.
#[derive(Debug)]
pub enum Socket {
    Tcp(std::net::TcpStream, SocketAddr),
    Unix(StdUnixStream),
    InProcess(Box<dyn Pipe>),
}

impl Socket {
    /// The client's address; only TCP has one.
    pub fn remote_addr(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(_, remote) => Some(*remote),
            Self::Unix(_) | Self::InProcess(_) => None,
        }
    }

    /// Registers with the runtime of the caller.
    ///
    /// # Errors
    /// The reactor's.
    ///
    /// # Panics
    /// Outside of a tokio runtime with IO enabled.
    pub fn into_stream(self) -> io::Result<Stream> {
        Ok(match self {
            Self::Tcp(stream, _) => Stream::Tcp(TcpStream::from_std(stream)?),
            Self::Unix(stream) => Stream::Unix(UnixStream::from_std(stream)?),
            Self::InProcess(pipe) => Stream::InProcess(pipe),
        })
    }
}

/// A connection, whatever it runs over.
#[derive(Debug)]
pub enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
    InProcess(Box<dyn Pipe>),
    /// Over one of the others. In a box, as it is large and plain connections should not pay for it.
    Tls(Box<TlsStream<tls::Records>>),
}

/// The first byte of a TLS handshake, and of nothing else that is spoken here.
const TLS_HANDSHAKE: u8 = 0x16;

impl Stream {
    /// Whether a client over TCP begins with a TLS handshake. Waits for its first byte, and leaves that where it is.
    ///
    /// # Errors
    /// The socket's.
    pub async fn begins_with_handshake(&self) -> io::Result<bool> {
        let Self::Tcp(stream) = self else { return Ok(false) };
        let mut first = [0];
        Ok(stream.peek(&mut first).await? == 1 && first == [TLS_HANDSHAKE])
    }

    /// The names in the other side's verified certificate; none without one.
    pub fn peer_names(&self) -> Option<Names> {
        let Self::Tls(stream) = self else { return None };
        Names::of_chain(stream.get_ref().1.peer_certificates()?)
    }

    /// Cancelled when the other side's certificate is revoked; none without a revocation list.
    pub fn revoked(&self) -> Option<tokio_util::sync::CancellationToken> {
        let Self::Tls(stream) = self else { return None };
        stream.get_ref().0.revoked()
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Unix(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::InProcess(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buf).map_err(tls::go_error),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Unix(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::InProcess(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, buf).map_err(tls::go_error),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Self::Unix(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Self::InProcess(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Self::Tls(stream) => {
                Pin::new(stream).poll_write_vectored(cx, bufs).map_err(tls::go_error)
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Tcp(stream) => stream.is_write_vectored(),
            Self::Unix(stream) => stream.is_write_vectored(),
            Self::InProcess(stream) => stream.is_write_vectored(),
            Self::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_flush(cx),
            Self::Unix(stream) => Pin::new(stream).poll_flush(cx),
            Self::InProcess(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx).map_err(tls::go_error),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Unix(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::InProcess(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream as StdTcpStream;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn bound(text: &str) -> Bound {
        bind(&Url::parse(text).unwrap(), Options::default()).unwrap()
    }

    fn block_on<F: Future>(future: F) -> F::Output {
        tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap().block_on(future)
    }

    /// Reads one byte from the accepted side and sends it back.
    async fn echo(listener: &Listener) -> Stream {
        let mut stream = listener.accept().await.unwrap().into_stream().unwrap();
        let byte = stream.read_u8().await.unwrap();
        stream.write_u8(byte).await.unwrap();
        stream
    }

    #[test]
    fn an_ipv4_address_may_be_written_as_one_of_ipv6() {
        let taken = bound("http://[::ffff:127.0.0.1]:0");
        assert_eq!(taken.local_addr().unwrap().ip(), Ipv4Addr::LOCALHOST);
    }

    #[test]
    fn tcp_connections_are_served_with_nodelay() {
        let taken = bound("http://localhost:0");
        let address = taken.local_addr().unwrap();
        assert_eq!(address.ip(), Ipv4Addr::LOCALHOST);
        block_on(async {
            let listener = taken.into_listener().unwrap();
            let mut client = TcpStream::connect(address).await.unwrap();
            client.write_u8(7).await.unwrap();
            let Stream::Tcp(served) = echo(&listener).await else { panic!("not a TCP stream") };
            assert!(served.nodelay().unwrap());
            assert_eq!(client.read_u8().await.unwrap(), 7);
        });
    }

    #[test]
    fn a_handshake_is_recognized_by_its_first_byte() {
        let taken = bound("http://127.0.0.1:0");
        let address = taken.local_addr().unwrap();
        block_on(async {
            let listener = taken.into_listener().unwrap();
            for (first, is_handshake) in [(TLS_HANDSHAKE, true), (b'G', false)] {
                let mut client = TcpStream::connect(address).await.unwrap();
                client.write_u8(first).await.unwrap();
                let mut served = listener.accept().await.unwrap().into_stream().unwrap();
                assert_eq!(served.begins_with_handshake().await.unwrap(), is_handshake);
                assert_eq!(served.read_u8().await.unwrap(), first, "it is still there");
            }
        });
    }

    #[test]
    fn a_wildcard_takes_both_ip_versions() {
        for host in ["0.0.0.0", "[::]", "[::ffff:0.0.0.0]"] {
            let taken = bound(&format!("http://{host}:0"));
            let port = taken.local_addr().unwrap().port();
            StdTcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
            if taken.local_addr().unwrap().is_ipv6() {
                StdTcpStream::connect((Ipv6Addr::LOCALHOST, port)).unwrap();
            }
            assert_eq!(candidates(host.trim_matches(['[', ']']))[1], Ipv4Addr::UNSPECIFIED);
        }
    }

    #[test]
    fn a_taken_port_is_named() {
        let taken = bound("http://127.0.0.1:0");
        let url = format!("http://127.0.0.1:{}", taken.local_addr().unwrap().port());
        let error = bind(&Url::parse(&url).unwrap(), Options::default()).unwrap_err();
        assert!(error.to_string().starts_with(&format!("listen on {url}: ")), "{error}");
        let Error::Bind { source, .. } = error else { panic!("{error}") };
        assert_eq!(source.kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_port_is_released_although_a_child_process_shares_the_socket() {
        let first = bound("http://127.0.0.1:0");
        let address = first.local_addr().unwrap();
        let BoundSocket::Tcp(socket) = &first.socket else { unreachable!() };
        let _inherited = socket.try_clone().unwrap();
        block_on(async { drop(first.into_listener().unwrap()) });
        assert_eq!(bound(&format!("http://{address}")).local_addr(), Some(address));
    }

    #[test]
    fn a_port_can_be_shared_when_all_listeners_want_it() {
        let options = Options { reuse_port: true };
        let first = bind(&Url::parse("http://127.0.0.1:0").unwrap(), options).unwrap();
        let url = format!("http://127.0.0.1:{}", first.local_addr().unwrap().port());
        bind(&Url::parse(&url).unwrap(), options).unwrap();
    }

    #[test]
    fn localhost_does_not_move_to_ipv6_when_its_port_is_taken() {
        let taken = bound("http://127.0.0.1:0");
        let url = format!("http://localhost:{}", taken.local_addr().unwrap().port());
        let result = bind(&Url::parse(&url).unwrap(), Options::default());
        assert!(matches!(result, Err(Error::Bind { .. })));
    }

    #[test]
    fn names_are_refused() {
        let url = Url::parse("http://example.com:2379").unwrap();
        assert!(matches!(bind(&url, Options::default()), Err(Error::Url(_))));
    }

    #[test]
    fn unix_sockets_replace_dead_files_and_clean_up() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.sock");
        let url = Url::parse(&format!("unix://{}", path.display())).unwrap();

        // What a killed process leaves behind: a file without a listener.
        drop(StdUnixListener::bind(&path).unwrap());
        assert!(path.exists());

        let taken = bind(&url, Options::default()).unwrap();
        assert!(matches!(bind(&url, Options::default()), Err(Error::SocketInUse(_))));
        block_on(async {
            let listener = taken.into_listener().unwrap();
            // The probe of the second bind above is still in the queue; it ended at once.
            drop(listener.accept().await.unwrap());
            let mut client = UnixStream::connect(&path).await.unwrap();
            client.write_u8(9).await.unwrap();
            echo(&listener).await;
            assert_eq!(client.read_u8().await.unwrap(), 9);
        });
        assert!(!path.exists());
    }
}
