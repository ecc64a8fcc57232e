//! Between our members a database travels as its file: from a follower, compressed as it is, and on from where it broke off.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::{HashRequest, PutRequest};
use retcd_checkers::Rng;
use retcd_client::{Client, Get, Put};
use retcd_testkit::fixture::etcdctl_of;
use retcd_testkit::wait::Deadline;
use retcd_testkit::{CLUSTER_TIMEOUT, Cluster, Fault, MemberPlan, Plan, skip};

use crate::fixture::is_ours;
use crate::server::lagging_members::{SHORT_LOG, expect_equal};

const FETCHING: &str = "fetching the database of another member";
/// More than a short log has.
const PUTS: usize = 100;

/// A cluster one of whose members is down, and has missed more than the log has.
struct Setup {
    cluster: Cluster,
    leader: usize,
    follower: usize,
    lagging: usize,
}

impl Setup {
    async fn start(plan: Plan, value: impl Fn(usize) -> Vec<u8>) -> Option<Self> {
        if !is_ours() {
            skip("etcd sends its database as a whole, from the leader");
            return None;
        }
        let mut cluster = Cluster::start(plan.with_args(&SHORT_LOG)).await;
        let leader = cluster.leader().await;
        let [follower, lagging] = cluster.others(&[leader]).try_into().unwrap();
        cluster.kill(lagging);
        let client = Client::builder([cluster.endpoint(leader)]).build().unwrap();
        for number in 0..PUTS {
            client.put(Put::new(number.to_string(), value(number))).await.unwrap();
        }
        Some(Setup { cluster, leader, follower, lagging })
    }

    /// Waits until the lagging member fetches a database. Returns its source, and the offset at which it begins.
    fn fetches(&mut self) -> (usize, u64) {
        let line = self.cluster.process(self.lagging).expect(FETCHING, CLUSTER_TIMEOUT);
        let line: serde_json::Value =
            serde_json::from_str(&line[line.find('{').unwrap()..]).unwrap();
        let is_source =
            |slot: &usize| line["source-member-id"] == format!("{:x}", self.cluster.id(*slot));
        (
            [self.leader, self.follower].into_iter().find(is_source).unwrap(),
            line["offset"].as_u64().unwrap(),
        )
    }

    fn database(&self, slot: usize) -> PathBuf {
        self.cluster.data_dir(slot).join("member/snap/db")
    }

    /// Bytes of an unfinished download.
    fn part(&self) -> Option<u64> {
        let files =
            std::fs::read_dir(self.cluster.data_dir(self.lagging).join("member/snap")).unwrap();
        let mut parts =
            files.flatten().filter(|file| file.path().extension().is_some_and(|end| end == "part"));
        Some(parts.next()?.metadata().ok()?.len())
    }

