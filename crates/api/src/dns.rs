//! [`Resolver`]: a client of the name servers in `resolv.conf`.
//!
//! It gets the same answers as Go's resolver: the names of the search list and the servers count in
//! their order, TCP is used for an answer that does not fit a datagram, and "no such host" is an
//! answer too. Unlike Go's, it does not wait out a timeout before it starts the next query.
//!
//! This module is shared by retcd's crates, and is not part of the public API.

use std::cmp::Reverse;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{Either, select};
use futures_util::stream::{FuturesOrdered, FuturesUnordered};
use resolv_conf::ScopedIp;
use simple_dns::rdata::{OPT, RData};
use simple_dns::{
    CLASS, Name, Packet, PacketFlag, QCLASS, QTYPE, RCODE, SimpleDnsError, TYPE, header_buffer,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};

use crate::resolver::Failure;

/// `address:port` of a name server to be used instead of the system's: for servers that only know a cluster's members.
const SERVER_VARIABLE: &str = "RETCD_DNS_SERVER";
const PORT: u16 = 53;
const HEADER_BYTES: usize = 12;
/// What passes nearly every network in one piece.
const DATAGRAM_BYTES_MAX: u16 = 1232;
/// How long a query may be unanswered before the next name of the search list is queried too. Also
/// how long IPv4 addresses wait for those of IPv6.
const NEXT_QUERY_DELAY: Duration = Duration::from_millis(250);
/// How long a server may be silent before the next one is queried too.
const NEXT_SERVER_DELAY: Duration = Duration::from_secs(1);
/// A datagram may be lost, so an unanswered one is sent again after this time.
const RESEND_INTERVAL: Duration = Duration::from_secs(2);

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

/// A record of a client port.
#[derive(Debug)]
pub struct ClientRecord {
    pub service: Service,
    pub is_encrypted: bool,
}

impl ClientRecord {
    pub fn url(&self) -> String {
        let scheme = if self.is_encrypted { "https" } else { "http" };
        format!("{scheme}://{}:{}", self.service.host, self.service.port)
    }
}

/// Why a domain has no records of client ports.
#[derive(Debug, thiserror::Error)]
#[error("dns lookup errors: {encrypted} and {plain}")]
pub struct NoClients {
    encrypted: Error,
    plain: Error,
}

/// The label of a service, with the optional service name.
pub fn service_label(kind: &str, service_name: &str) -> String {
    if service_name.is_empty() { kind.to_owned() } else { format!("{kind}-{service_name}") }
}

/// Why a lookup failed, in Go's words.
#[derive(Debug, thiserror::Error)]
#[error("lookup {name}{}: {reason}", server.map_or_default(|server| format!(" on {server}")))]
pub struct Error {
    name: String,
    /// The last one that was queried; none if the name itself is invalid.
    server: Option<SocketAddr>,
    reason: Reason,
}

