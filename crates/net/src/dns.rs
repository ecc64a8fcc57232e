//! DNS lookups beyond those of libc: the hosts and ports of a service (SRV records), and the names of an address (PTR
//! records).
//!
//! A [`Resolver`] queries the system's name servers in their order, as Go's does: over UDP, over TCP when the answer does
//! not fit a datagram, and the next server when one is silent or broken. That a name does not exist is an answer, too:
//! no further server is queried.

use std::cmp::Reverse;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QCLASS, QTYPE, RCODE, SimpleDnsError, TYPE};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// `address:port` of a name server to be used instead of the system's: for servers that only know a cluster's members.
const SERVER_VARIABLE: &str = "RETCD_DNS_SERVER";
const PORT: u16 = 53;
/// What passes nearly every network in one piece.
const DATAGRAM_BYTES_MAX: u16 = 1232;

/// One place where a service runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// Lower ones are to be tried first.
    pub priority: u16,
    /// Within a priority, greater ones are to be tried first.
    pub weight: u16,
    /// Without a dot at its end.
    pub host: String,
    pub port: u16,
}

/// Why a lookup failed, in Go's words.
#[derive(Debug, thiserror::Error)]
#[error("lookup {name}{}: {reason}", server.map(|server| format!(" on {server}")).unwrap_or_default())]
pub struct Error {
    name: String,
    /// The last one that was queried; none if the name itself is invalid.
    server: Option<SocketAddr>,
    reason: Reason,
}

