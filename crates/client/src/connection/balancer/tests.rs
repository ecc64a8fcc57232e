//! Tests of the balancer with mock members in memory, on a paused clock.

use std::sync::Mutex;

use http::{HeaderMap, Response};
use prost::Message;
use retcd_api::error::RpcError;
use tokio::io::DuplexStream;
use tokio::time::sleep;

use super::*;
use crate::{Client, Get, KeyValue, Outcome, Put, RangeResponse, ResponseHeader};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Default, PartialEq)]
enum Behavior {
    #[default]
    Serve,
    Delay(Duration),
    Refuse(RpcError),
    /// Sends the bytes of a response one by one, and answers no probe meanwhile.
    Trickle,
    /// Ends each stream without a status.
    Stop(Ending),
    /// Never sends SETTINGS.
    Silent,
    /// Closes each new connection, and an open one at its next request.
    Close,
    /// Sends SETTINGS after this time.
    Greet(Duration),
    /// Closes each connection at its first request.
    Drop,
    /// Replies at this time, as a member that is paused until then.
    Pause(Instant),
    /// Refuses the calls that need a leader, and holds the others, until this time.
    Elect(Instant),
}

/// The frame that ends a stream.
#[derive(Clone, Copy, PartialEq)]
enum Ending {
    Headers,
    Data,
    Trailers,
}

#[derive(Default)]
struct Member {
    behavior: Behavior,
    term: u64,
    dials: usize,
    connections: usize,
    calls: Vec<(String, HeaderMap)>,
}

#[derive(Clone)]
struct Members(Arc<[Mutex<Member>]>);

impl Members {
    fn start(count: usize) -> (Self, Client) {
        Self::with_endpoints(count, count, |name| name[7..].parse().unwrap())
    }

    /// Three members. The dials reach those in `order`, and then always its last one.
    fn behind_one_address(order: &'static [usize]) -> (Self, Client) {
        let dials = AtomicUsize::new(0);
        Self::with_endpoints(3, 1, move |_| {
            order[dials.fetch_add(1, Ordering::Relaxed).min(order.len() - 1)]
        })
    }

    fn with_endpoints(
        count: usize,
        endpoints: usize,
        member_at: impl Fn(&str) -> usize + Send + Sync + 'static,
    ) -> (Self, Client) {
        let members = Members((0..count).map(|_| Mutex::default()).collect());
        let dialed = members.clone();
        let client = Client::builder((0..endpoints).map(|n| format!("member:{n}")))
            .dial_with(move |name| {
                let ((near, far), members, n) =
                    (tokio::io::duplex(1 << 16), dialed.clone(), member_at(name));
                tokio::spawn(async move {
                    members.at(n).connections += 1;
                    members.clone().serve(n, far).await;
                    members.at(n).connections -= 1;
                });
                Some(async { Ok(near) })
            })
            .timeout(5 * SECOND);
        (members, client.build().unwrap())
    }

