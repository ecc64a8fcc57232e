//! A member without a log never takes part under the ID of one that has started.

use retcd_client::{Get, Put};
use retcd_testkit::fixture::{client, client_of, enable_auth, etcdctl_of};
use retcd_testkit::{
    CLUSTER_TIMEOUT, Cluster, Plan, Port, Process, Server, ServerFlags, clean_command,
    last_release, older_etcd, real_etcd, server_binary,
};

use crate::fixture::copy_dir;

const WAITS: &str = "waits until more voters confirm";

/// Three members, of which each knows that the first has started. The first is down and empty.
async fn cluster_with_lost_log() -> Cluster {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    client_of(&cluster, 0).put(Put::new("key", "value")).await.unwrap();
    for slot in [1, 2] {
        client_of(&cluster, slot).range(Get::key("key")).await.unwrap();
    }
    cluster.stop(0).await;
    std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    cluster
}

fn start_first(cluster: &Cluster, state: &str) -> Process {
    let members = cluster.slots().into_iter().map(|slot| cluster.flags(slot).cluster_entry());
    let mut command = cluster.flags(0).command(&server_binary());
    command.args(["--initial-cluster", &members.collect::<Vec<_>>().join(",")]);
    Process::spawn(command.args(["--initial-cluster-state", state, "--pre-vote=false"]))
}

fn expect_refusal(cluster: &Cluster, mut process: Process) {
    let text = format!("member {:x} has already been bootstrapped", cluster.id(0));
    process.expect(&text, CLUSTER_TIMEOUT);
    assert_eq!(process.wait(CLUSTER_TIMEOUT).code(), Some(1));
}

#[tokio::test]
async fn a_member_that_lost_its_data_cannot_bootstrap_again() {
    let cluster = cluster_with_lost_log().await;
    for state in ["new", "existing"] {
        expect_refusal(&cluster, start_first(&cluster, state));
    }
}

#[tokio::test]
async fn a_member_that_lost_its_data_stops_when_the_others_return() {
    let mut cluster = cluster_with_lost_log().await;
    cluster.stop(1).await;
    cluster.stop(2).await;
    let mut process = start_first(&cluster, "new");
    process.expect("became candidate", CLUSTER_TIMEOUT);
    cluster.start_again(1);
    expect_refusal(&cluster, process);
    // The log that it has written meanwhile proves nothing.
    expect_refusal(&cluster, start_first(&cluster, "new"));
}

#[tokio::test]
async fn an_added_voter_waits_for_members_that_would_know_of_an_earlier_start() {
    let mut cluster =
        Cluster::start(Plan::new(2).with_args(&["--strict-reconfig-check=false"])).await;
    let server = Server::new("added");
    let client = client_of(&cluster, 0);
    client.add_member([server.peer.url()], retcd_client::Suffrage::Voter).await.unwrap();
    cluster.stop(1).await;
    let members =
        [&cluster.flags(0), &cluster.flags(1), &server.flags].map(ServerFlags::cluster_entry);
    let mut command = server.flags.command(&server_binary());
    command.args(["--initial-cluster", &members.join(","), "--initial-cluster-state=existing"]);
    let mut process = Process::spawn(&mut command);
    process.expect(WAITS, CLUSTER_TIMEOUT);
    // An interrupted first start can be repeated.
    drop(process);
    let mut process = Process::spawn(&mut command);
    process.expect(WAITS, CLUSTER_TIMEOUT);
    cluster.start_again(1);
    process.expect("ready to serve client requests", CLUSTER_TIMEOUT);
}

#[tokio::test]
async fn an_added_member_waits_for_a_list_that_has_it() {
    let (cluster, server) = (Cluster::start(Plan::new(1)).await, Server::new("added"));
    let members = [&cluster.flags(0), &server.flags].map(ServerFlags::cluster_entry).join(",");
    let mut command = server.flags.command(&server_binary());
    command.args(["--initial-cluster", &members, "--initial-cluster-state=existing"]);
    let mut process = Process::spawn(&mut command);
    process.expect("member count is unequal", CLUSTER_TIMEOUT);
    let client = client_of(&cluster, 0);
    client.add_member([server.peer.url()], retcd_client::Suffrage::Voter).await.unwrap();
    process.expect("ready to serve client requests", CLUSTER_TIMEOUT);
}

