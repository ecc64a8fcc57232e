//! A member's settings, from its command line in `/debug/vars`.
//!
//! Only flags on the two lists below are serialized, so a new flag with a secret cannot reach a bundle.

use std::collections::BTreeMap;

use retcd_api::retcdpb::HostSettings;
use serde::Serialize;

/// Flags whose values are numbers, durations, booleans or fixed words.
const WITH_VALUE: &str = "allow-legacy-access \
    arbiter arbiter-log-bytes auth-token-ttl auto-compaction-mode auto-compaction-retention \
    auto-disarm-after auto-tls backend-batch-interval backend-batch-limit backup-copy-interval backup-max-age backup-max-copies \
    bcrypt-cost cipher-suites client-cert-auth compact-hash-check-time compaction-batch-limit compaction-sleep-interval \
    compress-values corrupt-check-time election-timeout enable-grpc-gateway enable-pprof enable-v2 experimental-client-threads \
    experimental-corrupt-check-time experimental-initial-corrupt-check experimental-request-memory-bytes \
    experimental-value-cache-bytes feature-gates force-new-cluster grpc-keepalive-interval grpc-keepalive-min-time \
    grpc-keepalive-timeout heartbeat-interval hold-cluster-version initial-cluster-state initial-election-tick-advance \
    leader-priority log-level max-concurrent-streams max-learners max-request-bytes max-snapshots max-txn-ops max-wals \
    memory-limit-bytes metrics observer peer-auto-tls peer-client-cert-auth pre-vote quota-backend-bytes raft-read-timeout raft-write-timeout replace-after \
    self-heal shadow snapshot-catchup-entries snapshot-count strict-reconfig-check tls-max-version tls-min-version \
    unsafe-no-fsync watch-progress-notify-interval";

/// Flags of which only the presence is kept.
const WITHOUT_VALUE: &str = "access-log auth-file auth-token backup-key-file backup-url cert-file client-crl-file config-file data-dir \
    discovery-endpoints discovery-srv encryption-key-command encryption-key-file join join-token listen-client-http-urls \
    listen-client-urls listen-metrics-urls listen-peer-urls peer-cert-file peer-crl-file peer-trusted-ca-file shadow-user \
    trusted-ca-file wal-dir";

#[derive(Debug, Clone, Default, Serialize)]
#[serde(transparent)]
pub struct Settings {
    /// Values by the name of the flag.
    flags: BTreeMap<&'static str, String>,
    #[serde(skip)]
    host: HostSettings,
}

impl Settings {
    pub fn parse<'a>(arguments: impl IntoIterator<Item = &'a str>) -> Self {
        let is_flag = |word: &str| word.starts_with('-') && word.parse::<i64>().is_err();
        let (mut flags, mut host) = (BTreeMap::new(), HostSettings::default());
        let mut words = arguments.into_iter().peekable();
        while let Some(word) = words.find(|word| is_flag(word)) {
            let word = word.trim_start_matches('-');
            let (name, value) = word
                .split_once('=')
                .unwrap_or_else(|| (word, words.next_if(|next| !is_flag(next)).unwrap_or("true")));
            match name {
                "data-dir" => value.clone_into(&mut host.data_dir),
                "wal-dir" => value.clone_into(&mut host.wal_dir),
                "encryption-key-file" => value.clone_into(&mut host.encryption_key_file),
                "join" => host.joins = true,
                _ => {}
            }
            let find = |list: &'static str| list.split(' ').find(|known| *known == name);
            flags.extend(find(WITH_VALUE).map(|name| (name, value.to_owned())));
            flags.extend(find(WITHOUT_VALUE).map(|name| (name, "(set)".to_owned())));
        }
        // A member with a configuration file ignores its other flags.
        if flags.contains_key("config-file") {
            flags.retain(|name, _| *name == "config-file");
        }
        Settings { flags, host }
    }

    pub(crate) fn host(&self) -> Option<&HostSettings> {
        self.is_complete().then_some(&self.host)
    }

    pub fn get(&self, flag: &str) -> Option<&str> {
        self.flags.get(flag).map(String::as_str)
    }

    /// Whether the member appears to be configured by flags, so that absent ones have their defaults. Its environment and its
    /// configuration file are not visible.
    pub fn is_complete(&self) -> bool {
        self.flags.contains_key("listen-peer-urls")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_flags_are_kept() {
        let kept = |line: &str| serde_json::to_string(&Settings::parse(line.split(' '))).unwrap();
        assert_eq!(
            kept(
                "etcd --pre-vote -max-wals=3 --discovery-password -x --backup-url s3://a:b@c --quota-backend-bytes -1 --new=y"
            ),
            r#"{"backup-url":"(set)","max-wals":"3","pre-vote":"true","quota-backend-bytes":"-1"}"#
        );
        assert_eq!(kept("etcd --max-wals 3 --config-file f"), r#"{"config-file":"(set)"}"#);
    }
}
