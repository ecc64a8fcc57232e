//! `/etc/hosts` and `/etc/nsswitch.conf`. Both are read for each lookup, since they may change.

use std::net::IpAddr;

/// A missing file counts as an empty one.
fn read(path: &str) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(|line| line.split('#').next().unwrap_or_default().trim())
}

pub(crate) struct HostsFile(String);

impl HostsFile {
    pub(crate) fn read() -> Self {
        HostsFile(read("/etc/hosts"))
    }

    fn entries(&self) -> impl Iterator<Item = (IpAddr, &str)> {
        let of_line = |line| {
            let mut words = str::split_whitespace(line);
            let ip: IpAddr = words.next()?.parse().ok()?;
            Some(words.map(move |name| (ip, name.trim_end_matches('.'))))
        };
        lines(&self.0).filter_map(of_line).flatten()
    }

    pub(crate) fn addresses(&self, name: &str) -> Vec<IpAddr> {
        let name = name.trim_end_matches('.');
        self.entries().filter(|(_, it)| it.eq_ignore_ascii_case(name)).map(|(ip, _)| ip).collect()
    }

    pub(super) fn names(&self, ip: IpAddr) -> Vec<String> {
        self.entries().filter(|(it, _)| *it == ip).map(|(_, name)| name.to_owned()).collect()
    }
}

/// A source of addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Files,
    Dns,
}

/// The line `hosts:` of `/etc/nsswitch.conf`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Sources {
    pub(super) order: Vec<Source>,
    /// The line names a module of glibc, such as `mdns` or `resolve`.
    pub(super) has_modules: bool,
}

impl Sources {
    pub(super) fn read() -> Self {
        Self::parse(&read("/etc/nsswitch.conf"))
    }

    fn parse(text: &str) -> Self {
        let line = lines(text).find_map(|line| line.strip_prefix("hosts:")).unwrap_or_default();
        let (mut order, mut has_modules) = (Vec::new(), false);
        // Words such as `[NOTFOUND=return]` are actions.
        for word in line.split_whitespace().filter(|word| !word.contains(['[', '=', ']'])) {
            match word {
                "files" => order.push(Source::Files),
                "dns" => order.push(Source::Dns),
                _ => has_modules = true,
            }
        }
        // A module usually stands in for the missing source.
        if order.is_empty() || has_modules && order.len() < 2 {
            order = vec![Source::Files, Source::Dns];
        }
        Sources { order, has_modules }
    }
}

#[cfg(test)]
mod tests {
    use super::Source::{Dns, Files};
    use super::*;

    #[test]
    fn the_hosts_file_has_names_and_addresses() {
        let text =
            "# 10.0.0.1 no\n127.0.0.1\tlocalhost l # comment\r\n10.0.0.1 a\n10.0.0.1 B.\n::1 b\n";
        let hosts = HostsFile(text.to_owned());
        assert_eq!(hosts.names([10, 0, 0, 1].into()), ["a", "B"]);
        assert_eq!(hosts.names([127, 0, 0, 1].into()), ["localhost", "l"]);
        assert_eq!(
            hosts.addresses("b."),
            ["10.0.0.1", "::1"].map(|it| it.parse::<IpAddr>().unwrap())
        );
        assert!(hosts.addresses("no").is_empty());
    }

    #[test]
    fn nsswitch_sets_the_sources_and_their_order() {
        for (text, order, has_modules) in [
            ("", &[Files, Dns][..], false),
            ("passwd: files\nhosts: dns files # mdns", &[Dns, Files], false),
            ("hosts:\tfiles", &[Files], false),
            ("hosts: files resolve [ !UNAVAIL=return ]", &[Files, Dns], true),
        ] {
            assert_eq!(
                Sources::parse(text),
                Sources { order: order.to_vec(), has_modules },
                "{text}"
            );
        }
    }
}
