//! The minimum latency of a put of one client on this machine: a gRPC call to a server that writes and syncs one log
//! record and responds, all on one thread.
//!
//! The sync and the call are also measured separately, but their sum is not the minimum. The time of a call depends on
//! whether client and server share a core, and on the sleep state of the other core (0.02 to 0.07 ms on the same
//! virtual machine), and a sync changes both.

use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use bytes::{Bytes, BytesMut};
use http::HeaderMap;
use http::header::{CONTENT_TYPE, HeaderValue};
use retcd_api::etcdserverpb::{PutResponse, ResponseHeader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::{LocalSet, spawn_local};

use super::put::Put;
use crate::client::frame;
use crate::endpoint::Endpoint;
use crate::engine::{Extent, Load, Measurement, Tally, drive};

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Floor {
    /// Directory of the file that is synced, on the disk of the servers to compare with
    #[arg(long, default_value = ".")]
    pub(crate) dir: PathBuf,
}

/// The latencies of a sync, of a call, and of a call with a sync.
pub(crate) struct FloorTimes {
    /// A record is written and synced.
    pub(crate) sync: Tally,
    /// A call without a sync.
    pub(crate) echo: Measurement,
    /// A call for which the server writes and syncs a record.
    pub(crate) logged: Measurement,
}

/// One page, the smallest unit that is written to a disk.
const RECORD_BYTES: usize = 4096;
/// The number of pages in the file. They are written before the measurement, because allocating a page during a sync
/// also waits for the file system's journal.
const RECORDS: u64 = 2048;

impl Floor {
    /// Measures with the clients of `load`. Its endpoints are not used.
    pub(crate) fn run(&self, load: &Load, window: Duration) -> Result<FloorTimes> {
        let log = || {
            Log::new(&self.dir).with_context(|| format!("cannot write to {}", self.dir.display()))
        };
        Ok(FloorTimes {
            sync: sync_times(&log()?, window)?,
            echo: echo_times(None, load, window)?,
            logged: echo_times(Some(log()?), load, window)?,
        })
    }
}

/// A file of a fixed size, whose pages are overwritten in turn.
struct Log {
    file: File,
    next: Cell<u64>,
}

impl Log {
    /// Creates a file without a name, which is deleted when it is closed.
    fn new(dir: &Path) -> std::io::Result<Log> {
        let log = Log { file: tempfile::tempfile_in(dir)?, next: Cell::new(0) };
        for _ in 0..RECORDS {
            log.write()?;
        }
        log.file.sync_all()?;
        Ok(log)
    }

    fn append(&self) -> std::io::Result<()> {
        self.write()?;
        self.file.sync_data()
    }

    fn write(&self) -> std::io::Result<()> {
        let number = self.next.replace((self.next.get() + 1) % RECORDS);
        self.file.write_all_at(&[0x5a; RECORD_BYTES], number * RECORD_BYTES as u64)
    }
}

/// Measures writing and syncing one page after the other.
fn sync_times(log: &Log, window: Duration) -> std::io::Result<Tally> {
    let mut tally = Tally::new();
    let begun = Instant::now();
    loop {
        let started = Instant::now();
        if started - begun >= window {
            return Ok(tally);
        }
        log.append()?;
        tally.record(started.elapsed(), 1);
    }
}

/// Measures puts to a server on another thread, which writes a record to `log`, if there is one, and responds.
fn echo_times(log: Option<Log>, load: &Load, window: Duration) -> Result<Measurement> {
    let (stop, stopped) = oneshot::channel::<()>();
    let (address, bound) = std::sync::mpsc::channel();
    let server = thread::spawn(move || -> Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        LocalSet::new().block_on(&runtime, async {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            address.send(listener.local_addr()?)?;
            tokio::select! {
                result = accept(listener, log.map(Rc::new)) => result,
                _ = stopped => Ok(()),
            }
        })
    });
    let address = bound.recv().context("the echo server did not start")?.to_string();
    let load =
        Load { endpoints: vec![Endpoint { address, tls: None }], pids: Vec::new(), ..load.clone() };
    let measured = drive(&Put {}, &load, Extent::For(window));
    // Fails only if the server has failed, whose error `join` returns.
    let _ = stop.send(());
    server.join().map_err(|_| anyhow!("the echo server panicked"))??;
    measured
}

async fn accept(listener: TcpListener, log: Option<Rc<Log>>) -> Result<()> {
    loop {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        spawn_local(serve(socket, log.clone()));
    }
}

/// Serves a connection until the client closes it.
async fn serve(socket: TcpStream, log: Option<Rc<Log>>) -> Result<()> {
    let response = response();
    let mut connection = h2::server::handshake(socket).await?;
    while let Some(request) = connection.accept().await {
        let (request, mut respond) = request?;
        let (response, log) = (response.clone(), log.clone());
        spawn_local(async move {
            let mut body = request.into_body();
            while let Some(chunk) = body.data().await {
                body.flow_control().release_capacity(chunk?.len())?;
            }
            log.map_or(Ok(()), |log| log.append())?;
            let mut head = http::Response::new(());
            head.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
            let mut send = respond.send_response(head, false)?;
            send.send_data(response, false)?;
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", HeaderValue::from_static("0"));
            anyhow::Ok(send.send_trailers(trailers)?)
        });
    }
    Ok(())
}

fn response() -> Bytes {
    let header = ResponseHeader {
        cluster_id: u64::MAX,
        member_id: u64::MAX,
        revision: 1 << 20,
        raft_term: 2,
        leader_id: 3,
    };
    frame(&mut BytesMut::new(), &PutResponse { header: Some(header), prev_kv: None })
}
