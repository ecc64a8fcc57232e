//! Members repair the member lists that a migration from etcd 3.5 has left wrong in earlier releases.

use retcd_api::raftpb::ConfState;
use retcd_state_machine::backend::{Backend, Batch, Change};
use retcd_state_machine::cluster::Member;
use retcd_state_machine::schema::{Bucket, conf_state_json, meta};
use retcd_storage::backend::{LmdbBackend, Options};
use retcd_testkit::wait::Deadline;
use retcd_testkit::{CLUSTER_TIMEOUT, Cluster, Plan, Tool, binary};

fn record(id: u64, member: Option<&Member>) -> Change {
    let value = member.map(Member::to_json);
    Change { bucket: Bucket::Members, key: format!("{id:x}").into_bytes(), value }
}

#[tokio::test]
async fn wrong_flags_missing_members_and_former_members_are_repaired() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let ids = [0, 1, 2].map(|slot| cluster.id(slot));
    let member = |id, is_learner| Member {
        id,
        is_learner,
        peer_urls: vec![cluster.peer_url(0)],
        ..Member::default()
    };
    let voters = conf_state_json(&ConfState { voters: ids[..2].to_vec(), ..Default::default() });
    let changes = [
        // A member from before a restore on the same host.
        vec![record(7, Some(&member(7, false)))],
        // It has refused the addition of the third member.
        vec![
            record(ids[2], None),
            Change { bucket: Bucket::Meta, key: meta::CONF_STATE.to_vec(), value: Some(voters) },
        ],
        vec![record(ids[0], Some(&member(ids[0], true)))],
    ];
    for (slot, changes) in changes.into_iter().enumerate() {
        cluster.stop(slot).await;
        let path = cluster.data_dir(slot).join("member/snap/db");
        let database = LmdbBackend::open(&path, Options::default()).unwrap();
        database.commit(&Batch { changes, ..Batch::default() }).unwrap();
    }
    cluster.slots().into_iter().for_each(|slot| cluster.start_again(slot));

    let mut expected = ids.map(|id| (id, false));
    expected.sort_unstable();
    let deadline = Deadline::after(2 * CLUSTER_TIMEOUT);
    for slot in cluster.slots() {
        loop {
            let members = cluster.members(slot).await.unwrap_or_default();
            let mut listed: Vec<_> = members.iter().map(|it| (it.id, it.is_learner)).collect();
            listed.sort_unstable();
            if listed == expected {
                break;
            }
            deadline.retry(&format!("{slot} lists {listed:x?}\n{}", cluster.last_lines())).await;
        }
    }
    cluster.kill(0);
    cluster.leader_among(&[1, 2]).await;
    Tool::new(&binary("etcdctl"), &cluster.endpoint(1)).expect(&["put", "key", "value"]);
}
