//! Lookups of addresses and names. They all run on one thread, which starts with the first lookup
//! and is never joined.

use std::cmp::Reverse;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use parking_lot::Mutex;
use retcd_api::dns::{Resolver, has_route};
use retcd_api::resolver::{self, Failure, Lookup, Lookups, Outcome};
use tokio::runtime::{Builder, Handle};

use super::local_files::{HostsFile, Source, Sources};

/// The names of IP addresses, from `/etc/hosts` or else from DNS.
pub(crate) static NAMES: Lookups<String> = Lookups::new(|lookup| {
    spawn(async {
        let names = names_of(lookup.name().parse().expect("callers pass an IP address")).await;
        lookup.finish(names);
    });
});

/// Makes the process resolve host names without libc. Other systems than Linux keep their own
/// resolver, because `/etc/resolv.conf` is only a part of their configuration.
pub fn install() {
    if cfg!(target_os = "linux") {
        resolver::set_source(|lookup| spawn(look_up(lookup)));
    }
}

/// Drops the task if the thread cannot be started. The next call tries again.
fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    static RUNTIME: Mutex<Option<Handle>> = Mutex::new(None);
    let mut runtime = RUNTIME.lock();
    if runtime.is_none() {
        let (sender, receiver) = std::sync::mpsc::channel();
        let _ = std::thread::Builder::new().name("resolver".to_owned()).spawn(move || {
            if let Ok(runtime) = Builder::new_current_thread().enable_all().build() {
                let _ = sender.send(runtime.handle().clone());
                runtime.block_on(std::future::pending::<()>());
            }
        });
        *runtime = receiver.recv().ok();
    }
    if let Some(runtime) = &*runtime {
        runtime.spawn(task);
    }
}

async fn look_up(lookup: Lookup<SocketAddr>) {
    let name = lookup.name();
    // libc translates numeric forms, such as `127.1` or an IPv6 address with a zone.
    if name.contains(':') || name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return resolver::ask_libc(lookup);
    }
    let sources = Sources::read();
    match addresses_of(&lookup, &sources.order).await {
        Ok(mut found) => {
            if found.len() > 1 {
                found.sort_by_cached_key(|ip| (!has_route(*ip), Reverse(precedence(*ip))));
            }
            lookup.finish(Ok(found.into_iter().map(|ip| (ip, 0).into()).collect()));
        }
        Err(Failure::Missing(_)) if sources.has_modules && cfg!(target_env = "gnu") => {
            resolver::ask_libc(lookup);
        }
        Err(failure) => lookup.finish(Err(failure)),
    }
}

async fn addresses_of(lookup: &Lookup<SocketAddr>, sources: &[Source]) -> Outcome<IpAddr> {
    let name = lookup.name();
    let is_local = name.trim_end_matches('.').eq_ignore_ascii_case("localhost");
    let mut failure = Failure::Missing(format!("lookup {name}: no such host"));
    for source in sources {
        let found = match source {
            Source::Files => HostsFile::read().addresses(name),
            Source::Dns if is_local => continue,
            Source::Dns => {
                let on_answer = |query, has_records| lookup.note_query(query, has_records);
                Resolver::of_resolv_conf().addresses(name, on_answer).await.unwrap_or_else(
                    |error| {
                        failure = error.into();
                        Vec::new()
                    },
                )
            }
        };
        if !found.is_empty() {
            return Ok(found);
        }
    }
    if is_local {
        Ok(vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()])
    } else {
        Err(failure)
    }
}

/// From the default policy table of RFC 6724.
fn precedence(ip: IpAddr) -> u8 {
    match ip.to_canonical() {
        IpAddr::V6(ip) if ip.is_loopback() => 50,
        IpAddr::V6(ip) if ip.is_unique_local() => 3,
        IpAddr::V6(_) => 40,
        IpAddr::V4(_) => 35,
    }
}

async fn names_of(ip: IpAddr) -> Outcome<String> {
    let listed = HostsFile::read().names(ip);
    if !listed.is_empty() {
        return Ok(listed);
    }
    let resolver = Resolver::of_system().map_err(|error| Failure::Unanswered(error.to_string()))?;
    Ok(resolver.names(ip).await?)
}
