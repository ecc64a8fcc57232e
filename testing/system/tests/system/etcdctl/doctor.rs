//! `doctor` names the problems that are planted in real clusters, and none in healthy ones.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use retcd_api::etcdserverpb::alarm_request::AlarmAction;
use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::{AlarmRequest, AlarmType, CompactionRequest, PutRequest};
use retcd_client::Client;
use retcd_testkit::fixture::etcdctl;
use retcd_testkit::{
    Authority, Cluster, Fault, Member, MemberPlan, Plan, Port, Process, ServerFlags, TIMEOUT, Tool,
    binary, older_etcd, real_etcd, server_binary, start_server,
};
use serde_json::Value;

use crate::etcdctl::printed::Printed;

/// On a busy machine these findings may be true for any cluster.
const OF_BUSY_MACHINES: [&str; 2] = ["slow-disk", "slow-link"];
/// For clusters in which some calls can only time out.
const IMPATIENT: &str = "--command-timeout=1500ms";

#[derive(Debug)]
struct Report(Value);

impl Report {
    fn of(printed: &Printed) -> Self {
        let report: Value = serde_json::from_str(&printed.stdout).expect(&printed.stderr);
        let code = match report["severity"].as_str() {
            _ if report["members"][0].is_null() => 2,
            None => 0,
            Some("warning") => 6,
            Some(_) => 7,
        };
        assert_eq!(printed.code, code, "{printed:#?}");
        Report(report)
    }

    #[track_caller]
    fn until(tool: &Tool, flags: &str, is_expected: impl Fn(&Self) -> bool) -> Self {
        Self::of(&Printed::until(tool, &format!("doctor -w json {flags}"), |it| {
            is_expected(&Self::of(it))
        }))
    }

    fn all(&self, list: &str, field: &str) -> impl Iterator<Item = &str> {
        self.0[list].as_array().unwrap().iter().map(move |it| it[field].as_str().unwrap())
    }

    fn has_exactly(&self, ids: &str) -> bool {
        let found = self
            .all("findings", "id")
            .filter(|id| ids.contains(id) || !OF_BUSY_MACHINES.contains(id));
        found.collect::<BTreeSet<_>>() == ids.split_whitespace().collect()
    }

    fn finding(&self, id: &str) -> &Value {
        self.all("findings", "id")
            .position(|it| it == id)
            .map_or(&Value::Null, |at| &self.0["findings"][at])
    }

    fn blames(&self, id: &str, member: u64) -> bool {
        self.finding(id)["member"] == format!("{member:x}")
    }

    fn check(&self, name: &str) -> &Value {
        &self.0["checks"][self.all("checks", "name").position(|it| it == name).unwrap()]
    }

    fn passes(&self, names: &str) -> bool {
        names.split(' ').all(|name| self.check(name)["result"] == "passed")
    }

    /// Runs the commands of a finding's steps, except those for a member's host.
    fn fix(&self, id: &str) {
        self.run_commands(id, "");
    }

    /// Runs only the commands that contain `word`.
    fn run_commands(&self, id: &str, word: &str) {
        assert!(self.finding(id)["fix"].is_null());
        let numbers = self.finding(id)["steps"].as_array().unwrap().iter();
        let steps =
            numbers.map(|it| &self.0["plan"][usize::try_from(it.as_u64().unwrap()).unwrap() - 1]);
        let commands = steps
            .filter(|it| it["host"].is_null())
            .flat_map(|it| it["commands"].as_array().unwrap());
        for command in commands.filter(|it| it.as_str().unwrap().contains(word)) {
            let (mut shell, dir) = (Command::new("/bin/sh"), tempfile::tempdir().unwrap());
            shell.current_dir(&dir).env_clear().env("PATH", binary("etcdctl").parent().unwrap());
            let output = shell.args(["-c", command.as_str().unwrap()]).output().unwrap();
            assert!(output.status.success(), "{command}: {output:?}");
        }
    }
}

/// Waits until the findings are exactly these.
#[track_caller]
fn finds(tool: &Tool, flags: &str, ids: &str) -> Report {
    Report::until(tool, flags, |report| report.has_exactly(ids))
}

