//! Computes metrics from measurements, and prints them.

use std::fmt::{self, Write as _};
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Serialize, Serializer};

use crate::cluster::StartTimes;
use crate::engine::{Load, Measurement};
use crate::process::Memory;
use crate::workload::compaction::Stall;
use crate::workload::floor::FloorTimes;
use crate::workload::idle_watches::IdleWatches;
use crate::workload::kubernetes::{Faults, Kind, KindTally, Measured};
use crate::workload::lists::Beside;
use crate::workload::neighbour::Window;
use crate::workload::overload::Overloaded;
use crate::workload::restart::Restarted;

/// Whether higher or lower values of a metric are better.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Better {
    Higher,
    Lower,
}

/// A metric. Its name ends with the unit, and is the key in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Metric {
    pub(crate) name: &'static str,
    pub(crate) better: Better,
}

macro_rules! metrics {
    ($($id:ident => $name:literal, $better:ident;)*) => {
        $(pub(crate) const $id: Metric = Metric { name: $name, better: Better::$better };)*
    };
}

metrics! {
    RATE => "rate_per_s", Higher;
    REQUESTS => "requests_per_s", Higher;
    P50 => "p50_ms", Lower;
    P90 => "p90_ms", Lower;
    P99 => "p99_ms", Lower;
    P999 => "p99.9_ms", Lower;
    MAX => "max_ms", Lower;
    MEAN => "mean_ms", Lower;
    SERVER_CPU => "server_cpu_us_per_unit", Lower;
    CLIENT_CPU => "client_cpu_us_per_unit", Lower;
    CPU_RATIO => "server_cpu_per_client_cpu", Lower;
    RSS => "rss_mib", Lower;
    ANONYMOUS => "anonymous_mib", Lower;
    WATCH_BYTES => "bytes_per_watch", Lower;
    EVENT_P50 => "event_p50_ms", Lower;
    EVENT_MAX => "event_max_ms", Lower;
    RESTART_RSS => "rss_after_restart_mib", Lower;
    RESTART_ANONYMOUS => "anonymous_after_restart_mib", Lower;
    LISTENING => "listening_s", Lower;
    FIRST_ANSWER => "first_answer_s", Lower;
    START_CPU => "start_cpu_s", Lower;
    QUIET_P50 => "quiet_p50_ms", Lower;
    QUIET_P99 => "quiet_p99_ms", Lower;
    QUIET_MAX => "quiet_max_ms", Lower;
    COMPACTING_P50 => "compacting_p50_ms", Lower;
    COMPACTING_P99 => "compacting_p99_ms", Lower;
    COMPACTING_MAX => "compacting_max_ms", Lower;
    COMPACTION => "compaction_s", Lower;
    COMPACTION_CPU => "compaction_window_cpu_s", Lower;
    EVENT_P99 => "event_p99_ms", Lower;
    MISSING => "events_missing", Lower;
    DOUBLED => "events_doubled", Lower;
    WITHOUT_PREVIOUS => "events_without_previous", Lower;
    PROGRESS => "progress_requests", Lower;
    WATCHES_ENDED => "watches_ended", Lower;
    BESIDE_P50 => "beside_p50_ms", Lower;
    BESIDE_P99 => "beside_p99_ms", Lower;
    BESIDE_MAX => "beside_max_ms", Lower;
    WITHIN_P50 => "within_p50_ms", Lower;
    WITHIN_P99 => "within_p99_ms", Lower;
    BEYOND_P50 => "beyond_p50_ms", Lower;
    BEYOND_P99 => "beyond_p99_ms", Lower;
    ADMITTED => "beyond_admitted_per_s", Lower;
    LISTS => "lists_s", Lower;
    LISTED => "read_mib", Higher;
    PEAK => "peak_per_s", Higher;
    OFFERED => "offered_per_s", Higher;
    GOODPUT => "goodput_per_s", Higher;
    GOODPUT_SHARE => "goodput_per_peak", Higher;
    GROWTH => "memory_growth_mib", Lower;
    ELECTIONS => "elections", Lower;
    RECOVERY => "recovery_s", Lower;
    SYNC_P50 => "fdatasync_p50_ms", Lower;
    SYNC_P99 => "fdatasync_p99_ms", Lower;
    ECHO_P50 => "grpc_echo_p50_ms", Lower;
    ECHO_P99 => "grpc_echo_p99_ms", Lower;
    FLOOR_P50 => "floor_p50_ms", Lower;
    FLOOR_P99 => "floor_p99_ms", Lower;
}

