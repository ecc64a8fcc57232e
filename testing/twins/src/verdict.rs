//! The verdict: where retcd's clients fared worse than etcd's, and whether repeats confirm it.

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserialize;

pub(crate) const ELECTION_TIMEOUT_MS: u32 = 1000;

/// What the clients of one cluster have measured.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Report {
    /// The longest time without progress, by activity.
    pauses_ms: BTreeMap<String, u32>,
    /// The number of losses, by what was lost. Includes the leases.
    losses: BTreeMap<String, u32>,
    pub(crate) leases: u32,
    pub(crate) lost_leases: u32,
}

/// The reports of one trial.
pub(crate) struct Twins {
    pub(crate) etcd: Report,
    pub(crate) retcd: Report,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Finding {
    kind: Kind,
    subject: String,
    etcd: u32,
    retcd: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Loss,
    Pause,
}

impl Report {
    /// The longest pause of writes for clients that began at the target, and at the other members.
    pub(crate) fn write_pauses_ms(&self) -> [u32; 2] {
        ["writes at the target", "writes at the others"].map(|name| self.pauses_ms[name])
    }
}

impl Twins {
    /// For a target that has lost its log. etcd may let it vote again, which can lose writes, so
    /// etcd is no oracle here.
    pub(crate) fn expect_refused_restart(&mut self) -> anyhow::Result<()> {
        let [_, of_retcd] = [&mut self.etcd, &mut self.retcd]
            .map(|report| report.losses.remove("service after the fault at the target"));
        anyhow::ensure!(of_retcd.is_some(), "a retcd member serves without its log");
        Ok(())
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (kind, of_etcd, of_retcd) in [
            (Kind::Loss, &self.etcd.losses, &self.retcd.losses),
            (Kind::Pause, &self.etcd.pauses_ms, &self.retcd.pauses_ms),
        ] {
            for (subject, &retcd) in of_retcd {
                let etcd = of_etcd.get(subject).copied().unwrap_or(0);
                let is_worse = match kind {
                    Kind::Loss => retcd > etcd,
                    Kind::Pause => retcd > 2 * etcd && retcd > ELECTION_TIMEOUT_MS,
                };
                if is_worse {
                    findings.push(Finding { kind, subject: subject.clone(), etcd, retcd });
                }
            }
        }
        findings
    }
}

/// Runs a trial, repeats it while it has findings, and returns those that recur.
///
/// A loss needs one repeat. A pause needs two: a split vote doubles the length of an election in
/// either cluster, and a long run has enough elections for two split votes in succession.
pub(crate) fn confirm(
    mut trial: impl FnMut() -> anyhow::Result<Vec<Finding>>,
) -> anyhow::Result<Vec<Finding>> {
    let (mut suspected, mut confirmed) = (trial()?, Vec::new());
    for decided in [Kind::Loss, Kind::Pause] {
        if suspected.is_empty() {
            break;
        }
        let repeat = trial()?;
        suspected.retain(|old| {
            repeat.iter().any(|new| new.kind == old.kind && new.subject == old.subject)
        });
        confirmed.extend(suspected.extract_if(.., |finding| finding.kind == decided));
    }
    Ok(confirmed)
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [target, others] = self.write_pauses_ms();
        write!(f, "writes pause {target} ms at the target, {others} ms at the others")?;
        self.losses.iter().try_for_each(|(subject, count)| write!(f, "; lost {subject}: {count}"))
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Finding { kind, subject, etcd, retcd } = self;
        match kind {
            Kind::Loss => write!(f, "lost {subject}: retcd {retcd}, etcd {etcd}"),
            Kind::Pause => write!(f, "pause of {subject}: retcd {retcd} ms, etcd {etcd} ms"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pauses(etcd: u32, retcd: u32) -> Vec<Finding> {
        let report =
            |ms| Report { pauses_ms: [("watches".into(), ms)].into(), ..Report::default() };
        Twins { etcd: report(etcd), retcd: report(retcd) }.findings()
    }

    fn losses(etcd: &[&str], retcd: &[&str]) -> Vec<Finding> {
        let report = |subjects: &[&str]| {
            let mut report = Report::default();
            for &subject in subjects {
                *report.losses.entry(subject.into()).or_default() += 1;
            }
            report
        };
        Twins { etcd: report(etcd), retcd: report(retcd) }.findings()
    }

    /// Also checks that exactly these trials are run.
    fn confirmed(trials: &[&[Finding]]) -> Vec<Finding> {
        let mut trials = trials.iter();
        let findings = confirm(|| Ok(trials.next().unwrap().to_vec())).unwrap();
        assert_eq!(trials.len(), 0);
        findings
    }

    #[test]
    fn a_pause_must_exceed_both_twice_etcds_and_an_election_timeout() {
        assert_eq!(pauses(100, 1000), []);
        assert_eq!(pauses(100, 1001).len(), 1);
        assert_eq!(pauses(1500, 3000), []);
        assert_eq!(pauses(1500, 3001).len(), 1);
    }

    #[test]
    fn only_the_same_loss_in_etcd_excuses_a_loss() {
        assert_eq!(losses(&["leases", "watches"], &["leases"]), []);
        assert_eq!(losses(&["watches"], &["leases"]).len(), 1);
        assert_eq!(losses(&["leases"], &["leases", "leases"]).len(), 1);
    }

    #[test]
    fn a_trial_without_findings_is_not_repeated() {
        assert_eq!(confirmed(&[&[]]), []);
    }

    #[test]
    fn only_the_same_finding_confirms_a_loss() {
        let loss = losses(&[], &["watches"]);
        assert_eq!(confirmed(&[&loss, &loss]), loss);
        assert_eq!(confirmed(&[&loss, &losses(&[], &["leases"])]), []);
        assert_eq!(confirmed(&[&loss, &pauses(100, 2000)]), []);
    }

    #[test]
    fn a_pause_needs_two_repeats() {
        let (pause, loss) = (pauses(100, 2000), losses(&[], &["leases"]));
        assert_eq!(confirmed(&[&pause, &pauses(200, 5000), &pause]), pause);
        let both = [pause, loss.clone()].concat();
        assert_eq!(confirmed(&[&both, &both, &[]]), loss);
    }
}
