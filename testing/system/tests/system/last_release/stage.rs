//! The directory and the ports of a scenario.
//!
//! Both releases use them, one after the other. So paths, URLs, and the IDs of bootstrapped members are the same in both runs and
//! need no masks.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;

use retcd_testkit::{Port, TIMEOUT};
use tempfile::TempDir;

pub(super) struct Stage {
    dir: TempDir,
    ports: RefCell<BTreeMap<String, Port>>,
}

pub(super) struct Response {
    pub(super) status: u16,
    pub(super) content_type: String,
    pub(super) body: Vec<u8>,
}

impl Stage {
    pub(super) fn new() -> Self {
        Stage { dir: TempDir::new().unwrap(), ports: RefCell::default() }
    }

    /// The working directory, without the files of an earlier run.
    pub(super) fn empty_dir(&self) -> PathBuf {
        let dir = self.dir.path().join("run");
        if dir.exists() {
            std::fs::remove_dir_all(&dir).unwrap();
        }
        std::fs::create_dir(&dir).unwrap();
        dir
    }

    /// Replaces each `@name` with the address of the port of that name.
    pub(super) fn with_addresses(&self, text: &str) -> String {
        let mut parts = text.split('@');
        let mut replaced = parts.next().unwrap().to_owned();
        for part in parts {
            let end = part.find(|c: char| !c.is_ascii_alphanumeric() && c != '-');
            let (name, rest) = part.split_at(end.unwrap_or(part.len()));
            let mut ports = self.ports.borrow_mut();
            replaced += &ports.entry(name.to_owned()).or_insert_with(Port::reserve).address();
            replaced += rest;
        }
        replaced
    }
}

/// Sends a request to `host:port/path`. Of the response to a POST only the first line is read, since a stream does not end.
pub(super) fn request(method: &str, url: &str, body: &str) -> Response {
    let (address, path) = url.split_at(url.find('/').unwrap());
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let head =
        format!("{method} {path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();

    let mut stream = BufReader::new(stream);
    let lines = stream.by_ref().lines().map(|line| line.unwrap().to_lowercase());
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let status = head[0].split(' ').nth(1).unwrap().parse().unwrap();
    let content_type = head.iter().find_map(|line| line.strip_prefix("content-type: "));
    let mut body = Vec::new();
    let read = match method {
        "POST" => stream.read_until(b'\n', &mut body),
        _ => stream.read_to_end(&mut body),
    };
    read.unwrap_or_else(|error| panic!("{method} {url}: {error}"));
    Response { status, content_type: content_type.unwrap_or("none").to_owned(), body }
}
