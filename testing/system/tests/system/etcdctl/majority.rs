//! What the commands say when members are missing.

use retcd_api::etcdserverpb::AuthenticateRequest;
use retcd_client::Client;
use retcd_testkit::{Cluster, Fault, MemberPlan, Plan, TIMEOUT, Tool, binary, real_etcd};

use crate::etcdctl::printed::Printed;

const NO_MAJORITY: &str = "no quorum: 1 of 3 voters answers, 2 are needed; missing: ";
const MAY_BE_OLD: &str = ", and may be stale.\n";

fn etcdctl(cluster: &Cluster, slots: &[usize]) -> Tool {
    let endpoints: Vec<String> = slots.iter().map(|slot| cluster.endpoint(*slot)).collect();
    Tool::new(&binary("etcdctl"), &endpoints.join(","))
}

/// The roles in a frame of `top`, by slot.
fn roles<'a>(cluster: &Cluster, frame: &'a str) -> Vec<Option<&'a str>> {
    let row = |slot| frame.lines().find(|line| line.split(' ').next() == Some(cluster.name(slot)));
    cluster.slots().into_iter().map(|slot| row(slot)?.split_whitespace().nth(1)).collect()
}

/// Kills all but the last member, and runs the commands at once: the survivor need not have noticed. The dead endpoints come first.
fn commands_name_the_missing_members(mut cluster: Cluster) {
    // The survivor has learned the client URLs of all.
    let survivor = etcdctl(&cluster, &[2]);
    Printed::until(&survivor, "endpoint status --cluster", |it| it.stdout.lines().count() == 3);
    cluster.kill(0);
    cluster.kill(1);
    let tool = &etcdctl(&cluster, &[0, 1, 2]);
    let dead = [0, 1]
        .map(|slot| (cluster.name(slot).to_owned(), cluster.id(slot), cluster.endpoint(slot)));
    let names_them = |text: &str| {
        dead.iter().all(|(name, id, endpoint)| {
            text.contains(&format!("{name} (ID {id:x}) is missing: nobody listens at {endpoint}"))
        }) && text.contains("Writes and linearizable reads stop.")
    };
    std::thread::scope(|scope| {
        for (line, code, lines, is_fallback) in [
            ("member list", 1, 0, true),
            ("member list -w json", 1, 0, true),
            ("member list -w protobuf", 1, 0, true),
            ("member list --command-timeout=1s", 1, 0, true),
            ("endpoint health --cluster", 1, 0, true),
            ("endpoint status --cluster", 1, 1, true),
            ("endpoint hashkv --cluster", 1, 1, true),
            ("member list --consistency=l --command-timeout=1s", 1, 0, false),
            ("endpoint health --command-timeout=1s", 1, 0, false),
            ("put k v --command-timeout=1s", 1, 0, false),
            ("watch k", 5, 0, false),
        ] {
            scope.spawn(move || {
                let printed = Printed::until(tool, line, |printed| {
                    printed.last_line().contains(NO_MAJORITY)
                        && names_them(&printed.stderr)
                        && printed.stdout.lines().count() == lines
                });
                let found = (printed.code, printed.stderr.contains(MAY_BE_OLD));
                assert_eq!(found, (code, is_fallback), "{line}: {printed:#?}");
            });
        }
    });
    let local = Printed::by(tool, "member list --consistency=s --command-timeout=1h");
    assert_eq!((local.code, local.stdout.lines().count(), &*local.stderr), (0, 3, ""));
    for tool in [tool, &survivor] {
        Printed::until(tool, "top --count=1", |Printed { stdout, .. }| {
            let is_down = roles(&cluster, stdout)[..2] == [Some("down"); 2];
            is_down && names_them(stdout) && stdout.contains("1 of 3 members")
        });
    }
}

#[tokio::test]
async fn without_a_majority_the_commands_name_the_missing_members() {
    commands_name_the_missing_members(Cluster::start(Plan::new(3)).await);
}

#[tokio::test]
async fn without_a_majority_the_commands_name_the_missing_members_of_etcd() {
    let Some(dir) = real_etcd() else { return };
    let members = vec![MemberPlan::of(&dir.join("etcd")); 3];
    commands_name_the_missing_members(Cluster::start(Plan::of(members)).await);
}

