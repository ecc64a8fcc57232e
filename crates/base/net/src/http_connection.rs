//! An HTTP/1.1 connection to another member. Its user polls it: there is no task that could outlive its owner.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderValue, Request, Response, header};
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use crate::Dialer;
use crate::listener::Stream;
use crate::url::Url;

/// Answers other than streams are small.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("dial {url}: {source}")]
    Dial { url: String, source: io::Error },
    #[error("{}", innermost(.0))]
    Http(#[from] hyper::Error),
    #[error("the answer is over the limit of {ANSWER_BYTES_MAX} bytes")]
    TooLong,
    #[error("no answer in {0:?}")]
    Timeout(Duration),
}

impl Error {
    /// Whether nothing of the request was sent, because the connection had ended before. Only then it may be sent
    /// again: the peer cannot receive it twice.
    pub fn is_unsent(&self) -> bool {
        matches!(self, Self::Http(error) if error.is_canceled() || error.is_closed())
    }
}

/// The text of the innermost cause, such as an alert of the peer's TLS.
fn innermost(error: &hyper::Error) -> String {
    let mut innermost: &dyn std::error::Error = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}

/// Whether nothing listens at the address.
pub fn is_refused(error: &io::Error) -> bool {
    // A unix socket's file is gone after an orderly stop.
    matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound)
}

pub type RequestBody = Pin<Box<dyn Body<Data = Bytes, Error = io::Error> + Send>>;

pub fn empty_body() -> RequestBody {
    full_body(Bytes::new())
}

pub fn full_body(bytes: Bytes) -> RequestBody {
    Box::pin(Full(Some(bytes).filter(|bytes| !bytes.is_empty())))
}

/// A body in memory.
struct Full(Option<Bytes>);

impl Body for Full {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        Poll::Ready(self.0.take().map(|bytes| Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.as_ref().map_or(0, |bytes| bytes.len() as u64))
    }
}

/// A connection that carries one request after the other.
pub struct Connection {
    sender: http1::SendRequest<RequestBody>,
    driver: Driver,
    host: HeaderValue,
}

impl Connection {
    /// Connects. The time that it may take is the caller's to limit; `stall` limits each wait for the peer to take
    /// data.
    pub async fn open(dialer: &Dialer, url: &Url, stall: Duration) -> io::Result<Self> {
        let io = TokioIo::new(WriteGuard::new(dialer.dial(url).await?, stall));
        let (sender, connection) = http1::handshake(io).await.map_err(io::Error::other)?;
        let host = HeaderValue::from_str(&host(url)).map_err(io::Error::other)?;
        Ok(Self { sender, driver: Driver(Some(Box::pin(connection))), host })
    }

    /// Whether the connection can carry another request, as far as this side knows.
    pub fn is_usable(&self) -> bool {
        self.driver.0.is_some() && !self.sender.is_closed()
    }

    /// Sends a request and reads the whole answer.
    pub async fn call(&mut self, request: Request<RequestBody>) -> Result<Response<Bytes>, Error> {
        let (head, mut body) = self.send(request).await?.into_parts();
        let bytes = read_to_end(&mut self.driver, &mut body).await?;
        Ok(Response::from_parts(head, bytes))
    }

    async fn send(
        &mut self,
        mut request: Request<RequestBody>,
    ) -> Result<Response<Incoming>, Error> {
        request.headers_mut().insert(header::HOST, self.host.clone());
        let driver = &mut self.driver;
        driver.run(|context| self.sender.poll_ready(context)).await?;
        let mut answer = std::pin::pin!(self.sender.send_request(request));
        Ok(driver.run(|context| answer.as_mut().poll(context)).await?)
    }
}

