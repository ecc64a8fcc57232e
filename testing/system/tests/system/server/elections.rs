//! The election service (`v3electionpb.Election`), called directly by gRPC clients.

use std::time::Duration;

use bytes::Bytes;
use retcd_api::etcdserverpb::compare::{CompareResult, TargetUnion};
use retcd_api::etcdserverpb::{DeleteRangeRequest, PutRequest};
use retcd_api::mvccpb::KeyValue;
use retcd_api::v3electionpb::election_client::ElectionClient;
use retcd_api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest,
};
use retcd_client::{Client, Txn, compare};
use retcd_testkit::fixture::assert_status;
use retcd_testkit::skip;
use retcd_testkit::wait::in_time;
use tokio::task::{JoinHandle, JoinSet};
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use crate::fixture::{Fixture, is_ours, revision};

const NAME: &str = "election";
/// The prefix of the candidates' keys.
const PREFIX: &str = "election/";

#[derive(Clone)]
struct Elections(ElectionClient<Channel>);

impl Elections {
    async fn connect(fixture: &Fixture) -> Self {
        Elections(ElectionClient::new(fixture.connect().await))
    }

    async fn campaign(
        &mut self,
        lease: i64,
        value: &'static str,
    ) -> Result<CampaignResponse, Status> {
        let request = CampaignRequest { name: NAME.into(), lease, value: value.into() };
        in_time(self.0.campaign(request)).await.map(tonic::Response::into_inner)
    }

    async fn proclaim(
        &mut self,
        leader: &LeaderKey,
        value: &'static str,
    ) -> Result<ProclaimResponse, Status> {
        let request = ProclaimRequest { leader: Some(leader.clone()), value: value.into() };
        in_time(self.0.proclaim(request)).await.map(tonic::Response::into_inner)
    }

    async fn resign(&mut self, leader: &LeaderKey) -> i64 {
        let request = ResignRequest { leader: Some(leader.clone()) };
        let response =
            in_time(self.0.resign(request)).await.expect("a resignation always succeeds");
        revision(response.into_inner().header)
    }

    async fn leader(&mut self) -> Result<LeaderResponse, Status> {
        let request = LeaderRequest { name: NAME.into() };
        in_time(self.0.leader(request)).await.map(tonic::Response::into_inner)
    }

    /// Starts to observe. The server sends the headers of its response only with the first message.
    fn observe(&self) -> Observer {
        let mut elections = self.0.clone();
        let request = LeaderRequest { name: NAME.into() };
        let call = tokio::spawn(async move { elections.observe(request).await });
        Observer { stream: Stream::Opening(call), last_revision: 0 }
    }
}

enum Stream {
    Opening(JoinHandle<Result<tonic::Response<Streaming<LeaderResponse>>, Status>>),
    Open(Box<Streaming<LeaderResponse>>),
}

struct Observer {
    stream: Stream,
    /// The revision of the last message.
    last_revision: i64,
}

impl Observer {
    async fn next(&mut self) -> KeyValue {
        if let Stream::Opening(call) = &mut self.stream {
            let response =
                in_time(call).await.expect("no panic").expect("observing is always possible");
            self.stream = Stream::Open(Box::new(response.into_inner()));
        }
        let Stream::Open(stream) = &mut self.stream else { unreachable!("opened above") };
        let message = in_time(stream.message()).await.expect("the stream has no error");
        let message = message.expect("the stream does not end");
        let revision = revision(message.header);
        // etcd may send one revision twice, when it finds no leader and reads again.
        let is_next = revision > self.last_revision || !is_ours() && revision == self.last_revision;
        assert!(is_next, "{revision} follows {}", self.last_revision);
        self.last_revision = revision;
        message.kv.expect("there is a leader")
    }

    async fn expect(&mut self, value: &'static str) -> KeyValue {
        let kv = self.next().await;
        assert_eq!(kv.value, value);
        kv
    }
}

fn leader_of(response: CampaignResponse) -> LeaderKey {
    response.leader.expect("a winner has a key")
}

/// Campaigns while another candidate leads, and waits until the key is the `position`th in the queue.
async fn start_waiting(
    fixture: &Fixture,
    lease: i64,
    value: &'static str,
    position: usize,
) -> JoinHandle<Result<CampaignResponse, Status>> {
    let mut elections = Elections::connect(fixture).await;
    let waiting = tokio::spawn(async move { elections.campaign(lease, value).await });
    fixture.queue_with_len(PREFIX, position).await;
    waiting
}

