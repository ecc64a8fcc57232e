//! Clusters of real servers: the commands of `docs/start/local-cluster.md`, lost members, and changes of the membership.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use retcd_testkit::fixture::etcdctl_of;
use retcd_testkit::wait::{Deadline, ensure, until_blocking};
use retcd_testkit::{
    CLUSTER_TIMEOUT, Cluster, MemberPlan, Outcome, Plan, Port, Process, Tool, binary, real_etcd,
    server_binary,
};
use tempfile::TempDir;

use crate::server::calls::hash_kv;

const PROCFILE: &str = include_str!("../../../../../Procfile");
const TOUR: &str = include_str!("../../../../../docs/start/local-cluster.md");
/// etcd's log message when it accepts clients.
const READY: &str = "ready to serve client requests";

/// Runs every command of the document, with members started by the lines of the Procfile, and compares the outputs.
///
/// The ports in the document are fixed and may be in use. So each port after `127.0.0.1:` is replaced by a free one in
/// the Procfile and in the commands, and replaced back in their output. Ids depend on ports and are not compared.
#[test]
fn commands_of_local_cluster_md_have_the_documented_output() {
    let mut tour = Tour::new();
    for name in ["etcd1", "etcd2", "etcd3"] {
        tour.start(name);
    }
    for name in ["etcd1", "etcd2", "etcd3"] {
        tour.expect_ready(name);
    }
    let steps = steps(TOUR);
    assert!(steps.len() > 8, "the document has commands");
    for step in &steps {
        tour.run(step);
    }
}

/// A command line of the document, and what it prints.
#[derive(Debug)]
struct Step {
    words: Vec<String>,
    output: String,
}

/// The commands in the document's blocks of type `console`: lines that begin with `$ `, each with what follows it.
fn steps(document: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut is_console = false;
    for line in document.lines() {
        if line.starts_with("```") {
            is_console = line == "```console";
        } else if let Some(command) = line.strip_prefix("$ ").filter(|_| is_console) {
            let words = shlex::split(command).expect("all quotes are closed");
            steps.push(Step { words, output: String::new() });
        } else if let Some(step) = steps.last_mut().filter(|_| is_console) {
            step.output.push_str(line);
            step.output.push('\n');
        }
    }
    steps
}

/// The members and commands of the document.
struct Tour {
    /// The working directory of the members, with `target/release/etcd` for the Procfile to find.
    dir: TempDir,
    etcdctl: PathBuf,
    /// Free ports, by the ports in the document.
    ports: BTreeMap<u16, Port>,
    members: BTreeMap<String, Process>,
}

impl Tour {
    fn new() -> Self {
        let dir = TempDir::new().expect("a temporary directory can be made");
        let programs = dir.path().join("target/release");
        let link = programs.join("etcd");
        std::fs::create_dir_all(programs)
            .and_then(|()| std::os::unix::fs::symlink(server_binary(), link))
            .expect("a temporary directory can be written");
        let ports = BTreeMap::new();
        Tour { dir, etcdctl: binary("etcdctl"), ports, members: BTreeMap::new() }
    }

