//! The table of what is measured: the name of each curve, and how the members' values make the cluster's.

/// How the cluster's value follows from its members' values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Total {
    /// Each member does a part of the work.
    Sum,
    /// All members do the same work, or the worst one matters.
    Max,
}

macro_rules! measures {
    ($(#[$doc:meta])* $type:ident { $($variant:ident $name:literal $total:ident;)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $type { $($variant,)* }

        impl $type {
            pub const ALL: [Self; [$($name,)*].len()] = [$(Self::$variant,)*];

            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            pub(crate) fn total(self) -> Total {
                match self { $(Self::$variant => Total::$total,)* }
            }
        }
    };
}

measures! {
    /// A number that only grows. Its curve is the growth per second.
    Counter {
        Puts "puts" Max;
        Deletes "deletes" Max;
        Ranges "ranges" Sum;
        Transactions "transactions" Max;
        LeaseRenewals "lease_renewals" Sum;
        WatchEvents "watch_events" Sum;
        FailedProposals "failed_proposals" Sum;
        LeaderChanges "leader_changes" Max;
        ReceivedBytes "received_bytes" Sum;
        SentBytes "sent_bytes" Sum;
        Writes "writes" Sum;
        Reads "reads" Sum;
        CpuSeconds "cpu_seconds" Max;
    }
}

measures! {
    /// A current value.
    Gauge {
        Keys "keys" Max;
        DatabaseBytes "database_bytes" Max;
        DatabaseInUseBytes "database_in_use_bytes" Max;
        MemoryBytes "memory_bytes" Max;
        Watchers "watchers" Sum;
        WatchLagRevisions "watch_lag_revisions" Max;
        WaitingProposals "waiting_proposals" Sum;
        OpenFiles "open_files" Max;
    }
}

measures! {
    /// A histogram of durations, with a curve for p50 and one for p99. The cluster's sum is that of the histograms.
    Latency {
        Write "write" Sum;
        Read "read" Sum;
        Queue "queue" Max;
        Log "log" Max;
        Apply "apply" Max;
        DatabaseCommit "database_commit" Max;
    }
}

const PERCENTILES: [(f64, &str); 2] = [(0.5, "p50"), (0.99, "p99")];

/// The source of a curve.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Measure {
    Counter(Counter),
    Gauge(Gauge),
    Percentile(Latency, f64),
}

impl Measure {
    /// The curves with these names, or all curves if there are no names.
    pub(crate) fn named(names: &[String]) -> Vec<(String, Measure)> {
        let counters = Counter::ALL.map(|it| (it.name().to_owned(), Measure::Counter(it)));
        let gauges = Gauge::ALL.map(|it| (it.name().to_owned(), Measure::Gauge(it)));
        let percentiles = Latency::ALL.into_iter().flat_map(|latency| {
            PERCENTILES.map(|(quantile, label)| {
                (
                    format!("{}_{label}_seconds", latency.name()),
                    Measure::Percentile(latency, quantile),
                )
            })
        });
        let all = counters.into_iter().chain(gauges).chain(percentiles);
        all.filter(|(name, _)| names.is_empty() || names.contains(name)).collect()
    }

    pub(crate) fn total(self) -> Total {
        match self {
            Measure::Counter(counter) => counter.total(),
            Measure::Gauge(gauge) => gauge.total(),
            Measure::Percentile(latency, _) => latency.total(),
        }
    }
}

/// Rounds a fraction to four significant digits, which keeps JSON responses short.
pub(crate) fn rounded(value: f64) -> f64 {
    const DIGITS: f64 = 4.0;
    if !value.is_normal() {
        return value;
    }
    let scale = 10_f64.powf((DIGITS - 1.0 - value.abs().log10().floor()).clamp(0.0, 12.0));
    (value * scale).round() / scale
}
