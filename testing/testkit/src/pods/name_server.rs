//! The name server of a pod network. Its records can lag, and it can be slow or silent.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use simple_dns::rdata::{PTR, RData};
use simple_dns::{Name, QTYPE, TYPE};

use super::Pods;
use crate::dns::respond;

/// How often the server looks for responses that are due.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs until it is dropped. A record stays when its pod is gone.
#[derive(Debug)]
pub struct NameServer(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    addresses: BTreeMap<String, Ipv4Addr>,
    /// Addresses that are published at a later time.
    pending: BTreeMap<String, (Instant, Ipv4Addr)>,
    delay: Duration,
    is_silent: bool,
}

impl NameServer {
    pub(super) fn start(address: Ipv4Addr) -> Self {
        let socket = UdpSocket::bind((address, 53)).expect("the gateway's port is free");
        socket.set_read_timeout(Some(POLL_INTERVAL)).expect("a socket takes a timeout");
        let state = Arc::default();
        let shared = Arc::downgrade(&state);
        std::thread::spawn(move || serve(&socket, &shared));
        NameServer(state)
    }

    /// Publishes the address of a pod after `lag`. Until then its former record stays.
    pub fn publish(&self, name: &str, address: Ipv4Addr, lag: Duration) {
        self.0.lock().pending.insert(Pods::host_name(name), (Instant::now() + lag, address));
    }

    pub fn remove(&self, name: &str) {
        let (mut state, name) = (self.0.lock(), Pods::host_name(name));
        state.addresses.remove(&name);
        state.pending.remove(&name);
    }

    /// Delays the response to each further query.
    pub fn set_delay(&self, delay: Duration) {
        self.0.lock().delay = delay;
    }

    pub fn set_silent(&self, is_silent: bool) {
        self.0.lock().is_silent = is_silent;
    }
}

fn serve(socket: &UdpSocket, state: &Weak<Mutex<State>>) {
    let mut responses: Vec<(Instant, Vec<u8>, SocketAddr)> = Vec::new();
    let mut packet = [0; 1500];
    loop {
        let received = socket.recv_from(&mut packet);
        let Some(state) = state.upgrade() else { return };
        let (mut state, now) = (state.lock(), Instant::now());
        let State { addresses, pending, .. } = &mut *state;
        let due = pending.iter().filter(|(_, (time, _))| *time <= now);
        addresses.extend(due.map(|(name, (_, address))| (name.clone(), *address)));
        if let (Ok((length, from)), false) = (received, state.is_silent) {
            let response = respond(&packet[..length], |name, kind| state.records(name, kind));
            responses.push((now + state.delay, response, from));
        }
        for (_, response, to) in responses.extract_if(.., |(time, ..)| *time <= now) {
            // The pod may be gone.
            let _ = socket.send_to(&response, to);
        }
    }
}

impl State {
    /// Answers queries for A and PTR records.
    fn records(&self, name: &str, kind: QTYPE) -> Option<Vec<RData<'_>>> {
        let is_reverse_of = |address: &Ipv4Addr| {
            let [a, b, c, d] = address.octets();
            name == format!("{d}.{c}.{b}.{a}.in-addr.arpa")
        };
        let owners = self.addresses.iter().filter(|(_, address)| is_reverse_of(address));
        let pointer = |owner| RData::PTR(PTR(Name::new_unchecked(owner)));
        let mut records: Vec<_> = owners.map(|(owner, _)| pointer(owner.as_str())).collect();
        let address = self.addresses.get(name).copied();
        let exists = address.is_some() || !records.is_empty();
        records.extend(address.filter(|_| kind == TYPE::A.into()).map(|it| RData::A(it.into())));
        exists.then_some(records)
    }
}
