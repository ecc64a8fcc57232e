//! A TCP relay that delays data. Each direction of a connection has its own thread, so a slow reader stalls no other.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::os::fd::AsFd as _;
use std::thread;
use std::time::{Duration, Instant};

use super::queue::DelayQueue;

/// The data in flight per direction, above which the sender waits. More than the largest TCP window of Linux's defaults.
const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;
const READ_BYTES: usize = 256 << 10;

/// Relays connections to a loopback port. Returns only with an error.
pub(super) fn relay(listener: &TcpListener, port: u16, delay: Duration) -> io::Result<()> {
    loop {
        let (caller, _) = listener.accept()?;
        match TcpStream::connect((Ipv4Addr::LOCALHOST, port)) {
            Ok(member) => {
                spawn_direction(caller.try_clone()?, member.try_clone()?, delay)?;
                spawn_direction(member, caller, delay)?;
            }
            // The member is starting or stopping. The caller sees a closed connection and retries.
            Err(_) => drop(caller),
        }
    }
}

fn spawn_direction(from: TcpStream, to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    thread::Builder::new().spawn(move || {
        // After an error, closing both halves also ends the thread of the other direction.
        let halves = forward(&from, &to, delay).map_or(Shutdown::Both, |()| Shutdown::Write);
        drop(to.shutdown(halves));
    })?;
    Ok(())
}

/// Copies data until the end of `from`.
fn forward(mut from: &TcpStream, mut to: &TcpStream, delay: Duration) -> io::Result<()> {
    let mut queue = DelayQueue::new(delay);
    let mut buffer = vec![0; READ_BYTES];
    let (mut in_flight_bytes, mut is_open) = (0, true);
    while is_open || !queue.is_empty() {
        let input = (is_open && in_flight_bytes < IN_FLIGHT_BYTES_MAX).then(|| from.as_fd());
        if !queue.wait(input)?.is_empty() {
            let arrival = Instant::now();
            // A reset counts as the end of the stream: the data before it is still delivered.
            let len = from.read(&mut buffer).unwrap_or(0);
            is_open = len > 0;
            in_flight_bytes += len;
            queue.push(arrival, buffer[..len].to_vec());
        }
        while let Some(chunk) = queue.pop_due() {
            to.write_all(&chunk)?;
            in_flight_bytes -= chunk.len();
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_directions_are_delayed_and_keep_their_data() {
        const DELAY: Duration = Duration::from_millis(50);
        let [front, back] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let caller = TcpStream::connect(front.local_addr().unwrap()).unwrap();
        let port = back.local_addr().unwrap().port();
        thread::spawn(move || relay(&front, port, DELAY));
        let (member, _) = back.accept().unwrap();
        let sent: Vec<u8> = (0..=250).cycle().take(3 * READ_BYTES).collect();
        for (mut from, mut to) in [(&caller, &member), (&member, &caller)] {
            let begun = Instant::now();
            thread::scope(|scope| {
                scope.spawn(|| {
                    from.write_all(&sent).unwrap();
                    from.shutdown(Shutdown::Write).unwrap();
                });
                to.peek(&mut [0]).unwrap();
                let first_byte = begun.elapsed();
                let mut received = Vec::new();
                to.read_to_end(&mut received).unwrap();
                assert!(first_byte >= DELAY, "{first_byte:?}");
                assert!(received == sent, "the data differs");
            });
        }
    }
}
