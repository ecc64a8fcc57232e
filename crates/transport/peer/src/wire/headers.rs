//! The headers of Raft requests between members, and the receiver's checks.
//!
//! Ids are lower-case hex without leading zeros. The order of the checks and their texts are etcd's; the dialling
//! member recognizes the reasons by these texts.

use http::{HeaderMap, HeaderName, HeaderValue, Response};
use retcd_api::ETCD_VERSION;

const SERVER_FROM: HeaderName = HeaderName::from_static("x-server-from");
pub const SERVER_VERSION: HeaderName = HeaderName::from_static("x-server-version");
const MIN_CLUSTER_VERSION: HeaderName = HeaderName::from_static("x-min-cluster-version");
pub const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
/// A retcd extension: the sender supports observers and arbiters.
pub const KNOWS_KINDS: HeaderName = HeaderName::from_static("x-retcd-kinds");
/// A retcd extension: the member that has sent a response.
pub const RESPONDER: HeaderName = HeaderName::from_static("x-retcd-responder");
const PEER_URLS: HeaderName = HeaderName::from_static("x-peerurls");
pub const RAFT_TO: HeaderName = HeaderName::from_static("x-raft-to");

/// The refusal of a request whose [`RAFT_TO`] names another member.
pub const OTHER_ADDRESSEE: &str = "to field mismatch";

/// Part of each refusal that a removed member gets.
pub const REMOVED_MEMBER: &str = "removed member";

/// The minimum cluster version, as in etcd 3.x.
const MIN_CLUSTER: &str = "3.0.0";
/// The version that is assumed if a version header is missing.
const DEFAULT_VERSION: Minor = Minor { major: 2, minor: 0 };

/// This member's ids, and its headers for requests.
#[derive(Debug, Clone)]
pub struct Identity {
    pub member: u64,
    pub cluster: u64,
    headers: HeaderMap,
}

impl Identity {
    /// `peer_urls` are those that other members reach this one at.
    pub fn new(member: u64, cluster: u64, peer_urls: &[String]) -> Self {
        let mut headers = HeaderMap::new();
        headers.insert(SERVER_FROM, id_value(member));
        headers.insert(SERVER_VERSION, HeaderValue::from_static(ETCD_VERSION));
        headers.insert(MIN_CLUSTER_VERSION, HeaderValue::from_static(MIN_CLUSTER));
        headers.insert(CLUSTER_ID, id_value(cluster));
        let urls = HeaderValue::from_str(&peer_urls.join(",")).ok();
        if let Some(urls) = urls.filter(|urls| !urls.is_empty()) {
            headers.insert(PEER_URLS, urls);
        }
        Self { member, cluster, headers }
    }

    /// The headers of a request to another member.
    pub fn headers(&self) -> HeaderMap {
        self.headers.clone()
    }
}

pub fn id_value(id: u64) -> HeaderValue {
    HeaderValue::from_str(&format!("{id:x}")).expect("hex digits may stand in a header")
}

/// Adds the cluster id to a response, which the other member checks.
pub fn with_cluster_id<B>(cluster: u64, mut response: Response<B>) -> Response<B> {
    response.headers_mut().insert(CLUSTER_ID, id_value(cluster));
    response
}

/// Parses an id in a path or a header.
pub fn parse_id(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

/// Why a request of another member is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    #[error("incompatible version")]
    Version,
    #[error("cluster ID mismatch")]
    ClusterId,
    /// A retcd extension.
    #[error("history mismatch")]
    History,
}

/// Why requests of a former member are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the member was removed from the cluster")]
pub struct Removed;

impl Mismatch {
    /// The reason in the body of a 412.
    pub fn from_text(text: &str) -> Option<Self> {
        let text = text.strip_suffix('\n').unwrap_or(text);
        [Self::Version, Self::ClusterId, Self::History]
            .into_iter()
            .find(|reason| reason.to_string() == text)
    }
}

/// Checks that a request comes from a member of this cluster with a compatible version.
///
/// # Errors
/// The first mismatch: versions are checked before the cluster id.
pub fn check(headers: &HeaderMap, cluster: u64) -> Result<(), Mismatch> {
    let local = Minor::parse(ETCD_VERSION);
    let oldest = Minor::parse(MIN_CLUSTER);
    let server = minor_of(headers, &SERVER_VERSION);
    let min_cluster = minor_of(headers, &MIN_CLUSTER_VERSION);
    if server.is_none() || min_cluster.is_none() || server < oldest || min_cluster > local {
        return Err(Mismatch::Version);
    }
    if text(headers, &CLUSTER_ID) != Some(&format!("{cluster:x}")) {
        return Err(Mismatch::ClusterId);
    }
    Ok(())
}