#[tokio::test]
async fn the_first_candidate_wins_and_can_change_its_value() {
    let fixture = Fixture::start().await;
    let mut elections = Elections::connect(&fixture).await;
    let lease = fixture.lease().await;
    let before = fixture.write().await;
    let won = elections.campaign(lease, "one").await.expect("there is no other candidate");
    assert_eq!(revision(won.header), before + 1);
    let key = Bytes::from(format!("{PREFIX}{lease:x}"));
    let leader = LeaderKey { name: NAME.into(), key, rev: before + 1, lease };
    assert_eq!(won.leader.as_ref(), Some(&leader));

    let same = elections.campaign(lease, "one").await.expect("it leads");
    assert_eq!(same.leader, won.leader);
    let other = elections.campaign(lease, "two").await.expect("it leads");
    assert_eq!(other.leader, won.leader);
    let [kv] = &fixture.queue(PREFIX).await[..] else { panic!("there is one candidate") };
    assert_eq!((&kv.value[..], kv.create_revision, kv.lease), (&b"two"[..], before + 1, lease));
}

#[tokio::test]
async fn a_candidate_keeps_its_position_when_it_changes_its_value() {
    let fixture = Fixture::start().await;
    let mut elections = Elections::connect(&fixture).await;
    let first = leader_of(elections.campaign(fixture.lease().await, "a").await.expect("first"));
    let lease = fixture.lease().await;
    let second = start_waiting(&fixture, lease, "b", 2).await;
    let third = start_waiting(&fixture, fixture.lease().await, "c", 3).await;
    let created = fixture.queue(PREFIX).await[1].create_revision;
    let mut again = elections.clone();
    let second_again = tokio::spawn(async move { again.campaign(lease, "b2").await });
    while fixture.queue(PREFIX).await[1].value != "b2" {
        assert!(!second_again.is_finished(), "another candidate leads");
    }
    assert!(!second.is_finished() && !third.is_finished(), "another candidate leads");

    let resigned = elections.resign(&first).await;
    let won = in_time(second).await.expect("no panic").expect("it is the next in the queue");
    assert_eq!(revision(won.header), created, "the revision at which its key was created");
    assert!(created < resigned);
    let won_again = in_time(second_again).await.expect("no panic").expect("the same candidate");
    assert_eq!(
        (won_again.leader.as_ref(), won.leader.as_ref().map(|leader| leader.rev)),
        (won.leader.as_ref(), Some(created))
    );
    let current = elections.leader().await.expect("there is a leader");
    assert_eq!(current.kv.unwrap().value, "b2");
    assert!(!third.is_finished(), "another candidate leads");
    elections.resign(&leader_of(won)).await;
    in_time(third).await.expect("no panic").expect("it is the next in the queue");
}

#[tokio::test]
async fn only_the_leader_can_proclaim() {
    let fixture = Fixture::start().await;
    let mut elections = Elections::connect(&fixture).await;
    let lease = fixture.lease().await;
    let leader =
        leader_of(elections.campaign(lease, "one").await.expect("there is no other candidate"));
    let proclaimed = elections.proclaim(&leader, "two").await.expect("it leads");
    assert_eq!(revision(proclaimed.header), leader.rev + 1);
    let kv = elections.leader().await.expect("there is a leader").kv.unwrap();
    assert_eq!((&kv.value[..], kv.version, kv.lease), (&b"two"[..], 2, lease));

    let outdated = LeaderKey { rev: leader.rev - 1, ..leader.clone() };
    assert_status(
        elections.proclaim(&outdated, "three").await,
        Code::Unknown,
        "election: not leader",
    );
    let without_leader = in_time(elections.0.proclaim(ProclaimRequest::default())).await;
    assert_status(without_leader, Code::Unknown, "\"leader\" field must be provided");
    fixture.client.lease_revoke(lease).await.expect("the lease is there");
    assert_status(elections.proclaim(&leader, "four").await, Code::Unknown, "election: not leader");
    if is_ours() {
        // A key that does not exist has the create revision 0.
        let nobody = LeaderKey { rev: 0, lease: 0, ..leader };
        assert_status(
            elections.proclaim(&nobody, "five").await,
            Code::Unknown,
            "election: not leader",
        );
    }
    assert_eq!(fixture.queue(PREFIX).await, []);
}

