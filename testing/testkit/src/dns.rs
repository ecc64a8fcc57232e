//! A DNS server for tests.

use std::net::{Ipv4Addr, UdpSocket};

/// Starts a DNS server on loopback, which runs until the test's process ends, and returns its port.
///
/// It answers each query for SRV records with `localhost` and the ports that `ports` returns for the name; without
/// ports the name does not exist.
pub fn name_server(ports: impl Fn(&str) -> Vec<u16> + Send + 'static) -> u16 {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("loopback has free ports");
    let port = socket.local_addr().expect("a bound socket has an address").port();
    std::thread::spawn(move || {
        let mut packet = [0; 1500];
        while let Ok((length, from)) = socket.recv_from(&mut packet) {
            let (name, question) = question(&packet[..length]);
            let ports = ports(&name.to_lowercase());
            let records: Vec<_> = ports.iter().map(|port| service(*port)).collect();
            let _ = socket
                .send_to(&response(&packet[..2], question, !ports.is_empty(), &records), from);
        }
    });
    port
}

/// The queried name, and the bytes of the question section: the name, a type and a class.
pub(crate) fn question(packet: &[u8]) -> (String, &[u8]) {
    const HEADER_BYTES: usize = 12;
    let mut labels = Vec::new();
    let mut at = HEADER_BYTES;
    while packet[at] != 0 {
        let end = at + 1 + usize::from(packet[at]);
        labels.push(String::from_utf8_lossy(&packet[at + 1..end]).into_owned());
        at = end;
    }
    (labels.join("."), &packet[HEADER_BYTES..at + 5])
}

/// The data of an SRV record for `localhost`.
fn service(port: u16) -> Vec<u8> {
    [[1, 1, port].map(u16::to_be_bytes).concat(), encode_name("localhost")].concat()
}

pub(crate) fn encode_name(name: &str) -> Vec<u8> {
    let label =
        |it: &str| [&[u8::try_from(it.len()).expect("a short label")], it.as_bytes()].concat();
    name.split('.').chain([""]).flat_map(label).collect()
}

/// `records` are the data of records that have the name and the type of the question.
pub(crate) fn response(id: &[u8], question: &[u8], exists: bool, records: &[Vec<u8>]) -> Vec<u8> {
    const NO_SUCH_NAME: u16 = 3;
    let flags = 0x8580 | if exists { 0 } else { NO_SUCH_NAME };
    let count = u16::try_from(records.len()).expect("a few records");
    let mut packet = id.to_vec();
    for number in [flags, 1, count, 0, 0] {
        packet.extend(number.to_be_bytes());
    }
    packet.extend(question);
    for data in records {
        // A pointer to the name in the question, and the question's type and class.
        packet.extend([0xc0, 12]);
        packet.extend(&question[question.len() - 4..]);
        packet.extend(60_u32.to_be_bytes());
        packet.extend(u16::try_from(data.len()).expect("a short record").to_be_bytes());
        packet.extend(data);
    }
    packet
}