/// The value of a metric.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Figure {
    pub(crate) metric: Metric,
    pub(crate) value: f64,
}

/// The results of one run.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Report {
    pub(crate) workload: String,
    /// The unit of the rate and of CPU times.
    pub(crate) unit: &'static str,
    #[serde(serialize_with = "as_map")]
    pub(crate) figures: Vec<Figure>,
    pub(crate) units: u64,
    pub(crate) errors: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) first_error: Option<String>,
}

fn as_map<S: Serializer>(figures: &[Figure], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(figures.iter().map(|figure| (figure.metric.name, figure.value)))
}

impl Report {
    pub(crate) fn empty(workload: &str) -> Report {
        Report {
            workload: workload.to_owned(),
            unit: "",
            figures: Vec::new(),
            units: 0,
            errors: 0,
            first_error: None,
        }
    }

    fn add(&mut self, metric: Metric, value: f64) {
        self.figures.push(Figure { metric, value });
    }

    fn add_counts(&mut self, measured: &Measurement) {
        self.units += measured.tally.units;
        self.errors += measured.tally.errors;
        if self.first_error.is_none() {
            self.first_error.clone_from(&measured.tally.first_error);
        }
    }

    pub(crate) fn value(&self, metric: Metric) -> Option<f64> {
        self.figures.iter().find(|figure| figure.metric == metric).map(|figure| figure.value)
    }

    /// The report of a workload that was measured in one window.
    pub(crate) fn of_load(workload: &str, unit: &'static str, measured: &Measurement) -> Report {
        let mut report = Report { unit, ..Report::empty(workload) };
        report.add_counts(measured);
        report.add_rates(measured);
        // Without requests there are no latencies.
        if measured.tally.requests > 0 {
            for (metric, value) in quantiles(&measured.tally.latencies) {
                report.add(metric, value);
            }
        }
        report.add_cpu_times(measured);
        report
    }

    fn add_rates(&mut self, measured: &Measurement) {
        let seconds = measured.window.as_secs_f64();
        let tally = &measured.tally;
        self.add(RATE, measured.rate());
        if tally.requests != tally.units {
            self.add(REQUESTS, tally.requests as f64 / seconds);
        }
    }

    fn add_cpu_times(&mut self, measured: &Measurement) {
        let units = measured.tally.units;
        if units == 0 {
            return;
        }
        let per_unit = |cpu: Duration| cpu.as_secs_f64() * 1e6 / units as f64;
        if let Some(server) = measured.server_cpu {
            self.add(SERVER_CPU, per_unit(server));
            if !measured.client_cpu.is_zero() {
                self.add(CPU_RATIO, server.as_secs_f64() / measured.client_cpu.as_secs_f64());
            }
        }
        self.add(CLIENT_CPU, per_unit(measured.client_cpu));
    }

