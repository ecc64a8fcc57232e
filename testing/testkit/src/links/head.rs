//! The head of the first HTTP request on a connection, which names the member that sends it.

use std::io;

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

/// Far more than the head of any request between members; what is longer is not HTTP.
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// The first byte of a connection with TLS.
const TLS_HANDSHAKE: u8 = 0x16;

/// The first bytes of a connection.
#[derive(Debug)]
pub(super) struct Head {
    /// The head, and what was read along with it.
    bytes: Vec<u8>,
    /// The head's length, including the empty line at its end. 0 with TLS.
    len: usize,
}

impl Head {
    /// Reads up to the end of the head. Returns `None` if the client closes the connection before.
    pub(super) async fn read(socket: &mut TcpStream) -> io::Result<Option<Self>> {
        let mut bytes = Vec::with_capacity(4096);
        loop {
            if let Some(at) = bytes.windows(4).position(|window| window == b"\r\n\r\n") {
                return Ok(Some(Head { bytes, len: at + 4 }));
            }
            if bytes.first() == Some(&TLS_HANDSHAKE) {
                return Ok(Some(Head { bytes, len: 0 }));
            }
            if bytes.len() > HEAD_BYTES_MAX {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "no end of the head"));
            }
            if socket.read_buf(&mut bytes).await? == 0 {
                return Ok(None);
            }
        }
    }

    pub(super) fn is_tls(&self) -> bool {
        self.len == 0
    }

    /// The names of the sender: its id, then its peer URLs.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        let urls = self.header("x-peerurls").into_iter().flat_map(|urls| urls.split(','));
        self.header("x-server-from").into_iter().chain(urls).map(str::trim)
    }

    fn header(&self, wanted: &str) -> Option<&str> {
        let head = str::from_utf8(&self.bytes[..self.len]).ok()?;
        head.split("\r\n").skip(1).find_map(|line| {
            let (name, value) = line.split_once(':')?;
            name.eq_ignore_ascii_case(wanted).then_some(value.trim())
        })
    }

    /// Everything read so far.
    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Everything read so far, with a header that closes the connection after this request.
    pub(super) fn into_last_request(mut self) -> Vec<u8> {
        let end_of_headers = self.len - 2;
        self.bytes.splice(end_of_headers..end_of_headers, *b"Connection: close\r\n");
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(text: &str) -> Head {
        let len = text.find("\r\n\r\n").unwrap() + 4;
        Head { bytes: text.as_bytes().to_vec(), len }
    }

    #[test]
    fn names_are_the_id_and_the_urls() {
        let request = "GET /raft/stream/message/a1 HTTP/1.1\r\nHost: x\r\nX-Server-From: a1\r\n\
                       x-peerurls: http://a:1, http://b:2\r\n\r\n";
        assert_eq!(head(request).names().collect::<Vec<_>>(), ["a1", "http://a:1", "http://b:2"]);
        assert_eq!(head("GET /version HTTP/1.1\r\nHost: x\r\n\r\n").names().count(), 0);
    }

    #[test]
    fn connection_close_is_inserted_before_the_body() {
        let request = "POST /leases HTTP/1.1\r\nContent-Length: 2\r\n\r\nxy";
        assert_eq!(
            String::from_utf8(head(request).into_last_request()).unwrap(),
            "POST /leases HTTP/1.1\r\nContent-Length: 2\r\nConnection: close\r\n\r\nxy"
        );
    }
}
