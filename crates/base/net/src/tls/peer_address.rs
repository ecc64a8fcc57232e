//! Comparison of a client's certificate with the address that it connects from.

use std::net::{IpAddr, SocketAddr};

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use retcd_api::certificates::{Names, other_host};
use retcd_api::resolver::{self, Patience};
use retcd_go_format::quote::quote_list;

use crate::dns::NAMES;

/// Checks a client's certificate against its address, as etcd does between members. One that names no host passes.
///
/// Addresses in the certificate are compared. Otherwise names are: with those of the address, where a star may stand for
/// anything in front, and by their own addresses.
///
/// # Errors
/// In etcd's words.
pub(super) async fn check(names: &Names, ip: IpAddr) -> Result<(), String> {
    let ip = ip.to_canonical();
    if names.include(&ip.to_string()) {
        return Ok(());
    }
    if !names.dns_names.is_empty() {
        return check_names(&names.dns_names, ip).await;
    }
    if names.ip_addresses.is_empty() {
        return Ok(());
    }
    let ip = ip.to_string();
    Err(other_host(&ip, &names.comparable(&ip)))
}

/// All lookups run at the same time, and the first match counts. An earlier answer can accept the
/// client, but only a current one refuses it.
async fn check_names(dns_names: &[String], ip: IpAddr) -> Result<(), String> {
    let text = &ip.to_string();
    let reverse = async {
        let has_name = |own: &[String]| own.iter().any(|own| is_named(dns_names, own));
        let failed = |error: resolver::Failure| Some(error.to_string());
        if has_name(&NAMES.best(text, Patience::Short).await.map_err(failed)?) {
            return Ok(());
        }
        has_name(&NAMES.current(text).await.map_err(failed)?).then_some(()).ok_or(None::<String>)
    };
    let forward = dns_names.iter().filter(|name| !name.starts_with("*.")).map(|name| async move {
        let has_ip = |found: Vec<SocketAddr>| found.iter().any(|it| it.ip().to_canonical() == ip);
        let failed = |error: std::io::Error| Some(error.to_string());
        if has_ip(resolver::addresses(name, 0, Patience::Short).await.map_err(failed)?) {
            return Ok(());
        }
        has_ip(resolver::current_addresses(name, 0).await.map_err(failed)?)
            .then_some(())
            .ok_or(None::<String>)
    });
    let mut checks: FuturesUnordered<_> =
        forward.map(FutureExt::boxed).chain([reverse.boxed()]).collect();
    let mut error: Option<String> = None;
    while let Some(outcome) = checks.next().await {
        match outcome {
            Ok(()) => return Ok(()),
            Err(failure) => error = failure.or(error),
        }
    }
    let names = quote_list(dns_names);
    let reason = error.map_or_default(|error| format!(" ({error})"));
    Err(format!("tls: \"{ip}\" does not match any of DNSNames {names}{reason}"))
}

fn is_named(dns_names: &[String], own: &str) -> bool {
    dns_names.iter().any(|name| match name.strip_prefix('*') {
        Some(end) if end.starts_with('.') => own.ends_with(end),
        _ => name == own,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dns: &[&str], ips: &[&str]) -> Names {
        Names {
            common_name: "m1".to_owned(),
            dns_names: dns.iter().map(|&name| name.to_owned()).collect(),
            ip_addresses: ips.iter().map(|ip| ip.parse().unwrap()).collect(),
        }
    }

    #[tokio::test]
    async fn addresses_and_names_must_fit() {
        let loopback: IpAddr = [127, 0, 0, 1].into();
        for fits in [names(&[], &[]), names(&[], &["127.0.0.1"]), names(&["localhost"], &[])] {
            assert_eq!(check(&fits, loopback).await, Ok(()), "{fits:?}");
        }
        let mapped: IpAddr = "::ffff:127.0.0.1".parse().unwrap();
        assert_eq!(check(&names(&[], &["127.0.0.1"]), mapped).await, Ok(()));
        assert_eq!(
            check(&names(&[], &["10.0.0.1", "10.0.0.2"]), loopback).await.unwrap_err(),
            "x509: certificate is valid for 10.0.0.1, 10.0.0.2, not 127.0.0.1"
        );
        // A name with a NUL cannot be looked up, so no name server is queried.
        let error = check(&names(&["no\0name"], &["10.0.0.1"]), loopback).await.unwrap_err();
        let expected = r#"tls: "127.0.0.1" does not match any of DNSNames ["no\x00name"] (lookup "#;
        assert!(error.starts_with(expected), "{error}");
    }

    #[test]
    fn stars_stand_for_anything_in_front() {
        let dns = ["*.example.com".to_owned(), "b".to_owned()];
        for own in ["a.example.com", "a.b.example.com", "b"] {
            assert!(is_named(&dns, own), "{own}");
        }
        for own in ["example.com", "c"] {
            assert!(!is_named(&dns, own), "{own}");
        }
    }
}
