//! Reserves ports for servers that a test starts and stops.
//!
//! A member that restarts must find its port free. Binding to port 0 and closing the socket does not guarantee that:
//! the kernel may give the port to the next outgoing connection of any program. So the socket stays bound to the port,
//! and never listens. The kernel then assigns the port to no other socket, and `SO_REUSEADDR`, which every server sets,
//! lets one other socket listen on it.
//!
//! The socket must not listen even for a moment: a process that another thread forks holds copies of all sockets until
//! it calls `exec`, and would keep the port in use after the socket was closed here.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::TcpSocket;

/// A port for a server. Nothing answers on it until the test starts the server.
#[derive(Debug)]
pub struct Port {
    address: SocketAddr,
    /// Reserves a port on loopback.
    _socket: Option<TcpSocket>,
}

impl Port {
    /// Reserves a free port on loopback.
    ///
    /// # Panics
    /// No port is free.
    pub fn reserve() -> Self {
        let (number, socket) = bind_free_port().expect("loopback has free ports");
        Port { address: (Ipv4Addr::LOCALHOST, number).into(), _socket: Some(socket) }
    }

    /// A port at the Service address of a [pod](crate::Pods), which needs no reservation.
    pub fn of_pod(ip: Ipv4Addr, number: u16) -> Self {
        Port { address: (ip, number).into(), _socket: None }
    }

    pub fn socket_address(&self) -> SocketAddr {
        self.address
    }

    pub fn number(&self) -> u16 {
        self.address.port()
    }

    /// `127.0.0.1:port`
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// `http://127.0.0.1:port`
    pub fn url(&self) -> String {
        format!("http://{}", self.address())
    }

    /// `https://127.0.0.1:port`
    pub fn https_url(&self) -> String {
        format!("https://{}", self.address())
    }
}

fn bind_free_port() -> std::io::Result<(u16, TcpSocket)> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
    let number = socket.local_addr()?.port();
    // Only after bind: with SO_REUSEADDR set before, the kernel may assign one port to several sockets.
    socket.set_reuseaddr(true)?;
    Ok((number, socket))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::net::{TcpListener, TcpStream};
    use std::process::Command;

    #[test]
    fn reserved_ports_differ() {
        let ports: Vec<Port> = (0..200).map(|_| Port::reserve()).collect();
        let numbers: BTreeSet<u16> = ports.iter().map(Port::number).collect();
        assert_eq!(numbers.len(), ports.len());
    }

    #[test]
    fn a_server_can_listen_on_a_reserved_port_while_processes_start() {
        let starting = std::thread::spawn(|| {
            for _ in 0..200 {
                Command::new("true").status().unwrap();
            }
        });
        while !starting.is_finished() {
            let port = Port::reserve();
            assert!(TcpStream::connect(("127.0.0.1", port.number())).is_err());
            TcpListener::bind(("127.0.0.1", port.number())).unwrap();
        }
        starting.join().unwrap();
    }

    #[test]
    fn a_reserved_port_cannot_be_bound_without_reuse() {
        let port = Port::reserve();
        let without_reuse = TcpSocket::new_v4().unwrap();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port.number()));
        assert!(without_reuse.bind(address).is_err());
    }
}
