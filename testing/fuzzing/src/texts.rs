//! What users write: flags, configuration files, and the values in them.

use std::collections::BTreeMap;

use retcd_config::{self as config, Sources};
use retcd_go_format::{duration, number, quote, time};
use retcd_net::url::{Url, split_host_port};
use retcd_net::{InitialCluster, UrlList};

/// The flags in the first line, and the configuration file in the others.
pub(crate) fn config(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let (line, file) = text.split_once('\n').unwrap_or((&text, ""));
    let load = |arguments: Vec<String>| {
        let sources = Sources {
            arguments,
            variables: BTreeMap::new(),
            read_file: &|_| Ok(file.as_bytes().to_vec()),
            default_host: &|| None,
        };
        config::load(&sources).is_ok()
    };
    let flags = line.split_whitespace().map(str::to_owned).collect();
    let are_flags_accepted = load(flags);
    load(vec!["--config-file=etcd.yaml".to_owned()]) && are_flags_accepted
}

pub(crate) fn config_examples() -> Vec<Vec<u8>> {
    let texts = [
        "--name a --initial-advertise-peer-urls http://10.0.0.1:2380 --initial-cluster a=http://10.0.0.1:2380\n\
         name: b\nlisten-client-urls: http://127.0.0.1:2379\nadvertise-client-urls: http://127.0.0.1:2379\n",
        "--auto-compaction-retention=5h --auto-compaction-mode periodic --max-txn-ops 0x80 --auth-token simple\n\
         {\"name\": \"b\", \"quota-backend-bytes\": 1, \"client-transport-security\": {\"auto-tls\": true}}",
        "--log-level debug --log-outputs stderr,stdout --cors http://a --heartbeat-interval 100\n\
         a: &a [x, y]\nb: [*a, *a]\nmax-wals: 5\n",
    ];
    texts.map(Vec::from).to_vec()
}

pub(crate) fn go_format(input: &[u8]) -> bool {
    let quoted = quote::quote(input);
    let unquoted = quote::unquote_prefix(quoted.as_bytes());
    assert_eq!(unquoted, Some((input.to_vec(), &b""[..])), "{quoted}");
    let _ = quote::unquote_prefix(input);
    let text = String::from_utf8_lossy(input);
    for radix in [0, 10, 16] {
        let _ = (number::parse_int(&text, radix), number::parse_uint(&text, radix));
    }
    let duration = duration::parse(&text);
    if let Ok(duration) = duration {
        assert_eq!(duration::parse(&duration::format(duration)), Ok(duration), "{text}");
    }
    let time = time::parse_rfc3339(&text);
    if let Some(time) = time {
        assert_eq!(time::parse_rfc3339(&time::format_rfc3339(time)), Some(time), "{text}");
    }
    duration.is_ok() || time.is_some() || number::parse_bool(&text).is_ok()
}

pub(crate) fn go_format_examples() -> Vec<Vec<u8>> {
    let texts = ["1h2m3.5s", "2026-01-02T03:04:05.678+09:00", "true"];
    texts.map(Vec::from).to_vec()
}

pub(crate) fn urls(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let _ = split_host_port(&text);
    if let Ok(url) = Url::parse(&text) {
        assert_eq!(Url::parse(url.as_str()).as_ref(), Ok(&url));
        let _ = (url.check_bindable(), url.check_advertisable(), url.port(), url.host());
    }
    if let Ok(cluster) = InitialCluster::parse(&text) {
        assert_eq!(InitialCluster::parse(&cluster.to_string()).as_ref(), Ok(&cluster));
        return true;
    }
    UrlList::parse(&text).is_ok()
}

pub(crate) fn url_examples() -> Vec<Vec<u8>> {
    let texts = [
        "http://127.0.0.1:2380,https://[::1]:1,unix://a:1",
        "a=http://a:1,a=http://b:1,b=https://c.example.com:65535",
    ];
    texts.map(Vec::from).to_vec()
}