    /// Starts a member by its line in the Procfile, where it may be commented out.
    fn start(&mut self, name: &str) {
        let line = PROCFILE
            .lines()
            .find_map(|line| line.trim_start_matches("# ").strip_prefix(&format!("{name}: ")))
            .unwrap_or_else(|| panic!("the Procfile has no {name}"));
        let mut command = Command::new("sh");
        command.args(["-c", &self.on_free_ports(line)]).current_dir(self.dir.path());
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("ETCD_") {
                command.env_remove(name);
            }
        }
        self.members.insert(name.to_owned(), Process::spawn(&mut command));
    }

    fn expect_ready(&mut self, name: &str) {
        let member = self.members.get_mut(name).expect("it was started");
        member.expect(READY, CLUSTER_TIMEOUT);
    }

    fn stop(&mut self, name: &str) {
        let mut member = self.members.remove(name).expect("it was started");
        member.terminate();
        member.wait(CLUSTER_TIMEOUT);
        // If that was the leader, the others need another one before they can go on.
        until_blocking(CLUSTER_TIMEOUT, || {
            ensure(self.etcdctl(&["get", "any"]).code == 0, "two members do not serve")
        });
    }

    fn run(&mut self, step: &Step) {
        let words: Vec<&str> = step.words.iter().map(String::as_str).collect();
        match words[..] {
            ["goreman", "run", "stop", name] => self.stop(name),
            ["goreman", "run", "start", name] | ["goreman", "start", name] => {
                self.start(name);
                self.expect_ready(name);
            }
            ["etcdctl", ref args @ ..] => {
                // Repeat reads of one member's state, which may be a moment old, and `member add`, which a cluster
                // refuses until its members have been connected for five seconds.
                let is_repeated =
                    args.contains(&"--consistency=s") || args.starts_with(&["member", "add"]);
                let deadline = Deadline::after(CLUSTER_TIMEOUT);
                loop {
                    let outcome = self.etcdctl(args);
                    let agrees = self.agrees(&outcome, &step.output);
                    if agrees || !is_repeated || deadline.has_passed() {
                        let (stdout, stderr) = (text(&outcome.stdout), text(&outcome.stderr));
                        assert!(agrees, "{step:#?} gave {}\n{stdout}\n{stderr}", outcome.code);
                        return;
                    }
                }
            }
            _ => panic!("unknown command {words:?}"),
        }
    }

    fn etcdctl(&mut self, args: &[&str]) -> Outcome {
        let args: Vec<String> = args.iter().map(|arg| self.on_free_ports(arg)).collect();
        let (endpoints, args): (Vec<&str>, Vec<&str>) =
            args.iter().map(String::as_str).partition(|arg| arg.starts_with("--endpoints="));
        let default = self.on_free_ports("127.0.0.1:2379");
        let endpoint =
            endpoints.first().and_then(|arg| arg.strip_prefix("--endpoints=")).unwrap_or(&default);
        Tool::new(&self.etcdctl, endpoint).run(&args)
    }

    /// Whether a command has the documented outcome. An error is the last line of stderr. If the document shows no
    /// output, any output is right.
    fn agrees(&self, outcome: &Outcome, expected: &str) -> bool {
        if expected.starts_with("Error:") {
            let stderr = self.on_documented_ports(&text(&outcome.stderr));
            return outcome.code == 1 && stderr.lines().last() == Some(expected.trim_end());
        }
        let stdout = self.on_documented_ports(&text(&outcome.stdout));
        outcome.code == 0 && (expected.is_empty() || cells(&stdout) == cells(expected))
    }

    fn on_free_ports(&mut self, text: &str) -> String {
        with_ports(text, |port| self.ports.entry(port).or_insert_with(Port::reserve).number())
    }

    fn on_documented_ports(&self, text: &str) -> String {
        with_ports(text, |port| {
            let documented = self.ports.iter().find(|(_, free)| free.number() == port);
            documented.map_or(port, |(documented, _)| *documented)
        })
    }
}

fn text(output: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(output)
}

/// Replaces each port of loopback.
fn with_ports(text: &str, mut replace: impl FnMut(u16) -> u16) -> String {
    const HOST: &str = "127.0.0.1:";
    let mut pieces = text.split(HOST);
    let mut replaced = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let end = piece.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(piece.len());
        let port = piece[..end].parse().expect("a port follows the host");
        replaced.push_str(HOST);
        replaced.push_str(&replace(port).to_string());
        replaced.push_str(&piece[end..]);
    }
    replaced
}

/// The cells of a text or table, without what depends on ids: borders, padding, the first column, and the order of
/// rows.
fn cells(text: &str) -> Vec<Vec<&str>> {
    let rows = text.lines().filter(|line| !line.starts_with(['┌', '├', '└']));
    let rows = rows.map(|line| {
        // The empty text before the first bar, and the id.
        let skipped = if line.starts_with('│') { 2 } else { 0 };
        line.split('│').map(str::trim).skip(skipped).collect()
    });
    let mut rows: Vec<Vec<&str>> = rows.collect();
    if text.starts_with('┌') {
        rows.sort();
    }
    rows
}

/// Puts through one member and gets through another.
fn expect_service(cluster: &Cluster, value: &str, put_at: usize, get_at: usize) {
    assert_eq!(etcdctl_of(cluster, put_at).expect(&["put", "key", value]), "OK\n");
    let found = etcdctl_of(cluster, get_at).expect(&["get", "key", "--print-value-only"]);
    assert_eq!(found, format!("{value}\n"));
}

