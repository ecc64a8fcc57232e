//! Reads the validity periods of the certificates at client and peer URLs, of `--cert`, and of their CAs.
//!
//! A server sends its certificates before it checks the client's, so peer listeners show theirs to anyone.

use std::collections::BTreeSet;
use std::io;
use std::ops::RangeInclusive;
use std::time::Duration;

use futures_util::future::join_all;
use retcd_api::certificates::{Authorities, Certificate, provider};
use retcd_health::facts::{Chain, ChainSource, Facts, Issuer, Missing};
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};

use crate::connector::Connector;
use crate::handshake::{Handshake, read_certificates};
use crate::http;
use crate::security::Security;
use crate::survey::time_limit;

pub(super) async fn collect(connector: &Connector, facts: &Facts) -> Vec<Chain> {
    let mut client_urls: Vec<&String> = facts.silent_endpoints.iter().map(|(url, _)| url).collect();
    let mut sources = BTreeSet::new();
    for member in &facts.members {
        if member.seen.endpoint.is_empty() {
            client_urls.extend(&member.member.client_ur_ls);
        } else {
            client_urls.push(&member.seen.endpoint);
        }
        let peer_urls = member
            .member
            .peer_ur_ls
            .iter()
            .filter(|url| url.starts_with("https:") || url.starts_with("unixs:"));
        sources.extend(peer_urls.cloned().map(ChainSource::PeerUrl));
    }
    client_urls.retain(|url| connector.is_encrypted(url));
    sources.extend(client_urls.into_iter().cloned().map(ChainSource::ClientUrl));
    if !connector.security.cert.is_empty() {
        sources.insert(ChainSource::Own);
    }
    join_all(sources.into_iter().map(async |source| {
        let read = tokio::time::timeout(time_limit(connector), read(&connector.security, &source));
        let read = read.await.unwrap_or_else(|_| Err(io::Error::other("no TLS handshake in time")));
        let issuer = read.as_ref().map_or(Issuer::Unknown, |(_, issuer)| *issuer);
        let periods = read.map(|it| it.0).map_err(|error| Missing::Other(error.to_string()));
        Chain { source, periods, issuer }
    }))
    .await
}

async fn read(
    security: &Security,
    source: &ChainSource,
) -> io::Result<(Vec<RangeInclusive<i64>>, Issuer)> {
    let (chain, name) = match source {
        ChainSource::Own => (read_certificates(&security.cert)?, None),
        ChainSource::ClientUrl(url) | ChainSource::PeerUrl(url) => {
            let (stream, address) = http::dial(url).await?;
            let handshake = Handshake::new(security, http::host(address))?;
            let result = handshake.run(stream).await;
            if handshake.chain().is_empty() {
                result?;
            }
            (handshake.chain().to_vec(), Some(handshake.name.to_str().into_owned()))
        }
    };
    let periods: Option<Vec<_>> =
        chain.iter().map(|der| Some(Certificate::read(der)?.valid)).collect();
    let mut periods = periods.ok_or_else(|| io::Error::other("malformed certificate"))?;
    let start = periods.iter().map(|period| *period.start()).max().unwrap_or(0);
    // A CA file may hold unrelated and retired CAs. Only the issuer that lasts longest matters.
    let authorities = read_certificates(&security.authorities).unwrap_or_default();
    let issuers =
        authorities.into_iter().filter_map(|ca| issuer_period(ca, &chain, name.as_deref(), start));
    if let Some(issuer) = issuers.max_by_key(|period| *period.end()) {
        periods.extend(Some(issuer).filter(|it| periods.last() != Some(it)));
        return Ok((periods, Issuer::Trusted));
    }
    let leaf = chain.first().and_then(|der| Certificate::read(der));
    let is_self_issued = leaf.is_some_and(|it| it.is_self_issued());
    Ok((periods, if is_self_issued { Issuer::Itself } else { Issuer::Unknown }))
}

/// The validity period of a CA, if it has issued a chain that is valid from `start` on. Both may have expired.
fn issuer_period(
    ca: CertificateDer<'static>,
    chain: &[CertificateDer<'static>],
    server_name: Option<&str>,
    start: i64,
) -> Option<RangeInclusive<i64>> {
    let period = Certificate::read(&ca)?.valid;
    let time = Duration::from_secs(start.max(*period.start()).try_into().unwrap_or(0));
    let (leaf, intermediates) = chain.split_first()?;
    let algorithms = provider().signature_verification_algorithms;
    let authorities = Authorities::new(vec![ca]).ok()?;
    authorities
        .verify(leaf, intermediates, server_name, &algorithms, UnixTime::since_unix_epoch(time))
        .ok()?;
    Some(period)
}