    /// Requests without an answer and wrong events are errors.
    pub(crate) fn of_kubernetes(title: &str, measured: &Measured) -> Report {
        let Measured { all, kinds, delays, faults, .. } = measured;
        let mut report = Report { unit: "write", ..Report::empty(title) };
        report.add_counts(all);
        report.add_rates(all);
        report.add_cpu_times(all);
        let Faults { missing, doubled, without_previous } = *faults;
        if delays.requests > 0 {
            report.add(EVENT_P50, millis(delays.latencies.value_at_quantile(0.5)));
            report.add(EVENT_P99, millis(delays.latencies.value_at_quantile(0.99)));
        }
        report.add(MISSING, missing as f64);
        report.add(DOUBLED, doubled as f64);
        report.add(WITHOUT_PREVIOUS, without_previous as f64);
        report.add(PROGRESS, measured.progress_requests as f64);
        report.add(WATCHES_ENDED, measured.watches_ended as f64);
        for kind in kinds {
            let answers = &kind.answers;
            let [due, answered, failed, p50, p99] = kind.kind.metrics();
            report.add(due, kind.due as f64);
            report.add(answered, answers.requests as f64);
            report.add(failed, answers.errors as f64);
            if answers.requests > 0 {
                report.add(p50, millis(answers.latencies.value_at_quantile(0.5)));
                report.add(p99, millis(answers.latencies.value_at_quantile(0.99)));
            }
        }
        let due: u64 = kinds.iter().map(|kind| kind.due).sum();
        let unanswered: u64 = kinds.iter().map(KindTally::unanswered).sum();
        report.add_errors(unanswered, || {
            format!("the servers did not keep up: {unanswered} of {due} requests had no answer at the end")
        });
        report.add_errors(faults.sum(), || {
            format!("{missing} events missing, {doubled} doubled or late, {without_previous} without the previous value")
        });
        report
    }

    fn add_errors(&mut self, count: u64, describe: impl FnOnce() -> String) {
        self.errors += count;
        if count > 0 {
            self.first_error.get_or_insert_with(describe);
        }
    }

    fn add_window(&mut self, window: &Measurement, [p50, p99, max]: [Metric; 3]) {
        self.add_counts(window);
        let latencies = &window.tally.latencies;
        self.add(p50, millis(latencies.value_at_quantile(0.5)));
        self.add(p99, millis(latencies.value_at_quantile(0.99)));
        self.add(max, millis(latencies.max()));
    }

    pub(crate) fn of_stall(stall: &Stall) -> Report {
        let mut report = Report { unit: "put", ..Report::empty("compact") };
        report.add_window(&stall.quiet, [QUIET_P50, QUIET_P99, QUIET_MAX]);
        report.add_window(&stall.compacting, [COMPACTING_P50, COMPACTING_P99, COMPACTING_MAX]);
        report.add(COMPACTION, stall.took.as_secs_f64());
        if let Some(cpu) = stall.compacting.server_cpu {
            report.add(COMPACTION_CPU, cpu.as_secs_f64());
        }
        report
    }

    pub(crate) fn of_lists(beside: &Beside) -> Report {
        let mut report = Report { unit: beside.unit, ..Report::empty("lists") };
        report.add_window(&beside.quiet, [QUIET_P50, QUIET_P99, QUIET_MAX]);
        report.add_window(&beside.listing, [BESIDE_P50, BESIDE_P99, BESIDE_MAX]);
        if let Some(growth) = beside.growth_bytes {
            report.add(GROWTH, mib(growth));
        }
        report.add(LISTS, beside.took.as_secs_f64());
        report.add(LISTED, mib(beside.read_bytes));
        report
    }

    /// Refused and late puts of the overload are no errors: they are what it is about.
    pub(crate) fn of_overload(overloaded: &Overloaded) -> Report {
        let Overloaded { peak, overload, growth_bytes, elections, recovery } = overloaded;
        let mut report = Report { unit: "put", ..Report::empty("overload") };
        report.add_counts(peak);
        let tally = &overload.tally;
        let offered = (tally.requests + tally.errors) as f64 / overload.window.as_secs_f64();
        report.add(PEAK, peak.rate());
        report.add(OFFERED, offered);
        report.add(GOODPUT, overload.rate());
        report.add(GOODPUT_SHARE, overload.rate() / peak.rate());
        if let Some(bytes) = growth_bytes {
            report.add(GROWTH, *bytes as f64 / f64::from(1 << 20));
        }
        report.add(ELECTIONS, *elections as f64);
        // Missing if the rate did not come back.
        if let Some(recovery) = recovery {
            report.add(RECOVERY, recovery.as_secs_f64());
        }
        report
    }