/// The `Host` header for requests to a URL.
pub fn host(url: &Url) -> String {
    let Some(host) = url.host() else { return "localhost".to_owned() };
    let port = url.port().unwrap_or_default();
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

type HyperConnection = http1::Connection<TokioIo<WriteGuard<Stream>>, RequestBody>;

/// Hyper's connection, which does the I/O. It has to be polled along with everything that waits for its data.
struct Driver(Option<Pin<Box<HyperConnection>>>);

impl Driver {
    fn poll(&mut self, context: &mut Context<'_>) {
        if let Some(connection) = &mut self.0
            && connection.as_mut().poll(context).is_ready()
        {
            // Its error reaches what waits for a response or a body; dropping it wakes them.
            self.0 = None;
        }
    }

    /// Polls something that depends on the connection's data until it is ready.
    async fn run<T>(&mut self, mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> T {
        std::future::poll_fn(|context| {
            self.poll(context);
            poll(context)
        })
        .await
    }
}

async fn read_to_end(driver: &mut Driver, body: &mut Incoming) -> Result<Bytes, Error> {
    let mut bytes = BytesMut::new();
    let mut body = Pin::new(body);
    while let Some(frame) = driver.run(|context| body.as_mut().poll_frame(context)).await {
        let Ok(data) = frame?.into_data() else { continue };
        bytes.extend_from_slice(&data);
        if bytes.len() > ANSWER_BYTES_MAX {
            return Err(Error::TooLong);
        }
    }
    Ok(bytes.freeze())
}

/// A socket on which writes without progress time out, so that messages to a peer that has vanished do not wait for the
/// minutes that TCP's own timeout takes.
#[derive(Debug)]
pub struct WriteGuard<S, F = fn() -> bool> {
    socket: S,
    limit: Duration,
    gives_up: F,
    /// Runs while the socket accepts no data.
    stalled: Option<Pin<Box<Sleep>>>,
}

impl<S> WriteGuard<S> {
    pub fn new(socket: S, limit: Duration) -> Self {
        Self::conditional(socket, limit, || true)
    }
}

impl<S, F: Fn() -> bool> WriteGuard<S, F> {
    /// A stalled write fails only if `gives_up` returns true. It is called after every `limit`.
    pub fn conditional(socket: S, limit: Duration, gives_up: F) -> Self {
        Self { socket, limit, gives_up, stalled: None }
    }

    pub fn into_inner(self) -> S {
        self.socket
    }

    fn watch<T>(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.stalled = None;
            return written;
        }
        loop {
            let limit = self.limit;
            let stalled = self.stalled.get_or_insert_with(|| Box::pin(tokio::time::sleep(limit)));
            ready!(stalled.as_mut().poll(context));
            if (self.gives_up)() {
                let error = io::Error::new(io::ErrorKind::TimedOut, "the peer takes no data");
                return Poll::Ready(Err(error));
            }
            self.stalled = None;
        }
    }
}

impl<S: AsyncRead + Unpin, F: Unpin> AsyncRead for WriteGuard<S, F> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin, F: Fn() -> bool + Unpin> AsyncWrite for WriteGuard<S, F> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(context, data);
        self.watch(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write_vectored(context, parts);
        self.watch(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.socket).poll_flush(context);
        self.watch(context, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    const STALL: Duration = Duration::from_secs(5);

    fn get() -> Request<RequestBody> {
        Request::new(empty_body())
    }

    /// Reads one request and gives the answer.
    async fn serve_one(listener: &TcpListener, answer: &str) -> TcpStream {
        let (mut socket, _) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(socket.read_u8().await.unwrap());
        }
        socket.write_all(answer.as_bytes()).await.unwrap();
        socket
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_request_over_a_closed_connection_is_known_to_be_unsent() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = Url::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let mut connection = Connection::open(&Dialer::default(), &url, STALL).await.unwrap();
        let answer = "HTTP/1.1 204 No Content\r\n\r\n";
        let (first, socket) = tokio::join!(connection.call(get()), serve_one(&listener, answer));
        assert_eq!(first.unwrap().status(), StatusCode::NO_CONTENT);
        assert!(connection.is_usable());
        drop(socket);
        // Until the reactor has seen the end.
        let address = listener.local_addr().unwrap();
        let (other, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        drop((other.unwrap(), accepted.unwrap()));
        let error = connection.call(get()).await.unwrap_err();
        assert!(error.is_unsent(), "{error}");
        assert!(!connection.is_usable());
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_request_whose_answer_breaks_off_may_have_arrived() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = Url::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let mut connection = Connection::open(&Dialer::default(), &url, STALL).await.unwrap();
        let peer = async { drop(serve_one(&listener, "").await) };
        let (answer, ()) = tokio::join!(connection.call(get()), peer);
        let error = answer.unwrap_err();
        assert!(!error.is_unsent(), "{error}");
    }
}