#[tokio::test]
async fn only_the_candidate_itself_can_resign() {
    let fixture = Fixture::start().await;
    let mut elections = Elections::connect(&fixture).await;
    assert_status(elections.leader().await, Code::Unknown, "election: no leader");
    let lease = fixture.lease().await;
    let leader =
        leader_of(elections.campaign(lease, "one").await.expect("there is no other candidate"));
    let outdated = LeaderKey { rev: leader.rev - 1, ..leader.clone() };
    assert_eq!(elections.resign(&outdated).await, leader.rev, "nothing was written");
    assert_eq!(elections.resign(&leader).await, leader.rev + 1);
    assert_eq!(elections.resign(&leader).await, leader.rev + 1, "nothing was written");
    assert_status(elections.leader().await, Code::Unknown, "election: no leader");
    let without_leader = in_time(elections.0.resign(ResignRequest::default())).await;
    assert_status(without_leader, Code::Unknown, "\"leader\" field must be provided");
}

#[tokio::test]
async fn an_unknown_lease_is_refused() {
    let fixture = Fixture::start().await;
    let refused = Elections::connect(&fixture).await.campaign(7, "one").await;
    assert_status(refused, Code::Unknown, "etcdserver: requested lease not found");
}

#[tokio::test]
async fn a_cancelled_campaign_deletes_its_key() {
    let fixture = Fixture::start().await;
    let mut elections = Elections::connect(&fixture).await;
    elections.campaign(fixture.lease().await, "one").await.expect("there is no other candidate");
    let cancelled = start_waiting(&fixture, fixture.lease().await, "two", 2).await;
    cancelled.abort();
    let queue = fixture.queue_with_len(PREFIX, 1).await;
    assert_eq!(queue[0].value, "one");
}

#[tokio::test]
async fn a_candidate_whose_lease_is_revoked_does_not_win() {
    if !is_ours() {
        return skip("in etcd such a candidate wins");
    }
    let fixture = Fixture::start().await;
    let mut elections = Elections::connect(&fixture).await;
    elections.campaign(fixture.lease().await, "one").await.expect("there is no other candidate");
    let lost = fixture.lease().await;
    let waiting = start_waiting(&fixture, lost, "two", 2).await;
    fixture.client.lease_revoke(lost).await.expect("the lease is there");
    assert_status(in_time(waiting).await.expect("no panic"), Code::Unknown, "election: not leader");
}

#[tokio::test]
async fn revoking_the_leaders_lease_elects_the_next_candidate() {
    let fixture = Fixture::start().await;
    let mut elections = Elections::connect(&fixture).await;
    let lease = fixture.lease().await;
    elections.campaign(lease, "one").await.expect("there is no other candidate");
    let next = start_waiting(&fixture, fixture.lease().await, "two", 2).await;
    fixture.client.lease_revoke(lease).await.expect("the lease is there");
    in_time(next).await.expect("no panic").expect("it is the next in the queue");
}

#[tokio::test]
async fn an_observer_first_receives_the_current_leader() {
    let fixture = Fixture::start().await;
    let mut elections = Elections::connect(&fixture).await;
    elections.campaign(fixture.lease().await, "one").await.expect("there is no other candidate");
    let now = fixture.write().await;
    let mut observer = elections.observe();
    observer.expect("one").await;
    assert_eq!(observer.last_revision, now, "the revision of the read, not of the key");
}

#[tokio::test]
async fn an_observer_receives_each_proclamation_and_each_new_leader() {
    let fixture = Fixture::start().await;
    let mut elections = Elections::connect(&fixture).await;
    let mut observer = elections.observe();
    let lease = fixture.lease().await;
    let leader =
        leader_of(elections.campaign(lease, "one").await.expect("there is no other candidate"));
    assert_eq!(observer.expect("one").await.create_revision, leader.rev);
    for (value, version) in [("two", 2), ("three", 3)] {
        elections.proclaim(&leader, value).await.expect("it leads");
        let kv = observer.expect(value).await;
        assert_eq!((kv.version, kv.mod_revision), (version, observer.last_revision));
    }
    // A waiting candidate causes no message.
    let next = start_waiting(&fixture, fixture.lease().await, "next", 2).await;
    elections.proclaim(&leader, "four").await.expect("it leads");
    observer.expect("four").await;

    // In etcd a campaign fails if the compaction happens between its read of the queue and its watch.
    if is_ours() {
        fixture.compact().await;
    }
    elections.proclaim(&leader, "five").await.expect("it leads");
    observer.expect("five").await;
    elections.resign(&leader).await;
    let next =
        leader_of(in_time(next).await.expect("no panic").expect("it is the next in the queue"));
    let kv = observer.expect("next").await;
    assert_eq!((kv.key, kv.create_revision), (next.key.clone(), next.rev));

    elections.resign(&next).await;
    if is_ours() {
        fixture.compact().await;
    }
    elections.campaign(lease, "again").await.expect("there is no other candidate");
    observer.expect("again").await;
}

