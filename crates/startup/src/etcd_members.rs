//! The check for etcd members that run 3.4 or older.

use std::time::Duration;

use retcd_config::Config;
use retcd_net::{Dialer, Url};
use retcd_peer::Minor;
use retcd_peer::client::Client;
use retcd_state_machine::cluster::Member;
use tokio::task::JoinSet;

/// A member that is down must not delay a start for long.
const VERSION_TIMEOUT: Duration = Duration::from_secs(1);

/// The URL and version of a member that runs etcd 3.4 or older. It would stop at the first entry that this member proposes.
pub(crate) async fn find_old(
    members: &[Member],
    config: &Config,
    dialer: &Dialer,
) -> Option<(String, String)> {
    let own = config.initial_advertise_peer_urls.to_strings();
    let urls = members.iter().flat_map(|member| &member.peer_urls).filter(|url| !own.contains(url));
    let mut requests = JoinSet::new();
    for url in urls.filter_map(|url| Url::parse(url).ok()) {
        let dialer = dialer.clone();
        requests.spawn(async move {
            let client = Client::new(&dialer, &url, VERSION_TIMEOUT);
            Some((url.to_string(), client.version().await.ok()?.etcdserver))
        });
    }
    let is_old = |version: &str| Minor::parse(version).is_some_and(|it| it < Minor::OLDEST_PEER);
    requests.join_all().await.into_iter().flatten().find(|(_, version)| is_old(version))
}