#[derive(Debug, thiserror::Error)]
enum Reason {
    #[error("no such host")]
    NoSuchHost,
    #[error("server misbehaving")]
    Misbehaving,
    #[error("i/o timeout")]
    Timeout,
    #[error(transparent)]
    Name(#[from] SimpleDnsError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// What a query is about.
#[derive(Debug)]
struct Question {
    /// Chosen at random: an answer has the same one.
    id: u16,
    /// Without a dot at its end.
    name: String,
    kind: TYPE,
}

/// What a server says.
#[derive(Debug)]
struct Answer {
    is_truncated: bool,
    code: RCODE,
    records: Vec<RData<'static>>,
}

/// `RETCD_DNS_SERVER` holds something else than `address:port`.
#[derive(Debug, thiserror::Error)]
#[error("{SERVER_VARIABLE}={value}: {source}")]
pub struct WrongServer {
    value: String,
    source: std::net::AddrParseError,
}

/// Domains to which short names belong, as in every pod of Kubernetes.
#[derive(Debug, Clone, Default)]
struct Search {
    domains: Vec<String>,
    /// A name with so many dots is first looked up as it is.
    dots: usize,
}

impl Search {
    /// The names to look up for one, in this order.
    fn names(&self, name: &str) -> Vec<String> {
        if let Some(full) = name.strip_suffix('.') {
            return vec![full.to_owned()];
        }
        let mut names: Vec<String> =
            self.domains.iter().map(|domain| format!("{name}.{domain}")).collect();
        let place = if name.matches('.').count() >= self.dots { 0 } else { names.len() };
        names.insert(place, name.to_owned());
        names
    }
}

/// A client of name servers.
#[derive(Debug, Clone)]
pub struct Resolver {
    servers: Vec<SocketAddr>,
    search: Search,
    /// For one query to one server.
    timeout: Duration,
    /// How often each server is queried.
    attempts: u32,
}

impl Resolver {
    /// Uses the server of `RETCD_DNS_SERVER`, an `address:port`; or else those of `/etc/resolv.conf`, or loopback's if there
    /// are none.
    ///
    /// # Errors
    /// The variable holds something else.
    pub fn of_system() -> Result<Self, WrongServer> {
        if let Ok(value) = std::env::var(SERVER_VARIABLE) {
            let server = value.parse().map_err(|source| WrongServer { value, source })?;
            return Ok(Resolver { servers: vec![server], ..Self::of_configuration(b"") });
        }
        // A missing file counts as an empty one, as it does for libc and Go.
        Ok(Self::of_configuration(&std::fs::read("/etc/resolv.conf").unwrap_or_default()))
    }

    fn of_configuration(text: &[u8]) -> Self {
        // Lines that are not understood are passed over, as by libc and Go.
        let (config, _) = resolv_conf::Config::parse_with_errors(text);
        let mut ips: Vec<IpAddr> = config.nameservers.iter().map(IpAddr::from).collect();
        if ips.is_empty() {
            ips = vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        }
        let domains = config.get_last_search_or_domain().map(|domain| domain.trim_matches('.'));
        let domains = domains.filter(|domain| !domain.is_empty()).map(str::to_owned).collect();
        Resolver {
            servers: ips.into_iter().map(|ip| SocketAddr::new(ip, PORT)).collect(),
            search: Search { domains, dots: config.ndots.try_into().unwrap_or(usize::MAX) },
            timeout: Duration::from_secs(config.timeout.max(1).into()),
            attempts: config.attempts.max(1),
        }
    }

    /// The services behind a name such as `_etcd-client._tcp.example.com`, in the order in which to try them. The domain may
    /// be a short one, which the system's search list completes.
    ///
    /// # Errors
    /// There are none, or no server answers.
    pub async fn services(&self, name: &str) -> Result<Vec<Service>, Error> {
        let mut first_error = None;
        for name in self.search.names(name) {
            match self.look_up(&name, TYPE::SRV, service).await {
                Ok(mut services) => {
                    services.sort_by_key(|service| (service.priority, Reverse(service.weight)));
                    return Ok(services);
                }
                Err(error) => drop(first_error.get_or_insert(error)),
            }
        }
        Err(first_error.expect("there is at least the name itself"))
    }

    /// The names of an address, without a dot at their ends.
    ///
    /// # Errors
    /// There are none, or no server answers.
    pub async fn names(&self, ip: IpAddr) -> Result<Vec<String>, Error> {
        self.look_up(&name_of(ip), TYPE::PTR, |record| match record {
            RData::PTR(name) => Some(name.0.to_string()),
            _ => None,
        })
        .await
    }

    /// What `pick` takes of the records of one kind; at least one.
    async fn look_up<T>(
        &self,
        name: &str,
        kind: TYPE,
        pick: impl Fn(&RData<'_>) -> Option<T>,
    ) -> Result<Vec<T>, Error> {
        let shown = name.trim_end_matches('.');
        let failed = |server, reason| Error { name: shown.to_owned(), server, reason };
        let question = Question::new(shown, kind).map_err(|reason| failed(None, reason))?;
        let packet = question.packet().map_err(|error| failed(None, error.into()))?;
        let mut last = failed(None, Reason::NoSuchHost);
        for _ in 0..self.attempts {
            for &server in &self.servers {
                match self.query(server, &question, &packet).await {
                    Ok(records) => {
                        let found: Vec<T> = records.iter().filter_map(&pick).collect();
                        if found.is_empty() {
                            return Err(failed(Some(server), Reason::NoSuchHost));
                        }
                        return Ok(found);
                    }
                    Err(Reason::NoSuchHost) => {
                        return Err(failed(Some(server), Reason::NoSuchHost));
                    }
                    Err(reason) => last = failed(Some(server), reason),
                }
            }
        }
        Err(last)
    }

    async fn query(
        &self,
        server: SocketAddr,
        question: &Question,
        packet: &[u8],
    ) -> Result<Vec<RData<'static>>, Reason> {
        let mut answer = timeout(self.timeout, over_udp(server, question, packet))
            .await
            .map_err(|_| Reason::Timeout)??;
        if answer.is_truncated {
            answer = timeout(self.timeout, over_tcp(server, question, packet))
                .await
                .map_err(|_| Reason::Timeout)??;
        }
        match answer.code {
            RCODE::NoError => Ok(answer.records),
            RCODE::NameError => Err(Reason::NoSuchHost),
            _ => Err(Reason::Misbehaving),
        }
    }
}

impl Question {
    fn new(name: &str, kind: TYPE) -> Result<Self, Reason> {
        let mut id = [0; 2];
        aws_lc_rs::rand::fill(&mut id).map_err(|_| io::Error::other("no random numbers"))?;
        Ok(Question { id: u16::from_ne_bytes(id), name: name.to_owned(), kind })
    }

    fn packet(&self) -> Result<Vec<u8>, SimpleDnsError> {
        let (kind, class) = (QTYPE::TYPE(self.kind), QCLASS::CLASS(CLASS::IN));
        let mut packet = Packet::new_query(self.id);
        packet.set_flags(PacketFlag::RECURSION_DESIRED);
        let name = Name::new(&self.name)?;
        packet.questions.push(simple_dns::Question::new(name, kind, class, false));
        let edns = OPT { udp_packet_size: DATAGRAM_BYTES_MAX, version: 0, opt_codes: Vec::new() };
        *packet.opt_mut() = Some(edns);
        packet.build_bytes_vec()
    }

    /// Reads the answer to this question; `None` for anything else.
    fn answer(&self, packet: &[u8]) -> Option<Answer> {
        let packet = Packet::parse(packet).ok()?;
        let [question] = packet.questions.as_slice() else {
            return None;
        };
        let is_ours = packet.id() == self.id
            && packet.has_flags(PacketFlag::RESPONSE)
            && question.qtype == QTYPE::TYPE(self.kind)
            && question.qname.to_string().eq_ignore_ascii_case(&self.name);
        is_ours.then(|| Answer {
            is_truncated: packet.has_flags(PacketFlag::TRUNCATION),
            code: packet.rcode(),
            records: packet.answers.into_iter().map(|record| record.rdata.into_owned()).collect(),
        })
    }
}

/// The name below which the names of an address stand.
fn name_of(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => {
            let [a, b, c, d] = ip.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa")
        }
        IpAddr::V6(ip) => {
            let bytes = ip.octets();
            let digits = bytes.iter().rev().map(|byte| format!("{:x}.{:x}.", byte & 15, byte >> 4));
            digits.collect::<String>() + "ip6.arpa"
        }
    }
}

async fn over_udp(
    server: SocketAddr,
    question: &Question,
    packet: &[u8],
) -> Result<Answer, Reason> {
    let own: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((own, 0)).await?;
    socket.connect(server).await?;
    socket.send(packet).await?;
    let mut buffer = [0; DATAGRAM_BYTES_MAX as usize];
    loop {
        let length = socket.recv(&mut buffer).await?;
        // Anybody can send a datagram that looks as if it came from the server: what does not fit is not the answer.
        if let Some(answer) = question.answer(&buffer[..length]) {
            return Ok(answer);
        }
    }
}

async fn over_tcp(
    server: SocketAddr,
    question: &Question,
    packet: &[u8],
) -> Result<Answer, Reason> {
    let mut socket = TcpStream::connect(server).await?;
    let length = u16::try_from(packet.len()).map_err(|_| Reason::Misbehaving)?;
    socket.write_all(&[&length.to_be_bytes(), packet].concat()).await?;
    let mut buffer = vec![0; socket.read_u16().await?.into()];
    socket.read_exact(&mut buffer).await?;
    question.answer(&buffer).ok_or(Reason::Misbehaving)
}

fn service(record: &RData<'_>) -> Option<Service> {
    let RData::SRV(record) = record else {
        return None;
    };
    Some(Service {
        priority: record.priority,
        weight: record.weight,
        host: record.target.to_string(),
        port: record.port,
    })
}

/// For fuzzing: reads the input as `resolv.conf`, and as the answer to query 1 for the services of
/// `name`. Sends nothing.
#[doc(hidden)]
pub fn fuzz(name: &str, input: &[u8]) -> Option<Vec<Service>> {
    let question = |name| Question { id: 1, name, kind: TYPE::SRV };
    for name in Resolver::of_configuration(input).search.names(name) {
        let _ = question(name).packet();
    }
    let answer = question(name.to_owned()).answer(input)?;
    Some(answer.records.iter().filter_map(service).collect())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};
    use std::thread;