#[track_caller]
fn healthy(tool: &Tool, flags: &str) -> Report {
    let checks =
        "access quorum members member-lists hashes alarms errors space compaction clocks versions";
    Report::until(tool, flags, |report| report.has_exactly("") && report.passes(checks))
}

#[track_caller]
fn run(tool: &Tool, line: &str) {
    Printed::until(tool, &format!("--command-timeout=20s {line}"), |printed| printed.code == 0);
}

/// retcd, and etcd if it is installed.
fn servers() -> impl Iterator<Item = PathBuf> {
    [server_binary()].into_iter().chain(real_etcd().map(|dir| dir.join("etcd")))
}

async fn is_healthy_with_writes_and_compactions(plan: Plan) {
    let mut cluster = Cluster::start(plan.with_links()).await;
    let tool = etcdctl(&cluster.endpoint(0));
    for line in ["put a 1", "put b 1", "del a", "compaction 4"] {
        run(&tool, line);
    }
    assert_eq!(healthy(&tool, "").all("members", "state").collect::<Vec<_>>(), ["up"; 3]);
    Printed::until(&tool, "doctor --no-hashes", |it| {
        it.stdout.contains("\nVerdict: The cluster survives")
    });
    assert_eq!(cluster.status(0).await.unwrap().header.unwrap().revision, 4, "it only reads");

    cluster.links().set_round_trip(Duration::from_millis(50));
    let client = Client::builder([cluster.endpoint(1)]).build().unwrap();
    let load = tokio::spawn(async move {
        loop {
            let Ok(put) = client.put(PutRequest { key: "a".into(), ..Default::default() }).await
            else {
                continue;
            };
            let revision = put.header.unwrap().revision;
            if revision % 4 == 0 {
                let _ = client.compact(CompactionRequest { revision, physical: false }).await;
            }
        }
    });
    let examinations = tokio::task::spawn_blocking(move || {
        for _ in 0..3 {
            Report::until(&tool, "", |report| {
                // A busy machine may cause an election, but never a mismatch.
                assert!(
                    !report.all("findings", "id").any(|id| id.ends_with("mismatch")),
                    "{report:?}"
                );
                report.has_exactly("") && report.passes("hashes")
            });
        }
    });
    examinations.await.unwrap();
    load.abort();
}

#[tokio::test]
async fn healthy_clusters_of_each_server_have_no_findings() {
    for server in servers().chain(older_etcd().map(|dir| dir.join("etcd"))) {
        is_healthy_with_writes_and_compactions(Plan::three_of(&server)).await;
    }
}

#[tokio::test]
async fn a_healthy_mixed_cluster_has_no_findings() {
    let Some(dir) = real_etcd() else { return };
    let members = vec![MemberPlan::of(&dir.join("etcd")), MemberPlan::new(), MemberPlan::new()];
    is_healthy_with_writes_and_compactions(Plan::of(members)).await;
}

#[tokio::test]
async fn arbiters_observers_and_learners_are_examined() {
    let members =
        vec![MemberPlan::new(), MemberPlan::new(), MemberPlan::new().with_args(&["--arbiter"])];
    let mut cluster = Cluster::start(Plan::of(members).with_join()).await;
    let observer = cluster.join(MemberPlan::new().with_args(&["--observer"]));
    cluster.joined(observer).await;
    let learner = cluster.add(MemberPlan::new(), true).await;
    let tool = etcdctl(&cluster.endpoint(learner));
    Report::until(&tool, "", |report| {
        report.has_exactly("")
            && report.passes("quorum members versions")
            && report
                .all("members", "kind")
                .eq(["voter", "voter", "arbiter", "observer", "learner"])
            && report.check("hashes")["skipped"]
                == serde_json::json!(["m4: learners do not serve this request"])
    });
    cluster.kill(2);
    assert!(finds(&tool, "", "member-down no-redundancy").blames("member-down", cluster.id(2)));
}

