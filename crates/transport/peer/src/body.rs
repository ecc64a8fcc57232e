//! Reading request bodies on the peer port, bounded in size and time.

use std::pin::Pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body::Body as _;
use hyper::body::Incoming;
use tokio::time::timeout;

/// Timeout for each frame of a body. Frames follow each other without a round trip, so latency does not matter.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a body was not read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("the body is too long")]
    TooLong,
    #[error("{0}")]
    Broken(String),
}

/// Reads a whole body of at most `max` bytes.
pub(crate) async fn read(mut body: Incoming, max: usize) -> Result<Bytes, ReadError> {
    let mut bytes = BytesMut::new();
    loop {
        let frame = std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context));
        let frame = timeout(BODY_TIMEOUT, frame).await;
        let frame = frame.map_err(|_| ReadError::Broken("the sender sends nothing".to_owned()))?;
        let Some(frame) = frame else { return Ok(bytes.freeze()) };
        let frame = frame.map_err(|error| ReadError::Broken(error.to_string()))?;
        let Ok(data) = frame.into_data() else { continue };
        if bytes.len() + data.len() > max {
            return Err(ReadError::TooLong);
        }
        bytes.extend_from_slice(&data);
    }
}
