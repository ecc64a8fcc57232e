//! CPU profiles of the running process, in the format of `go tool pprof`.
//!
//! A timer interrupts the threads about a hundred times per second of CPU time and records their stacks.

use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use pprof::protos::Message;

/// Samples per second of CPU time. Go takes 100; 99 keeps the samples from coinciding with periodic timers.
const FREQUENCY: i32 = 99;

/// Collects a CPU profile for this long, compressed with gzip. Fails while another profile is being collected.
pub async fn collect(duration: Duration) -> Result<Vec<u8>, pprof::Error> {
    // A signal that interrupts the unwinder, or a library whose locks it takes, would deadlock.
    let guard = pprof::ProfilerGuardBuilder::default()
        .frequency(FREQUENCY)
        .blocklist(&["libc", "libgcc", "pthread", "vdso"])
        .build()?;
    tokio::time::sleep(duration).await;
    // Symbolization is slow and must not block the runtime.
    let built = tokio::task::spawn_blocking(move || {
        let profile = guard.report().build()?.pprof()?;
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        profile.write_to_writer(&mut gzip).map_err(std::io::Error::from)?;
        Ok(gzip.finish()?)
    });
    built.await.unwrap_or(Err(pprof::Error::NotRunning))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_profile_is_compressed_as_pprof_expects() {
        let gzip = collect(Duration::from_millis(10)).await.unwrap();
        let mut bytes = flate2::read::GzDecoder::new(&gzip[..]);
        let profile = pprof::protos::Profile::parse_from_reader(&mut bytes).unwrap();
        assert_eq!(profile.period, 1_000_000_000 / 99);
    }
}
