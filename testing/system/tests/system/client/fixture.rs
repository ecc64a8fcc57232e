//! Shared by the tests of this crate: servers of several releases, clients.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use retcd_client::{Client, Get};
use retcd_testkit::wait::{equal, until, within};
use retcd_testkit::{Member, Process, real_etcd, server_binary, skip_without};

/// How long tests wait for what usually takes less than a second. Long, because test machines are busy.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) fn member() -> Member {
    Member::start(&server_binary(), &[])
}

pub(crate) fn client(member: &Member) -> Client {
    client_of(&[member.endpoint()])
}

pub(crate) fn client_of(endpoints: &[String]) -> Client {
    Client::builder(endpoints).timeout(TIMEOUT).build().unwrap()
}

/// Waits for `work`, which must not take forever.
#[track_caller]
pub(crate) fn in_time<T>(what: &str, work: impl Future<Output = T>) -> impl Future<Output = T> {
    within(TIMEOUT, what, work)
}

/// Waits until there are `count` keys with a prefix.
pub(crate) async fn until_count(client: &Client, prefix: &str, count: i64) {
    until(TIMEOUT, async || {
        equal(&client.range(Get::prefix(prefix.to_owned())).await.unwrap().count, &count)
    })
    .await;
}

/// The value of a key; empty for one that does not exist.
pub(crate) async fn value(client: &Client, key: &str) -> String {
    let reply = client.range(Get::key(key.to_owned())).await.unwrap();
    let kv = reply.kvs.into_iter().next().unwrap_or_default();
    String::from_utf8(kv.value.to_vec()).unwrap()
}

/// The oldest etcd that the library supports, Debian's 3.4 (`ETCD_34`, or `/usr/bin/etcd`), and the newest.
pub(crate) fn servers_of_etcd() -> Vec<PathBuf> {
    let etcd_34 =
        std::env::var_os("ETCD_34").map_or_else(|| PathBuf::from("/usr/bin/etcd"), PathBuf::from);
    let mut servers = Vec::new();
    if version(&etcd_34).starts_with("3.4.") {
        servers.push(etcd_34);
    } else {
        skip_without("ETCD_34, a server of etcd 3.4");
    }
    servers.extend(real_etcd().map(|dir| dir.join("etcd")));
    servers
}

/// `major.minor.patch` of a server; empty if there is none.
pub(crate) fn version(server: &Path) -> String {
    let Ok(output) = Command::new(server).arg("--version").output() else {
        return String::new();
    };
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let line = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    line.unwrap_or_default().trim().to_owned()
}

/// Runs the other tests of the calling test's module again, for each server of etcd.
pub(crate) fn run_again_with_etcd() {
    let tests = other_tests_of_module();
    for server in servers_of_etcd() {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--test-threads", "4", "--exact"]).args(&tests);
        command.env("ETCD_SERVER", &server).env("ETCD_34", "none");
        // What compares two servers has run already.
        command.env_remove("ETCD_REAL").env_remove("CI");
        let mut process = Process::spawn(&mut command);
        let status = process.wait(TIMEOUT * 10);
        assert!(
            status.success(),
            "with {}:\n{}\n{}",
            server.display(),
            String::from_utf8_lossy(&process.stdout()),
            String::from_utf8_lossy(&process.stderr())
        );
    }
}

/// Full names, because a filter matches any part of a name: `naming::` would also select `go_naming::`.
fn other_tests_of_module() -> Vec<String> {
    let thread = std::thread::current();
    let own_name = thread.name().expect("the thread of a test has its name");
    let (module, _) = own_name.rsplit_once("::").expect("the test is in a module");
    let prefix = format!("{module}::");
    let list = Command::new(std::env::current_exe().unwrap()).arg("--list").output().unwrap();
    let list = String::from_utf8(list.stdout).unwrap();
    let names = list.lines().filter_map(|line| line.strip_suffix(": test"));
    let others = names.filter(|name| name.starts_with(&prefix) && *name != own_name);
    let others: Vec<_> = others.map(str::to_owned).collect();
    assert!(!others.is_empty(), "{module} has no other tests");
    others
}

/// Defines a test that runs the other tests of its module again, against etcd.
macro_rules! also_with_etcd {
    () => {
        #[test]
        fn all_of_this_holds_with_etcd() {
            $crate::client::fixture::run_again_with_etcd();
        }
    };
}
pub(crate) use also_with_etcd;
