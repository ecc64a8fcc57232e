//! A DNS server for tests.

use std::net::{Ipv4Addr, UdpSocket};

use simple_dns::rdata::{RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord};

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
            let response = respond(&packet[..length], |name, _| {
                let target = || Name::new_unchecked("localhost");
                let service = |port| SRV { priority: 1, weight: 1, port, target: target() };
                let records: Vec<_> =
                    ports(name).into_iter().map(service).map(RData::SRV).collect();
                (!records.is_empty()).then_some(records)
            });
            let _ = socket.send_to(&response, from);
        }
    });
    port
}

/// `records` gets the queried name in lower case, and returns `None` if the name does not exist.
pub(crate) fn respond<'a>(
    query: &'a [u8],
    records: impl FnOnce(&str, QTYPE) -> Option<Vec<RData<'a>>>,
) -> Vec<u8> {
    let mut packet = Packet::parse(query).expect("the query is well formed").into_reply();
    packet.set_flags(PacketFlag::AUTHORITATIVE_ANSWER | PacketFlag::RECURSION_AVAILABLE);
    let question = &packet.questions[0];
    let record = |data| ResourceRecord::new(question.qname.clone(), CLASS::IN, 60, data);
    match records(&question.qname.to_string().to_lowercase(), question.qtype) {
        Some(records) => packet.answers = records.into_iter().map(record).collect(),
        None => *packet.rcode_mut() = RCODE::NameError,
    }
    packet.build_bytes_vec_compressed().expect("the records can be encoded")
}
