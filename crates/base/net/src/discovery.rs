//! DNS discovery: the members of a cluster by a domain's SRV records.
//!
//! `_etcd-server._tcp.<domain>` has the peer ports, `_etcd-server-ssl._tcp.<domain>` those with TLS; a service name is
//! appended to both (`_etcd-server-blue`). Records have no member names: the one with this member's address gets its
//! name, the others are numbered until they publish theirs, as in etcd.

use std::net::SocketAddr;

pub use retcd_api::dns::ClientRecord;
use retcd_api::dns::{NoClients, Resolver, Service, WrongServer, service_label};
use retcd_api::resolver::current_addresses;

use crate::{Url, UrlList};

/// Why the members were not found.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot look up SRV records: {0}")]
    Resolver(#[from] WrongServer),
    #[error("{}", joined(.0))]
    Lookup(Vec<Failure>),
    #[error(transparent)]
    Clients(#[from] Box<NoClients>),
    #[error("{url}: {source}")]
    OwnAddress { url: String, source: std::io::Error },
    #[error("cannot find local etcd member {0:?} in SRV records")]
    NoOwnRecord(String),
}

/// Why one service has no members.
#[derive(Debug, thiserror::Error)]
#[error("error querying DNS SRV records for _{service} {reason}")]
pub struct Failure {
    service: String,
    reason: String,
}

/// As Go joins errors: one a line.
fn joined(failures: &[Failure]) -> String {
    failures.iter().map(Failure::to_string).collect::<Vec<_>>().join("\n")
}

/// Finds the members, in the form of `--initial-cluster`. Both services count, as in etcd.
pub async fn find(
    domain: &str,
    service_name: &str,
    name: &str,
    advertised: &UrlList,
) -> Result<String, Error> {
    let resolver = Resolver::of_system()?;
    let own = own_addresses(advertised).await?;
    let mut members = Vec::new();
    let mut failures = Vec::new();
    let mut has_own = false;
    for (kind, scheme) in [("etcd-server-ssl", "https"), ("etcd-server", "http")] {
        let service = service_label(kind, service_name);
        match peer_records(&resolver, &service, domain, scheme, &own).await {
            Ok(found) => {
                has_own |= found.iter().any(|member| member.is_own);
                members.extend(name_members(&found, name));
            }
            Err(reason) => failures.push(Failure { service, reason }),
        }
    }
    if members.is_empty() {
        return Err(Error::Lookup(failures));
    }
    if !has_own {
        return Err(Error::NoOwnRecord(name.to_owned()));
    }
    let members = members.join(",");
    tracing::info!(members, domain, "found all members by SRV records");
    Ok(members)
}

/// The peers of one service. Records that cannot be used are an error only if there are no others.
async fn peer_records(
    resolver: &Resolver,
    service: &str,
    domain: &str,
    scheme: &str,
    own: &[(SocketAddr, &Url)],
) -> Result<Vec<PeerRecord>, String> {
    let mut found = Vec::new();
    let mut last_failure = None;
    let name = format!("_{service}._tcp.{domain}");
    let services = resolver.services(&name).await.map_err(|error| error.to_string())?;
    let is_listed = |url: &Url| {
        services.iter().any(|it| url.host() == Some(&it.host) && url.port() == Some(it.port))
    };
    for Service { host, port, .. } in services.iter().cloned() {
        let url = format!("{scheme}://{host}:{port}");
        let addresses = match current_addresses(&host, port).await {
            Ok(addresses) => addresses,
            Err(error) => {
                last_failure = Some(error.to_string());
                continue;
            }
        };
        // A stale record of another member may have this member's address.
        let expected = own.iter().find(|(address, own)| {
            addresses.contains(address) && (own.host() == Some(&host) || !is_listed(own))
        });
        match expected {
            Some((_, expected)) if expected.is_tls() != (scheme == "https") => {
                last_failure = Some(format!(
                    "bootstrap at {url} from DNS for {service} has scheme mismatch with expected \
                     peer {expected}"
                ));
            }
            _ => found.push(PeerRecord { url, is_own: expected.is_some() }),
        }
    }
    match last_failure {
        Some(reason) if found.is_empty() => Err(reason),
        _ => Ok(found),
    }
}

/// Finds the client ports of a domain's cluster.
pub async fn find_clients(domain: &str, service_name: &str) -> Result<Vec<ClientRecord>, Error> {
    Ok(Resolver::of_system()?.clients(domain, service_name).await?)
}

/// The peer URL of a record.
struct PeerRecord {
    url: String,
    is_own: bool,
}

fn name_members(members: &[PeerRecord], own_name: &str) -> Vec<String> {
    let mut numbers = 0..;
    let named = members.iter().map(|member| {
        let url = &member.url;
        if member.is_own {
            return format!("{own_name}={url}");
        }
        let number: usize = numbers.next().expect("there are more numbers than records");
        format!("{number}={url}")
    });
    named.collect()
}

async fn own_addresses(advertised: &UrlList) -> Result<Vec<(SocketAddr, &Url)>, Error> {
    let mut own = Vec::new();
    for url in advertised {
        let (host, port) = (url.host().unwrap_or_default(), url.port().unwrap_or_default());
        let found = current_addresses(host, port).await;
        let found = found.map_err(|source| Error::OwnAddress { url: url.to_string(), source })?;
        own.extend(found.into_iter().map(|address| (address, url)));
    }
    Ok(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_members_are_numbered() {
        let found = |url: &str, is_own| PeerRecord { url: url.to_owned(), is_own };
        let members =
            [found("http://a:1", false), found("http://b:1", true), found("http://c:1", false)];
        assert_eq!(name_members(&members, "me"), ["0=http://a:1", "me=http://b:1", "1=http://c:1"]);
    }
}