#[tokio::test]
async fn a_login_without_a_majority_says_so() {
    let mut cluster = Cluster::start(Plan::new(2)).await;
    let tool = etcdctl(&cluster, &[0, 1]);
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        assert_eq!(Printed::by(&tool, &format!("--command-timeout=1h {line}")).code, 0);
    }
    let root = Client::builder([cluster.endpoint(1)]).timeout(TIMEOUT).build().unwrap();
    let login = AuthenticateRequest { name: "root".to_owned(), password: "secret".to_owned() };
    let token = root.authenticate(login).await.unwrap().token;
    cluster.kill(0);
    let cause = format!(
        "logging in needs a quorum: no leader at {}; nobody listens at {}",
        cluster.endpoint(1),
        cluster.endpoint(0)
    );
    let line = "--user=root:secret --dial-timeout=1s member list";
    let printed = Printed::until(&tool, line, |printed| printed.last_line().contains(&cause));
    assert_eq!(printed.code, 2);
    Printed::until(&tool, &format!("--auth-jwt-token={token} member list"), |printed| {
        printed.stderr.matches(", started, ").count() == 2
            && printed.last_line().ends_with(cluster.name(0))
    });
}

#[tokio::test]
async fn one_endpoint_shows_the_whole_cluster() {
    let mut members = vec![MemberPlan::new(); 3];
    members[2] = MemberPlan::new().with_args(&["--arbiter"]);
    let mut cluster = Cluster::start(Plan::of(members).with_join()).await;
    let tool = etcdctl(&cluster, &[0]);
    for line in ["top --count=1", "top --count=1 --cluster"] {
        Printed::until(&tool, line, |Printed { stdout, .. }| {
            stdout.contains("3 of 3 members") && roles(&cluster, stdout)[2] == Some("arbiter")
        });
    }
    Printed::until(&tool, "top --count=1 --cluster=false", |Printed { stdout, .. }| {
        stdout.contains("1 of 1 endpoints") && roles(&cluster, stdout)[1].is_none()
    });

    // The arbiter has no endpoint, but the cluster cannot lose another voter without it.
    cluster.kill(2);
    let missing = format!("{} (ID {:x}) is missing: ", cluster.name(2), cluster.id(2));
    let notes = [&missing, "one more loss stops writes", "The cluster cannot go on without: "];
    Printed::until(&tool, "endpoint health --cluster", |Printed { code, stderr, .. }| {
        *code == 1 && notes.iter().all(|note| stderr.contains(note))
    });
}

#[tokio::test]
async fn health_notices_members_that_cannot_reach_each_other() {
    let mut members = vec![MemberPlan::new(); 3];
    // It does not tell its state to others, which is no broken link.
    if let Some(dir) = real_etcd() {
        members[0] = MemberPlan::of(&dir.join("etcd"));
    }
    let mut cluster = Cluster::start(Plan::of(members).with_links()).await;
    let (tool, line) = (etcdctl(&cluster, &[0, 1, 2]), "endpoint health --cluster");
    Printed::until(&tool, line, |printed| {
        printed.stdout.lines().count() == 3 && printed.stderr.is_empty()
    });

    // The leader keeps its links.
    let first = format!("{:x}", cluster.id(0));
    Printed::until(&tool, &format!("move-leader {first}"), |printed| printed.code == 0);
    cluster.leader().await;
    cluster.links().between(&[1], &[2], Fault::Refused);
    let broken = format!("{} cannot reach {} at", cluster.name(1), cluster.name(2));
    // A restart of the leader would stop the cluster.
    Printed::until(&tool, line, |printed| printed.code == 1 && printed.stderr.contains(&broken));

    cluster.links().between(&[0], &[2], Fault::Refused);
    let cause = format!("no leader at {}", cluster.name(2));
    let (cut_off, line) = (etcdctl(&cluster, &[2]), "--command-timeout=1s get k");
    Printed::until(&cut_off, line, |printed| printed.last_line().ends_with(&cause));
}
