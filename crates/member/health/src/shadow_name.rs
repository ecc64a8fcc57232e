//! The name under which a shadow is listed, which carries its addresses for retcd's tools.
//!
//! Applications such as Patroni use every client URL of the member list, so a shadow publishes
//! none. The name is the only other attribute that etcd stores for a member:
//!
//! ```text
//!   trial@shadow+https/10.0.0.4/2379
//! ```
//!
//! The addresses look neither like URLs nor like `host:port`, which scripts search the list for.
//! They have no comma, space or equals sign, because names become part of `--initial-cluster`.

use retcd_api::etcdserverpb::{Member, MemberListResponse};

const MARKER: &str = "@shadow+";

/// The name to publish for a shadow that serves at `client_urls`.
pub fn encode(name: &str, client_urls: &[String]) -> String {
    let addresses = client_urls.iter().filter(|url| !url.contains(['+', ',', ' ', '=']));
    let addresses =
        addresses.map(|url| with_port_separator(&url.replacen("://", "/", 1), ':', '/'));
    format!("{name}{MARKER}{}", addresses.collect::<Vec<_>>().join("+"))
}

/// A listed name without a shadow's addresses.
pub fn plain(name: &str) -> &str {
    name.rsplit_once(MARKER).map_or(name, |(name, _)| name)
}

/// Gives a shadow its configured name and its client URLs. Other members stay as they are.
pub fn decode(member: Member) -> Member {
    let parts = member.name.rsplit_once(MARKER).filter(|_| member.client_ur_ls.is_empty());
    let Some((name, addresses)) = parts else { return member };
    let urls = addresses.split('+').filter_map(|address| address.split_once('/'));
    let urls =
        urls.map(|(scheme, rest)| format!("{scheme}://{}", with_port_separator(rest, '/', ':')));
    Member { name: name.to_owned(), client_ur_ls: urls.collect(), ..member }
}

/// Applies [`decode`] to every member.
pub fn decode_list(list: MemberListResponse) -> MemberListResponse {
    MemberListResponse { members: list.members.into_iter().map(decode).collect(), ..list }
}

fn with_port_separator(address: &str, old: char, new: char) -> String {
    match address.rsplit_once(old) {
        Some((host, port)) if port.parse::<u16>().is_ok() => format!("{host}{new}{port}"),
        _ => address.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_survive_the_round_trip() {
        let urls = ["https://10.0.0.4:2379", "http://[::1]:1", "unix://a:0", "unix:///run/socket"];
        let urls = urls.map(str::to_owned);
        assert_eq!(encode("trial", &urls[..1]), "trial@shadow+https/10.0.0.4/2379");
        for count in 0..=urls.len() {
            let name = encode("a@b", &urls[..count]);
            assert_eq!(plain(&name), "a@b");
            let member = decode(Member { name, ..Member::default() });
            assert_eq!((&*member.name, &*member.client_ur_ls), ("a@b", &urls[..count]));
        }
    }

    #[test]
    fn a_member_with_client_urls_is_unchanged() {
        let (name, client_ur_ls) = ("a@shadow+http/b/1".into(), vec!["http://a:1".into()]);
        let member = Member { name, client_ur_ls, ..Member::default() };
        assert_eq!(decode(member.clone()), member);
    }
}
