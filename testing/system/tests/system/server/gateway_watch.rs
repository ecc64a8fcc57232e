//! Many watches over the JSON gateway, and one whose client does not read.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use retcd_testkit::wait::{equal, until_blocking};
use retcd_testkit::{CLUSTER_TIMEOUT, Member, TIMEOUT, http, server_binary};
use serde_json::{Value, json};

use crate::fixture::anonymous_bytes;

/// A persistent HTTP/1.1 connection.
struct Client(BufReader<TcpStream>);

impl Client {
    fn connect(member: &Member) -> Self {
        let stream = TcpStream::connect(member.endpoint()).expect("the member listens");
        stream.set_read_timeout(Some(CLUSTER_TIMEOUT)).expect("a time limit can be set");
        stream.set_nodelay(true).expect("an option can be set");
        Client(BufReader::new(stream))
    }

    fn send(&mut self, path: &str, body: &str) {
        let length = body.len();
        let request =
            format!("POST {path} HTTP/1.1\r\nHost: m\r\nContent-Length: {length}\r\n\r\n{body}");
        self.0.get_mut().write_all(request.as_bytes()).expect("the member reads");
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("the member responds in time");
        assert!(line.ends_with("\r\n"), "the connection has ended: {line:?}");
        line.truncate(line.len() - 2);
        line
    }

    /// The headers of the next response, which must have status 200.
    fn head(&mut self) -> Vec<String> {
        assert_eq!(self.line(), "HTTP/1.1 200 OK");
        std::iter::from_fn(|| Some(self.line()).filter(|line| !line.is_empty())).collect()
    }

    fn bytes(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.0.read_exact(&mut bytes).expect("the member responds in time");
        bytes
    }

    /// Makes a call and returns its response.
    fn call(&mut self, path: &str, body: &str) -> Value {
        self.send(path, body);
        let head = self.head();
        let length = head.iter().find_map(|field| field.strip_prefix("Content-Length: "));
        let length = length.and_then(|length| length.parse().ok()).expect("a length");
        serde_json::from_slice(&self.bytes(length)).expect("responses are JSON")
    }
}

/// An open watch.
struct Watch {
    client: Client,
    /// The part of a line that was read so far.
    text: Vec<u8>,
}

impl Watch {
    fn open(member: &Member, request: &Value) -> Self {
        let mut client = Client::connect(member);
        client.send("/v3/watch", &json!({ "create_request": request }).to_string());
        let mut watch = Watch { client, text: Vec::new() };
        assert!(watch.client.head().contains(&"Transfer-Encoding: chunked".to_owned()));
        assert_eq!(watch.next()["created"], json!(true));
        watch
    }

    /// The next response.
    fn next(&mut self) -> Value {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.text) {
                let rest = self.text.split_off(end + 1);
                let line = std::mem::replace(&mut self.text, rest);
                let mut line: Value = serde_json::from_slice(&line).expect("lines are JSON");
                return line["result"].take();
            }
            let size = usize::from_str_radix(&self.client.line(), 16).expect("a size");
            assert_ne!(size, 0, "the watch has ended");
            self.text.extend(self.client.bytes(size));
            assert_eq!(self.client.line(), "");
        }
    }

    /// The revisions of the events in the next response.
    fn revisions(&mut self) -> Vec<i64> {
        let response = self.next();
        let events =
            response["events"].as_array().unwrap_or_else(|| panic!("no events: {response}"));
        let revision = |event: &Value| event["kv"]["mod_revision"].as_str()?.parse().ok();
        events.iter().map(|event| revision(event).expect("a revision")).collect()
    }
}

const VALUE_BYTES: usize = 30_000;
const PUTS: i64 = 4000;
/// The size of all events as JSON: far more than the socket buffers between member and client hold.
const EVENT_BYTES: usize = VALUE_BYTES / 3 * 4 * 4000;

#[test]
fn a_slow_watch_delays_no_other_and_loses_no_event() {
    // Learning a dictionary takes about as much memory for a moment as is allowed here.
    let mut member = Member::start(&server_binary(), &["--compress-values=false"]);
    let all = json!({"key": "aw==", "range_end": "bA=="});
    let mut slow = Watch::open(&member, &all);
    let mut others = [Watch::open(&member, &all), Watch::open(&member, &json!({"key": "aw=="}))];
    let mut writer = Client::connect(&member);
    let put = json!({"key": "aw==", "value": "AAAA".repeat(VALUE_BYTES / 3)}).to_string();
    let (mut before, mut after) = (0, u64::MAX);
    for revision in 2..PUTS + 2 {
        let begun = Instant::now();
        let response = writer.call("/v3/kv/put", &put);
        assert_eq!(response["header"]["revision"], revision.to_string());
        for other in &mut others {
            assert_eq!(other.revisions(), [revision]);
        }
        assert!(begun.elapsed() < TIMEOUT, "the event of revision {revision} was delayed");
        match revision {
            // During the first half, the recent history that members keep in memory for watches grows to its limit.
            _ if revision < PUTS / 2 => before = before.max(anonymous_bytes(member.process())),
            // Buffered events would stay, while a slow flush only causes a peak.
            _ if revision > PUTS / 10 * 9 => after = after.min(anonymous_bytes(member.process())),
            _ => {}
        }
    }
    assert!(
        after < before + EVENT_BYTES as u64 / 8,
        "{after} bytes after {before}: the member buffers unread events"
    );
    let metric = |series| http::metric(&member.endpoint(), series);
    assert!(metric("retcd_watch_lag_revisions") > 100, "the metric shows the lag");
    assert_eq!(metric("retcd_mvcc_versions{state=\"live\"}"), 1);
    assert_eq!(metric("retcd_mvcc_versions{state=\"historic\"}"), PUTS - 1);
    let value = i64::try_from(VALUE_BYTES).expect("a small number");
    assert!((value..value + 50).contains(&metric("retcd_mvcc_version_bytes{state=\"live\"}")));
    let mut expected = 2..PUTS + 2;
    while !expected.is_empty() {
        for revision in slow.revisions() {
            assert_eq!(Some(revision), expected.next());
        }
    }
    until_blocking(TIMEOUT, || equal(&metric("retcd_watch_lag_revisions"), &0));
}

#[test]
fn an_idle_watch_needs_little_memory() {
    const WATCHES: usize = 300;
    let mut member = Member::start(&server_binary(), &[]);
    let open = |member: &Member, number: usize| {
        Watch::open(member, &json!({"key": format!("{number:04}")}))
    };
    // The first watches make the allocator take several huge pages of 2 MiB, which are not counted for each watch.
    let empty = anonymous_bytes(member.process());
    let mut watches: Vec<Watch> = (0..WATCHES).map(|number| open(&member, number)).collect();
    let before = anonymous_bytes(member.process());
    watches.extend((WATCHES..2 * WATCHES).map(|number| open(&member, number)));
    let each = (anonymous_bytes(member.process()).saturating_sub(before)) / WATCHES as u64;
    assert!(each <= 20_000, "{each} bytes for each watch");
    assert!(before > empty, "the measurement sees the watches");
    let put = json!({"key": format!("{:04}", 2 * WATCHES - 1)}).to_string();
    Client::connect(&member).call("/v3/kv/put", &put);
    let last = watches.last_mut().expect("they are open");
    assert_eq!(last.revisions(), [2]);
}