#[tokio::test]
async fn dead_and_hanging_members_cost_redundancy_and_then_the_quorum() {
    for server in servers() {
        let mut cluster = Cluster::start(Plan::three_of(&server)).await;
        let leader = cluster.leader().await;
        let (tool, followers) = (etcdctl(&cluster.endpoint(leader)), cluster.others(&[leader]));
        healthy(&tool, "");
        cluster.pause(followers[0]);
        let report = finds(&tool, IMPATIENT, "member-down no-redundancy");
        assert!(report.blames("member-down", cluster.id(followers[0])) && !report.passes("hashes"));
        cluster.kill(followers[1]);
        Report::until(&tool, IMPATIENT, |report| {
            report.finding("no-quorum")["severity"] == "critical"
        });
        cluster.kill(leader);
        assert!(
            !finds(&tool, "", "endpoint-unreachable")
                .all("checks", "result")
                .any(|it| it == "passed")
        );
    }
}

#[tokio::test]
async fn slow_and_broken_links_are_found() {
    let mut cluster = Cluster::start(Plan::new(3).with_links()).await;
    let leader = cluster.leader().await;
    let (tool, followers) = (etcdctl(&cluster.endpoint(leader)), cluster.others(&[leader]));
    healthy(&tool, "");
    cluster.links().set_round_trip(Duration::from_millis(160));
    finds(&tool, "", "slow-link");
    cluster.links().set_round_trip(Duration::ZERO);
    cluster.links().between(&followers[..1], &[leader, followers[1]], Fault::Refused);
    Report::until(&tool, IMPATIENT, |report| {
        report.has_exactly("link-down no-leader no-redundancy")
            && report.blames("no-leader", cluster.id(followers[0]))
    });
}

#[tokio::test]
async fn members_with_unreachable_client_urls_are_not_taken_for_down() {
    let closed = Port::reserve();
    for server in servers() {
        let hidden = MemberPlan::of(&server).with_args(&["--advertise-client-urls", &closed.url()]);
        let mut cluster = Cluster::start(Plan::of(vec![hidden.clone(); 3])).await;
        let leader = cluster.leader().await;
        let tool = etcdctl(&cluster.endpoint(leader));
        Report::until(&tool, "", |report| {
            report.has_exactly("health-unknown") && report.all("members", "state").eq(["up"; 3])
        });
        // A retcd member relays the others' conditions, but not their hashes.
        finds(&tool, "--no-hashes", if server == server_binary() { "" } else { "health-unknown" });
        drop(cluster);
        let cluster = Cluster::start(Plan::of(vec![MemberPlan::of(&server), hidden])).await;
        let report = finds(
            &etcdctl(&cluster.endpoint(0)),
            "",
            "client-url-unreachable health-unknown two-voters",
        );
        assert!(report.blames("client-url-unreachable", cluster.id(1)));
    }
}

#[tokio::test]
async fn a_member_restored_from_another_snapshot_has_another_hash() {
    // The odd member runs etcd, since a retcd member of another history exits.
    let Some(etcd) = servers().find(|server| *server != server_binary()) else { return };
    let dir = tempfile::tempdir().unwrap();
    // The same revision with another value, and a lost write.
    let [right, wrong, older] = ["put k right", "put k wrong", "get k"].map(|line| {
        let member = Member::start(&server_binary(), &[]);
        let (tool, file) = (etcdctl(&member.endpoint()), dir.path().join(line.replace(' ', "-")));
        run(&tool, line);
        run(&tool, &format!("snapshot save {}", file.display()));
        file
    });
    for (server, odd) in servers().flat_map(|it| [(it.clone(), &wrong), (it, &older)]) {
        let programs = [&server, &etcd, &server];
        let mut cluster =
            Cluster::start(Plan::of(programs.map(|it| MemberPlan::of(it)).into())).await;
        let peers = [0, 1, 2].map(|slot| format!("m{slot}={}", cluster.peer_url(slot))).join(",");
        for (slot, snapshot) in [&right, odd, &right].into_iter().enumerate() {
            cluster.kill(slot);
            std::fs::remove_dir_all(cluster.data_dir(slot)).unwrap();
            let mut restore = Command::new(programs[slot].with_file_name("etcdutl"));
            restore
                .args(["snapshot", "restore", "--bump-revision=0"])
                .arg(snapshot)
                .arg("--data-dir")
                .arg(cluster.data_dir(slot));
            restore.args(["--name", cluster.name(slot), "--initial-cluster", &peers]);
            let output = restore
                .args(["--initial-advertise-peer-urls", &cluster.peer_url(slot)])
                .output()
                .unwrap();
            assert!(output.status.success(), "{output:?}");
        }
        (0..3).for_each(|slot| cluster.start_again(slot));
        cluster.leader().await;
        let tool = etcdctl(&cluster.endpoint(1));
        Report::until(&tool, "", |it| {
            it.has_exactly("hash-mismatch") && it.blames("hash-mismatch", cluster.id(1))
        });
        // By now the members' own comparison may have raised the alarm.
        let report = Report::until(&tool, "--no-hashes", |it| {
            it.has_exactly("") || it.has_exactly("alarm-corrupt")
        });
        assert!(!report.passes("hashes"));
    }
}

