//! The HTTP side: one request at a time, on a thread of its own.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use crate::registry::{self, ANSWER, Refusal};

const REQUEST_BYTES_MAX: usize = 16 << 10;
const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn serve(address: &str) -> io::Result<()> {
    let listener = TcpListener::bind(address)?;
    let serve = move || {
        for connection in listener.incoming().flatten() {
            // A client that goes away is not waited for.
            let _ = answer(connection);
        }
    };
    std::thread::Builder::new().name("failpoints".to_owned()).spawn(serve).map(drop)
}

fn answer(mut connection: TcpStream) -> io::Result<()> {
    connection.set_read_timeout(Some(TIMEOUT))?;
    let mut bytes = Vec::new();
    let (method, name, body) = loop {
        let mut part = [0; 1024];
        let read = connection.read(&mut part)?;
        bytes.extend_from_slice(&part[..read]);
        if let Some(request) = parse(&bytes) {
            break request;
        }
        if read == 0 || bytes.len() > REQUEST_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
    };
    let _answering = ANSWER.lock();
    let done = match method.as_str() {
        "GET" => Ok(Some(registry::list())),
        "PUT" => registry::set(&name, &body).map(|()| None),
        "DELETE" => registry::clear(&name).map(|()| None),
        _ => Err(Refusal::Unreadable),
    };
    let (status, text) = match done {
        Ok(Some(text)) => ("200 OK", text),
        Ok(None) => ("204 No Content", String::new()),
        Err(Refusal::Unknown) => {
            ("400 Bad Request", format!("failpoint {name:?} does not exist or is not active\n"))
        }
        Err(Refusal::Unreadable) => ("400 Bad Request", format!("{body:?} is not an action\n")),
    };
    let length = if status.starts_with("204") {
        String::new()
    } else {
        format!("Content-Length: {}\r\n", text.len())
    };
    write!(connection, "HTTP/1.1 {status}\r\n{length}Connection: close\r\n\r\n{text}")?;
    connection.flush()
}

/// Method, name of the point and body, once all of it is there.
fn parse(bytes: &[u8]) -> Option<(String, String, String)> {
    let mut headers = [httparse::EMPTY_HEADER; 32];
    let mut request = httparse::Request::new(&mut headers);
    let httparse::Status::Complete(start) = request.parse(bytes).ok()? else { return None };
    let is_length =
        |header: &&httparse::Header<'_>| header.name.eq_ignore_ascii_case("content-length");
    let length = request.headers.iter().find(is_length);
    let length = length.and_then(|header| str::from_utf8(header.value).ok()?.parse().ok());
    let body = bytes.get(start..start + length.unwrap_or(0))?;
    let name = request.path?.trim_start_matches('/');
    Some((request.method?.to_owned(), name.to_owned(), String::from_utf8_lossy(body).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_read_when_it_is_complete() {
        let request = b"PUT /beforeCommit HTTP/1.1\r\nHost: a\r\ncontent-length: 5\r\n\r\npanic";
        for end in 0..request.len() {
            assert_eq!(parse(&request[..end]), None);
        }
        let (method, name, body) = parse(request).unwrap();
        assert_eq!((&*method, &*name, &*body), ("PUT", "beforeCommit", "panic"));
    }
}
