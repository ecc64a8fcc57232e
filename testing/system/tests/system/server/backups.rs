//! Members and their continuous backup: lost disks, outages and slow copies.

use std::process::Command;

use retcd_client::Put;
use retcd_testkit::fixture::{Numbers, client_of, etcdctl};
use retcd_testkit::http::metric;
use retcd_testkit::wait::{ensure, until};
use retcd_testkit::{
    BucketFaults, BucketServer, CLUSTER_TIMEOUT, Cluster, MemberPlan, Plan, Process, binary,
    server_binary,
};
use tempfile::TempDir;

use crate::fixture::put;

const URL: &str = "s3://bucket/etcd";

struct Site {
    bucket: BucketServer,
    cluster: Cluster,
}

impl Site {
    /// Returns once the backup has revision 2.
    async fn start(plan: Plan) -> Self {
        let bucket = BucketServer::start();
        let plan = plan.with_args(&["--backup-url", URL]).with_environment(&bucket.environment());
        let site = Site { bucket, cluster: Cluster::start(plan).await };
        client_of(&site.cluster, 0).put(put("first", "")).await.unwrap();
        site.wait_for_revision(2).await;
        site
    }

    /// Whether etcdutl has succeeded, and all that it has printed.
    fn etcdutl(&self, args: &str) -> (bool, String) {
        let mut command = Command::new(binary("etcdutl"));
        let output =
            command.args(args.split(' ')).envs(self.bucket.environment()).output().unwrap();
        (
            output.status.success(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    }

    async fn wait_for_revision(&self, revision: i64) {
        until(CLUSTER_TIMEOUT, async || {
            let (_, text) = self.etcdutl(&format!("backup list {URL} -w json"));
            ensure(text.contains(&format!("\"to\":{{\"revision\":{revision},")), &text)
        })
        .await;
    }

    fn lose_disk(&mut self) {
        self.cluster.kill(0);
        std::fs::remove_dir_all(self.cluster.data_dir(0)).unwrap();
    }

    fn refuse(&self, refuses: bool) {
        let refusal = refuses.then(|| (403, String::new()));
        self.bucket.set_faults(BucketFaults { refusal, ..BucketFaults::default() });
    }

    async fn wait_for_advice(&self, is_expected: bool) {
        until(CLUSTER_TIMEOUT, async || {
            let status = etcdctl(&self.cluster.endpoint(0)).expect(&["endpoint", "status"]);
            ensure(status.contains("etcdutl backup init") == is_expected, &status)
        })
        .await;
    }
}

#[tokio::test]
async fn a_member_bootstraps_beside_its_own_backup_only_on_purpose() {
    let mut site = Site::start(Plan::new(1)).await;
    // The cluster has the same ID at first, and then only the same peer URL.
    for token in [None, Some("--initial-cluster-token=other")] {
        // An invitation does not cover what is written after it.
        assert!(site.etcdutl(&format!("backup init {URL}")).0);
        let heads = || {
            site.bucket
                .requests()
                .iter()
                .filter(|it| it.starts_with("PUT") && it.contains("/head/"))
                .count()
        };
        let before = heads();
        until(CLUSTER_TIMEOUT, async || ensure(heads() > before + 1, "new heads")).await;
        site.lose_disk();
        let mut plan =
            MemberPlan::new().with_args(&["--backup-url", URL]).with_args(token.as_slice());
        plan.environment = site.bucket.environment().map(|(name, it)| (name.to_owned(), it)).into();
        site.cluster.start_again_with(0, plan);
        let process = site.cluster.process(0);
        assert!(!process.wait(CLUSTER_TIMEOUT).success());
        assert!(process.last_lines(5).contains(&format!("etcdutl restore --from {URL}")));
        site.cluster.kill(0);
        assert!(site.etcdutl(&format!("backup init {URL}")).0);
        site.cluster.start_again(0);
        site.cluster.process(0).expect("the backup has a new copy", CLUSTER_TIMEOUT);
    }
}

#[tokio::test]
async fn a_member_recognizes_a_backup_that_another_member_has_written() {
    let mut site = Site::start(Plan::new(2)).await;
    let follower = 1 - site.cluster.leader().await;
    let dir = TempDir::new().unwrap();
    for slot in 0..2 {
        site.cluster.kill(slot);
    }
    let (name, url) = (site.cluster.name(follower), site.cluster.peer_url(follower));
    let mut command = Command::new(server_binary());
    command.args(["--backup-url", URL, "--name", name, "--data-dir"]).arg(dir.path());
    command.args(["--listen-peer-urls", &url, "--initial-advertise-peer-urls", &url]);
    command.args(["--initial-cluster", &format!("{name}={url}")]);
    command.args([
        "--listen-client-urls=http://127.0.0.1:0",
        "--advertise-client-urls=http://127.0.0.1:0",
    ]);
    Process::spawn(command.envs(site.bucket.environment()))
        .expect("its own backup", CLUSTER_TIMEOUT);
}

#[tokio::test]
async fn an_empty_cluster_reports_its_backup_when_the_store_returns() {
    let mut site = Site::start(Plan::new(1)).await;
    site.lose_disk();
    site.refuse(true);
    site.cluster.start_again(0);
    site.cluster.serving(0).await;
    let names = site.bucket.names();
    site.refuse(false);
    site.wait_for_advice(true).await;
    assert_eq!(site.bucket.names(), names);
    assert!(site.etcdutl(&format!("backup init {URL}")).0);
    site.wait_for_revision(1).await;
    site.wait_for_advice(false).await;
}

#[tokio::test]
async fn an_empty_cluster_reports_its_backup_when_that_is_mounted_late() {
    let mut site = Site::start(Plan::new(1)).await;
    site.lose_disk();
    let objects = site.bucket.names().into_iter().map(|it| (site.bucket.get(&it).unwrap(), it));
    let objects: Vec<_> = objects.collect();
    site.bucket.remove_prefix("");
    site.cluster.start_again(0);
    site.cluster.process(0).expect("the backup has a new copy", CLUSTER_TIMEOUT);
    site.cluster.stop(0).await;
    site.bucket.remove_prefix("");
    for (content, name) in objects {
        site.bucket.put(&name, content);
    }
    site.cluster.start_again(0);
    site.cluster.serving(0).await;
    site.wait_for_advice(true).await;
}

#[tokio::test]
async fn the_wal_fills_what_the_memory_or_a_restart_has_dropped() {
    let mut site = Site::start(Plan::new(1).with_args(&["--memory-limit-bytes=134217728"])).await;
    for (restarts, revision) in [(false, 22), (true, 42)] {
        site.refuse(true);
        for _ in 0..20 {
            client_of(&site.cluster, 0).put(Put::new("large", vec![7; 1 << 20])).await.unwrap();
        }
        if restarts {
            site.cluster.restart(0).await;
        }
        site.refuse(false);
        site.wait_for_revision(revision).await;
        let dir = TempDir::new().unwrap();
        let (to, target) = (dir.path().display(), revision - 17);
        let restore = format!("restore --from {URL} --data-dir {to}/data --to-revision {target}");
        for args in [restore, format!("backup verify {URL}")] {
            let (succeeds, text) = site.etcdutl(&args);
            assert!(succeeds && !text.contains("missing") && !text.contains("warn"), "{text}");
        }
    }
}

#[tokio::test]
async fn a_slow_copy_gives_way_to_writes_and_is_repeated() {
    let flags = ["--quota-backend-bytes=33554432", "--backup-copy-interval=1s"];
    let mut site = Site::start(Plan::new(1).with_args(&flags)).await;
    let (client, mut numbers) = (client_of(&site.cluster, 0), Numbers(1));
    let mut write = async |key: usize| {
        let value: Vec<u8> =
            (0..16 << 10).flat_map(|_| numbers.below(u64::MAX).to_le_bytes()).collect();
        let request = Put::new(key.to_string(), value);
        client.put(request).await.unwrap().header.unwrap().revision
    };
    for key in 0..150 {
        write(key).await;
    }
    site.bucket.set_faults(BucketFaults { stalls: Some("/000000 "), ..BucketFaults::default() });
    site.cluster.restart(0).await;
    let is_pinned =
        async |it: &mut Cluster| metric(&it.endpoint(0), "etcd_mvcc_db_open_read_transactions") > 0;
    site.cluster.until("a copy has begun", is_pinned).await;
    let tool = etcdctl(&site.cluster.endpoint(0));
    for _ in 0..100 {
        write(0).await;
        tool.expect(&["compact", "--physical", &write(1).await.to_string()]);
    }
    site.bucket.set_faults(BucketFaults::default());
    site.cluster.process(0).expect("the backup has a new copy", CLUSTER_TIMEOUT);
}