#[tokio::test]
async fn a_member_that_was_forced_into_its_own_cluster_has_another_member_list() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let tool = etcdctl(&cluster.endpoint(0));
    healthy(&tool, "");
    // The flag is refused beside a quorum.
    for slot in 0..3 {
        cluster.stop(slot).await;
    }
    let (mut flags, peer_port) = (cluster.flags(2), Port::reserve());
    flags.set_peer_url(&peer_port.url());
    let _forced = start_server(flags.command(&server_binary()).arg("--force-new-cluster"));
    (0..2).for_each(|slot| cluster.start_again(slot));
    Report::until(&tool, "", |report| report.blames("member-list-mismatch", cluster.id(2)));
}

#[tokio::test]
async fn a_corrupt_alarm_is_found() {
    for server in servers() {
        let cluster = Cluster::start(Plan::of(vec![MemberPlan::of(&server)])).await;
        let alarm = AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: 7,
            alarm: AlarmType::Corrupt.into(),
        };
        MaintenanceClient::new(cluster.channel(0)).alarm(alarm).await.unwrap();
        let tool = etcdctl(&cluster.endpoint(0));
        finds(&tool, "", "alarm-corrupt").fix("alarm-corrupt");
        finds(&tool, "", "");
    }
}

#[test]
fn the_printed_commands_repair_a_full_database() {
    for server in servers().chain(older_etcd().map(|dir| dir.join("etcd"))) {
        let is_retcd = server == server_binary();
        let flags =
            ["--quota-backend-bytes=4000000", "--compress-values=false", "--auto-disarm-after=0"];
        let member = Member::start(&server, if is_retcd { &flags } else { &flags[..1] });
        let tool = etcdctl(&member.endpoint());
        let put = || tool.run_with_input(&["put", "k"], &vec![b'v'; 300_000]).stderr;
        assert!((0..500).any(|_| String::from_utf8_lossy(&put()).contains("space exceeded")));
        finds(&tool, "", "alarm-nospace quota-nearly-full compaction-missing")
            .run_commands("compaction-missing", "compaction");
        // etcd counts pages as free only after later commits.
        let report = Report::until(&tool, "", |report| {
            tool.run(&["user", "add", "u", "--no-password"]);
            tool.run(&["user", "delete", "u"]);
            report.has_exactly("alarm-nospace quota-nearly-full fragmented")
        });
        report.fix("alarm-nospace");
        finds(&tool, "", "");
        run(&tool, "put k v");
    }
}

#[test]
fn unfinished_operations_and_foreign_endpoints_are_found() {
    let [member, other] = [(); 2].map(|()| Member::start(&server_binary(), &[]));
    finds(
        &etcdctl(&format!("{},{}", member.endpoint(), other.endpoint())),
        "",
        "cluster-id-mismatch",
    );
    let (tool, port) = (etcdctl(&member.endpoint()), Port::reserve());
    run(&tool, &format!("member add new --learner --peer-urls {}", port.url()));
    Printed::until(&tool, "doctor", |it| {
        it.stdout.contains("\nWARNING member-not-started: Member ")
    });
    finds(&tool, "", "member-not-started").fix("member-not-started");
    run(&tool, "downgrade enable 3.6");
    finds(&tool, "", "downgrade-pending").fix("downgrade-pending");
    finds(&tool, "", "");
}

