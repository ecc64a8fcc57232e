//! [`MemberClient`]: sends a request to a member, at whichever of its peer URLs works.
//!
//! ```text
//!   first URL    ├──────────────────────────────┤
//!   second URL             ├────────────────────┤    starts earlier if the first one fails
//!   third URL                        ├──────────┤
//!                0        1/3       2/3       timeout
//! ```
//!
//! - The member's first answer is the result, also if it is a refusal.
//! - A URL that hangs delays the next one only by its share of the timeout. Its late answer still
//!   counts, so a request may arrive more than once.
//! - An address is not an identity: an answer from another member or cluster counts as a failure
//!   of that URL. See [`ExpectedIds`] for what can be checked.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use retcd_net::{Dialer, Url};
use tokio::time::{Instant, timeout};

use crate::client::{Client, Error, ExpectedIds};
use crate::connection_pool::ConnectionPool;
use crate::shared::Peer;

/// A client for all peer URLs of one member. A running member gets it from
/// [`Network::client`](crate::Network::client).
#[derive(Debug, Clone)]
pub struct MemberClient {
    dialer: Dialer,
    urls: Vec<Url>,
    expected: ExpectedIds,
    pool: Option<Arc<ConnectionPool>>,
}

impl MemberClient {
    /// Invalid URLs are skipped.
    pub fn new(dialer: &Dialer, urls: &[String], expected: ExpectedIds) -> Self {
        let urls = urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
        MemberClient { dialer: dialer.clone(), urls, expected, pool: None }
    }

    pub fn urls(&self) -> &[Url] {
        &self.urls
    }

    /// Uses the idle connections to a peer, and tries its current URL first.
    pub(crate) fn attach(&mut self, peer: &Peer) {
        self.pool = Some(peer.pool.clone());
        let url = peer.urls.pick();
        let position = self.urls.iter().position(|it| *it == url);
        self.urls.rotate_left(position.unwrap_or(0));
    }

    /// Returns the member's answer to `request`. `limit` is the timeout for all URLs together.
    ///
    /// # Errors
    /// The member's refusal, or else the most informative failure of any URL.
    pub async fn ask<'a, T, F>(
        &'a self,
        limit: Duration,
        request: impl Fn(Client<'a>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let deadline = Instant::now() + limit;
        let (mut untried, mut running) = (self.urls.iter(), FuturesUnordered::new());
        let (mut remaining, mut failure) = (limit, Error::NoUrl);
        loop {
            if let Some(url) = untried.next() {
                let client = Client::new(&self.dialer, url, remaining).expecting(self.expected);
                running.push(request(client.with_pool(self.pool.as_deref())));
            }
            let ended = match u32::try_from(untried.len()).unwrap_or(u32::MAX - 1) {
                0 => Ok(running.next().await),
                others => timeout(remaining / (others + 1), running.next()).await,
            };
            match ended {
                Ok(Some(Err(error))) if !error.is_refusal() => {
                    if significance(&error) > significance(&failure) {
                        failure = error;
                    }
                }
                Ok(Some(answer)) => return answer,
                Ok(None) => return Err(failure),
                // The running requests have used their share of the time.
                Err(_) => {}
            }
            // Whole milliseconds keep the text of a timeout short.
            let left = deadline.saturating_duration_since(Instant::now());
            remaining = Duration::new(left.as_secs(), left.subsec_millis() * 1_000_000);
        }
    }
}

/// How much an error says about the member.
fn significance(error: &Error) -> u8 {
    match error {
        Error::NoUrl => 0,
        Error::Request(_) => 1,
        Error::OtherCluster | Error::OtherMember => 2,
        Error::Status { .. } | Error::Unreadable { .. } | Error::Lease(_) | Error::Rpc(_) => 3,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use retcd_api::error::RpcError;
    use retcd_net::http_connection as connection;

    use super::*;

    /// Each URL is described by its behavior and the seconds until then, as in `hang0` or `ok3`.
    /// Returns the result, the seconds that it took, and the number of URLs that were tried.
    async fn ask(behaviors: &str) -> (String, u64, usize) {
        let urls: Vec<_> =
            behaviors.split_whitespace().map(|it| format!("http://{it}:1")).collect();
        let member = MemberClient::new(&Dialer::default(), &urls, ExpectedIds::default());
        let (began, tried) = (Instant::now(), &RefCell::new(0));
        let request = async |client: Client<'_>| {
            *tried.borrow_mut() += 1;
            let host = client.url.host().unwrap().to_owned();
            let (behavior, secs) = host.split_at(host.len() - 1);
            tokio::time::sleep(Duration::from_secs(secs.parse().unwrap())).await;
            match behavior {
                "ok" => Ok(host.clone()),
                "refusal" => Err(RpcError::FutureRev.into()),
                "stranger" => Err(Error::OtherMember),
                "broken" => Err(connection::Error::TooLong.into()),
                _ => {
                    tokio::time::sleep(client.limit).await;
                    Err(connection::Error::Timeout(client.limit).into())
                }
            }
        };
        let result = member.ask(Duration::from_secs(6), request).await;
        let text = result.unwrap_or_else(|error| error.to_string());
        (text, began.elapsed().as_secs(), tried.take())
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_answer_of_the_member_is_the_result() {
        let [refusal, stranger, no_url] =
            [RpcError::FutureRev.into(), Error::OtherMember, Error::NoUrl].map(|it| it.to_string());
        for (behaviors, result, secs, tried) in [
            ("", &*no_url, 0, 0),
            ("ok1 ok0", "ok1", 1, 1),
            ("broken0 ok5", "ok5", 5, 2),
            ("hang0 ok0", "ok0", 3, 2),
            ("hang0 hang0 ok0", "ok0", 4, 3),
            ("ok5 hang0", "ok5", 5, 2),
            ("ok5 broken0", "ok5", 5, 2),
            ("hang0 hang0", "no answer in 6s", 6, 2),
            ("refusal0 broken0", &refusal, 0, 1),
            ("hang0 refusal0 ok0", &refusal, 2, 2),
            ("stranger0 ok0", "ok0", 0, 2),
            ("broken0 stranger0 broken0", &stranger, 0, 3),
        ] {
            assert_eq!(ask(behaviors).await, (result.to_owned(), secs, tried), "{behaviors}");
        }
    }
}