#[tokio::test]
async fn revisions_of_an_observer_only_increase() {
    let fixture = Fixture::start().await;
    let mut elections = Elections::connect(&fixture).await;
    let mut observer = elections.observe();
    let lease = fixture.lease().await;
    for _ in 0..100 {
        let leader =
            leader_of(elections.campaign(lease, "x").await.expect("there is no other candidate"));
        elections.proclaim(&leader, "y").await.expect("it leads");
        elections.resign(&leader).await;
    }
    elections.campaign(lease, "last").await.expect("there is no other candidate");
    while observer.next().await.value != "last" {}
}

/// The number of elections at the same time, of candidates in each, and of victories in each.
const ELECTIONS: usize = 10;
const CANDIDATES: usize = 4;
const VICTORIES: usize = 100;
/// One leader out of this many loses its lease without noticing.
const REVOKE_PERIOD: usize = 4;
/// The time limit of the whole test, on a busy machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(600);

#[tokio::test]
async fn contended_campaigns_never_have_two_leaders() {
    let fixture = Fixture::start().await;
    let mut tasks = JoinSet::new();
    for number in 0..ELECTIONS {
        let (client, elections) = (fixture.client.clone(), Elections::connect(&fixture).await);
        tasks.spawn(contend(client, elections, format!("election-{number}")));
    }
    let all = tokio::time::timeout(TEST_TIMEOUT, tasks.join_all())
        .await
        .expect("the elections end in time");
    let refused: usize = all.into_iter().sum();
    assert_eq!(refused, ELECTIONS * (VICTORIES / REVOKE_PERIOD - 1));
}

/// Runs one election until it was won often enough. Returns how often a former leader was refused.
async fn contend(client: Client, mut elections: Elections, name: String) -> usize {
    let (mut waiting, mut former, mut refused) = (JoinSet::new(), None::<LeaderKey>, 0);
    for victory in 1..=VICTORIES {
        while waiting.len() < CANDIDATES {
            let lease = client.grant_lease(600).await.expect("the member grants").id.0;
            let request = CampaignRequest { name: name.clone().into(), lease, value: "x".into() };
            let mut elections = elections.0.clone();
            waiting.spawn(async move { elections.campaign(request).await });
        }
        let won = waiting.join_next().await.expect("there are candidates").expect("no panic");
        let leader = leader_of(won.expect("all leases are alive").into_inner());
        assert!(create_marker(&client, &name, &leader).await, "two leaders in {name}");
        if let Some(former) = former.take() {
            let late = elections.proclaim(&former, "late").await;
            assert_status(late, Code::Unknown, "election: not leader");
            refused += 1;
        }
        if victory % REVOKE_PERIOD == 0 {
            client.lease_revoke(leader.lease).await.expect("the lease is there");
            former = Some(leader);
        } else {
            let key = format!("{name}-leader").into();
            let marker = DeleteRangeRequest { key, ..Default::default() };
            client.delete_range(marker).await.expect("the member serves");
            elections.resign(&leader).await;
        }
    }
    refused
}

/// Creates the marker key of the leader, with its lease. Returns `false` if it does not lead or the marker exists,
/// which would be another leader's.
async fn create_marker(client: &Client, name: &str, leader: &LeaderKey) -> bool {
    let marker = Bytes::from(format!("{name}-leader"));
    let is_created_at = |key: &Bytes, revision| {
        compare(key.clone(), CompareResult::Equal, TargetUnion::CreateRevision(revision))
    };
    let put = PutRequest { key: marker.clone(), lease: leader.lease, ..Default::default() };
    let txn = Txn::new()
        .when(is_created_at(&leader.key, leader.rev))
        .when(is_created_at(&marker, 0))
        .put(put);
    client.txn(txn.into_request()).await.expect("all leases are alive").succeeded
}