#[tokio::test]
async fn mixed_versions_are_found() {
    let Some(dir) = older_etcd() else { return };
    let mut cluster = Cluster::start(Plan::three_of(&dir.join("etcd"))).await;
    let tool = etcdctl(&cluster.endpoint(0));
    healthy(&tool, "");
    cluster.stop(2).await;
    cluster.start_again_as(2, &server_binary());
    for line in ["put a 1", "put b 1", "del a", "compaction 4"] {
        run(&tool, line);
    }
    for line in ["user add root:p", "user add u:p", "user grant-role root root", "auth enable"] {
        run(&tool, line);
    }
    Report::until(&tool, "--user u:p", |report| {
        report.check("hashes")["skipped"][0] == "m0: the root role is required"
    });
    Report::until(&tool, "--user root:p", |report| {
        report.has_exactly("mixed-versions peer-port-open version-not-held")
            && report.passes("hashes")
    });
}

#[test]
fn a_backup_that_cannot_be_written_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let [backup, key] = ["backup", "key"].map(|name| dir.path().join(name).display().to_string());
    std::fs::create_dir(&backup).unwrap();
    std::fs::write(&key, "01".repeat(32)).unwrap();
    let flags = ["--backup-url", &backup, "--backup-key-file", &key];
    let mut member = Member::start(&server_binary(), &flags);
    Report::until(&etcdctl(&member.endpoint()), "", |report| report.passes("backup"));
    let copied = "the backup has a new copy of the database";
    if !String::from_utf8_lossy(&member.process().stderr()).contains(copied) {
        member.process().expect(copied, TIMEOUT);
    }
    std::fs::write(&key, "02".repeat(32)).unwrap();
    member.restart();
    finds(&etcdctl(&member.endpoint()), "", "backup-stale");
}

/// Starts members with mutual TLS for clients and peers, with the certificates in `dir`. Each has a client port and a peer port.
fn start_with_tls(servers: &[PathBuf], dir: &Path) -> Vec<(Process, [Port; 2])> {
    let ports: Vec<_> = servers.iter().map(|_| [Port::reserve(), Port::reserve()]).collect();
    let peers: Vec<_> = ports
        .iter()
        .enumerate()
        .map(|(slot, [_, peer])| format!("m{slot}={}", peer.https_url()))
        .collect();
    let peers = peers.join(",");
    let start = |(slot, ports): (usize, [Port; 2])| {
        let [client, peer] = ports.each_ref().map(Port::https_url);
        let data_dir = PathBuf::from(format!("SECRET-{slot}"));
        let mut command = ServerFlags::new(&format!("m{slot}"), &data_dir, &client, &peer)
            .command(&servers[slot]);
        let flags = format!(
            "--initial-cluster={peers} --initial-cluster-token=SECRET-token --client-cert-auth \
             --trusted-ca-file=ca.crt --cert-file=server.crt --key-file=server.key \
             --peer-client-cert-auth --peer-trusted-ca-file=ca.crt --peer-cert-file=peer.crt \
             --peer-key-file=peer.key"
        );
        (Process::spawn(command.current_dir(dir).args(flags.split(' '))), ports)
    };
    ports.into_iter().enumerate().map(start).collect()
}

fn etcdctl_with_tls(port: &Port, dir: &Path, user: &str) -> Tool {
    let dir = dir.display();
    etcdctl(&port.https_url())
        .with_env("ETCDCTL_CACERT", &format!("{dir}/ca.crt"))
        .with_env("ETCDCTL_CERT", &format!("{dir}/{user}.crt"))
        .with_env("ETCDCTL_KEY", &format!("{dir}/{user}.key"))
}

