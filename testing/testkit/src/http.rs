//! HTTP clients: a blocking one for plain requests and metrics, and curl for TLS and HTTP/2.
//!
//! The blocking client speaks HTTP/1.0, so a body is never chunked and ends with the connection.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::CLUSTER_TIMEOUT;

/// Sends a GET to `host:port`.
///
/// # Panics
/// There is no response.
#[track_caller]
pub fn get(endpoint: &str, path: &str) -> Response {
    Request::new("GET", path).expect_response(endpoint)
}

/// Sends a POST to `host:port`.
///
/// # Panics
/// There is no response.
#[track_caller]
pub fn post(endpoint: &str, path: &str, body: &str) -> Response {
    Request { body, ..Request::new("POST", path) }.expect_response(endpoint)
}

/// Reads one time series from `/metrics`. See [`Response::metric`].
#[track_caller]
pub fn metric(endpoint: &str, series: &str) -> i64 {
    get(endpoint, "/metrics").metric(series)
}

/// The value of a time series in a page of metrics. `series` is the name with all labels.
pub fn find_metric(page: &str, series: &str) -> Option<f64> {
    page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.trim().parse().ok())
}

#[derive(Debug)]
pub struct Request<'a> {
    pub method: &'a str,
    pub path: &'a str,
    /// Each line ends with CRLF. Only `Content-Length` is added.
    pub headers: &'a str,
    pub body: &'a str,
    /// The time limit of each read.
    pub timeout: Duration,
}

impl<'a> Request<'a> {
    pub fn new(method: &'a str, path: &'a str) -> Self {
        Request { method, path, headers: "", body: "", timeout: CLUSTER_TIMEOUT }
    }

    /// Sends the request to `host:port`, and reads the whole response.
    pub fn send(&self, endpoint: &str) -> io::Result<Response> {
        let (mut response, mut body) = self.open(endpoint)?;
        body.read_to_string(&mut response.body)?;
        Ok(response)
    }

    /// Reads only the head of the response, and returns a reader for a streamed or binary body.
    pub fn open(&self, endpoint: &str) -> io::Result<(Response, BufReader<TcpStream>)> {
        let Request { method, path, headers, body, timeout } = *self;
        let mut stream = TcpStream::connect(endpoint)?;
        stream.set_read_timeout(Some(timeout))?;
        let length = body.len();
        let request =
            format!("{method} {path} HTTP/1.0\r\n{headers}Content-Length: {length}\r\n\r\n{body}");
        stream.write_all(request.as_bytes())?;
        let mut stream = BufReader::new(stream);
        Ok((Response::read_head(&mut stream)?, stream))
    }

    #[track_caller]
    fn expect_response(&self, endpoint: &str) -> Response {
        match self.send(endpoint) {
            Ok(response) => response,
            Err(error) => panic!("{} {endpoint}{}: {error}", self.method, self.path),
        }
    }
}

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    head: String,
    pub body: String,
}

impl Response {
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    /// # Panics
    /// The body is not JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        match serde_json::from_str(&self.body) {
            Ok(value) => value,
            Err(error) => panic!("{}: {error}", self.body),
        }
    }

    /// The value of a time series, by its name with all labels.
    ///
    /// # Panics
    /// The series is missing, or is not an integer.
    #[track_caller]
    #[expect(clippy::cast_possible_truncation, reason = "large integers have an exponent")]
    pub fn metric(&self, series: &str) -> i64 {
        match find_metric(&self.body, series) {
            Some(value) if value.fract() == 0.0 => value as i64,
            value => panic!("{series} is {value:?} in:\n{}", self.body),
        }
    }

    /// Skips `100 Continue`, which curl requests for large bodies.
    fn read_head(source: &mut dyn BufRead) -> io::Result<Self> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if source.read_line(&mut head)? == 0 {
                return Err(io::Error::other(format!("the response ends after {head:?}")));
            }
        }
        match head.split_whitespace().nth(1).and_then(|status| status.parse().ok()) {
            Some(100) => Self::read_head(source),
            Some(status) => Ok(Response { status, head, body: String::new() }),
            None => Err(io::Error::other(format!("no status in {head:?}"))),
        }
    }
}

/// Runs curl to its end.
///
/// # Errors
/// curl's message, if there is no complete response.
///
/// # Panics
/// curl is not installed, or the body is not text.
pub fn curl(url: &str, args: &[&str]) -> Result<Response, String> {
    let mut command = curl_command(&["--show-error", "--max-time"]);
    command.arg(CLUSTER_TIMEOUT.as_secs().to_string()).args(args);
    // `--include` would append trailers to the body.
    let output = command.args(["--dump-header", "/dev/stderr", url]).output();
    let output = output.expect("curl is installed");
    if !output.status.success() {
        return Err(format!("curl {args:?} {url}: {}", String::from_utf8_lossy(&output.stderr)));
    }
    let head = Response::read_head(&mut &output.stderr[..]).expect("curl prints the head");
    Ok(Response { body: String::from_utf8(output.stdout).expect("the body is text"), ..head })
}

/// A curl command without a proxy, output buffering or a time limit, as streams need it.
pub fn curl_command(args: &[&str]) -> Command {
    let mut command = Command::new("curl");
    command.args(["--silent", "--no-buffer", "--noproxy", "*"]).args(args);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interim_response_is_skipped_and_a_truncated_one_is_an_error() {
        let text = b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 404 Not Found\r\nAge: 1\r\n\r\n";
        let response = Response::read_head(&mut &text[..]).unwrap();
        assert_eq!((response.status, response.header("age")), (404, Some("1")));
        Response::read_head(&mut &text[..text.len() - 2]).unwrap_err();
    }

    #[test]
    fn a_series_is_found_by_its_whole_name() {
        let page = "# TYPE a gauge\na_total 1\na{b=\"c\"} 2\na 3e+06\n";
        let values = ["a", "a{b=\"c\"}", "a_"].map(|series| find_metric(page, series));
        assert_eq!(values, [Some(3e6), Some(2.0), None]);
    }
}
