//! [`BucketServer`]: an S3 server that keeps its objects in memory, and misbehaves on demand.
//!
//! It has the calls that a backup uses: put, get, delete one or several, list. Signatures are not checked.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::SystemTime;

use percent_encoding::percent_decode_str;

use crate::Port;

/// How the server differs from a good one.
#[derive(Debug, Clone)]
pub struct BucketFaults {
    /// Answers every request with this status and this document.
    pub refusal: Option<(u16, String)>,
    /// Lists begin with the first name, wherever they shall begin.
    pub ignores_start_after: bool,
    /// Each page of a list names the last object of the page before again, and all in reverse order.
    pub is_untidy: bool,
    /// Refuses the requests that are signed with this access key.
    pub expired_key: Option<&'static str>,
    /// Requests whose first line contains this wait until the fault ends.
    pub stalls: Option<&'static str>,
    /// Names in a page.
    pub page: usize,
}

impl Default for BucketFaults {
    fn default() -> Self {
        BucketFaults {
            refusal: None,
            expired_key: None,
            stalls: None,
            ignores_start_after: false,
            is_untidy: false,
            page: 1000,
        }
    }
}

/// A server with one bucket of any name. Ends when it is dropped.
#[derive(Debug)]
pub struct BucketServer {
    port: Port,
    shared: Arc<Shared>,
    accepting: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    objects: BTreeMap<String, (Vec<u8>, SystemTime)>,
    faults: BucketFaults,
    /// The heads of all requests.
    requests: Vec<String>,
    last_headers: String,
    is_listening: bool,
    connections: Vec<TcpStream>,
}

impl BucketServer {
    /// # Panics
    /// There is no free port.
    pub fn start() -> Self {
        let mut server =
            BucketServer { port: Port::reserve(), shared: Arc::default(), accepting: None };
        server.listen();
        server
    }

    pub fn url(&self) -> String {
        self.port.url()
    }

