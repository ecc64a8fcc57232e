//! The check for etcd members that run 3.4 or older. Such a member crashes at the first entry that
//! this member proposes, and again at each restart.

use std::time::Duration;

use futures_util::future::join_all;
use retcd_net::{Dialer, Url, http_connection};
use retcd_peer::Minor;
use retcd_peer::client::{Client, Error};
use retcd_state_machine::cluster::Member;

/// A member that is down must not delay a start for long.
pub(crate) const VERSION_TIMEOUT: Duration = Duration::from_secs(1);

/// What the other members have answered.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Survey {
    Old {
        url: String,
        version: String,
    },
    /// A quorum could still be running etcd 3.4.
    Inconclusive,
    NoneFound,
}

/// The result for one URL or member. Later variants say more.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Answer {
    Down,
    /// The member may run: its name is late, it is slow, or it refuses this host's new address.
    Unknown,
    Compatible,
    Old {
        url: String,
        version: String,
    },
}

/// Asks all members but `own` for their versions, once. `limit` is the timeout of a request.
pub(crate) async fn survey(
    members: &[Member],
    own: Option<u64>,
    dialer: &Dialer,
    limit: Duration,
) -> Survey {
    let others = members.iter().filter(|member| Some(member.id) != own);
    let answers = join_all(others.map(async |member| {
        let urls = member.peer_urls.iter().filter_map(|url| Url::parse(url).ok());
        let answers = join_all(urls.map(async |url| ask(&url, dialer, limit).await)).await;
        (!member.is_learner, answers.into_iter().max().unwrap_or(Answer::Down))
    }));
    judge(answers.await, members.iter().filter(|member| !member.is_learner).count())
}

async fn ask(url: &Url, dialer: &Dialer, limit: Duration) -> Answer {
    let client = || Client::new(dialer, url, limit);
    match client().version().await.map(|version| version.etcdserver) {
        Ok(version) if Minor::parse(&version).is_some_and(|it| it < Minor::OLDEST_PEER) => {
            Answer::Old { url: url.to_string(), version }
        }
        Ok(_) => Answer::Compatible,
        // A retcd host that has not started its member. A stale name may lead to another one.
        Err(Error::Status { .. }) => match client().applicant().await {
            Ok(host) if host.urls().any(|it| it == *url) => Answer::Compatible,
            Ok(_) | Err(_) => Answer::Unknown,
        },
        Err(Error::Request(http_connection::Error::Dial { source, .. }))
            if http_connection::is_refused(&source) =>
        {
            Answer::Down
        }
        Err(_) => Answer::Unknown,
    }
}

/// Each answer says whether it is a voter's. `voters` includes this member.
fn judge(answers: Vec<(bool, Answer)>, voters: usize) -> Survey {
    let count = |wanted| answers.iter().filter(|it| it.0 && it.1 == wanted).count();
    let is_conclusive = count(Answer::Unknown) == 0 || count(Answer::Compatible) >= voters / 2;
    match answers.into_iter().map(|(_, answer)| answer).max() {
        Some(Answer::Old { url, version }) => Survey::Old { url, version },
        _ if is_conclusive => Survey::NoneFound,
        _ => Survey::Inconclusive,
    }
}

#[cfg(test)]
mod tests {
    use super::Answer::{Compatible, Down, Unknown};
    use super::*;

    #[test]
    fn a_silent_voter_needs_a_compatible_quorum() {
        let of_three = |one, other| judge(vec![(true, one), (true, other)], 3);
        assert_eq!(of_three(Down, Down), Survey::NoneFound);
        assert_eq!(of_three(Compatible, Unknown), Survey::NoneFound);
        assert_eq!(of_three(Down, Unknown), Survey::Inconclusive);
        assert_eq!(judge(vec![(true, Unknown), (false, Compatible)], 2), Survey::Inconclusive);
        // A sole voter does not wait, even if its peer URL has changed.
        assert_eq!(judge(vec![(true, Unknown)], 1), Survey::NoneFound);
        let old = Answer::Old { url: "url".into(), version: "3.4.0".into() };
        assert!(matches!(of_three(old, Compatible), Survey::Old { .. }));
    }
}