impl Error {
    /// Whether the name certainly does not exist.
    fn is_missing(&self) -> bool {
        matches!(self.reason, Reason::NoSuchHost | Reason::Name(_))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let text = error.to_string();
        if error.is_missing() { Failure::Missing(text) } else { Failure::Unanswered(text) }
    }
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
    uses_only_tcp: bool,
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
        Ok(Self::of_resolv_conf())
    }

    pub fn of_resolv_conf() -> Self {
        // A missing file counts as an empty one, as it does for libc and Go.
        let read = |path| std::fs::read(path).unwrap_or_default();
        let mut resolver = Self::of_configuration(&read("/etc/resolv.conf"));
        if resolver.search.domains.is_empty() {
            let host = String::from_utf8(read("/proc/sys/kernel/hostname")).unwrap_or_default();
            let domain = host.trim().trim_end_matches('.').split_once('.');
            resolver.search.domains.extend(domain.map(|(_, domain)| domain.to_owned()));
        }
        resolver
    }

    fn of_configuration(text: &[u8]) -> Self {
        // Lines that are not understood are passed over, as by libc and Go.
        let (config, _) = resolv_conf::Config::parse_with_errors(text);
        let mut servers: Vec<_> = config.nameservers.iter().map(server_address).collect();
        if servers.is_empty() {
            servers = vec![(Ipv4Addr::LOCALHOST, PORT).into(), (Ipv6Addr::LOCALHOST, PORT).into()];
        }
        let domains = config.get_last_search_or_domain().map(|domain| domain.trim_matches('.'));
        let domains = domains.filter(|domain| !domain.is_empty()).map(str::to_owned).collect();
        Resolver {
            servers,
            search: Search { domains, dots: config.ndots.try_into().unwrap_or(usize::MAX) },
            timeout: Duration::from_secs(config.timeout.max(1).into()),
            attempts: config.attempts.max(1),
            uses_only_tcp: config.use_vc,
        }
    }

    /// The client ports of a domain's cluster: `_etcd-client-ssl._tcp.<domain>`, then
    /// `_etcd-client._tcp.<domain>`.
    ///
    /// # Errors
    /// Neither service has records.
    pub async fn clients(
        &self,
        domain: &str,
        service_name: &str,
    ) -> Result<Vec<ClientRecord>, Box<NoClients>> {
        let find = |kind, is_encrypted| async move {
            let name = format!("_{}._tcp.{domain}", service_label(kind, service_name));
            let found = self.services(&name).await?;
            Ok(found.into_iter().map(move |service| ClientRecord { service, is_encrypted }))
        };
        match (find("etcd-client-ssl", true).await, find("etcd-client", false).await) {
            (Err(encrypted), Err(plain)) => Err(Box::new(NoClients { encrypted, plain })),
            (encrypted, plain) => Ok(encrypted.into_iter().chain(plain).flatten().collect()),
        }
    }

    /// The services behind a name such as `_etcd-client._tcp.example.com`, in the order in which to try them. The domain may
    /// be a short one, which the system's search list completes.
    ///
    /// # Errors
    /// There are none, or no server answers.
    pub async fn services(&self, name: &str) -> Result<Vec<Service>, Error> {
        let look_up = |name: String| async move { self.look_up(&name, TYPE::SRV, service).await };
        let mut services = self.search(name, look_up).await?;
        services.sort_by_key(|service| (service.priority, Reverse(service.weight)));
        Ok(services)
    }

    /// The addresses of a host, whose name the search list may complete. `on_answer` gets each query
    /// that a server has answered, and whether it has records.
    pub async fn addresses(
        &self,
        name: &str,
        on_answer: impl Fn(String, bool),
    ) -> Result<Vec<IpAddr>, Error> {
        let on_answer = &on_answer;
        self.search(name, |name| async move { self.addresses_of_full_name(&name, on_answer).await })
            .await
    }

    async fn addresses_of_full_name(
        &self,
        name: &str,
        on_answer: &impl Fn(String, bool),
    ) -> Result<Vec<IpAddr>, Error> {
        let look_up = |kind| async move {
            let found = self.look_up(name, kind, address).await;
            if found.as_ref().err().is_none_or(Error::is_missing) {
                on_answer(format!("{name} {kind:?}"), found.is_ok());
            }
            found
        };
        let (v4, v6) = (pin!(look_up(TYPE::A)), pin!(look_up(TYPE::AAAA)));
        let (Either::Left((first, other)) | Either::Right((first, other))) = select(v4, v6).await;
        match first {
            Ok(mut found) => {
                // Some servers never answer for IPv6, so usable IPv4 addresses do not wait long.
                let suffice = found.iter().any(|ip| ip.is_ipv4() && has_route(*ip));
                let others = timeout(if suffice { NEXT_QUERY_DELAY } else { self.timeout }, other);
                found.extend(others.await.into_iter().flatten().flatten());
                Ok(found)
            }
            Err(error) => {
                other.await.map_err(|other| if error.is_missing() { other } else { error })
            }
        }
    }

    /// The records of the first name of the search list that has any.
    async fn search<T, F: Future<Output = Result<T, Error>>>(
        &self,
        name: &str,
        look_up: impl Fn(String) -> F,
    ) -> Result<T, Error> {
        let (mut names, mut running) = (self.search.names(name).into_iter(), FuturesOrdered::new());
        let mut failure: Option<Error> = None;
        loop {
            running.extend(names.next().map(&look_up));
            tokio::select! {
                outcome = running.next() => match outcome {
                    Some(Ok(found)) => return Ok(found),
                    // The name is missing only if every server that was needed has said so.
                    Some(Err(error)) if failure.as_ref().is_none_or(Error::is_missing) => {
                        failure = Some(error);
                    }
                    Some(Err(_)) => {}
                    None => break,
                },
                () = sleep(NEXT_QUERY_DELAY), if names.len() > 0 => {}
            }
        }
        let failure = failure.expect("there is at least the name itself");
        Err(Error { name: name.trim_end_matches('.').to_owned(), ..failure })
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
        let question = Question::new(shown, kind);
        let packet = question.packet().map_err(|error| failed(None, error.into()))?;
        let ask = |server| {
            let (question, packet, pick) = (&question, &packet, &pick);
            async move {
                let records = self.query(server, question, packet).await;
                let records = records.map_err(|reason| failed(Some(server), reason))?;
                let found: Vec<T> = records.iter().filter_map(pick).collect();
                if found.is_empty() {
                    Err(failed(Some(server), Reason::NoSuchHost))
                } else {
                    Ok(found)
                }
            }
        };
        let mut attempts = 1..self.attempts;
        loop {
            match self.ask_servers(&ask).await {
                Err(error) if !error.is_missing() && attempts.next().is_some() => {}
                outcome => return outcome,
            }
        }
    }

    /// Records from any server end the query. "No such host" counts only once all earlier servers
    /// have failed, since a fallback server may not know the internal names.
    async fn ask_servers<T, F: Future<Output = Result<T, Error>>>(
        &self,
        ask: impl Fn(SocketAddr) -> F,
    ) -> Result<T, Error> {
        let (mut untried, mut running) = (self.servers.iter().enumerate(), FuturesUnordered::new());
        let mut errors: Vec<Option<Error>> = self.servers.iter().map(|_| None).collect();
        loop {
            if let Some((position, server)) = untried.next() {
                let outcome = ask(*server);
                running.push(async move { (position, outcome.await) });
            }
            tokio::select! {
                Some((position, outcome)) = running.next() => match outcome {
                    Ok(found) => return Ok(found),
                    Err(error) => errors[position] = Some(error),
                },
                () = sleep(NEXT_SERVER_DELAY), if untried.len() > 0 => {}
            }
            let deciding = errors.iter().position(|it| it.as_ref().is_none_or(Error::is_missing));
            if let Some(error) = errors[deciding.unwrap_or(self.servers.len() - 1)].take() {
                return Err(error);
            }
        }
    }

    async fn query(
        &self,
        server: SocketAddr,
        question: &Question,
        packet: &[u8],
    ) -> Result<Vec<RData<'static>>, Reason> {
        let mut answer = None;
        if !self.uses_only_tcp {
            let received = timeout(self.timeout, over_udp(server, question, packet)).await;
            answer = Some(received.map_err(|_| Reason::Timeout)??).filter(|it| !it.is_truncated);
        }
        let answer = match answer {
            Some(answer) => answer,
            None => timeout(self.timeout, over_tcp(server, question, packet))
                .await
                .map_err(|_| Reason::Timeout)??,
        };
        match answer.code {
            RCODE::NoError => Ok(answer.records),
            RCODE::NameError => Err(Reason::NoSuchHost),
            _ => Err(Reason::Misbehaving),
        }
    }
}