    /// The neighbour's refusals are no errors.
    pub(crate) fn of_neighbour([alone, within, beyond]: &[Vec<Window>; 3]) -> Report {
        let mut report = Report { unit: "put", ..Report::empty("neighbour") };
        let windows = [
            (alone, [QUIET_P50, QUIET_P99]),
            (within, [WITHIN_P50, WITHIN_P99]),
            (beyond, [BEYOND_P50, BEYOND_P99]),
        ];
        let median = |windows: &[Window], of: &dyn Fn(&Window) -> f64| {
            Spread::of(windows.iter().map(of).collect()).map_or(0.0, |spread| spread.median)
        };
        for (windows, [p50, p99]) in windows {
            for window in windows {
                report.add_counts(&window.others);
            }
            for (metric, quantile) in [(p50, 0.5), (p99, 0.99)] {
                let at =
                    |it: &Window| millis(it.others.tally.latencies.value_at_quantile(quantile));
                report.add(metric, median(windows, &at));
            }
        }
        report.add(ADMITTED, median(beyond, &|window| window.admitted));
        report
    }

    pub(crate) fn of_floor(times: &FloorTimes) -> Report {
        let mut report = Report { unit: "put", ..Report::empty("floor") };
        report.add_counts(&times.echo);
        let [sync, echo] = [&times.sync.latencies, &times.echo.tally.latencies];
        report.add(SYNC_P50, millis(sync.value_at_quantile(0.5)));
        report.add(SYNC_P99, millis(sync.value_at_quantile(0.99)));
        report.add(ECHO_P50, millis(echo.value_at_quantile(0.5)));
        report.add(ECHO_P99, millis(echo.value_at_quantile(0.99)));
        let logged = &times.logged.tally.latencies;
        report.add(FLOOR_P50, millis(logged.value_at_quantile(0.5)));
        report.add(FLOOR_P99, millis(logged.value_at_quantile(0.99)));
        report
    }

    pub(crate) fn of_memory(memory: Memory) -> Report {
        let mut report = Report::empty("memory");
        report.add(RSS, mib(memory.rss_bytes));
        report.add(ANONYMOUS, mib(memory.anonymous_bytes));
        report
    }

    pub(crate) fn of_idle_watches(workload: &'static str, watches: &IdleWatches) -> Report {
        let mut report = Report::empty(workload);
        report.add(WATCH_BYTES, watches.bytes_each);
        let delay =
            |at: usize| watches.delays.get(at).map_or(0.0, |delay| delay.as_secs_f64() * 1e3);
        report.add(EVENT_P50, delay(watches.delays.len() / 2));
        report.add(EVENT_MAX, delay(watches.delays.len().saturating_sub(1)));
        report
    }

    pub(crate) fn of_restart(restarted: &Restarted) -> Report {
        let StartTimes { listening, first_answer, cpu } = restarted.times;
        let mut report = Report::empty("restart");
        report.add(LISTENING, listening.as_secs_f64());
        report.add(FIRST_ANSWER, first_answer.as_secs_f64());
        report.add(START_CPU, cpu.as_secs_f64());
        report.add(RESTART_RSS, mib(restarted.memory.rss_bytes));
        report.add(RESTART_ANONYMOUS, mib(restarted.memory.anonymous_bytes));
        report
    }
}

