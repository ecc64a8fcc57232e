//! Comparison of URLs by where they lead: one side may have the name of a host, and the other its address.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use retcd_api::resolver;

use crate::url::Scheme;
use crate::{Url, UrlList};

/// How long a name may be unknown: a cluster's DNS often learns of a member only while that starts.
pub const DNS_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_secs(1);

/// Whether both lists lead to the same places. Names are looked up only if the texts differ.
///
/// # Errors
/// A name is not known before the deadline.
pub async fn are_same(left: &UrlList, right: &UrlList, deadline: Instant) -> io::Result<bool> {
    let without = |urls: &UrlList, others: &UrlList| -> Vec<Url> {
        urls.iter().filter(|url| !others.contains(url)).cloned().collect()
    };
    let (left, right) = (without(left, right), without(right, left));
    // What differs in these cannot become the same by a lookup.
    let fixed = |urls: &[Url]| {
        let mut parts: Vec<_> = urls
            .iter()
            .map(|url| (url.scheme(), url.port(), url.socket_path().map(ToOwned::to_owned)))
            .collect();
        parts.sort();
        parts
    };
    if fixed(&left) != fixed(&right) {
        return Ok(false);
    }
    let (left, right) = (resolve_all(&left, deadline).await?, resolve_all(&right, deadline).await?);
    let has_equal =
        |one: &ResolvedUrl, others: &[ResolvedUrl]| others.iter().any(|other| one.is_same(other));
    Ok(left.iter().all(|one| has_equal(one, &right))
        && right.iter().all(|one| has_equal(one, &left)))
}

/// Like [`are_same`]. It waits on another thread, because the caller's may be running a runtime.
pub(crate) fn are_same_blocking(
    left: &UrlList,
    right: &UrlList,
    deadline: Instant,
) -> io::Result<bool> {
    if left == right {
        return Ok(true);
    }
    let compare = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        runtime.block_on(are_same(left, right, deadline))
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, compare)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Where a URL leads.
struct ResolvedUrl {
    scheme: Scheme,
    port: Option<u16>,
    /// All of a name's: servers give them in changing order. None for a socket path.
    addresses: BTreeSet<IpAddr>,
}

impl ResolvedUrl {
    fn is_same(&self, other: &Self) -> bool {
        let has_common = !self.addresses.is_disjoint(&other.addresses);
        self.scheme == other.scheme && self.port == other.port && has_common
    }
}

async fn resolve_all(urls: &[Url], deadline: Instant) -> io::Result<Vec<ResolvedUrl>> {
    futures_util::future::try_join_all(urls.iter().map(|url| resolve(url, deadline))).await
}

async fn resolve(url: &Url, deadline: Instant) -> io::Result<ResolvedUrl> {
    let place = |addresses| ResolvedUrl { scheme: url.scheme(), port: url.port(), addresses };
    let Some(host) = url.host() else { return Ok(place(BTreeSet::new())) };
    loop {
        match resolver::current_addresses(host, 0).await {
            Ok(found) => {
                return Ok(place(
                    found.iter().map(|address| address.ip().to_canonical()).collect(),
                ));
            }
            Err(error) if Instant::now() + PAUSE > deadline => {
                return Err(io::Error::new(error.kind(), format!("resolve {url}: {error}")));
            }
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_their_addresses_are_the_same() {
        let is_same = |left: &str, right: &str| {
            let [left, right] = [left, right].map(|urls| UrlList::parse(urls).unwrap());
            are_same_blocking(&left, &right, Instant::now()).map_err(|error| error.to_string())
        };
        for (left, right, expected) in [
            ("http://a.invalid:1", "http://a.invalid:1", true),
            ("http://localhost:1", "http://127.0.0.1:1", true),
            ("http://[::ffff:127.0.0.1]:1", "http://127.0.0.1:1", true),
            ("http://[0:0::1]:1,http://a.invalid:2", "http://a.invalid:2,http://[::1]:1", true),
            ("http://localhost:1", "https://127.0.0.1:1", false),
            ("http://a.invalid:1", "http://127.0.0.1:2", false),
            ("http://127.0.0.1:1", "http://127.0.0.2:1", false),
            ("http://127.0.0.1:1", "http://127.0.0.1:1,http://127.0.0.1:2", false),
            ("unix:///a", "unix:///b", false),
        ] {
            assert_eq!(is_same(left, right), Ok(expected), "{left} and {right}");
        }
        let error = is_same("http://a.invalid:1", "http://127.0.0.1:1").unwrap_err();
        assert!(error.starts_with("resolve http://a.invalid:1: "), "{error}");
    }
}