impl Question {
    fn new(name: &str, kind: TYPE) -> Self {
        let [low, high, ..] =
            getrandom::u64().expect("the system has random numbers").to_le_bytes();
        Question { id: u16::from_le_bytes([low, high]), name: name.to_owned(), kind }
    }

    fn packet(&self) -> Result<Vec<u8>, SimpleDnsError> {
        let (kind, class) = (QTYPE::TYPE(self.kind), QCLASS::CLASS(CLASS::IN));
        let mut packet = Packet::new_query(self.id);
        packet.set_flags(PacketFlag::RECURSION_DESIRED);
        let name = Name::new(&self.name)?;
        packet.questions.push(simple_dns::Question::new(name, kind, class, false));
        let edns = OPT {
            udp_packet_size: DATAGRAM_BYTES_MAX,
            version: 0,
            flags: 0,
            opt_codes: Vec::new(),
        };
        *packet.opt_mut() = Some(edns);
        packet.build_bytes_vec()
    }

    /// Reads the answer to this question; `None` for anything else.
    fn answer(&self, packet: &[u8]) -> Option<Answer> {
        // A truncated answer may end inside a record, so only its header is read.
        let header = packet.get(..HEADER_BYTES)?;
        if header_buffer::has_flags(header, PacketFlag::RESPONSE | PacketFlag::TRUNCATION).ok()?
            && header_buffer::id(header).ok()? == self.id
        {
            return Some(Answer { is_truncated: true, code: RCODE::NoError, records: Vec::new() });
        }
        let packet = Packet::parse(packet).ok()?;
        let [question] = packet.questions.as_slice() else {
            return None;
        };
        let is_ours = packet.id() == self.id
            && packet.has_flags(PacketFlag::RESPONSE)
            && question.qtype == QTYPE::TYPE(self.kind)
            && question.qname.to_string().eq_ignore_ascii_case(&self.name);
        // A server that neither knows the zone nor recurses says nothing about the name.
        let is_referral = packet.rcode() == RCODE::NoError
            && packet.answers.is_empty()
            && !packet.has_flags(PacketFlag::AUTHORITATIVE_ANSWER)
            && !packet.has_flags(PacketFlag::RECURSION_AVAILABLE);
        is_ours.then(|| Answer {
            is_truncated: false,
            code: if is_referral { RCODE::ServerFailure } else { packet.rcode() },
            records: packet.answers.into_iter().map(|record| record.rdata.into_owned()).collect(),
        })
    }
}