    /// Starts the lagging member, and lets it fetch only a part from the follower.
    async fn fetch_a_part(&mut self) {
        let slow = Fault::Delayed { mean: Duration::from_millis(100), spread: Duration::ZERO };
        self.cluster.links().between(&[self.lagging], &[self.follower], slow);
        self.cluster.start_again(self.lagging);
        assert_eq!(self.fetches(), (self.follower, 0));
        let deadline = Deadline::after(CLUSTER_TIMEOUT);
        while self.part().unwrap_or(0) == 0 {
            assert!(!deadline.has_passed(), "nothing arrives\n{}", self.cluster.last_lines());
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    async fn expect_caught_up(&mut self) {
        self.cluster.process(self.lagging).expect("applied snapshot", CLUSTER_TIMEOUT);
        expect_equal(&mut self.cluster).await;
        assert_eq!(self.part(), None);
    }
}

/// Together 25 MB, which do not shrink.
fn noise(number: usize) -> Vec<u8> {
    let mut rng = Rng::from_seed(number as u64);
    (0..32 << 10).flat_map(|_| rng.number().to_le_bytes()).collect()
}

fn text(number: usize) -> Vec<u8> {
    format!("the same text in value {number} again and again; ").repeat(10_000).into_bytes()
}

#[tokio::test]
async fn a_compressed_database_comes_from_a_follower_as_it_is() {
    let Some(mut test) = Setup::start(Plan::new(3), text).await else { return };
    test.cluster.start_again(test.lagging);
    assert_eq!(test.fetches(), (test.follower, 0));
    test.expect_caught_up().await;
    let written: usize = (0..PUTS).map(|number| text(number).len()).sum();
    assert!(test.database(test.lagging).metadata().unwrap().len() < written as u64 / 2);

    test.cluster.restart(test.lagging).await;
    let client = Client::builder([test.cluster.endpoint(test.lagging)]).build().unwrap();
    let found = client.range(Get::key("90")).await.unwrap();
    assert!(found.kvs[0].value == text(90));
}

#[tokio::test]
async fn a_member_that_does_not_compress_expands_a_received_database_only_when_it_defragments() {
    if !is_ours() {
        return skip("etcd does not compress");
    }
    let plain = MemberPlan::new().with_args(&["--compress-values=false"]);
    let plan = Plan::of(vec![MemberPlan::new(), MemberPlan::new(), plain]);
    let mut cluster = Cluster::start(plan.with_args(&SHORT_LOG)).await;
    cluster.stop(2).await;
    let leader = cluster.leader().await;
    let client = Client::builder([cluster.endpoint(leader)]).build().unwrap();
    for number in 0..PUTS {
        client
            .put(PutRequest { key: "key".into(), value: text(number).into(), ..Default::default() })
            .await
            .unwrap();
    }
    cluster.start_again(2);
    cluster.process(2).expect("applied snapshot", CLUSTER_TIMEOUT);
    expect_equal(&mut cluster).await;
    let file = cluster.data_dir(2).join("member/snap/db");
    assert!(file.metadata().unwrap().len() < (PUTS * text(0).len() / 2) as u64);
    etcdctl_of(&cluster, 2).expect(&["defrag", "--command-timeout=60s"]);
    assert!(file.metadata().unwrap().len() > (PUTS * text(0).len()) as u64);
}

#[tokio::test]
async fn a_download_goes_on_after_a_broken_connection_and_after_a_crash() {
    let Some(mut test) = Setup::start(Plan::new(3).with_links(), noise).await else { return };
    test.fetch_a_part().await;
    test.cluster.links().between(&[test.lagging], &[test.follower], Fault::Refused);
    test.cluster.process(test.lagging).expect("could not fetch a database", CLUSTER_TIMEOUT);
    let slow = Fault::Delayed { mean: Duration::from_millis(100), spread: Duration::ZERO };
    test.cluster.links().between(&[test.lagging], &[test.follower], slow);
    let (source, offset) = test.fetches();
    assert!(source == test.follower && offset > 0, "{source} {offset}");

    test.cluster.kill(test.lagging);
    let there = test.part().expect("the download is not complete");
    test.cluster.links().heal();
    test.cluster.start_again(test.lagging);
    assert_eq!(test.fetches(), (test.follower, there));
    test.expect_caught_up().await;
}

#[tokio::test]
async fn the_leader_delivers_when_the_followers_file_is_damaged() {
    let Some(mut test) = Setup::start(Plan::new(3), noise).await else { return };
    // A hash has everything written to the file first.
    let channel = test.cluster.channel(test.follower);
    MaintenanceClient::new(channel).hash(HashRequest {}).await.unwrap();
    let path = test.database(test.follower);
    let (content, value) = (std::fs::read(&path).unwrap(), noise(50));
    let at = content.windows(64).position(|window| window == &value[..64]).unwrap();
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    file.write_at(&[!content[at]], at as u64).unwrap();

    test.cluster.start_again(test.lagging);
    assert_eq!(test.fetches(), (test.follower, 0));
    test.cluster.process(test.lagging).expect("is damaged", CLUSTER_TIMEOUT);
    assert_eq!(test.fetches(), (test.leader, 0));
    file.write_at(&[content[at]], at as u64).unwrap();
    test.expect_caught_up().await;
}
