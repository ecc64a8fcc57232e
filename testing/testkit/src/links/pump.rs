//! Forwards one direction of one connection.
//!
//! Two tasks share a bounded queue. The first reads chunks and decides when each arrives. The second waits for that
//! time, and until the direction is not silent, and writes them. So delays do not add up over chunks, and a partition
//! also holds the chunks that were sent before it began.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::rules::Direction;
use retcd_checkers::Rng;

const CHUNK_BYTES_MAX: usize = 16 * 1024;
/// The length of the queue. With a delay of 125 ms it still allows 8 MiB a second; when it is full, the sender waits.
const CHUNKS_MAX: usize = 64;
/// The runtime rounds a shorter sleep up to this.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

struct Chunk {
    arrival: Instant,
    bytes: Bytes,
}

/// Forwards bytes until the source ends, then shuts the sink down. An error closes the whole connection.
pub(super) async fn pump(
    first: Vec<u8>,
    source: OwnedReadHalf,
    sink: OwnedWriteHalf,
    direction: Direction,
    dice: Rng,
) -> io::Result<()> {
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    tokio::try_join!(
        read_chunks(first.into(), source, sender, direction.clone(), dice),
        write_chunks(receiver, sink, direction),
    )?;
    Ok(())
}

async fn read_chunks(
    first: Bytes,
    mut source: OwnedReadHalf,
    chunks: mpsc::Sender<Chunk>,
    direction: Direction,
    mut dice: Rng,
) -> io::Result<()> {
    let mut buffer = BytesMut::new();
    let mut bytes = first;
    let mut arrival = Instant::now();
    loop {
        if !bytes.is_empty() {
            // TCP keeps the order: a chunk never arrives before an earlier one.
            arrival = arrival.max(Instant::now() + delay(&direction, &mut dice)?);
            if chunks.send(Chunk { arrival, bytes }).await.is_err() {
                return Ok(());
            }
        }
        buffer.reserve(CHUNK_BYTES_MAX);
        let mut limited = (&mut source).take(CHUNK_BYTES_MAX as u64);
        if limited.read_buf(&mut buffer).await? == 0 {
            return Ok(());
        }
        bytes = buffer.split().freeze();
    }
}

/// The delay of the next chunk. An error if it was lost so often that TCP would give up.
fn delay(direction: &Direction, dice: &mut Rng) -> io::Result<Duration> {
    match direction.fault() {
        None => Ok(Duration::ZERO),
        Some(fault) => fault
            .delay(dice)
            .ok_or_else(|| io::Error::new(io::ErrorKind::ConnectionReset, "lost too often")),
    }
}

async fn write_chunks(
    mut chunks: mpsc::Receiver<Chunk>,
    mut sink: OwnedWriteHalf,
    mut direction: Direction,
) -> io::Result<()> {
    while let Some(Chunk { arrival, bytes }) = chunks.recv().await {
        if arrival > Instant::now() {
            sleep_until(arrival).await;
        }
        // Decided here, so that the queue drains at once when the fault ends.
        let transfer_time = direction.fault().map(|fault| fault.transfer_time(bytes.len()));
        if let Some(time) = transfer_time.filter(|time| *time >= TIMER_RESOLUTION) {
            tokio::time::sleep(time).await;
        }
        direction.wait_until_passable().await;
        sink.write_all(&bytes).await?;
    }
    // The end of the stream is held back by a partition, too.
    direction.wait_until_passable().await;
    sink.shutdown().await
}