/// A link-local address has a zone, which is the number or the name of an interface.
fn server_address(ip: &ScopedIp) -> SocketAddr {
    let ScopedIp::V6(ip, Some(zone)) = ip else { return SocketAddr::new(ip.into(), PORT) };
    let index = zone.parse().ok().or_else(|| {
        let interfaces = std::fs::read_to_string("/proc/net/if_inet6").ok()?;
        let line = interfaces.lines().find(|line| line.ends_with(&format!(" {zone}")))?;
        u32::from_str_radix(line.split(' ').nth(1)?, 16).ok()
    });
    SocketAddrV6::new(*ip, PORT, 0, index.unwrap_or(0)).into()
}

/// Connecting a UDP socket sends nothing.
pub fn has_route(ip: IpAddr) -> bool {
    let any = if ip.is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
    std::net::UdpSocket::bind((any, 0)).and_then(|socket| socket.connect((ip, 9))).is_ok()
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
    let mut sends = tokio::time::interval(RESEND_INTERVAL);
    let mut buffer = [0; DATAGRAM_BYTES_MAX as usize];
    loop {
        let length = tokio::select! {
            length = socket.recv(&mut buffer) => length?,
            _ = sends.tick() => {
                socket.send(packet).await?;
                continue;
            }
        };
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
    question.answer(&buffer).filter(|answer| !answer.is_truncated).ok_or(Reason::Misbehaving)
}

fn address(record: &RData<'_>) -> Option<IpAddr> {
    match record {
        RData::A(record) => Some(Ipv4Addr::from(record.address).into()),
        RData::AAAA(record) => Some(Ipv6Addr::from(record.address).into()),
        _ => None,
    }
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

    const TIMEOUT: Duration = Duration::from_secs(30);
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
        reply.set_flags(PacketFlag::RECURSION_AVAILABLE);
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
            uses_only_tcp: false,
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
        let question = Question::new(NAME, TYPE::SRV);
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
        let lame = server(|mut answer| {
            answer.remove_flags(PacketFlag::RECURSION_AVAILABLE);
            vec![answer]
        });
        let works = server(|answer| vec![with(answer, &[(1, 1, "a.", 1)])]);
        assert_eq!(hosts(&resolver(&[silent, broken, lame, works])).await, ["a:1"]);
        assert_eq!(
            refusal(&resolver(&[silent])).await,
            format!("lookup {NAME} on {silent}: i/o timeout")
        );
        assert_eq!(
            refusal(&resolver(&[broken])).await,
            format!("lookup {NAME} on {broken}: server misbehaving")
        );
    }

    fn with_address(mut answer: Packet<'static>, last_byte: u8) -> Packet<'static> {
        let name = answer.questions[0].qname.clone();
        let data = RData::A(Ipv4Addr::new(127, 0, 0, last_byte).into());
        answer.answers.push(ResourceRecord::new(name, CLASS::IN, 60, data));
        answer
    }

    /// musl ends the search at a name without records, and skips it for a name with enough dots.
    #[tokio::test]
    async fn a_host_is_searched_in_all_domains_and_needs_only_one_ip_version() {
        let server = server(|answer| {
            let question = &answer.questions[0];
            match (&*question.qname.to_string(), question.qtype == QTYPE::TYPE(TYPE::A)) {
                ("a.b.second", true) => vec![with_address(answer, 1)],
                ("a.b.second", false) | ("silent.first", _) => Vec::new(),
                _ => vec![answer],
            }
        });
        let search = Search { domains: vec!["first".to_owned(), "second".to_owned()], dots: 1 };
        let resolver = Resolver { search, attempts: 1, ..resolver(&[server]) };
        let answers = std::cell::RefCell::new(Vec::new());
        let addresses =
            |name| resolver.addresses(name, |it, has| answers.borrow_mut().push((it, has)));
        assert_eq!(addresses("a.b").await.unwrap(), [IpAddr::from([127, 0, 0, 1])]);
        assert!(addresses("other").await.unwrap_err().is_missing());
        assert!(!addresses("silent").await.unwrap_err().is_missing());
        let answer = |query| answers.borrow().iter().find(|it| it.0 == query).map(|it| it.1);
        let queries = ["a.b.second A", "silent.second A", "silent.first A"];
        assert_eq!(queries.map(answer), [Some(true), Some(false), None]);
    }

    #[tokio::test]
    async fn an_ipv6_address_waits_for_a_late_ipv4_address() {
        let only_v6 = server(|mut answer| {
            let question = answer.questions[0].clone();
            let data = RData::AAAA(Ipv6Addr::LOCALHOST.into());
            answer.answers.push(ResourceRecord::new(question.qname, CLASS::IN, 60, data));
            Vec::from_iter((question.qtype == QTYPE::TYPE(TYPE::AAAA)).then_some(answer))
        });
        let fallback = server(|answer| vec![with_address(answer, 1)]);
        let resolver = Resolver { timeout: TIMEOUT, ..resolver(&[only_v6, fallback]) };
        let found = resolver.addresses("a.b", |_, _| {}).await.unwrap();
        assert!(found.contains(&IpAddr::from([127, 0, 0, 1])), "{found:?}");
    }

    #[tokio::test]
    async fn a_fallback_server_cannot_deny_what_a_slow_server_knows() {
        let (denied, denials) = std::sync::mpsc::channel();
        let fallback = server(move |answer| {
            let _ = denied.send(());
            vec![with_code(answer, RCODE::NameError)]
        });
        // It answers only the repeated query, which follows the fallback's denial.
        let slow = server(move |answer| {
            Vec::from_iter(denials.try_recv().ok().map(|()| with(answer, &[(1, 1, "a.", 1)])))
        });
        let timeout = TIMEOUT;
        assert_eq!(hosts(&Resolver { timeout, ..resolver(&[slow, fallback]) }).await, ["a:1"]);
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
