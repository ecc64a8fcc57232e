//! The etcdctl commands of a plan.

use crate::facts::{Facts, MemberFacts, Scope};

impl Facts {
    /// A command for the whole cluster, sent to a member that works.
    pub(crate) fn etcdctl(&self, words: &[&str]) -> String {
        self.etcdctl_at(self.best_endpoint(), words)
    }

    pub(crate) fn etcdctl_at(&self, endpoint: &str, words: &[&str]) -> String {
        self.request.shell.etcdctl(&[("endpoints", endpoint)], words)
    }

    /// A command that takes as long as the database needs.
    pub(super) fn slow_etcdctl_at(&self, endpoint: &str, words: &[&str]) -> String {
        self.request.shell.etcdctl(&[("endpoints", endpoint), ("command-timeout", "30m")], words)
    }

    pub(crate) fn best_endpoint(&self) -> &str {
        // Another process may answer at the client URL of a member that only its peers have heard.
        let best = self.with_keys().min_by_key(|it| {
            (it.seen.endpoint.is_empty(), !self.works(it), !it.serves_reads(), !it.is_voter())
        });
        best.map_or("", MemberFacts::endpoint)
    }

    /// The time in the file's name keeps a later plan from overwriting it.
    pub(crate) fn save(&self, endpoint: &str, label: &str) -> String {
        let label = label.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
        if self.request.scope == Scope::Service {
            // The console renews this plan every few seconds, and its text must stay selectable.
            let save = self.slow_etcdctl_at(endpoint, &["snapshot", "save"]);
            return format!("{save} snapshot-{label}-$(date +%s).db");
        }
        let file = format!("snapshot-{label}-{}.db", self.request.now);
        self.slow_etcdctl_at(endpoint, &["snapshot", "save", &file])
    }

    /// Repeats the examination, with one more member declared lost.
    pub(crate) fn doctor(&self, flags: &[&str], lost: Option<&MemberFacts>) -> String {
        let known = self.request.lost.iter().filter_map(|id| self.member(*id));
        let lost = known.chain(lost).map(MemberFacts::hex_id).collect::<Vec<_>>().join(",");
        let mut words = [&["doctor"], flags].concat();
        if !lost.is_empty() {
            words.extend(["--lost", &lost]);
        }
        if self.request.allows_large_hashes && flags.is_empty() {
            words.push("--hash-large");
        }
        // A given endpoint may be down, or may not belong to this cluster.
        let mut endpoints = vec![self.best_endpoint()];
        endpoints.retain(|it| !it.is_empty());
        for given in &self.request.endpoints {
            if !endpoints.iter().any(|it| crate::is_same(it, given)) {
                endpoints.push(given);
            }
        }
        self.etcdctl_at(&endpoints.join(","), &words)
    }
}
