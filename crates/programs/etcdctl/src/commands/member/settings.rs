//! The settings that `member add` prints for the new member.
//!
//! etcd's four variables do not say where to listen, so a member with only those listens on `localhost:2380`. But scripts load
//! all variables of the output into the member's environment, where further ones would replace their own, or conflict with their
//! flags. So there are further ones only with `--client-urls`. Otherwise a comment on stderr suggests flags.

use std::net::IpAddr;

use retcd_api::etcdserverpb::{Member, MemberAddResponse};
use retcd_go_format::quote::quote;
use retcd_net::Url;

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;

/// The environment variables that etcd prints.
pub(super) fn environment(name: &str, peer_urls: &str, reply: &MemberAddResponse) -> String {
    let added = reply.member.as_ref().map_or(0, |member| member.id);
    let cluster: Vec<String> = reply
        .members
        .iter()
        .flat_map(|member| {
            let name = if member.id == added { name } else { member.name.as_str() };
            member.peer_ur_ls.iter().map(move |url| format!("{name}={url}"))
        })
        .collect();
    let quoted = |text: &str| quote(text.as_bytes());
    format!(
        "\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\n\
         ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
        quoted(name),
        quoted(&cluster.join(",")),
        quoted(peer_urls)
    )
}

/// The variables with which the member can be reached at these URLs.
pub(super) fn addresses(peer_urls: &[Url], client_urls: &[Url]) -> String {
    let line = |(flag, value): (&str, String)| {
        format!("ETCD_{}={}\n", flag.to_uppercase().replace('-', "_"), quote(value.as_bytes()))
    };
    flags(peer_urls, client_urls).map(line).collect()
}

/// The same as flags, in a comment for shells, with a client URL like those of the other members.
pub(super) fn suggestion(peer_urls: &[Url], members: &[Member]) -> String {
    let client_url = peer_urls.first().and_then(|url| client_url(url, members));
    let flags = flags(peer_urls, client_url.as_slice());
    let flags: Vec<String> = flags.map(|(flag, value)| format!("--{flag}={value}")).collect();
    format!("# To be reached, it also needs addresses, such as:\n#   {}\n", flags.join(" "))
}

fn flags(peer_urls: &[Url], client_urls: &[Url]) -> impl Iterator<Item = (&'static str, String)> {
    let advertised: Vec<&str> = client_urls.iter().map(Url::as_str).collect();
    let all = [
        ("listen-peer-urls", listen_urls(peer_urls)),
        ("listen-client-urls", listen_urls(client_urls)),
        ("advertise-client-urls", advertised.join(",")),
    ];
    all.into_iter().filter(|(_, value)| !value.is_empty())
}

/// A member cannot listen on a host name. For one it listens on all addresses, which covers the other URLs with that port.
fn listen_urls(advertised: &[Url]) -> String {
    let has_name = |url: &Url| {
        advertised.iter().any(|it| it.port() == url.port() && it.check_bindable().is_err())
    };
    let mut urls: Vec<String> = Vec::new();
    for url in advertised {
        let everywhere = url.with_host(IpAddr::from([0; 4])).ok().filter(|_| has_name(url));
        let url = everywhere.as_ref().unwrap_or(url).as_str().to_owned();
        if !urls.contains(&url) {
            urls.push(url);
        }
    }
    urls.join(",")
}

