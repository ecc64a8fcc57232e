//! A minimal HTTP/1.1 client for streams: reads the response from the socket directly into the buffer from which messages are decoded.
//!
//! It bypasses hyper, because each layer would cost more than decoding a small message.

use std::io;

use bytes::{Buf, BytesMut};
use http::{HeaderMap, StatusCode, header};
use retcd_http_server::http1::body::Decoder;
use retcd_net::Stream;
use retcd_net::http_connection::host;
use retcd_net::url::Url;
use retcd_state_machine::EtcdRelease;
use retcd_state_machine::history::HistoryRecord;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::histories;
use super::wire::chunked::InPlace;
use super::wire::headers::{RESPONDER, SERVER_VERSION, parse_id};

/// The buffer space for each read from the socket.
const READ_BYTES: usize = 32 << 10;
/// A buffer that has grown larger than this is freed when it is empty.
const BUFFER_BYTES_KEPT: usize = 1 << 20;
/// The limit for the head of a response.
const HEAD_BYTES_MAX: usize = 64 << 10;
const HEADERS_MAX: usize = 100;
/// The size limit for the body of an error response.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// A response whose body is still being received.
#[derive(Debug)]
pub(crate) struct StreamResponse {
    pub status: StatusCode,
    pub history: Option<HistoryRecord>,
    pub responder: Option<u64>,
    pub release: Option<EtcdRelease>,
    socket: Stream,
    body: InPlace,
    /// The body is not chunked and has no `Content-Length`.
    ends_at_close: bool,
    /// Body data without HTTP framing, not yet parsed into messages.
    pub buffer: BytesMut,
}

impl StreamResponse {
    /// Sends the only request of a connection and reads the head of the response.
    pub(crate) async fn get(
        mut socket: Stream,
        url: &Url,
        path: &str,
        headers: &HeaderMap,
    ) -> io::Result<Self> {
        socket.write_all(&request(url, path, headers)).await?;
        socket.flush().await?;
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(READ_BYTES);
            if socket.read_buf(&mut buffer).await? == 0 {
                return Err(ended("connection closed before message completed"));
            }
            if let Some(Head { status, body, history, responder, release }) =
                take_head(&mut buffer)?
            {
                let ends_at_close = body.is_none();
                let body = InPlace::new(body.unwrap_or(Decoder::Length(u64::MAX)));
                let mut response = Self {
                    status,
                    history,
                    responder,
                    release,
                    socket,
                    body,
                    ends_at_close,
                    buffer,
                };
                response.decode(0)?;
                return Ok(response);
            }
            if buffer.len() > HEAD_BYTES_MAX {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "message head is too large",
                ));
            }
        }
    }

    /// Appends more of the body to `buffer`. Returns the number of bytes added, 0 at the end of the body. Cancel-safe.
    pub(crate) async fn receive(&mut self) -> io::Result<usize> {
        loop {
            if self.body.decoder.is_finished() {
                return Ok(0);
            }
            if self.buffer.is_empty() && self.buffer.capacity() > BUFFER_BYTES_KEPT {
                self.buffer = BytesMut::new();
            }
            // `reserve` rewinds an empty buffer to the start of its allocation, which keeps it in the CPU cache.
            self.buffer.reserve(READ_BYTES);
            let before = self.buffer.len();
            if self.socket.read_buf(&mut self.buffer).await? == 0 {
                return self.end().map(|()| 0);
            }
            self.decode(before)?;
            let received = self.buffer.len() - before;
            if received > 0 {
                return Ok(received);
            }
        }
    }

    /// Reads the body as text, stopping once [`TEXT_BYTES_MAX`] is reached.
    pub(crate) async fn into_text(mut self) -> io::Result<String> {
        while self.buffer.len() < TEXT_BYTES_MAX && self.receive().await? > 0 {}
        Ok(String::from_utf8_lossy(&self.buffer).into_owned())
    }

    fn decode(&mut self, start: usize) -> io::Result<()> {
        let decoded = self.body.decode(&mut self.buffer, start);
        decoded.map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "invalid chunk"))
    }

    /// Handles EOF on the socket, which is an error unless the body is delimited by the close.
    fn end(&self) -> io::Result<()> {
        match self.body.decoder {
            _ if self.ends_at_close => Ok(()),
            Decoder::Chunk(1..) | Decoder::Length(_) => {
                Err(ended("end of file before message length reached"))
            }
            _ => Err(ended("unexpected EOF during chunk size line")),
        }
    }
}

fn ended(text: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, text)
}

fn request(url: &Url, path: &str, headers: &HeaderMap) -> Vec<u8> {
    let mut head = format!("GET {path} HTTP/1.1\r\nhost: {}\r\n", host(url)).into_bytes();
    write_headers(&mut head, headers);
    head
}

/// Writes header fields and the empty line after them.
pub(crate) fn write_headers(head: &mut Vec<u8>, headers: &HeaderMap) {
    for (name, value) in headers {
        for part in [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
            head.extend_from_slice(part);
        }
    }
    head.extend_from_slice(b"\r\n");
}

struct Head {
    status: StatusCode,
    body: Option<Decoder>,
    history: Option<HistoryRecord>,
    responder: Option<u64>,
    release: Option<EtcdRelease>,
}