impl Report {
    /// Prints the figures of each kind of request on one line.
    fn fmt_kinds(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut header = Some(["due", "answered", "failed", "p50_ms", "p99_ms"]);
        for kind in Kind::ALL {
            let figures = kind.metrics().map(|metric| self.value(metric));
            if figures[0].is_none() {
                continue;
            }
            if let Some(names) = header.take() {
                write!(f, "\n  {:<28}", "")?;
                names.iter().try_for_each(|name| write!(f, " {name:>12}"))?;
            }
            write!(f, "\n  {:<28}", kind.name())?;
            for figure in figures {
                write!(f, " {:>12}", figure.map_or_else(|| "–".to_owned(), rounded))?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.workload)?;
        if !self.unit.is_empty() {
            write!(f, ": {} x {}", self.units, self.unit)?;
        }
        if let Some(error) = &self.first_error {
            write!(f, "\n  {} errors, the first: {error}", self.errors)?;
        }
        for Figure { metric, value } in &self.figures {
            if !Kind::ALL.iter().any(|kind| kind.metrics().contains(metric)) {
                write!(f, "\n  {:<28} {:>12}", metric.name, rounded(*value))?;
            }
        }
        self.fmt_kinds(f)
    }
}

fn quantiles(latencies: &Histogram<u64>) -> [(Metric, f64); 6] {
    let at = |quantile| millis(latencies.value_at_quantile(quantile));
    [
        (P50, at(0.5)),
        (P90, at(0.9)),
        (P99, at(0.99)),
        (P999, at(0.999)),
        (MAX, millis(latencies.max())),
        (MEAN, latencies.mean() / 1e6),
    ]
}

pub(crate) fn millis(nanos: u64) -> f64 {
    nanos as f64 / 1e6
}

pub(crate) fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Formats a value with three significant digits, but with all digits before the decimal point.
pub(crate) fn rounded(value: f64) -> String {
    let magnitude = if value == 0.0 { 0 } else { value.abs().log10().floor() as i32 };
    let decimals = usize::try_from(2 - magnitude).unwrap_or(0);
    let mut text = format!("{value:.decimals$}");
    if value.abs() >= 1e4 {
        let digits = text.trim_start_matches('-').len();
        let sign = text.len() - digits;
        // From right to left, so that earlier positions do not change.
        for position in (1..digits).rev().filter(|position| (digits - position) % 3 == 0) {
            text.insert(sign + position, ',');
        }
    }
    text
}

/// The minimum, median and maximum of a metric over several runs.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Spread {
    pub(crate) min: f64,
    pub(crate) median: f64,
    pub(crate) max: f64,
    pub(crate) runs: Vec<f64>,
}

impl Spread {
    /// `None` without runs.
    pub(crate) fn of(runs: Vec<f64>) -> Option<Spread> {
        let mut sorted = runs.clone();
        sorted.sort_by(f64::total_cmp);
        let (&min, &max) = (sorted.first()?, sorted.last()?);
        let (low, high) = (sorted[(sorted.len() - 1) / 2], sorted[sorted.len() / 2]);
        Some(Spread { min, median: f64::midpoint(low, high), max, runs })
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&rounded(self.median))?;
        if self.runs.len() > 1 {
            write!(f, " ({}–{})", rounded(self.min), rounded(self.max))?;
        }
        Ok(())
    }
}

