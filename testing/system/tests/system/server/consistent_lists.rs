//! Kubernetes' consistent lists: a watch reaches the revision of a read without a request for progress.

use std::time::Duration;

use retcd_api::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};
use retcd_client::Client;
use retcd_testkit::wait::{Deadline, in_time};
use retcd_testkit::{Cluster, Plan, TIMEOUT, skip};

use crate::fixture::{is_ours, revision};

#[tokio::test]
async fn a_read_of_its_prefix_at_any_member_brings_a_watch_progress() {
    if !is_ours() {
        return skip("etcd sends progress on request only");
    }
    let mut cluster = Cluster::start(Plan::new(3)).await;
    cluster.leader().await;
    let clients = [0, 1, 2].map(|slot| Client::builder([cluster.endpoint(slot)]).build().unwrap());
    let mut watcher = clients[0].watcher();
    let (key, range_end) = ("/registry/pods/".into(), "/registry/pods0".into());
    watcher
        .create(WatchCreateRequest { key, range_end, progress_notify: true, ..Default::default() })
        .await;
    watcher.request_progress().await;
    in_time(watcher.next()).await.unwrap();

    for client in &clients {
        let put = PutRequest { key: "/registry/leases/a".into(), ..PutRequest::default() };
        let written = revision(client.put(put).await.unwrap().header);
        let deadline = Deadline::after(TIMEOUT);
        // A busy machine may lose a notice between members. Periodic progress comes after ten minutes.
        let progress = loop {
            deadline.check("no progress comes");
            client
                .range(RangeRequest { key: "/registry/pods".into(), ..Default::default() })
                .await
                .unwrap();
            if let Ok(response) =
                tokio::time::timeout(Duration::from_millis(500), watcher.next()).await
            {
                break response.unwrap();
            }
        };
        assert!(progress.events.is_empty());
        assert_eq!(revision(progress.header), written);
    }
}
