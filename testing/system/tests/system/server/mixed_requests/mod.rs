//! Random requests in random encodings leave etcd and retcd members with equal keys, leases, users
//! and roles.
//!
//! Concurrent clients call all members, as root, as users and without a login. The cluster has one
//! etcd member, because several of an older release would diverge from each other.
//!
//! `MIXED_SEED` and `MIXED_REQUESTS` set the seed and the number of requests.

mod encoding;
mod grpc;
mod requests;
mod state;

use std::collections::BTreeSet;
use std::path::PathBuf;

use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::alarm_request::AlarmAction;
use retcd_checkers::Rng;
use retcd_testkit::fixture::{enable_auth_with, etcdctl_of};
use retcd_testkit::{Cluster, MemberPlan, Plan, http, newest_etcd, older_etcd, previous_etcd};
use tokio::task::JoinSet;

use self::grpc::Caller;
use self::requests::{Generator, USERS};

use crate::fixture::setting;

const ETCD: usize = 0;
const ROUND: u64 = 200;
const CONCURRENCY: usize = 16;

#[tokio::test]
async fn beside_etcd_3_5() {
    compare_with(older_etcd()).await;
}

#[tokio::test]
async fn beside_etcd_3_6() {
    compare_with(previous_etcd()).await;
}

#[tokio::test]
async fn beside_etcd_3_7() {
    compare_with(newest_etcd()).await;
}

async fn compare_with(programs: Option<PathBuf>) {
    let Some(programs) = programs else { return };
    let count: u64 = setting("MIXED_REQUESTS", 4000);
    let mut rng = Rng::from_seed(setting("MIXED_SEED", 1));
    let cluster = start(MemberPlan::of(&programs.join("etcd"))).await;
    let (mut revision, mut accepted, mut methods) = (1, 0, BTreeSet::new());
    for round in 0..count.div_ceil(ROUND) {
        // Every member must accept the tokens of every other one.
        let anonymous = Caller::new(cluster.channel(rng.index(3)));
        let mut callers = vec![anonymous.login("root").await];
        for user in USERS {
            callers.push(anonymous.login(user).await);
        }
        callers.push(anonymous);
        let roots: Vec<_> = (0..3).map(|slot| callers[0].at(cluster.channel(slot))).collect();
        let has_alarm = round % 8 == 7;
        if has_alarm {
            set_alarm(&roots[ETCD], AlarmAction::Activate).await;
        }
        let (mut running, mut outcomes) = (JoinSet::new(), Vec::new());
        for _ in 0..ROUND {
            let slot = rng.index(3);
            let mut generator =
                Generator { rng: &mut rng, revision, is_for_etcd: slot == ETCD, has_alarm };
            let (caller, request) = generator.next();
            let caller = callers[caller].at(cluster.channel(slot));
            let bytes = encoding::vary(request.method, &request.bytes, &mut rng);
            running.spawn(async move {
                let result = caller.send(request.method, bytes).await;
                if let Ok(response) = &result {
                    request.check_response(response);
                }
                let error = result.err().map(|it| it.message().to_owned());
                (
                    request.method,
                    error.is_none(),
                    format!("{} at {slot}: {error:?} {request}", caller.user),
                )
            });
            if running.len() == CONCURRENCY {
                outcomes.push(running.join_next().await.unwrap().unwrap());
            }
        }
        outcomes.extend(running.join_all().await);
        for (method, ..) in outcomes.iter().filter(|(_, is_accepted, _)| *is_accepted) {
            accepted += 1;
            methods.insert(*method);
        }
        if has_alarm {
            set_alarm(&roots[ETCD], AlarmAction::Deactivate).await;
        }
        revision = state::compare(&roots).await.unwrap_or_else(|difference| {
            let requests: Vec<_> = outcomes.into_iter().map(|(.., text)| text).collect();
            panic!("{}\n{}\nround {round}: {difference}", requests.join("\n"), cluster.last_lines())
        });
    }
    println!("{accepted} of {count} requests were accepted; the revision is {revision}");
    assert!(accepted > count / 5 && methods.len() >= 14, "only {accepted} of {methods:?}");
}

async fn start(etcd: MemberPlan) -> Cluster {
    let ours = MemberPlan::new().with_args(&["--auto-disarm-after=0", "--self-heal=false"]);
    let flags =
        ["--bcrypt-cost=4", "--unsafe-no-fsync", "--log-level=error", "--election-timeout=5000"];
    let mut cluster =
        Cluster::start(Plan::of(vec![etcd, ours.clone(), ours]).with_args(&flags)).await;
    cluster
        .until("the cluster version is set", async |it| {
            let versions = http::get(&it.endpoint(ETCD), "/version").body;
            !versions.contains("not_decided") && !versions.contains("3.0.0")
        })
        .await;
    enable_auth_with(&etcdctl_of(&cluster, ETCD), requests::SETUP);
    cluster
}

async fn set_alarm(root: &Caller, action: AlarmAction) {
    let (action, alarm) = (action.into(), pb::AlarmType::Nospace.into());
    root.call::<()>("Maintenance/Alarm", &pb::AlarmRequest { action, member_id: 1, alarm })
        .await
        .unwrap();
}