    fn at(&self, n: usize) -> std::sync::MutexGuard<'_, Member> {
        self.0[n].lock().unwrap()
    }

    /// How often each member has got this method.
    fn counts(&self, method: &str) -> Vec<usize> {
        let count = |n| self.at(n).calls.iter().filter(|(path, _)| path.ends_with(method)).count();
        (0..self.0.len()).map(count).collect()
    }

    async fn serve(self, n: usize, stream: DuplexStream) -> Option<()> {
        self.at(n).dials += 1;
        let behavior = self.at(n).behavior.clone();
        match behavior {
            Behavior::Silent => std::future::pending().await,
            Behavior::Close => return None,
            Behavior::Greet(delay) => sleep(delay).await,
            _ => {}
        }
        let mut connection = h2::server::handshake(stream).await.ok()?;
        if behavior == Behavior::Drop {
            let (_request, _respond) = connection.accept().await?.ok()?;
            return None;
        }
        loop {
            let (request, mut respond) = connection.accept().await?.ok()?;
            if self.at(n).behavior == Behavior::Close {
                return None;
            }
            self.at(n).calls.push((request.uri().path().to_owned(), request.headers().clone()));
            let (path, mut behavior) = (request.uri().path(), self.at(n).behavior.clone());
            if path.ends_with("Watch") && behavior == Behavior::Refuse(RpcError::NoLeader) {
                behavior = Behavior::Serve;
            }
            if let Behavior::Pause(end) | Behavior::Elect(end) = behavior {
                let is_refused = behavior == Behavior::Elect(end)
                    && request.headers().contains_key("hasleader")
                    && Instant::now() < end;
                let held = Behavior::Delay(end.duration_since(Instant::now()));
                behavior = if is_refused { Behavior::Refuse(RpcError::NoLeader) } else { held };
            }
            if behavior == Behavior::Trickle && !path.ends_with("Range") {
                behavior = Behavior::Delay(100 * SECOND);
            }
            // The responses of etcd start with a header. A range always has a further page.
            let header = Some(ResponseHeader {
                cluster_id: 1,
                member_id: n as u64 + 1,
                raft_term: self.at(n).term,
                ..Default::default()
            });
            let more = path.ends_with("Range");
            let kvs = if more { vec![KeyValue::default()] } else { Vec::new() };
            let header = header.filter(|_| !path.ends_with("Check"));
            let message = RangeResponse { header, kvs, more, count: 0 }.encode_to_vec();
            let message = [&[0, 0, 0, 0, message.len().try_into().unwrap()], &message[..]].concat();
            tokio::spawn(async move {
                let mut trailers = HeaderMap::new();
                trailers.insert("grpc-status", 0.into());
                if let Behavior::Delay(delay) = behavior {
                    sleep(delay).await;
                } else if let Behavior::Refuse(error) = &behavior {
                    trailers.insert("grpc-status", 14.into());
                    trailers.insert("grpc-message", error.message().parse().unwrap());
                } else if let Behavior::Stop(ending) = behavior {
                    let is_last = ending == Ending::Headers;
                    let mut body = respond.send_response(Response::new(()), is_last).ok()?;
                    return match ending {
                        Ending::Headers => None,
                        Ending::Data => body.send_data(Vec::new().into(), true).ok(),
                        Ending::Trailers => body.send_trailers(HeaderMap::new()).ok(),
                    };
                }
                let mut body = respond.send_response(Response::new(()), false).ok()?;
                for (index, byte) in message.into_iter().enumerate() {
                    if behavior == Behavior::Trickle && index > 0 {
                        sleep(SECOND).await;
                    }
                    body.send_data(vec![byte].into(), false).ok()?;
                }
                body.send_trailers(trailers).ok()
            });
        }
    }
}

/// Returns the duration of the slowest read.
async fn reads(client: &Client, count: usize) -> Duration {
    let mut slowest = Duration::ZERO;
    for _ in 0..count {
        let started = Instant::now();
        client.range(Get::key("k")).await.unwrap();
        slowest = slowest.max(started.elapsed());
        sleep(SECOND / 10).await;
    }
    slowest
}

async fn puts(client: &Client, count: usize) -> usize {
    let mut failed = 0;
    for _ in 0..count {
        failed += usize::from(client.put(Put::new("k", "v")).await.is_err());
    }
    failed
}

#[tokio::test(start_paused = true)]
async fn calls_go_round_robin_and_need_no_probes() {
    let (members, client) = Members::start(3);
    reads(&client, 1).await;
    assert_eq!([0, 1, 2].map(|n| members.at(n).dials), [1, 0, 0]);
    reads(&client, 50).await;
    assert_eq!(puts(&client, 30).await, 0);
    assert_eq!((members.counts("Put"), members.counts("Check")), (vec![10; 3], vec![0; 3]));
}

#[tokio::test(start_paused = true)]
async fn endpoints_that_are_not_ready_delay_no_call_and_are_redialed_with_backoff() {
    let (members, client) = Members::start(3);
    (members.at(0).behavior, members.at(1).behavior) = (Behavior::Silent, Behavior::Close);
    assert!(reads(&client, 1).await < 2 * DIAL_STAGGER);
    assert_eq!(reads(&client, 300).await, Duration::ZERO);
    assert!((5..45).contains(&members.at(1).dials));
    assert!(members.at(0).dials <= 2);
    members.at(1).behavior = Behavior::Serve;
    reads(&client, 60).await;
    puts(&client, 10).await;
    assert_eq!(members.counts("Put"), [0, 5, 5]);
}