#[tokio::test]
async fn an_older_member_that_answers_at_two_urls_counts_once() {
    let ready = "ready to serve client requests";
    for programs in [real_etcd(), older_etcd(), last_release()].into_iter().flatten() {
        let servers = ["m0", "m1", "m2"].map(Server::new);
        let members = servers.each_ref().map(|it| it.flags.cluster_entry()).join(",");
        let start = |slot: usize| {
            let mut command = servers[slot].flags.command(&programs.join("etcd"));
            Process::spawn(command.args(["--initial-cluster", &members]))
        };
        let (mut first, mut second) = (start(0), start(1));
        first.expect(ready, CLUSTER_TIMEOUT);
        second.expect(ready, CLUSTER_TIMEOUT);
        drop(second);
        // The second member's URL now leads to the first, like a stale name.
        let mut command = clean_command(&server_binary());
        command.args(["gateway", "start", "--listen-addr", &servers[1].peer.address()]);
        let mut gateway = Process::spawn(command.args(["--endpoints", &servers[0].peer.address()]));
        gateway.expect("ready to proxy", CLUSTER_TIMEOUT);

        let mut command = servers[2].flags.command(&server_binary());
        command.args(["--initial-cluster", &members, "--initial-cluster-state=existing"]);
        let mut third = Process::spawn(&mut command);
        third.expect(WAITS, CLUSTER_TIMEOUT);
        drop(gateway);
        let _second = start(1);
        third.expect(ready, CLUSTER_TIMEOUT);
    }
}

#[tokio::test]
async fn a_first_member_may_start_late() {
    let servers = ["m0", "m1", "m2"].map(Server::new);
    let members = servers.each_ref().map(|it| it.flags.cluster_entry()).join(",");
    let start = |slot: usize| {
        let mut command = servers[slot].flags.command(&server_binary());
        Process::spawn(command.args(["--initial-cluster", &members]))
    };
    let mut first = [0, 1].map(start);
    for process in &mut first {
        process.expect("ready to serve client requests", CLUSTER_TIMEOUT);
    }
    for process in &mut first {
        process.pause();
    }
    let mut late = start(2);
    late.expect("serving peer traffic", CLUSTER_TIMEOUT);
    first[0].resume();
    late.expect("ready to serve client requests", CLUSTER_TIMEOUT);
}

#[tokio::test]
async fn a_first_member_may_start_after_another_one_has_moved() {
    let (mut servers, moved) = (["m0", "m1", "m2"].map(Server::new), Port::reserve());
    let members = servers.each_ref().map(|it| it.flags.cluster_entry()).join(",");
    let start = |server: &Server| {
        let mut command = server.flags.command(&server_binary());
        Process::spawn(command.args(["--initial-cluster", &members]))
    };
    let ready = "ready to serve client requests";
    let (mut first, second) = (start(&servers[0]), start(&servers[1]));
    first.expect(ready, CLUSTER_TIMEOUT);
    let client = client(&servers[0].client.address()).with_timeout(CLUSTER_TIMEOUT);
    let id = client.status().await.unwrap().header.unwrap().member_id;
    client.member_update(id, vec![moved.url()]).await.unwrap();
    first.terminate();
    first.wait(CLUSTER_TIMEOUT);
    drop(second);
    servers[0].flags.set_peer_url(&moved.url());
    let _first = start(&servers[0]);
    start(&servers[2]).expect("elected leader", CLUSTER_TIMEOUT);
}

#[tokio::test]
async fn first_members_may_start_with_the_state_existing() {
    let servers = ["m0", "m1", "m2"].map(Server::new);
    let members = servers.each_ref().map(|it| it.flags.cluster_entry()).join(",");
    let start = |slot: usize, state: &str, line: &str| {
        let mut command = servers[slot].flags.command(&server_binary());
        command.args(["--initial-cluster", &members, "--initial-cluster-state", state]);
        let mut process = Process::spawn(&mut command);
        process.expect(line, CLUSTER_TIMEOUT);
        process
    };
    let ready = "ready to serve client requests";
    let _first = start(0, "new", "serving peer traffic");
    let mut second = start(1, "existing", WAITS);
    let _third = start(2, "existing", ready);
    second.expect(ready, CLUSTER_TIMEOUT);
}