#[test]
fn a_cluster_with_mutual_tls_and_users_is_healthy_and_its_bundle_has_no_secrets() {
    for server in servers() {
        let authority = Authority::new();
        for name in ["server", "peer", "root", "SECRET-user"] {
            authority.sign(name, &["127.0.0.1"]);
        }
        let dir = authority.path("");
        let members = start_with_tls(&vec![server.clone(); 3], &dir);
        let [root, user] =
            ["root", "SECRET-user"].map(|name| etcdctl_with_tls(&members[0].1[0], &dir, name));
        healthy(&root, "");
        for line in [
            "put SECRET/key SECRET-value",
            "user add root:SECRET-password",
            "user add SECRET-user:p",
            "user grant-role root root",
            "auth enable",
        ] {
            run(&root, line);
        }
        if server == server_binary() {
            run(&root, "limit set --prefix SECRET/ --keys 9");
        }
        Report::until(&root, "", |report| {
            report.has_exactly("") && report.passes("certificates hashes")
        });
        assert!(!finds(&user, "", "permission-denied").passes("hashes"));
        let login = "--user root:SECRET-password --dial-timeout=20s --command-timeout=20s";
        healthy(&user, login);

        let path = authority.file("bundle.json");
        let line = format!("doctor {login} --bundle {path}");
        assert_eq!(Printed::by(&user, &line).last_line(), format!("Bundle saved at {path}"));
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let bundle = std::fs::read_to_string(&path).unwrap();
        assert_eq!(bundle.lines().find(|line| line.contains("SECRET")), None);
        for part in ["\"etcd_server_has_leader ", "\"bcrypt-cost\": \"4\"", "\"raft_term\""] {
            assert_eq!(bundle.matches(part).count(), 3, "{part}");
        }
        assert_eq!(Printed::by(&user, &line).code, 1, "the file exists");
    }
}

#[tokio::test]
async fn a_missing_or_failed_login_is_reported_as_such() {
    let mut cluster = Cluster::start(Plan::new(2)).await;
    let tool = etcdctl(&cluster.endpoint(0));
    for line in ["user add root:p", "user grant-role root root", "auth enable"] {
        run(&tool, line);
    }
    assert!(!finds(&tool, "", "login-required").all("checks", "result").any(|it| it == "passed"));
    finds(&tool, "--user root:wrong", "login-failed");
    cluster.kill(1);
    finds(&tool, &format!("--user root:p {IMPATIENT}"), "login-failed no-leader");
}

#[test]
fn expiring_and_expired_certificates_are_found() {
    const DAY: Duration = Duration::from_hours(24);
    let now = SystemTime::now();
    let [current, retired] =
        [now + 20 * DAY, now - DAY].map(|end| Authority::with(&|it| it.not_after = end.into()));
    let trusted = current.path("ca.crt");
    std::fs::write(&trusted, retired.pem("ca.crt") + &current.pem("ca.crt")).unwrap();
    let dir = trusted.parent().unwrap();
    let sign = |name, end: SystemTime| {
        current.sign_with(name, &["127.0.0.1"], &|it| it.not_after = end.into());
    };
    for server in servers() {
        for name in ["server", "peer", "client"] {
            sign(name, now + 5 * DAY);
        }
        let _ = std::fs::remove_dir_all(dir.join("SECRET-0"));
        let members = start_with_tls(std::slice::from_ref(&server), dir);
        let tool = etcdctl_with_tls(&members[0].1[0], dir, "client");
        // A retcd member reports its two certificates and two CA files itself.
        let expected = if server == server_binary() { [4, 0, 0, 1, 1] } else { [0, 1, 1, 1, 1] };
        Report::until(&tool, "", |report| {
            let count = |subject| {
                report.all("findings", "message").filter(|it| it.starts_with(subject)).count()
            };
            let subjects = ["A certificate", "The server", "The peer", "The client", "A CA"];
            report.has_exactly("certificate-expiring") && subjects.map(count) == expected
        });
        sign("server", now - DAY);
        finds(&tool, "", "certificate-expiring certificate-invalid endpoint-unreachable");
    }
}