/// Describes a load for the title of a report.
pub(crate) fn describe(load: &Load) -> String {
    let mut out = format!("{} connections, {} clients", load.connections, load.clients);
    match load.rate {
        Some(rate) => write!(out, ", {rate} requests/s"),
        None => write!(out, ", closed loop"),
    }
    .expect("writing to a string cannot fail");
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::Tally;

    fn measured(latencies_ms: &[u64], units: u64, server_cpu: Option<Duration>) -> Measurement {
        let mut tally = Tally::new();
        for &latency in latencies_ms {
            tally.record(Duration::from_millis(latency), units);
        }
        Measurement {
            window: Duration::from_secs(2),
            tally,
            server_cpu,
            client_cpu: Duration::from_millis(10),
        }
    }

    fn near(value: Option<f64>, expected: f64) {
        let value = value.expect("the figure is there");
        assert!((value - expected).abs() <= expected * 0.002, "{value} is not {expected}");
    }

    #[test]
    fn rates_and_cpu_times_are_per_unit() {
        let latencies: Vec<u64> = (1..=100).collect();
        let report =
            Report::of_load("x", "key", &measured(&latencies, 10, Some(Duration::from_millis(20))));
        near(report.value(RATE), 500.0);
        near(report.value(REQUESTS), 50.0);
        near(report.value(SERVER_CPU), 20.0);
        near(report.value(CLIENT_CPU), 10.0);
        near(report.value(CPU_RATIO), 2.0);
        near(report.value(P50), 50.0);
        near(report.value(P99), 99.0);
        near(report.value(MAX), 100.0);
        near(report.value(MEAN), 50.5);
    }

    #[test]
    fn a_window_without_requests_has_no_latencies() {
        let report = Report::of_load("x", "key", &measured(&[], 1, Some(Duration::ZERO)));
        near(report.value(RATE), 0.0);
        assert_eq!(report.value(P50), None);
        assert_eq!(report.value(SERVER_CPU), None);
    }

    #[test]
    fn without_a_process_id_there_is_no_server_cpu_time() {
        let report = Report::of_load("x", "key", &measured(&[5], 1, None));
        assert_eq!(report.value(SERVER_CPU), None);
        assert_eq!(report.value(REQUESTS), None, "one unit per request needs no second rate");
    }

    #[test]
    fn latencies_above_the_maximum_count_as_the_maximum() {
        let report = Report::of_load("x", "key", &measured(&[1_000_000_000], 1, None));
        assert!(report.value(MAX).unwrap() >= 119_000.0);
    }

    #[test]
    fn figures_are_a_map_in_json() {
        let report = Report::of_load("x", "key", &measured(&[5], 1, None));
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["figures"]["rate_per_s"], 0.5);
        assert_eq!(json["unit"], "key");
        assert!(json.get("first_error").is_none());
    }

    #[test]
    fn requests_of_one_kind_share_a_line() {
        let values = [20.0, 18.0, 2.0, 1.5, 30.0];
        let figures = Kind::PodCreate.metrics().into_iter().zip(values);
        let figures = figures.map(|(metric, value)| Figure { metric, value }).collect();
        let text = Report { figures, ..Report::empty("x") }.to_string();
        let lines: Vec<Vec<_>> =
            text.lines().map(|line| line.split_ascii_whitespace().collect()).collect();
        let header = vec!["due", "answered", "failed", "p50_ms", "p99_ms"];
        let row = vec!["pod_create", "20.0", "18.0", "2.00", "1.50", "30.0"];
        assert_eq!(lines, [vec!["x"], header, row]);
    }

    #[test]
    fn figures_have_three_significant_digits() {
        let shown =
            [0.0, 0.012_345, 1.234_5, 12.345, 999.6, 1_234.5, 12_345.0, 1_234_567.0, -20_000.0];
        let texts: Vec<_> = shown.into_iter().map(rounded).collect();
        let expected =
            ["0.00", "0.0123", "1.23", "12.3", "1000", "1234", "12,345", "1,234,567", "-20,000"];
        assert_eq!(texts, expected);
    }

    #[test]
    fn a_spread_has_the_median_of_its_runs() {
        assert_eq!(Spread::of(vec![]), None);
        let odd = Spread::of(vec![3.0, 1.0, 2.0]).unwrap();
        assert_eq!((odd.min, odd.median, odd.max), (1.0, 2.0, 3.0));
        assert_eq!(odd.runs, [3.0, 1.0, 2.0], "runs stay in their order");
        let even = Spread::of(vec![4.0, 1.0]).unwrap();
        assert_eq!(even.to_string(), "2.50 (1.00–4.00)");
    }
}