#[tokio::test(start_paused = true)]
async fn reads_leave_a_member_that_hangs_and_writes_are_sent_once() {
    let (members, client) = Members::start(3);
    reads(&client, 6).await;
    members.at(0).behavior = Behavior::Delay(100 * SECOND);
    assert!(reads(&client, 6).await < 2 * SECOND);
    members.at(1).behavior = Behavior::Delay(100 * SECOND);
    assert_eq!(puts(&client, 6).await, 1);
    assert_eq!(members.counts("Put"), [0, 1, 5]);
}

#[tokio::test(start_paused = true)]
async fn writes_skip_a_learner_and_a_member_without_a_leader() {
    let (members, client) = Members::start(3);
    members.at(0).behavior = Behavior::Refuse(RpcError::NoLeader);
    members.at(1).behavior = Behavior::Refuse(RpcError::NotSupportedForLearner);
    assert_eq!(puts(&client, 9).await, 0);
    assert_eq!(members.counts("Put"), [1, 1, 9]);
}

#[tokio::test(start_paused = true)]
async fn only_idempotent_calls_are_retried_after_an_etcd_member_has_interrupted_them() {
    let endings = [Ending::Headers, Ending::Data, Ending::Trailers].map(Behavior::Stop);
    let errors = [RpcError::RaftStopped, RpcError::ContextCanceled, RpcError::ProposalDropped];
    for behavior in endings.into_iter().chain(errors.map(Behavior::Refuse)) {
        // The client's next call goes to the faulty member.
        let start = async || {
            let (members, client) = Members::start(2);
            reads(&client, 4).await;
            members.at((client.balancer.next_position() + 1) % 2).behavior = behavior.clone();
            (0..2).for_each(|n| members.at(n).calls.clear());
            (members, client)
        };
        let (members, client) = start().await;
        reads(&client, 1).await;
        assert_eq!(members.counts("Range"), [1, 1]);

        let (members, client) = start().await;
        client.lease_revoke(7).await.unwrap();
        assert_eq!(members.counts("LeaseRevoke"), [1, 1]);

        let (members, client) = start().await;
        let error = client.put(Put::new("k", "v")).await.unwrap_err();
        assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
        assert_eq!(members.counts("Put").iter().sum::<usize>(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_login_that_an_election_has_dropped_is_sent_again() {
    let (members, client) = Members::start(2);
    reads(&client, 6).await;
    let user = client.with_credentials("user", "password");
    let election = async {
        for behavior in [Behavior::Refuse(RpcError::NoLeader), Behavior::Serve] {
            sleep(SECOND / 10).await;
            // Only the member that has the login recovers.
            for (n, logins) in members.counts("Authenticate").into_iter().enumerate() {
                if logins > 0 {
                    members.at(n).behavior = behavior.clone();
                }
            }
            sleep(2 * SECOND).await;
        }
    };
    (0..2).for_each(|n| members.at(n).behavior = Behavior::Delay(100 * SECOND));
    tokio::join!(user.log_in_now(), election).0.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_slow_proposal_is_sent_again_only_after_an_election_that_no_probe_has_noticed() {
    let (members, client) = Members::start(1);
    client.lease_revoke(7).await.unwrap();
    for (term, attempts) in [(0, 1), (1, 2), (1, 1), (2, 2)] {
        members.at(0).calls.clear();
        members.at(0).behavior = Behavior::Delay(4 * SECOND);
        let election = async {
            sleep(SECOND / 10).await;
            let mut member = members.at(0);
            (member.behavior, member.term) = (Behavior::Serve, term);
        };
        tokio::join!(client.lease_revoke(7), election).0.unwrap();
        assert_eq!(members.counts("LeaseRevoke"), [attempts], "term {term}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_token_gets_time_to_reach_a_member() {
    let (members, client) = Members::start(1);
    let user = client.with_credentials("user", "password");
    user.log_in_now().await.unwrap();
    members.at(0).behavior = Behavior::Refuse(RpcError::InvalidAuthToken);
    let catch_up = async {
        sleep(SECOND / 4).await;
        members.at(0).behavior = Behavior::Serve;
    };
    assert_eq!(tokio::join!(puts(&user, 1), catch_up).0, 0);
    assert_eq!(members.counts("Authenticate"), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_cluster_fails_no_call() {
    let (members, client) = Members::start(3);
    (0..3).for_each(|n| members.at(n).behavior = Behavior::Delay(3 * SECOND));
    assert!(reads(&client, 30).await < 4 * SECOND);
    assert_eq!(members.counts("Range").iter().sum::<usize>(), 30);
    assert_eq!(puts(&client, 30).await, 0);
}

#[tokio::test(start_paused = true)]
async fn endpoints_that_stay_keep_their_connection() {
    let (members, client) = Members::start(3);
    reads(&client, 6).await;
    client.set_endpoints(["member:1"]).unwrap();
    for wrong in [&[][..], &["ftp://member:1"]] {
        client.set_endpoints(wrong.to_vec()).unwrap_err();
    }
    puts(&client, 3).await;
    assert_eq!((members.counts("Put"), members.at(1).dials), (vec![0, 3, 0], 1));
}

#[tokio::test(start_paused = true)]
async fn only_the_derived_client_sends_custom_metadata() {
    let (members, client) = Members::start(1);
    let tagged = client.with_metadata("X-Id", "1").unwrap().with_metadata("x-id", "2").unwrap();
    reads(&tagged.with_metadata("trace-bin", [0, 255]).unwrap(), 3).await;
    reads(&client, 1).await;
    let calls = &members.at(0).calls;
    assert_eq!(calls[2].1.get_all("x-id").iter().collect::<Vec<_>>(), ["2"]);
    assert_eq!(calls[2].1["trace-bin"], "AP8");
    assert!(!calls[3].1.contains_key("x-id"));
    for (name, value) in [("", "v"), ("a b", "v"), ("grpc-x", "v"), ("token", "v"), ("a", "\r\n")] {
        client.with_metadata(name, value).unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn behind_one_address_reads_leave_a_member_that_hangs_or_has_no_leader() {
    for fault in [Behavior::Delay(100 * SECOND), Behavior::Refuse(RpcError::NoLeader)] {
        // The load balancer chooses the same member four times, and then one that is frozen.
        let (members, client) = Members::behind_one_address(&[0, 0, 0, 0, 1, 2]);
        reads(&client, 3).await;
        (members.at(0).behavior, members.at(1).behavior) = (fault, Behavior::Silent);
        assert!(reads(&client.needing_leader(), 20).await < 4 * SECOND);
        assert_eq!(puts(&client, 5).await, 0);
        assert_eq!(members.counts("Put"), [0, 0, 5]);
        assert_eq!((members.at(2).dials, client.endpoints().len()), (1, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn behind_one_address_a_client_that_only_writes_moves_too() {
    let (members, client) = Members::behind_one_address(&[0, 1]);
    members.at(0).behavior = Behavior::Delay(100 * SECOND);
    assert_eq!(puts(&client, 5).await, 1);
    assert_eq!(members.counts("Put"), [1, 4, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_response_that_arrives_slowly_does_not_start_again() {
    let (members, client) = Members::behind_one_address(&[0, 1]);
    members.at(0).behavior = Behavior::Trickle;
    reads(&client.without_timeout(), 1).await;
    assert_eq!(members.counts("Range"), [1, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_handshake_is_reported_but_neither_abandoned_nor_raced() {
    let (members, client) = Members::start(1);
    members.at(0).behavior = Behavior::Greet(15 * SECOND);
    let error = client.put(Put::new("k", "v")).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unsent);
    assert_eq!(error.connect_failure().unwrap().reason, "i/o timeout");
    reads(&client.without_timeout(), 1).await;
    assert_eq!(members.at(0).dials, 1);
}

#[tokio::test(start_paused = true)]
async fn only_a_served_call_resets_the_backoff() {
    let (members, client) = Members::start(1);
    members.at(0).behavior = Behavior::Drop;
    client.with_timeout(60 * SECOND).range(Get::key("k")).await.unwrap_err();
    assert!((8..=10).contains(&members.at(0).dials), "{}", members.at(0).dials);
}

#[tokio::test(start_paused = true)]
async fn a_member_without_a_quorum_is_redialed_rarely_and_only_for_calls() {
    let (members, client) = Members::start(1);
    members.at(0).behavior = Behavior::Refuse(RpcError::NoLeader);
    let started = Instant::now();
    while started.elapsed() < 60 * SECOND {
        client.range(Get::key("k")).await.unwrap_err();
    }
    sleep(35 * SECOND).await;
    let dials = members.at(0).dials;
    assert!((8..=10).contains(&dials), "{dials}");
    assert_eq!(members.at(0).connections, 1, "connections to the same member are closed");
    sleep(60 * SECOND).await;
    assert_eq!(members.at(0).dials, dials);
}

#[tokio::test(start_paused = true)]
async fn members_that_are_all_unhealthy_get_no_burst_of_dials() {
    for fault in [Behavior::Delay(100 * SECOND), Behavior::Refuse(RpcError::NoLeader)] {
        let (members, client) = Members::start(3);
        reads(&client, 6).await;
        (0..3).for_each(|n| members.at(n).behavior = fault.clone());
        let started = Instant::now();
        while started.elapsed() < 10 * SECOND {
            client.range(Get::key("k")).await.unwrap_err();
        }
        let dials = [0, 1, 2].map(|n| members.at(n).dials);
        assert!(dials.iter().sum::<usize>() <= 3 + 1, "{dials:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pause_of_all_members_costs_each_one_probe_and_moves_no_call() {
    let (members, client) = Members::start(3);
    reads(&client, 6).await;
    let first = (client.balancer.next_position() + 1) % 3;
    for n in 0..3 {
        // The member with the read is the last to resume.
        let end = Instant::now() + 4 * SECOND + SECOND / 20 * u32::from(n == first);
        let mut member = members.at(n);
        (member.behavior, member.calls) = (Behavior::Pause(end), Vec::new());
    }
    let backlog = async {
        sleep(39 * SECOND / 10).await;
        assert_eq!(members.counts("Check"), [1; 3]);
        // Only the connection for a replacement is identified.
        assert_eq!(members.counts("Watch").iter().sum::<usize>(), 1);
        (0..3).for_each(|n| members.at(n).behavior = Behavior::Delay(SECOND / 5));
    };
    tokio::join!(reads(&client, 1), backlog);
    assert_eq!(members.counts("Range").iter().sum::<usize>(), 1);
    assert_eq!(members.counts("Check")[first], 1);
}

#[tokio::test(start_paused = true)]
async fn an_election_is_awaited_without_polls() {
    let (members, client) = Members::start(3);
    reads(&client, 6).await;
    let end = Instant::now() + 4 * SECOND;
    (0..3).for_each(|n| members.at(n).behavior = Behavior::Elect(end));
    assert_eq!(puts(&client, 1).await, 0);
    sleep(SECOND / 10).await;
    assert!(client.balancer.slots.list().iter().all(|slot| slot.healthy_connection().is_some()));
    // The member that gets the dial for a replacement has two connections.
    assert!(
        members.counts("Check").iter().all(|count| *count <= 6),
        "{:?}",
        members.counts("Check")
    );
}

#[tokio::test(start_paused = true)]
async fn a_busy_member_is_probed_less_often() {
    let (members, client) = Members::start(1);
    reads(&client, 1).await;
    members.at(0).behavior = Behavior::Delay(1000 * SECOND);
    let probes_in_a_minute = async |delay| {
        sleep(SECOND / 10).await;
        members.at(0).behavior = Behavior::Delay(delay);
        sleep(60 * SECOND).await;
        members.at(0).calls.clear();
        sleep(60 * SECOND).await;
        members.counts("Check")[0]
    };
    let check = async {
        for (millis, expected) in [(100, 25..33), (450, 4..8), (100, 25..33)] {
            let probes = probes_in_a_minute(Duration::from_millis(millis)).await;
            assert!(expected.contains(&probes), "{millis} ms: {probes}");
        }
    };
    let client = client.without_timeout();
    tokio::join!(client.put(Put::new("k", "v")), check).0.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_first_member_that_restarts_gets_no_search() {
    let (members, client) = Members::start(3);
    reads(&client, 6).await;
    (0..3).for_each(|n| members.at(n).behavior = Behavior::Close);
    client.range(Get::key("k")).await.unwrap_err();
    members.at(0).behavior = Behavior::Refuse(RpcError::NoLeader);
    members.at(0).dials = 0;
    let started = Instant::now();
    while started.elapsed() < 10 * SECOND {
        client.range(Get::key("k")).await.unwrap_err();
    }
    assert_eq!(members.at(0).dials, 2);
}

#[tokio::test(start_paused = true)]
async fn late_renewals_do_not_pile_up_at_paused_members() {
    let (members, client) = Members::start(3);
    reads(&client, 6).await;
    (0..3).for_each(|n| members.at(n).behavior = Behavior::Delay(100 * SECOND));
    client.lease_renew(7).await.unwrap_err();
    let streams = members.counts("LeaseKeepAlive");
    assert!(!streams.contains(&0) && streams.iter().sum::<usize>() <= 6, "{streams:?}");
}

#[tokio::test(start_paused = true)]
async fn a_replacement_that_was_slow_to_connect_may_be_slow_to_respond() {
    let (members, client) = Members::behind_one_address(&[0, 1]);
    reads(&client, 1).await;
    members.at(0).behavior = Behavior::Delay(100 * SECOND);
    members.at(1).behavior = Behavior::Greet(SECOND / 7);
    let slow_down = async {
        while members.at(1).dials == 0 {
            sleep(SECOND / 100).await;
        }
        members.at(1).behavior = Behavior::Delay(SECOND / 2);
    };
    tokio::join!(reads(&client, 1), slow_down);
    assert_eq!(members.at(1).dials, 1);
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_member_gets_no_further_dials() {
    for is_handshake_slow in [true, false] {
        let (members, client) = Members::start(1);
        members.at(0).behavior = Behavior::Greet(2 * SECOND * u32::from(is_handshake_slow));
        reads(&client, 1).await;
        members.at(0).behavior = Behavior::Delay(4 * SECOND);
        reads(&client, 2).await;
        let dials = members.at(0).dials;
        reads(&client, 20).await;
        assert_eq!(members.at(0).dials, dials);
        assert_eq!(dials == 1, is_handshake_slow);
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_was_only_slow_to_start_is_left_when_it_hangs() {
    let (members, client) = Members::behind_one_address(&[0, 1]);
    members.at(0).behavior = Behavior::Greet(2 * SECOND);
    reads(&client, 1).await;
    // A slow call leads to a probe, which is quick.
    members.at(0).behavior = Behavior::Delay(2 * SECOND);
    let recover = async {
        sleep(SECOND / 10).await;
        members.at(0).behavior = Behavior::Serve;
    };
    tokio::join!(reads(&client, 1), recover);
    members.at(0).behavior = Behavior::Delay(100 * SECOND);
    assert!(reads(&client, 1).await < 3 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_long_outage_does_not_delay_the_next_search() {
    let target = Arc::new(AtomicUsize::new(0));
    let chosen = target.clone();
    let (members, client) = Members::with_endpoints(2, 1, move |_| chosen.load(Ordering::Relaxed));
    members.at(0).behavior = Behavior::Refuse(RpcError::NoLeader);
    while members.at(0).dials < 9 {
        client.range(Get::key("k")).await.unwrap_err();
    }
    members.at(0).behavior = Behavior::Serve;
    reads(&client, 40).await;
    members.at(0).behavior = Behavior::Delay(100 * SECOND);
    target.store(1, Ordering::Relaxed);
    assert!(reads(&client, 1).await < 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_suspicious_client_has_one_other_connection_at_a_time() {
    let (members, client) = Members::start(1);
    reads(&client, 1).await;
    members.at(0).behavior = Behavior::Delay(100 * SECOND);
    let count = async {
        for _ in 0..200 {
            sleep(SECOND / 10).await;
            assert!(members.at(0).connections <= 2);
        }
    };
    let client = client.with_timeout(20 * SECOND);
    tokio::join!(client.range(Get::key("k")), count).0.unwrap_err();
    assert!(members.at(0).dials > 1);
}

#[tokio::test(start_paused = true)]
async fn an_earlier_stall_or_overload_does_not_delay_the_search() {
    for (delay, calls, gap) in [(3 * SECOND, 1, SECOND / 2), (SECOND * 9 / 10, 20, 40 * SECOND)] {
        let target = Arc::new(AtomicUsize::new(0));
        let chosen = target.clone();
        let (members, client) =
            Members::with_endpoints(2, 1, move |_| chosen.load(Ordering::Relaxed));
        reads(&client, 1).await;
        members.at(0).behavior = Behavior::Delay(delay);
        reads(&client, calls).await;
        members.at(0).behavior = Behavior::Serve;
        sleep(gap).await;
        members.at(0).behavior = Behavior::Delay(100 * SECOND);
        target.store(1, Ordering::Relaxed);
        assert!(reads(&client, 1).await < 2 * SECOND, "{delay:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn behind_two_addresses_reads_leave_a_member_that_both_have_reached() {
    let dials = AtomicUsize::new(0);
    let member_at = move |_: &str| usize::from(dials.fetch_add(1, Ordering::Relaxed) >= 5);
    let (members, client) = Members::with_endpoints(2, 2, member_at);
    reads(&client, 6).await;
    members.at(0).behavior = Behavior::Delay(100 * SECOND);
    assert!(reads(&client, 6).await < 4 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_dead_second_address_does_not_slow_the_search_behind_the_first() {
    for earlier_reads in [0, 6] {
        let dials = AtomicUsize::new(0);
        let (members, client) = Members::with_endpoints(3, 2, move |name| match name {
            "member:0" => usize::from(dials.fetch_add(1, Ordering::Relaxed) >= 4),
            _ => 2,
        });
        reads(&client, earlier_reads).await;
        members.at(2).behavior = Behavior::Close;
        reads(&client, 6).await;
        members.at(0).behavior = Behavior::Delay(100 * SECOND);
        assert!(reads(&client, 6).await < 4 * SECOND);
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_after_a_lost_attempt_is_no_proof_that_nothing_has_happened() {
    let after_timeout = async |refusal| {
        let (members, client) = Members::start(2);
        reads(&client, 4).await;
        let first = (client.balancer.next_position() + 1) % 2;
        members.at(first).behavior = Behavior::Refuse(RpcError::Timeout);
        members.at(1 - first).behavior = Behavior::Refuse(refusal);
        client
    };
    let client = after_timeout(RpcError::LeaseExist).await;
    let error = client.grant_lease_with_id(7, 5).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
    let error = client.grant_lease_with_id(7, 5).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Refused, "{error}");

    let client = after_timeout(RpcError::LeaseNotFound).await;
    client.lease_revoke(7).await.unwrap();
    client.lease_revoke(7).await.unwrap_err();
    let client = after_timeout(RpcError::Compacted).await;
    assert_eq!(client.range(Get::key("k")).await, Err(Error::Rpc(RpcError::Compacted)));
}

#[tokio::test(start_paused = true)]
async fn a_write_is_unsent_only_if_no_dial_has_succeeded() {
    let (members, client) = Members::start(1);
    members.at(0).behavior = Behavior::Close;
    let put = async || client.put(Put::new("k", "v")).await.unwrap_err();
    assert_eq!(put().await.outcome(), Outcome::Unsent);
    let recover = async {
        sleep(SECOND).await;
        members.at(0).behavior = Behavior::Delay(100 * SECOND);
    };
    let (error, ()) = tokio::join!(put(), recover);
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert!(error.connect_failure().is_some(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_later_page_skips_a_member_that_lacks_its_revision() {
    let (members, client) = Members::start(2);
    reads(&client, 4).await;
    let lagging = client.balancer.next_position() % 2;
    members.at(lagging).behavior = Behavior::Refuse(RpcError::FutureRev);
    let mut pages = client.range_pages(Get::prefix("k").serializable());
    for _ in 0..4 {
        pages.next().await.unwrap().unwrap();
    }
}