/// As a pod whose name resolves only once it is ready. A member that encrypts cannot use the file
/// of one that does not.
#[tokio::test]
async fn an_added_voter_that_cannot_be_dialed_gets_the_database() {
    let keys = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&keys, "a".repeat(64)).unwrap();
    for (has_users, encrypts) in [(false, false), (true, false), (false, true), (true, true)] {
        let cluster = Cluster::start(Plan::new(1)).await;
        let (mut server, closed) = (Server::new("added"), Port::reserve());
        server.flags.advertised_peer_url = closed.url();
        let mut etcdctl = etcdctl_of(&cluster, 0);
        if has_users {
            (etcdctl, _) = enable_auth(&etcdctl);
        }
        etcdctl.expect(&["member", "add", "added", "--peer-urls", &closed.url()]);
        let members = [&cluster.flags(0), &server.flags].map(ServerFlags::cluster_entry).join(",");
        let mut command = server.flags.command(&server_binary());
        command.args(["--initial-cluster", &members, "--initial-cluster-state=existing"]);
        command.args(encrypts.then(|| format!("--encryption-key-file={}", keys.path().display())));
        let mut process = Process::spawn(&mut command);
        process.expect("ready to serve client requests", CLUSTER_TIMEOUT);
        etcdctl.expect(&["put", "key", "value"]);
    }
}

#[test]
fn a_first_member_that_cannot_dial_its_peer_becomes_ready() {
    let (mut servers, closed) = (["m0", "m1"].map(Server::new), Port::reserve());
    servers[0].flags.advertised_peer_url = closed.url();
    let members = servers.each_ref().map(|it| it.flags.cluster_entry()).join(",");
    let mut processes = servers.each_ref().map(|server| {
        Process::spawn(server.flags.command(&server_binary()).args(["--initial-cluster", &members]))
    });
    for process in &mut processes {
        process.expect("ready to serve client requests", CLUSTER_TIMEOUT);
    }
}

#[tokio::test]
async fn a_host_with_an_etcd_database_but_no_log_replaces_its_member() {
    let Some(etcd) = real_etcd().map(|dir| dir.join("etcd")) else { return };
    let mut cluster = Cluster::start(Plan::three_of(&etcd)).await;
    client_of(&cluster, 0).put(Put::new("key", "value")).await.unwrap();
    cluster.stop(0).await;
    std::fs::remove_dir_all(cluster.data_dir(0).join("member/wal")).unwrap();
    let mut command = cluster.flags(0).command(&server_binary());
    let mut process = Process::spawn(command.args(["--join", &cluster.peer_url(1)]));
    process.expect("ready to serve client requests", CLUSTER_TIMEOUT);
    let found = client_of(&cluster, 0).range(Get::key("key").serializable()).await.unwrap();
    assert_eq!(found.kvs[0].value, "value");
    assert_ne!(found.header.unwrap().member_id, cluster.id(0));
}

/// etcd crashes here.
#[tokio::test]
async fn a_member_that_lost_the_end_of_its_log_says_so_and_catches_up() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let leader = cluster.leader().await;
    let lost = cluster.others(&[leader])[0];
    let (data, copy) = (cluster.data_dir(lost), cluster.data_dir(lost).with_extension("copy"));
    client_of(&cluster, lost).put(Put::new("key", "old")).await.unwrap();
    cluster.stop(lost).await;
    copy_dir(&data, &copy);
    cluster.start_again(lost);
    cluster.serving(lost).await;
    for _ in 0..3 {
        client_of(&cluster, lost).put(Put::new("key", "new")).await.unwrap();
    }
    cluster.stop(lost).await;
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(copy, data).unwrap();
    cluster.start_again(lost);
    cluster.process(lost).expect("the raft log ends before entries", CLUSTER_TIMEOUT);
    let client = client_of(&cluster, lost).with_timeout(CLUSTER_TIMEOUT);
    assert_eq!(client.range(Get::key("key")).await.unwrap().kvs[0].value, "new");
}
