//! A minimal HTTP/1.0 client for pages of an endpoint, such as its metrics: one request per connection.

use std::io::{self, ErrorKind};
use std::time::{Duration, SystemTime};

use retcd_api::error::RpcError;
use retcd_net::url::split_host_port;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::UnixStream;

use crate::connector::Connector;
use crate::handshake::Handshake;

/// A member's metrics take less than 1 MiB.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A response with status 200.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) body: String,
    /// The server's clock, rounded down to a second.
    pub(crate) date: Option<SystemTime>,
}

/// Gets `path` from `endpoint`, which is written as for `--endpoints`.
///
/// # Errors
/// A text: no connection, no answer in time, or another status than 200.
pub(crate) async fn get(
    connector: &Connector,
    endpoint: &str,
    path: &str,
    timeout: Duration,
) -> Result<Page, String> {
    parse(&response(connector, endpoint, path, timeout).await?)
}

/// As [`get`], but returns the whole response, whatever its status.
pub(crate) async fn response(
    connector: &Connector,
    endpoint: &str,
    path: &str,
    timeout: Duration,
) -> Result<Vec<u8>, String> {
    match tokio::time::timeout(timeout, fetch(connector, endpoint, path)).await {
        Ok(response) => response.map_err(|error| error.to_string()),
        Err(_) => Err(RpcError::ContextDeadlineExceeded.message().to_owned()),
    }
}

/// Connects without TLS. Also returns the value of the `Host` header.
pub(crate) async fn dial(endpoint: &str) -> io::Result<(Box<dyn Stream>, &str)> {
    if let Some(("unix" | "unixs", path)) = endpoint.split_once(':') {
        let stream = UnixStream::connect(path.strip_prefix("//").unwrap_or(path)).await?;
        return Ok((Box::new(stream), "localhost"));
    }
    let rest = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest);
    let address = rest.split('/').next().unwrap_or_default();
    let parts = split_host_port(address).and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let invalid = || io::Error::new(ErrorKind::InvalidInput, "invalid socket address");
    let (host, port) = parts.ok_or_else(invalid)?;
    let (host, address) =
        if host.is_empty() { ("localhost", "localhost") } else { (host, address) };
    Ok((Box::new(retcd_api::tcp::connect(host, port, None).await?), address))
}

/// An address without its port, as a certificate names it.
pub(crate) fn host(address: &str) -> &str {
    split_host_port(address).map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

async fn fetch(connector: &Connector, endpoint: &str, path: &str) -> io::Result<Vec<u8>> {
    let (mut stream, address) = dial(endpoint).await?;
    if connector.is_encrypted(endpoint) {
        stream = Box::new(Handshake::new(&connector.security, host(address))?.run(stream).await?);
    }
    let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\nAccept: text/plain\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut response = Vec::new();
    match stream.take(RESPONSE_BYTES_MAX as u64).read_to_end(&mut response).await {
        Ok(RESPONSE_BYTES_MAX) => Err(io::Error::other("the response is too large")),
        // A server may close the connection without TLS's close_notify.
        Err(error) if error.kind() != ErrorKind::UnexpectedEof => Err(error),
        _ => Ok(response),
    }
}

pub(crate) fn parse(response: &[u8]) -> Result<Page, String> {
    let mut headers = [httparse::EMPTY_HEADER; 64];
    let mut head = httparse::Response::new(&mut headers);
    let Ok(httparse::Status::Complete(length)) = head.parse(response) else {
        return Err("no answer in HTTP".to_owned());
    };
    if head.code != Some(200) {
        let text = String::from_utf8_lossy(&response[..length]);
        return Err(format!("the answer was {}", text.lines().next().unwrap_or_default()));
    }
    let date = head.headers.iter().find(|header| header.name.eq_ignore_ascii_case("date"));
    let date =
        date.and_then(|date| httpdate::parse_http_date(str::from_utf8(date.value).ok()?).ok());
    Ok(Page { body: String::from_utf8_lossy(&response[length..]).into_owned(), date })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_answers_with_status_200_have_a_body() {
        let page =
            parse(b"HTTP/1.0 200 OK\r\nDate: Thu, 01 Jan 1970 00:00:07 GMT\r\n\r\nx\r\n\r\ny")
                .unwrap();
        assert_eq!(page.body, "x\r\n\r\ny");
        assert_eq!(page.date, Some(SystemTime::UNIX_EPOCH + Duration::from_secs(7)));
        assert_eq!(
            parse(b"HTTP/1.1 404 Not Found\r\n\r\n").unwrap_err(),
            "the answer was HTTP/1.1 404 Not Found"
        );
        assert!(parse(b"nonsense").is_err());
    }
}
