//! Injects faults into the network between members, in each direction of each pair.
//!
//! ```text
//!   member A ──connects──►  proxy of B  ──►  B's peer port
//!                           (the peer URL that B advertises)
//! ```
//!
//! Each member advertises the port of a proxy and listens on another port. All members connect to the same proxy, so it
//! reads the sender from the first request of each connection: Raft's requests have its id in `X-Server-From` and its
//! advertised URLs in `X-PeerURLs`. From then on the connection belongs to a pair of members, and the bytes in each
//! direction are subject to the fault that is set for that direction. It does not matter which side has connected: on a
//! stream, data flows from the member that accepted the connection to the one that opened it.
//!
//! Requests without a sender (`/version`, `/members`, probes, forwarded lease renewals) get a connection for one
//! request only, by a `Connection: close` that the proxy adds, so that requests with and without a sender never share a
//! connection. They pass only while no direction from or to the member behind the proxy is cut: a partition blocks them
//! all, even those from the member's own side. Connections with TLS have no sender either.
//!
//! On Linux a test can [register the process](Links::register_process) of a member instead. Every connection that this process
//! opens then has a sender, also with TLS.
//!
//! [`Fault`] describes the faults. Memory is bounded: a direction holds at most 64 chunks of 16 KiB, and a sender that
//! has more waits, as it would for a full TCP window.
//!
//! The proxies run on their own thread, so a test that blocks its thread does not delay the network.

mod head;
mod proxy;
mod pump;
mod rules;
mod sockets;

use std::net::{SocketAddr, TcpListener};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::mpsc;

pub use rules::Fault;

use crate::Port;
use proxy::Proxy;
use rules::{ANYONE, Rules};

/// The proxies in front of all members. Dropping it closes all their connections.
#[derive(Debug)]
pub struct Links {
    rules: Rules,
    /// New proxies for the thread, which ends when the sender is dropped.
    proxies: Option<mpsc::UnboundedSender<Proxy>>,
    thread: Option<JoinHandle<()>>,
}

impl Default for Links {
    fn default() -> Self {
        Self::new()
    }
}

impl Links {
    /// Starts the thread, without proxies yet.
    pub fn new() -> Self {
        let rules = Rules::default();
        let (proxies, receiver) = mpsc::unbounded_channel();
        let thread = {
            let rules = rules.clone();
            std::thread::Builder::new()
                .name("links".to_owned())
                .spawn(move || proxy::run(receiver, &rules))
                .expect("a thread can be started")
        };
        Links { rules, proxies: Some(proxies), thread: Some(thread) }
    }

    /// Starts a proxy in front of `member`, which listens on `peer_port`. Returns the port that the member must
    /// advertise.
    pub fn add_member(&self, member: usize, peer_port: u16) -> Port {
        let port = Port::reserve();
        let listener =
            TcpListener::bind(("127.0.0.1", port.number())).expect("a claimed port is free");
        self.rules.register_name(&port.url(), member);
        self.add_proxy(member, listener, ([127, 0, 0, 1], peer_port).into());
        port
    }

    /// Starts a proxy in front of `member`, which listens on `target`.
    pub fn add_proxy(&self, member: usize, listener: TcpListener, target: SocketAddr) {
        listener.set_nonblocking(true).expect("a listener can be made non-blocking");
        let proxies = self.proxies.as_ref().expect("only dropping ends the thread");
        proxies.send(Proxy { member, target, listener }).expect("the thread of the links runs");
    }

    /// Registers a name that a member uses in its requests: its id in hexadecimal, or an advertised URL. The URL of its
    /// proxy is registered already.
    pub fn register_name(&self, name: &str, member: usize) {
        self.rules.register_name(name, member);
    }

    /// Registers the process of a member, in place of an earlier one. It must be a descendant of this process.
    pub fn register_process(&self, process_id: u32, member: usize) {
        self.rules.register_process(process_id, member);
    }

    /// Sets the fault for the bytes that `from` sends to `to`, in place of an earlier one.
    pub fn set(&self, from: usize, to: usize, fault: Fault) {
        self.rules.change(|faults| {
            faults.insert((from, to), fault);
        });
    }

    /// Sets a fault between each member in `these` and each in `those`, in both directions, at the same time.
    pub fn between(&self, these: &[usize], those: &[usize], fault: Fault) {
        self.rules.change(|faults| {
            for &one in these {
                for &other in those {
                    faults.insert((one, other), fault);
                    faults.insert((other, one), fault);
                }
            }
        });
    }

    /// Sets a fault between all pairs of these members.
    pub fn among(&self, members: &[usize], fault: Fault) {
        self.rules.change(|faults| {
            for &from in members {
                faults.extend(
                    members.iter().filter(|&&to| to != from).map(|&to| ((from, to), fault)),
                );
            }
        });
    }

    /// Puts all members so far apart, with a jitter of a tenth. This holds for each direction without another fault, also with TLS.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.set(ANYONE, ANYONE, Fault::Delayed { mean: round_trip / 2, spread: round_trip / 20 });
    }

    /// Closes the port of a member's proxy for good, so that new connections are refused by the kernel.
    pub fn close_port(&self, member: usize) {
        self.rules.close(member);
    }

    /// Ends all faults. The round-trip time stays.
    pub fn heal(&self) {
        self.replace(&[]);
    }

    /// Ends all faults, and sets these in both directions. No byte passes a link that stays cut.
    pub fn replace(&self, pairs: &[([usize; 2], Fault)]) {
        self.rules.change(|faults| {
            faults.retain(|(from, _), _| *from == ANYONE);
            for &([one, other], fault) in pairs {
                faults.extend([((one, other), fault), ((other, one), fault)]);
            }
        });
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        self.proxies = None;
        if let Some(thread) = self.thread.take() {
            // A panic of the thread has been printed. Panicking again while dropping would abort the test.
            let _ = thread.join();
        }
    }
}

/// The delay that the reliability tests use: 25 to 125 ms.
pub const SLOW: Fault =
    Fault::Delayed { mean: Duration::from_millis(75), spread: Duration::from_millis(50) };

#[cfg(test)]
mod tests;
