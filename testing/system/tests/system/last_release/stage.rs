//! The directory and the ports of a scenario.
//!
//! Both releases use them, one after the other. So paths, URLs, and the IDs of bootstrapped members are the same in both runs and
//! need no masks.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{BufRead, Read};
use std::path::PathBuf;

use retcd_testkit::http::Request;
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
    let headers = &format!("Host: {address}\r\n");
    let request = Request { method, path, headers, body, timeout: TIMEOUT };
    let (head, mut stream) = request.open(address).unwrap();
    let content_type = head.header("content-type").unwrap_or("none").to_lowercase();
    let mut body = Vec::new();
    let read = match method {
        "POST" => stream.read_until(b'\n', &mut body),
        _ => stream.read_to_end(&mut body),
    };
    read.unwrap_or_else(|error| panic!("{method} {url}: {error}"));
    Response { status: head.status, content_type, body }
}