    use simple_dns::ResourceRecord;
    use simple_dns::rdata::{PTR, SRV};

    use super::*;

    const NAME: &str = "_etcd-client._tcp.example.com";

    /// Answers over UDP with what `change` makes of the right answer to each question. The thread ends with the tests.
    fn server(
        change: impl Fn(Packet<'static>) -> Vec<Packet<'static>> + Send + 'static,
    ) -> SocketAddr {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = socket.local_addr().unwrap();
        thread::spawn(move || {
            let mut packet = [0; 1_500];
            while let Ok((length, from)) = socket.recv_from(&mut packet) {
                for answer in change(reply(&packet[..length])) {
                    socket.send_to(&answer.build_bytes_vec().unwrap(), from).unwrap();
                }
            }
        });
        address
    }

    /// An answer without records.
    fn reply(question: &[u8]) -> Packet<'static> {
        let question = Packet::parse(question).unwrap();
        let mut reply = Packet::new_reply(question.id());
        reply
            .questions
            .extend(question.questions.into_iter().map(simple_dns::Question::into_owned));
        reply
    }

    fn with(mut answer: Packet<'static>, records: &[(u16, u16, &str, u16)]) -> Packet<'static> {
        for &(priority, weight, host, port) in records {
            let target = Name::new(host).unwrap().into_owned();
            let data = RData::SRV(SRV { priority, weight, port, target });
            let name = answer.questions[0].qname.clone();
            answer.answers.push(ResourceRecord::new(name, CLASS::IN, 60, data));
        }
        answer
    }

    fn with_code(mut answer: Packet<'static>, code: RCODE) -> Packet<'static> {
        *answer.rcode_mut() = code;
        answer
    }

    fn resolver(servers: &[SocketAddr]) -> Resolver {
        Resolver {
            servers: servers.to_vec(),
            search: Search::default(),
            timeout: Duration::from_secs(1),
            attempts: 2,
        }
    }

    async fn hosts(resolver: &Resolver) -> Vec<String> {
        let services = resolver.services(NAME).await.unwrap();
        services.into_iter().map(|service| format!("{}:{}", service.host, service.port)).collect()
    }

    async fn refusal(resolver: &Resolver) -> String {
        resolver.services(NAME).await.unwrap_err().to_string()
    }

    #[test]
    fn damaged_answers_are_read_or_dropped() {
        let question = Question::new(NAME, TYPE::SRV).unwrap();
        let answer = with(reply(&question.packet().unwrap()), &[(1, 2, "a.example.com", 3)]);
        let packet = answer.build_bytes_vec().unwrap();
        let read = |packet: &[u8]| {
            let answer = question.answer(packet)?;
            Some(answer.records.iter().filter_map(service).count())
        };
        assert_eq!(read(&packet), Some(1));
        for at in 0..packet.len() {
            read(&packet[..at]);
            for byte in 0..=u8::MAX {
                let mut damaged = packet.clone();
                damaged[at] = byte;
                read(&damaged);
            }
        }
    }

    #[tokio::test]
    async fn low_priorities_come_first_then_great_weights() {
        let records = [(2, 1, "c.example.com.", 1), (1, 5, "b.example.com.", 2), (1, 9, "a.", 3)];
        let server = server(move |answer| vec![with(answer, &records)]);
        let services = resolver(&[server]).services(NAME).await.unwrap();
        let first = Service { priority: 1, weight: 9, host: "a".to_owned(), port: 3 };
        assert_eq!(services[0], first);
        assert_eq!(
            hosts(&resolver(&[server])).await,
            ["a:3", "b.example.com:2", "c.example.com:1"]
        );
    }

    #[tokio::test]
    async fn a_missing_name_is_not_looked_up_elsewhere() {
        let unused = server(|_| panic!("no further server is queried"));
        for code in [RCODE::NameError, RCODE::NoError] {
            let server = server(move |answer| vec![with_code(answer, code)]);
            assert_eq!(
                refusal(&resolver(&[server, unused])).await,
                format!("lookup {NAME} on {server}: no such host")
            );
        }
    }

    #[tokio::test]
    async fn short_domains_are_completed() {
        let known = "_etcd-client._tcp.example.com.svc.test";
        let server = server(move |answer| {
            let is_known = answer.questions[0].qname.to_string() == known;
            let records = [(1, 1, "a.", 1)];
            vec![if is_known {
                with(answer, &records)
            } else {
                with_code(answer, RCODE::NameError)
            }]
        });
        let domains = ["x.test", "svc.test"].map(str::to_owned).to_vec();
        let search = Search { domains, dots: 5 };
        assert_eq!(search.names("a.b"), ["a.b.x.test", "a.b.svc.test", "a.b"]);
        assert_eq!(search.names("a.b.c.d.e.f")[0], "a.b.c.d.e.f");
        assert_eq!(search.names("a.b."), ["a.b"]);
        let resolver = Resolver { search, ..resolver(&[server]) };
        assert_eq!(hosts(&resolver).await, ["a:1"]);
    }

    #[tokio::test]
    async fn a_silent_or_broken_server_is_passed_over() {
        let silent = server(|_| Vec::new());
        let broken = server(|answer| vec![with_code(answer, RCODE::ServerFailure)]);
        let works = server(|answer| vec![with(answer, &[(1, 1, "a.", 1)])]);
        assert_eq!(hosts(&resolver(&[silent, broken, works])).await, ["a:1"]);
        assert_eq!(
            refusal(&resolver(&[silent])).await,
            format!("lookup {NAME} on {silent}: i/o timeout")
        );
        assert_eq!(
            refusal(&resolver(&[broken])).await,
            format!("lookup {NAME} on {broken}: server misbehaving")
        );
    }

    #[tokio::test]
    async fn answers_to_other_questions_are_ignored() {
        let server = server(|answer| {
            let mut of_another_call = with(answer.clone(), &[(1, 1, "evil.", 1)]);
            of_another_call.set_id(answer.id() ^ 1);
            let mut of_another_name = with(answer.clone(), &[(1, 1, "evil.", 1)]);
            of_another_name.questions[0].qname = Name::new("other").unwrap();
            vec![of_another_call, of_another_name, with(answer, &[(1, 1, "good.", 1)])]
        });
        assert_eq!(hosts(&resolver(&[server])).await, ["good:1"]);
    }

    #[tokio::test]
    async fn truncated_answers_come_over_tcp() {
        let (udp, listener) = loop {
            let udp = server(|mut answer| {
                answer.set_flags(PacketFlag::TRUNCATION);
                vec![answer]
            });
            if let Ok(listener) = TcpListener::bind(udp) {
                break (udp, listener);
            }
        };
        let over_tcp = thread::spawn(move || {
            use std::io::{Read as _, Write as _};
            let (mut socket, _) = listener.accept().unwrap();
            let mut length = [0; 2];
            socket.read_exact(&mut length).unwrap();
            let mut packet = vec![0; u16::from_be_bytes(length).into()];
            socket.read_exact(&mut packet).unwrap();
            let records = [(1, 1, "a-host-with-a-long-name.example.com.", 1); 200];
            let packet = with(reply(&packet), &records).build_bytes_vec().unwrap();
            let length = u16::try_from(packet.len()).unwrap();
            socket.write_all(&length.to_be_bytes()).unwrap();
            socket.write_all(&packet).unwrap();
        });
        assert_eq!(hosts(&resolver(&[udp])).await.len(), 200);
        over_tcp.join().unwrap();
    }

    #[tokio::test]
    async fn addresses_have_names() {
        let server = server(|mut answer| {
            let asked = answer.questions[0].qname.clone();
            assert_eq!(asked.to_string(), "4.3.2.10.in-addr.arpa");
            let data = RData::PTR(PTR(Name::new("m1.example.com").unwrap()));
            answer.answers.push(ResourceRecord::new(asked, CLASS::IN, 60, data));
            vec![answer]
        });
        let names = resolver(&[server]).names([10, 2, 3, 4].into()).await.unwrap();
        assert_eq!(names, ["m1.example.com"]);
        let name = name_of("2001:db8::1".parse().unwrap());
        assert_eq!(name, format!("1.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(23)));
    }

    #[test]
    fn resolv_conf_is_read_as_libc_reads_it() {
        let of = |text: &str| Resolver::of_configuration(text.as_bytes());
        let read = of("nameserver 10.0.0.1\nsearch example.com\nnonsense\nnameserver ::1\n\
                       options timeout:2 attempts:3\n");
        assert_eq!(read.servers, ["10.0.0.1:53", "[::1]:53"].map(|text| text.parse().unwrap()));
        assert_eq!((read.timeout, read.attempts), (Duration::from_secs(2), 3));
        assert_eq!((read.search.domains, read.search.dots), (vec!["example.com".to_owned()], 1));
        let default = of("");
        assert_eq!(default.servers, ["127.0.0.1:53", "[::1]:53"].map(|text| text.parse().unwrap()));
        assert_eq!((default.timeout, default.attempts), (Duration::from_secs(5), 2));
    }
}