/// Takes the head of a response off the buffer; `None` while it is incomplete.
fn take_head(buffer: &mut BytesMut) -> io::Result<Option<Head>> {
    let invalid = |error: &dyn std::fmt::Display| {
        io::Error::new(io::ErrorKind::InvalidData, error.to_string())
    };
    let mut fields = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut fields);
    let parsed = head.parse(buffer).map_err(|error| invalid(&error))?;
    let httparse::Status::Complete(len) = parsed else { return Ok(None) };
    let status =
        StatusCode::from_u16(head.code.unwrap_or_default()).map_err(|error| invalid(&error))?;
    let value = |name: &header::HeaderName| {
        let field =
            head.headers.iter().rfind(|field| field.name.eq_ignore_ascii_case(name.as_str()));
        field.map(|field| String::from_utf8_lossy(field.value))
    };
    let codings = value(&header::TRANSFER_ENCODING).unwrap_or_default();
    let body = if codings
        .rsplit(',')
        .next()
        .is_some_and(|last| last.trim().eq_ignore_ascii_case("chunked"))
    {
        Some(Decoder::ChunkSize)
    } else if let Some(length) = value(&header::CONTENT_LENGTH) {
        Some(Decoder::Length(length.trim().parse().map_err(|error| invalid(&error))?))
    } else {
        None
    };
    let history = value(&histories::HEADER).and_then(|it| HistoryRecord::from_json(it.as_bytes()));
    let release = value(&SERVER_VERSION).and_then(|it| EtcdRelease::parse(&it));
    let responder = value(&RESPONDER).and_then(|it| parse_id(&it));
    buffer.advance(len);
    Ok(Some(Head { status, body, history, responder, release }))
}

/// For fuzzing: whether the input is the response to a stream request.
#[doc(hidden)]
pub fn fuzz_stream_response(input: &[u8]) -> bool {
    let mut buffer = BytesMut::from(input);
    let Ok(Some(head)) = take_head(&mut buffer) else { return false };
    head.body.is_none_or(|body| InPlace::new(body).decode(&mut buffer, 0).is_ok())
}

#[cfg(test)]
mod tests {
    use tokio::net::UnixStream;

    use super::*;

    /// Runs a GET against a peer that writes `pieces` and closes the connection. Returns the status and body, or the error.
    fn get(pieces: &[&[u8]]) -> Result<(u16, String), String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (ours, mut theirs) = UnixStream::pair().unwrap();
            let peer = async {
                let mut request = BytesMut::new();
                while !request.ends_with(b"\r\n\r\n") {
                    theirs.read_buf(&mut request).await.unwrap();
                }
                assert_eq!(
                    request[..],
                    *b"GET /a HTTP/1.1\r\nhost: [::1]:7\r\nx-raft-to: 1\r\n\r\n"
                );
                for piece in pieces {
                    // The client may already have closed the connection.
                    let _ = theirs.write_all(piece).await;
                    tokio::task::yield_now().await;
                }
                drop(theirs);
            };
            let response = async {
                let headers = HeaderMap::from_iter([(
                    header::HeaderName::from_static("x-raft-to"),
                    header::HeaderValue::from_static("1"),
                )]);
                let url = Url::parse("http://[::1]:7").unwrap();
                let response =
                    StreamResponse::get(Stream::Unix(ours), &url, "/a", &headers).await?;
                Ok((response.status.as_u16(), response.into_text().await?))
            };
            let (response, ()) = tokio::join!(response, peer);
            response.map_err(|error: io::Error| error.to_string())
        })
    }

    #[test]
    fn bodies_end_as_their_heads_say() {
        for (response, status, body) in [
            (
                "200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n",
                200,
                "abc",
            ),
            ("412 Precondition Failed\r\ncontent-length: 3\r\n\r\nabcd", 412, "abc"),
            ("404 Not Found\r\nContent-Length: 0\r\n\r\n", 404, ""),
            ("200 OK\r\n\r\nabc", 200, "abc"),
        ] {
            let response = format!("HTTP/1.1 {response}");
            for size in 1..=response.len() {
                let pieces: Vec<_> = response.as_bytes().chunks(size).collect();
                assert_eq!(get(&pieces), Ok((status, body.to_owned())), "{response}");
            }
        }
    }

    #[test]
    fn truncated_or_malformed_responses_are_errors() {
        let long = format!("HTTP/1.1 200 OK\r\nA: {}", "a".repeat(2 * HEAD_BYTES_MAX));
        for (response, error) in [
            ("", "connection closed before message completed"),
            ("HTTP/1.1 200 OK\r\n", "connection closed before message completed"),
            (
                "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\na",
                "end of file before message length reached",
            ),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\na",
                "end of file before message length reached",
            ),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n",
                "unexpected EOF during chunk size line",
            ),
            ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nx", "invalid chunk"),
            ("HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n", "invalid digit found in string"),
            ("\u{16}\u{3}\u{1}\0", "invalid HTTP version"),
            (&long, "message head is too large"),
        ] {
            assert_eq!(get(&[response.as_bytes()]).unwrap_err(), error);
        }
    }
}
