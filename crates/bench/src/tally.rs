//! The latencies and error counts that a benchmark collects, and the report of the send benchmark.

use std::fmt::{Display, Formatter};
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

/// Higher latencies are recorded as this value, as clients time out long before.
const LATENCY_NS_MAX: u64 = 60_000_000_000;
/// Significant digits of recorded latencies: the error is at most 0.1 %.
const SIGNIFICANT_DIGITS: u8 = 3;

/// The latencies and errors of one connection, or the merged results of several.
pub(super) struct Tally {
    latencies_ns: Histogram<u64>,
    by_second: Vec<u64>,
    pub(super) errors: u64,
    /// Text of the first error.
    first_error: Option<String>,
    /// CPU time of the generator during the measurement.
    pub(super) cpu_ns: u64,
}

impl Tally {
    pub(super) fn new() -> Self {
        let latencies_ns = Histogram::new_with_bounds(1, LATENCY_NS_MAX, SIGNIFICANT_DIGITS)
            .expect("constant bounds that the histogram documents as valid");
        Self { latencies_ns, by_second: Vec::new(), errors: 0, first_error: None, cpu_ns: 0 }
    }

    #[inline]
    pub(super) fn record_latency(&mut self, latency_ns: u64) {
        self.latencies_ns.saturating_record(latency_ns);
    }

    /// Counts sends that were acknowledged this long after the start of the measurement.
    pub(super) fn count_in_second(&mut self, elapsed: Duration, acked: u64) {
        let second = elapsed.as_secs() as usize;
        self.by_second.resize(self.by_second.len().max(second + 1), 0);
        self.by_second[second] += acked;
    }

    /// Counts a response with the error code `code`. Only the first error's text is kept.
    #[cold]
    pub(super) fn record_refusal(&mut self, code: i32, remark: impl FnOnce() -> String) {
        self.errors += 1;
        if self.first_error.is_none() {
            self.first_error = Some(format!("code {code}: {}", remark()));
        }
    }

    /// Keeps `what` if it is the first error. The caller increments `errors`.
    #[cold]
    pub(super) fn record_error(&mut self, what: &str) {
        if self.first_error.is_none() {
            self.first_error = Some(what.to_owned());
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.latencies_ns.add(&other.latencies_ns).expect("both have the same bounds");
        for (second, acked) in (0..).zip(other.by_second) {
            self.count_in_second(Duration::from_secs(second), acked);
        }
        self.errors += other.errors;
        self.cpu_ns += other.cpu_ns;
        if self.first_error.is_none() {
            self.first_error = other.first_error;
        }
    }

    /// Returns the number of recorded latencies.
    pub(super) fn latency_count(&self) -> u64 {
        self.latencies_ns.len()
    }

    pub(super) fn first_error(&self) -> Option<String> {
        self.first_error.clone()
    }

    pub(super) fn latencies(&self) -> Latencies {
        let at = |quantile| self.latencies_ns.value_at_quantile(quantile) as f64 / 1e3;
        Latencies {
            p50_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p999_us: at(0.999),
            max_us: self.latencies_ns.max() as f64 / 1e3,
        }
    }

    /// Builds the report of a measurement that lasted `measured_s` seconds.
    pub(super) fn report(&self, measured_s: f64) -> SendReport {
        let acked = self.latency_count();
        SendReport {
            acked,
            acked_per_s: (acked as f64 / measured_s).round(),
            acked_by_second: self.by_second.clone(),
            errors: self.errors,
            latencies: self.latencies(),
            generator_ns_per_message: (self.cpu_ns as f64 / acked.max(1) as f64).round(),
            first_error: self.first_error(),
        }
    }
}

/// Percentiles and maximum of latencies, in µs.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(super) struct Latencies {
    pub(super) p50_us: f64,
    pub(super) p90_us: f64,
    pub(super) p99_us: f64,
    pub(super) p999_us: f64,
    pub(super) max_us: f64,
}

impl Display for Latencies {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        let Self { p50_us, p90_us, p99_us, p999_us, max_us } = self;
        write!(
            f,
            "p50 {p50_us:.0} µs, p90 {p90_us:.0} µs, p99 {p99_us:.0} µs, p99.9 {p999_us:.0} µs, max {max_us:.0} µs"
        )
    }
}

/// Report of the send benchmark. A latency is measured from when a request is written into the send buffer until its response is
/// read.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct SendReport {
    /// Sends that were answered with code 0 during the measurement.
    pub(super) acked: u64,
    /// Acknowledged sends per second.
    pub(super) acked_per_s: f64,
    /// The acknowledged sends of each second, up to the last one with a response.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) acked_by_second: Vec<u64>,
    /// Refused sends, sends in flight on connections that broke, and failed connection attempts, including
    /// the warm-up.
    pub(super) errors: u64,
    #[serde(flatten)]
    pub(super) latencies: Latencies,
    /// CPU time of the generator itself per acknowledged message.
    pub(super) generator_ns_per_message: f64,
    /// `None` if there was no error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first_error: Option<String>,
}

/// Writes the number of errors and the first of them.
pub(super) fn write_errors(f: &mut Formatter<'_>, errors: u64, first: Option<&str>) -> std::fmt::Result {
    writeln!(f, "errors        {errors}")?;
    first.map_or(Ok(()), |error| writeln!(f, "first error   {error}"))
}

impl Display for SendReport {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "acknowledged  {} ({:.0} a second)", self.acked, self.acked_per_s)?;
        write_errors(f, self.errors, self.first_error.as_deref())?;
        writeln!(f, "latency       {}", self.latencies)?;
        write!(f, "generator     {:.0} ns of CPU a message", self.generator_ns_per_message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_sums_the_counts_of_all_threads() {
        let mut all = Tally::new();
        for thread in 0..2 {
            let mut tally = Tally::new();
            for latency_us in 1..=500 {
                tally.record_latency((thread * 500 + latency_us) * 1000);
            }
            tally.record_refusal(14, || format!("thread {thread}"));
            tally.cpu_ns = 50_000;
            all.merge(tally);
        }
        let report = all.report(0.5);
        assert_eq!((report.acked, report.errors, report.acked_per_s), (1000, 2, 2000.0));
        assert_eq!(report.first_error.as_deref(), Some("code 14: thread 0"));
        assert_eq!(report.generator_ns_per_message, 100.0);
        let latencies = report.latencies;
        for (value, expected) in
            [(latencies.p50_us, 500.0), (latencies.p99_us, 990.0), (latencies.max_us, 1000.0)]
        {
            assert!((value / expected - 1.0_f64).abs() < 0.002, "{value} is not {expected}");
        }
    }
}