/// On the host of the peer URL, with a port that is as far from the peer port as at most other members, or else the usual one.
fn client_url(peer_url: &Url, members: &[Member]) -> Option<Url> {
    let first = |urls: &[String]| Url::parse(urls.first()?).ok();
    let pair = |member: &Member| first(&member.client_ur_ls).zip(first(&member.peer_ur_ls));
    let pairs: Vec<(Url, Url)> = members.iter().filter_map(pair).collect();
    let peer_port = peer_url.port()?;
    let alike = |(client, peer): &(Url, Url)| {
        peer_port.checked_add_signed(
            i16::try_from(i32::from(client.port()?) - i32::from(peer.port()?)).ok()?,
        )
    };
    let ports: Vec<u16> = pairs.iter().filter_map(alike).collect();
    let is_common = |port: &u16| 2 * ports.iter().filter(|it| *it == port).count() > pairs.len();
    let is_free = |port: &u16| {
        let urls = members.iter().flat_map(|it| it.client_ur_ls.iter().chain(&it.peer_ur_ls));
        let mut urls = urls.filter_map(|url| Url::parse(url).ok());
        *port > 0 && !urls.any(|url| url.host() == peer_url.host() && url.port() == Some(*port))
    };
    // 2380, and 12380 and the like in a local cluster, are known as peer ports even where they are free.
    let is_for_clients = |port: &u16| port % 10_000 != PEER_PORT;
    let candidates =
        ports.iter().copied().find(is_common).into_iter().chain(CLIENT_PORT..=u16::MAX);
    let port = candidates.filter(is_for_clients).find(is_free)?;
    let is_tls = pairs.first().map_or(peer_url, |(client, _)| client).is_tls();
    let (host, _) = peer_url.address().rsplit_once(':')?;
    Url::parse(&format!("{}://{host}:{port}", if is_tls { "https" } else { "http" })).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The flags for a new member beside one with these URLs.
    fn suggested(peer_urls: &str, other_client_url: &str, other_peer_url: &str) -> String {
        let peer_ur_ls: Vec<String> = peer_urls.split(',').map(str::to_owned).collect();
        let urls: Vec<Url> = peer_ur_ls.iter().map(|url| Url::parse(url).unwrap()).collect();
        let other = Member {
            client_ur_ls: vec![other_client_url.to_owned()],
            peer_ur_ls: vec![other_peer_url.to_owned()],
            ..Default::default()
        };
        let text = suggestion(&urls, &[other, Member { peer_ur_ls, ..Default::default() }]);
        text.lines().last().unwrap().trim_start_matches(['#', ' ']).to_owned()
    }

    #[test]
    fn a_peer_port_is_never_suggested_for_clients() {
        let member = |(client, peer): (u16, u16)| Member {
            client_ur_ls: vec![format!("http://127.0.0.1:{client}")],
            peer_ur_ls: vec![format!("http://127.0.0.1:{peer}")],
            ..Default::default()
        };
        let local = [(2379, 12380), (22379, 22380), (32379, 32380)].map(member);
        let new = Url::parse("http://127.0.0.1:42380").unwrap();
        let port = |members: &[Member]| client_url(&new, members).unwrap().port();
        assert_eq!((port(&local), port(&local[..2])), (Some(42379), Some(2381)));
        let other_host = suggested("http://b:2381", "http://a:2379", "http://a:2380");
        assert!(other_host.ends_with("=http://b:2379"), "{other_host}");
    }

    #[test]
    fn the_suggestion_follows_the_other_members() {
        assert_eq!(
            suggested("http://[::1]:42380", "http://[::1]:2379", "http://[::1]:2380"),
            "--listen-peer-urls=http://[::1]:42380 --listen-client-urls=http://[::1]:42379 \
             --advertise-client-urls=http://[::1]:42379"
        );
        assert_eq!(
            suggested("http://b:2380,http://10.0.0.2:2380", "https://a:2379", "http://a:2380"),
            "--listen-peer-urls=http://0.0.0.0:2380 --listen-client-urls=https://0.0.0.0:2379 \
             --advertise-client-urls=https://b:2379"
        );
        let taken = suggested("http://a:2381", "http://a:2379", "http://a:2380");
        assert!(taken.ends_with("=http://a:2382"), "{taken}");
        assert_eq!(
            suggested("unix://b:1", "unix://a:1", "unix://a:2"),
            "--listen-peer-urls=unix://b:1"
        );
    }
}