/// The sender's id and peer URLs.
pub fn sender(headers: &HeaderMap) -> Option<(u64, Vec<String>)> {
    let id = text(headers, &SERVER_FROM).and_then(parse_id).filter(|id| *id != 0)?;
    Some((id, peer_urls(headers)))
}

/// The URLs in `X-PeerURLs`, none when it is absent.
pub fn peer_urls(headers: &HeaderMap) -> Vec<String> {
    let urls = text(headers, &PEER_URLS).unwrap_or_default();
    urls.split(',').filter(|url| !url.is_empty()).map(str::to_owned).collect()
}

pub fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// Major and minor of a version: patches and pre-releases do not matter between members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Minor {
    major: u32,
    minor: u32,
}

impl Minor {
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(['.', '-', '+']);
        let mut next = || numbers.next()?.parse().ok();
        Some(Self { major: next()?, minor: next()? })
    }
}

fn minor_of(headers: &HeaderMap, name: &HeaderName) -> Option<Minor> {
    headers.get(name).map_or(Some(DEFAULT_VERSION), |value| Minor::parse(value.to_str().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity() -> Identity {
        let urls = ["http://a:1".to_owned(), "http://b:2".to_owned()];
        Identity::new(0x0abc, 0x00ff_0000_0000_0000, &urls)
    }

    fn with(name: HeaderName, value: &'static str) -> HeaderMap {
        let mut headers = identity().headers();
        headers.insert(name, HeaderValue::from_static(value));
        headers
    }

    #[test]
    fn requests_have_etcds_headers() {
        let headers = identity().headers();
        let get = |name: &'static str| headers.get(name).unwrap().to_str().unwrap();
        assert_eq!(get("X-Server-From"), "abc");
        assert_eq!(get("X-Server-Version"), ETCD_VERSION);
        assert_eq!(get("X-Min-Cluster-Version"), "3.0.0");
        assert_eq!(get("X-Etcd-Cluster-ID"), "ff000000000000");
        assert_eq!(get("X-PeerURLs"), "http://a:1,http://b:2");
        assert_eq!(check(&headers, 0x00ff_0000_0000_0000), Ok(()));
        let (id, urls) = sender(&headers).unwrap();
        assert_eq!((id, urls.len()), (0xabc, 2));
    }

    #[test]
    fn versions_come_before_the_cluster_id() {
        let cluster = identity().cluster;
        let refused = |headers: &HeaderMap| check(headers, cluster).unwrap_err();
        assert_eq!(refused(&with(CLUSTER_ID, "1")), Mismatch::ClusterId);
        assert_eq!(refused(&with(SERVER_VERSION, "2.3.8")), Mismatch::Version);
        assert_eq!(refused(&with(SERVER_VERSION, "new")), Mismatch::Version);
        assert_eq!(refused(&with(MIN_CLUSTER_VERSION, "3.8.0")), Mismatch::Version);
        assert_eq!(refused(&HeaderMap::new()), Mismatch::Version);
        assert_eq!(check(&with(SERVER_VERSION, "3.5.0-rc.1"), cluster), Ok(()));
        assert_eq!(check(&with(SERVER_VERSION, "3.8.0"), cluster), Ok(()));
        let mut wrong_both = with(SERVER_VERSION, "2.0.0");
        wrong_both.insert(CLUSTER_ID, HeaderValue::from_static("1"));
        assert_eq!(refused(&wrong_both), Mismatch::Version);
    }

    #[test]
    fn mismatches_are_parsed_from_their_texts() {
        assert_eq!(Mismatch::from_text("cluster ID mismatch\n"), Some(Mismatch::ClusterId));
        assert_eq!(Mismatch::from_text("incompatible version"), Some(Mismatch::Version));
        assert_eq!(Mismatch::from_text("to field mismatch\n"), None);
    }

    #[test]
    fn ids_are_hex() {
        assert_eq!(parse_id("8e9e05c52164694d"), Some(0x8e9e_05c5_2164_694d));
        assert_eq!(parse_id("x"), None);
        assert_eq!(parse_id("18e9e05c52164694d"), None);
    }
}