    /// The variables by which programs find it, with any credentials.
    pub fn environment(&self) -> [(&'static str, String); 4] {
        [
            ("AWS_ENDPOINT_URL", self.url()),
            ("AWS_ACCESS_KEY_ID", "tester".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "secret".to_owned()),
            ("AWS_REGION", "us-east-1".to_owned()),
        ]
    }

    /// Accepts connections again, after [`Self::refuse`].
    ///
    /// # Panics
    /// The port is in use.
    pub fn listen(&mut self) {
        if self.accepting.is_some() {
            return;
        }
        let listener = TcpListener::bind(self.port.address()).expect("the port is reserved");
        self.shared.lock().is_listening = true;
        let shared = self.shared.clone();
        self.accepting = Some(std::thread::spawn(move || shared.accept(&listener)));
    }

    /// Closes all connections, and accepts none: as if the server were away.
    pub fn refuse(&mut self) {
        let Some(accepting) = self.accepting.take() else { return };
        self.shared.lock().is_listening = false;
        // Wakes the thread, which then closes the listener.
        let _ = TcpStream::connect(self.port.address());
        let _ = accepting.join();
        for connection in self.shared.lock().connections.drain(..) {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }

    pub fn set_faults(&self, faults: BucketFaults) {
        self.shared.lock().faults = faults;
    }

    /// The names of all objects.
    pub fn names(&self) -> Vec<String> {
        self.shared.lock().objects.keys().cloned().collect()
    }

    /// The content of an object, if it exists.
    pub fn get(&self, name: &str) -> Option<Vec<u8>> {
        self.shared.lock().objects.get(name).map(|(content, _)| content.clone())
    }

    /// Creates or replaces an object.
    pub fn put(&self, name: &str, content: Vec<u8>) {
        self.shared.lock().objects.insert(name.to_owned(), (content, SystemTime::now()));
    }

    /// Removes all objects under a prefix.
    pub fn remove_prefix(&self, prefix: &str) {
        self.shared.lock().objects.retain(|name, _| !name.starts_with(prefix));
    }

    /// The first lines of all requests so far.
    pub fn requests(&self) -> Vec<String> {
        self.shared.lock().requests.clone()
    }

    /// The header lines of the last request, in lower case.
    pub fn last_headers(&self) -> String {
        self.shared.lock().last_headers.clone()
    }
}

impl Drop for BucketServer {
    fn drop(&mut self) {
        self.refuse();
    }
}

struct Response {
    status: u16,
    headers: String,
    body: Vec<u8>,
}

impl Response {
    fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Response { status, headers: String::new(), body: body.into() }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn accept(self: Arc<Self>, listener: &TcpListener) {
        for stream in listener.incoming().flatten() {
            let mut state = self.lock();
            if !state.is_listening {
                return;
            }
            state.connections.extend(stream.try_clone());
            drop(state);
            let shared = self.clone();
            std::thread::spawn(move || shared.serve(&stream));
        }
    }

    /// Answers the requests of a connection until it is closed.
    fn serve(&self, stream: &TcpStream) -> Option<()> {
        let mut reader = BufReader::new(stream);
        loop {
            let head = read_line(&mut reader)?;
            let (mut length, mut headers) = (0, String::new());
            loop {
                let line = read_line(&mut reader)?.to_ascii_lowercase();
                if line.is_empty() {
                    break;
                }
                if let Some(value) = line.strip_prefix("content-length:") {
                    length = value.trim().parse().ok()?;
                }
                headers.extend([&line, "\n"]);
            }
            let mut body = vec![0; length];
            reader.read_exact(&mut body).ok()?;
            while self.lock().faults.stalls.is_some_and(|text| head.contains(text)) {
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
            let response = self.answer(&head, headers, body)?;
            let mut bytes = format!(
                "HTTP/1.1 {} Status\r\ncontent-length: {}\r\n{}\r\n",
                response.status,
                response.body.len(),
                response.headers
            )
            .into_bytes();
            if !head.starts_with("HEAD ") {
                bytes.extend(response.body);
            }
            (&mut &*stream).write_all(&bytes).ok()?;
        }
    }

    fn answer(&self, head: &str, headers: String, body: Vec<u8>) -> Option<Response> {
        let mut state = self.lock();
        state.requests.push(head.to_owned());
        let is_expired = |key| headers.contains(&format!("credential={key}/"));
        if state.faults.expired_key.is_some_and(is_expired) {
            return Some(Response::new(400, "<Error><Code>ExpiredToken</Code></Error>".to_owned()));
        }
        state.last_headers = headers;
        if let Some((status, text)) = state.faults.refusal.clone() {
            return Some(Response::new(status, text));
        }
        let mut words = head.split(' ');
        let (method, target) = (words.next()?, words.next()?);
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let query: BTreeMap<String, String> =
            form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        let name = path.trim_start_matches('/').split_once('/').map_or("", |(_, name)| name);
        let name = percent_decode_str(name).decode_utf8_lossy().into_owned();
        Some(match method {
            "PUT" => {
                state.objects.insert(name, (body, SystemTime::now()));
                Response { headers: "etag: \"1\"\r\n".to_owned(), ..Response::new(200, "") }
            }
            "POST" if query.contains_key("delete") => {
                let text = String::from_utf8_lossy(&body).into_owned();
                let mut deleted = Vec::new();
                for part in text.split("<Key>").skip(1) {
                    let name = part.split("</Key>").next()?;
                    state.objects.remove(&unescaped(name));
                    deleted.push(format!("<Deleted><Key>{name}</Key></Deleted>"));
                }
                let deleted = deleted.concat();
                Response::new(200, format!("<DeleteResult>{deleted}</DeleteResult>"))
            }
            "DELETE" => {
                state.objects.remove(&name);
                Response::new(204, "")
            }
            _ if query.contains_key("list-type") => Response::new(200, state.list(&query)),
            _ => match state.objects.get(&name) {
                None => Response::new(404, "<Error><Code>NoSuchKey</Code></Error>"),
                Some((content, time)) => {
                    let time = httpdate::fmt_http_date(*time);
                    let headers = format!("etag: \"1\"\r\nlast-modified: {time}\r\n");
                    Response { headers, ..Response::new(200, content.clone()) }
                }
            },
        })
    }
}

impl State {
    /// One page of a list: objects, and what groups of them have in common up to the delimiter.
    fn list(&self, query: &BTreeMap<String, String>) -> String {
        let text = |name: &str| query.get(name).map_or_default(String::as_str);
        let (prefix, delimiter) = (text("prefix"), text("delimiter"));
        let start = if self.faults.ignores_start_after { "" } else { text("start-after") };
        let after = query.get("continuation-token").map_or(start, String::as_str);
        let mut names: Vec<String> = Vec::new();
        for name in self.objects.keys().filter(|name| name.starts_with(prefix)) {
            let rest = &name[prefix.len()..];
            let group = rest.find(delimiter).filter(|_| !delimiter.is_empty());
            let shown =
                group.map_or_else(|| name.clone(), |end| format!("{prefix}{}/", &rest[..end]));
            if shown.as_str() > after && names.last() != Some(&shown) {
                names.push(shown);
            }
        }
        let is_cut = names.len() > self.faults.page;
        names.truncate(self.faults.page);
        let token = names.last().filter(|_| is_cut).cloned();
        if self.faults.is_untidy {
            names.extend(Some(after.to_owned()).filter(|after| self.objects.contains_key(after)));
            names.reverse();
        }
        let item = |name: &String| {
            let shown = escaped(name);
            let Some((content, time)) = self.objects.get(name) else {
                return format!("<CommonPrefixes><Prefix>{shown}</Prefix></CommonPrefixes>");
            };
            let time = retcd_go_format::time::format_rfc3339(*time);
            let bytes = content.len();
            format!(
                "<Contents><Key>{shown}</Key><Size>{bytes}</Size><LastModified>{time}</LastModified></Contents>"
            )
        };
        let items: String = names.iter().map(item).collect();
        let token = token.map(|token| {
            format!("<NextContinuationToken>{}</NextContinuationToken>", escaped(&token))
        });
        format!("<ListBucketResult>{items}{}</ListBucketResult>", token.unwrap_or_default())
    }
}

fn read_line(reader: &mut impl BufRead) -> Option<String> {
    let mut line = String::new();
    let read = reader.read_line(&mut line).ok()?;
    (read > 0).then(|| line.trim_end().to_owned())
}

const ENTITIES: [(&str, &str); 5] =
    [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&apos;", "'"), ("&amp;", "&")];

fn escaped(text: &str) -> String {
    let entities = ENTITIES.iter().rev();
    entities.fold(text.to_owned(), |text, (entity, plain)| text.replace(plain, entity))
}

fn unescaped(text: &str) -> String {
    ENTITIES.iter().fold(text.to_owned(), |text, (entity, plain)| text.replace(entity, plain))
}
