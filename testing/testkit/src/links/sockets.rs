//! Finds the TCP connections of a process.

use std::net::SocketAddr;

/// The address that has connected, and the address that has accepted.
pub(super) type Connection = (SocketAddr, SocketAddr);

/// Inspects a copy of each descriptor of a child process. Reading `/proc/net/tcp` would take milliseconds per connection.
#[cfg(target_os = "linux")]
pub(super) fn connections_of(process_id: u32) -> Vec<Connection> {
    use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

    let pid = i32::try_from(process_id).ok().and_then(Pid::from_raw);
    let process = pid.and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
    let (Some(process), Ok(descriptors)) =
        (process, std::fs::read_dir(format!("/proc/{process_id}/fd")))
    else {
        return Vec::new();
    };
    let connection_of = |descriptor: std::fs::DirEntry| {
        // A copy of a file's descriptor would prolong the process's lock on that file.
        std::fs::read_link(descriptor.path()).ok()?.to_str()?.strip_prefix("socket:")?;
        let number = descriptor.file_name().to_str()?.parse().ok()?;
        let copy = pidfd_getfd(&process, number, PidfdGetfdFlags::empty()).ok()?;
        let socket = std::net::TcpStream::from(copy);
        Some((socket.local_addr().ok()?, socket.peer_addr().ok()?))
    };
    descriptors.flatten().filter_map(connection_of).collect()
}

#[cfg(not(target_os = "linux"))]
pub(super) fn connections_of(_process_id: u32) -> Vec<Connection> {
    Vec::new()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::TcpListener;
    use std::process::Command;

    use super::*;
    use crate::Process;

    #[test]
    fn only_the_process_that_has_connected_is_found() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let script = format!("exec 3<>/dev/tcp/127.0.0.1/{}; read line", address.port());
        let connected = Process::spawn(Command::new("bash").args(["-c", &script]));
        let other = Process::spawn(Command::new("bash").args(["-c", "read line"]));
        let (_socket, from) = listener.accept().unwrap();
        assert!(connections_of(connected.id()).contains(&(from, address)));
        assert!(!connections_of(other.id()).contains(&(from, address)));
    }
}
