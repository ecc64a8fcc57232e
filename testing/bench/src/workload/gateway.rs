//! Puts and idle watches over the JSON gateway. Each client has its own HTTP/1.1 connection.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};

use crate::client::{CallError, Channel};
use crate::engine::{Load, Operation, Workload};
use crate::keys::{self, KeyStream};
use crate::workload::idle_watches::{IdleWatches, measure};

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct GatewayPut {}

pub(crate) struct GatewayWriter {
    endpoint: String,
    keys: KeyStream,
    value: String,
    connection: Option<tokio::io::BufReader<tokio::net::TcpStream>>,
}

impl Workload for GatewayPut {
    const NAME: &'static str = "gateway-put";
    const UNIT: &'static str = "put";
    type Operation = GatewayWriter;

    fn operation(&self, client: usize, load: &Load) -> GatewayWriter {
        GatewayWriter {
            endpoint: load.endpoints[client % load.endpoints.len()].address.clone(),
            keys: load.key_stream(client),
            value: BASE64_STANDARD.encode(keys::value(load.value_size)),
            connection: None,
        }
    }
}

impl GatewayWriter {
    async fn connect(&self) -> std::io::Result<tokio::net::TcpStream> {
        let stream = tokio::net::TcpStream::connect(&self.endpoint).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    async fn put(&mut self) -> std::io::Result<String> {
        let key = BASE64_STANDARD.encode(self.keys.next_key());
        let body = format!(r#"{{"key":"{key}","value":"{}"}}"#, self.value);
        let connection = self.connection.as_mut().ok_or(std::io::ErrorKind::NotConnected)?;
        connection.get_mut().write_all(request("/v3/kv/put", &body).as_bytes()).await?;
        let (mut status, mut line, mut length) = (String::new(), String::new(), 0);
        connection.read_line(&mut status).await?;
        while connection.read_line(&mut line).await? > 2 {
            length = content_length(&line).unwrap_or(length);
            line.clear();
        }
        let mut body = vec![0; length];
        connection.read_exact(&mut body).await?;
        Ok(status)
    }
}

impl Operation for GatewayWriter {
    /// Opens an HTTP/1.1 connection. The gRPC channel is not used.
    async fn prepare(&mut self, _: &mut Channel) -> Result<(), CallError> {
        match self.connect().await {
            Ok(stream) => self.connection = Some(tokio::io::BufReader::new(stream)),
            Err(source) => {
                return Err(CallError::Connect { endpoint: self.endpoint.clone(), source });
            }
        }
        Ok(())
    }

    async fn once(&mut self, _: &mut Channel) -> Result<u64, CallError> {
        match self.put().await {
            Ok(status) if status.contains(" 200 ") => Ok(1),
            Ok(status) => Err(CallError::Unexpected(status)),
            Err(error) => Err(CallError::Unexpected(error.to_string())),
        }
    }
}

fn request(path: &str, body: &str) -> String {
    let length = body.len();
    format!("POST {path} HTTP/1.1\r\nHost: bench\r\nContent-Length: {length}\r\n\r\n{body}")
}

fn content_length(field: &str) -> Option<usize> {
    let (name, value) = field.split_once(':')?;
    let is_length = name.eq_ignore_ascii_case("content-length");
    is_length.then(|| value.trim().parse().ok()).flatten()
}

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct GatewayWatches {
    /// Watches that are open at the same time, each on its own key
    #[arg(long, default_value_t = 10_000)]
    watches: u64,
}

const READ_TIMEOUT: Duration = Duration::from_secs(60);

impl GatewayWatches {
    pub(crate) fn run(&self, load: &Load) -> Result<IdleWatches> {
        let endpoint = &load.endpoints[0].address;
        let mut writer = connect(endpoint)?;
        measure(
            load,
            self.watches,
            |number| OpenWatch::open(endpoint, number),
            |watch, number| {
                writer.get_mut().write_all(request("/v3/kv/put", &key(number)).as_bytes())?;
                ensure!(watch.next()?.contains(r#""events""#), "the message is not an event");
                read_response(&mut writer)
            },
        )
    }
}

fn key(number: u64) -> String {
    format!(r#"{{"key":"{}"}}"#, BASE64_STANDARD.encode(format!("watched-{number}")))
}

fn connect(endpoint: &str) -> Result<BufReader<TcpStream>> {
    let stream =
        TcpStream::connect(endpoint).with_context(|| format!("cannot connect to {endpoint}"))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    // A small buffer, since there are many connections.
    Ok(BufReader::with_capacity(512, stream))
}

/// Reads the head of a response, and returns the length of the body.
fn read_head(connection: &mut BufReader<TcpStream>) -> Result<usize> {
    let (mut line, mut length) = (String::new(), 0);
    connection.read_line(&mut line)?;
    ensure!(line.contains(" 200 "), "the server answered {line:?}");
    while connection.read_line(&mut line)? > 2 {
        length = line.lines().last().and_then(content_length).unwrap_or(length);
    }
    Ok(length)
}

fn read_response(connection: &mut BufReader<TcpStream>) -> Result<()> {
    let mut body = vec![0; read_head(connection)?];
    Ok(connection.read_exact(&mut body)?)
}

struct OpenWatch(BufReader<TcpStream>);

impl OpenWatch {
    fn open(endpoint: &str, number: u64) -> Result<Self> {
        let mut connection = connect(endpoint)?;
        let create = format!(r#"{{"create_request":{}}}"#, key(number));
        connection.get_mut().write_all(request("/v3/watch", &create).as_bytes())?;
        read_head(&mut connection)?;
        let mut watch = OpenWatch(connection);
        ensure!(watch.next()?.contains(r#""created""#), "the watch was not created");
        Ok(watch)
    }

    /// Reads the next chunk, which is one message.
    fn next(&mut self) -> Result<String> {
        let mut size = String::new();
        self.0.read_line(&mut size)?;
        let size = usize::from_str_radix(size.trim(), 16).context("no chunk")?;
        let mut chunk = vec![0; size + 2];
        self.0.read_exact(&mut chunk)?;
        Ok(String::from_utf8_lossy(&chunk).into_owned())
    }
}