#[tokio::test]
async fn five_members_tolerate_two_failures_but_not_three() {
    let mut cluster = Cluster::start(Plan::new(5)).await;
    let leader = cluster.leader().await;
    let others = cluster.others(&[leader]);
    expect_service(&cluster, "all", others[0], leader);

    cluster.stop(leader).await;
    cluster.stop(others[0]).await;
    let next = cluster.leader().await;
    let follower = cluster.others(&[leader, others[0], next])[0];
    expect_service(&cluster, "three", follower, next);

    cluster.stop(next).await;
    let isolated = etcdctl_of(&cluster, follower);
    for args in [&["put", "key", "two"][..], &["get", "key"]] {
        let outcome = isolated.run(args);
        let stderr = text(&outcome.stderr);
        let last = stderr.lines().last().unwrap_or_default();
        let is_expected = last.contains("etcdserver: request timed out")
            || last.contains("etcdserver: no leader")
            || last.contains("etcdserver: leader changed")
            || last.starts_with("Error: context deadline exceeded");
        assert!(outcome.code == 1 && is_expected, "{args:?}: {outcome:?}");
    }
    let local = isolated.expect(&["get", "key", "--consistency=s", "--print-value-only"]);
    assert_eq!(local, "three\n", "a member serves its own state without the others");

    cluster.start_again(next);
    cluster.leader().await;
    // The put that timed out may be in the log of the two, and be committed now.
    expect_service(&cluster, "three again", follower, next);
    cluster.start_again(leader);
    cluster.start_again(others[0]);
    cluster.leader().await;
    expect_service(&cluster, "five again", leader, others[0]);
}

#[tokio::test]
async fn a_cluster_survives_a_restart_of_all_members() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    expect_service(&cluster, "before", 0, 1);
    for slot in cluster.slots() {
        cluster.stop(slot).await;
    }
    for slot in cluster.slots() {
        cluster.start_again(slot);
    }
    cluster.leader().await;
    for slot in cluster.slots() {
        let found = etcdctl_of(&cluster, slot).expect(&["get", "key", "--print-value-only"]);
        assert_eq!(found, "before\n", "at member {slot}");
    }
    expect_service(&cluster, "after", 2, 0);
}

#[tokio::test]
async fn a_cluster_grows_from_one_to_three_members() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    expect_service(&cluster, "one", 0, 0);
    for size in [2, 3] {
        let new = cluster.add(MemberPlan::new(), false).await;
        cluster.leader().await;
        expect_service(&cluster, &format!("{size} members"), new, 0);
    }
    cluster.stop(0).await;
    cluster.leader().await;
    expect_service(&cluster, "without the first", 1, 2);
}

#[tokio::test]
async fn a_learner_is_promoted_and_the_leader_removed() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    expect_service(&cluster, "early", 0, 1);
    let learner = cluster.add(MemberPlan::new(), true).await;
    let refused = etcdctl_of(&cluster, learner).run(&["put", "key", "value"]);
    let stderr = text(&refused.stderr);
    assert!(stderr.contains("rpc not supported for learner"), "{refused:?}");
    cluster.promote(learner).await;
    cluster.leader().await;
    // It may not have applied its promotion yet.
    cluster
        .until("a promoted learner serves", async |it| {
            etcdctl_of(it, learner).run(&["get", "key"]).code == 0
        })
        .await;
    expect_service(&cluster, "late", learner, 0);

    let leader = cluster.leader().await;
    cluster.remove(leader).await;
    cluster.leader().await;
    let rest = cluster.slots();
    let list = etcdctl_of(&cluster, rest[0]).expect(&["member", "list"]);
    assert_eq!(list.lines().count(), 3, "{list}");
    expect_service(&cluster, "without", rest[1], rest[2]);
}

#[tokio::test]
async fn etcd_and_our_server_form_a_cluster_with_equal_data() {
    let Some(dir) = real_etcd() else { return };
    let (ours, theirs) = (MemberPlan::of(&server_binary()), MemberPlan::of(&dir.join("etcd")));
    for plan in [
        vec![ours.clone(), theirs.clone(), ours.clone()],
        vec![theirs.clone(), ours.clone(), theirs.clone()],
    ] {
        let mut cluster = Cluster::start(Plan::of(plan)).await;
        for (put_at, get_at) in [(0, 1), (1, 2), (2, 0)] {
            expect_service(&cluster, &format!("{put_at} to {get_at}"), put_at, get_at);
        }
        let leader = cluster.leader().await;
        cluster.restart(leader).await;
        expect_service(&cluster, "after the restart", leader, (leader + 1) % 3);
        let hash = |slot| hash_kv(&etcdctl_of(&cluster, slot));
        assert_eq!([hash(0), hash(1)], [hash(1), hash(2)]);
    }
}

#[test]
fn only_ports_after_loopback_are_replaced() {
    let text = "a=http://127.0.0.1:2379,b=127.0.0.1:22379 2379";
    assert_eq!(with_ports(text, |port| port + 1), "a=http://127.0.0.1:2380,b=127.0.0.1:22380 2379");
    let names: Vec<Vec<&str>> = cells("┌───┬────┐\n│ 2 │  y │\n│ 10 │ x │\n└───┴────┘\n");
    assert_eq!(names, [["x", ""], ["y", ""]]);
}
