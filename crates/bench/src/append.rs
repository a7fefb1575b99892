//! Measures appends to a file, by write calls and through a memory map: the time per write by write size and
//! flush policy.
//!
//! The file's blocks have been written before, as those of a recycled log segment are. Each combination of write method, flush
//! policy and write size is measured for a fixed time and begins with a fully synced file. At the file's end, writes start over
//! at its beginning, as a log would go on in its next segment.

use std::fmt::{Display, Formatter, Write as _};
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Args;
use memmap2::{MmapMut, MmapOptions};
use serde::Serialize;

use super::args::seconds;

/// Bytes per write.
const WRITE_SIZES: [usize; 9] = [16, 64, 256, 1 << 10, 4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20];
/// The interval of `FlushPolicy::Periodic`, RocketMQ's default `flushIntervalCommitLog`.
const FLUSH_PERIOD: Duration = Duration::from_millis(500);
/// The clock is read once per `CLOCK_CHECK_WRITES` writes or `CLOCK_CHECK_BYTES` bytes, whichever comes first, because reading it
/// costs as much as a small write.
const CLOCK_CHECK_WRITES: u64 = 64;
const CLOCK_CHECK_BYTES: usize = 1 << 20;

/// Arguments of `bench append`.
#[derive(Args, Clone, Debug)]
pub(super) struct AppendArgs {
    /// Directory of the temporary file
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// File size in MiB
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u64).range(16..=4096))]
    file_mib: u64,
    /// The number of seconds for which each case is measured in each round
    #[arg(long, default_value_t = 0.5, value_parser = seconds)]
    seconds: f64,
    /// The number of rounds. The report shows the median of the rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Write a throughput chart to this SVG file
    #[arg(long)]
    svg: Option<PathBuf>,
    /// Print the report as one line of JSON
    #[arg(long)]
    pub(super) json: bool,
}

/// How bytes are written to the file: by system call or through a memory map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum WriteMethod {
    Pwrite,
    Mmap,
}

const WRITE_METHODS: [(WriteMethod, &str); 2] =
    [(WriteMethod::Pwrite, "pwrite"), (WriteMethod::Mmap, "mmap")];

/// The times at which written bytes are flushed to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum FlushPolicy {
    Never,
    Periodic,
    Each,
}

const FLUSH_POLICIES: [(FlushPolicy, &str); 3] = [
    (FlushPolicy::Never, "no flush"),
    (FlushPolicy::Periodic, "every 500 ms"),
    (FlushPolicy::Each, "each write"),
];

/// Result for one combination of write method, flush policy and size.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
struct Measurement {
    #[serde(rename = "way")]
    method: WriteMethod,
    flush: FlushPolicy,
    size: usize,
    /// Microseconds per write, as the median of all rounds.
    us_per_write: f64,
}

impl Measurement {
    fn mib_per_s(&self) -> f64 {
        self.size as f64 / self.us_per_write / 1.048_576
    }
}

/// The results for all combinations of write method, flush policy and write size.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct AppendReport {
    cells: Vec<Measurement>,
}

impl AppendReport {
    fn measurement(&self, method: WriteMethod, flush: FlushPolicy, size: usize) -> Option<&Measurement> {
        self.cells.iter().find(|cell| (cell.method, cell.flush, cell.size) == (method, flush, size))
    }
}

impl Display for AppendReport {
    /// Writes a Markdown table of microseconds per write.
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        let columns = || {
            FLUSH_POLICIES.iter().flat_map(|flush| WRITE_METHODS.iter().map(move |method| (flush, method)))
        };
        write!(f, "| bytes |")?;
        columns().try_for_each(|((_, flush), (_, method))| write!(f, " {method}, {flush} |"))?;
        write!(f, "\n|---:|")?;
        columns().try_for_each(|_| write!(f, "---:|"))?;
        for size in WRITE_SIZES {
            write!(f, "\n| {size} |")?;
            for ((flush, _), (method, _)) in columns() {
                let us = self.measurement(*method, *flush, size).map_or(f64::NAN, |cell| cell.us_per_write);
                let decimals = if us < 10.0 { 2 } else { 0 };
                write!(f, " {us:.decimals$} |")?;
            }
        }
        Ok(())
    }
}

/// Measures all combinations of write method, flush policy and write size one after the other, `args.rounds` times
/// each.
pub(super) fn measure(args: &AppendArgs) -> anyhow::Result<AppendReport> {
    let mut segment = BenchmarkFile::create(args)?;
    let duration = Duration::from_secs_f64(args.seconds);
    let mut cells = Vec::new();
    for size in WRITE_SIZES {
        for (flush, _) in FLUSH_POLICIES {
            let mut samples = WRITE_METHODS.map(|_| Vec::new());
            for _ in 0..args.rounds {
                for ((method, _), samples) in WRITE_METHODS.iter().zip(&mut samples) {
                    samples.push(segment.append(*method, flush, size, duration)?);
                }
            }
            for ((method, _), mut samples) in WRITE_METHODS.into_iter().zip(samples) {
                samples.sort_by(f64::total_cmp);
                cells.push(Measurement { method, flush, size, us_per_write: samples[samples.len() / 2] });
            }
        }
    }
    let report = AppendReport { cells };
    if let Some(path) = &args.svg {
        std::fs::write(path, draw_svg_chart(&report)).with_context(|| format!("write {}", path.display()))?;
    }
    Ok(report)
}

/// A temporary file whose blocks are all allocated and durable.
struct BenchmarkFile {
    file: File,
    map: MmapMut,
}

impl BenchmarkFile {
    /// Creates an unlinked file of `args.file_mib` MiB, fills it with zeros and maps it.
    #[allow(unsafe_code)]
    fn create(args: &AppendArgs) -> anyhow::Result<Self> {
        let path = args.dir.join(format!("append-{}", std::process::id()));
        let created = OpenOptions::new().read(true).write(true).create_new(true).open(&path);
        let file = created.with_context(|| format!("make {}", path.display()))?;
        // The file is unlinked so that no other process can open it and it disappears when this process ends.
        std::fs::remove_file(&path).context("remove the file's name")?;
        let zeros = vec![0; 1 << 20];
        for mib in 0..args.file_mib {
            file.write_all_at(&zeros, mib << 20).context("fill the file")?;
        }
        file.sync_all().context("sync the file")?;
        // SAFETY: the file has no name, so no other process truncates or writes it.
        let map = unsafe { MmapOptions::new().map_mut(&file) }.context("map the file")?;
        Ok(Self { file, map })
    }

    /// Appends for `duration` and returns the mean microseconds per write.
    fn append(
        &mut self,
        method: WriteMethod,
        flush: FlushPolicy,
        size: usize,
        duration: Duration,
    ) -> anyhow::Result<f64> {
        let data = vec![0xA5; size];
        let writes_per_check = if flush == FlushPolicy::Each {
            1
        } else {
            CLOCK_CHECK_WRITES.min((CLOCK_CHECK_BYTES / size) as u64)
        };
        let (mut at, mut flushed, mut writes) = (0, 0, 0_u64);
        let began = Instant::now();
        let mut flushed_at = began;
        let took = loop {
            for _ in 0..writes_per_check {
                if at + size > self.map.len() {
                    if flush != FlushPolicy::Never {
                        self.flush(method, flushed..at)?;
                    }
                    (at, flushed) = (0, 0);
                }
                match method {
                    WriteMethod::Pwrite => self.file.write_all_at(&data, at as u64).context("write")?,
                    WriteMethod::Mmap => self.map[at..at + size].copy_from_slice(&data),
                }
                at += size;
                writes += 1;
            }
            let now = Instant::now();
            let is_due = match flush {
                FlushPolicy::Never => false,
                FlushPolicy::Periodic => now - flushed_at >= FLUSH_PERIOD,
                FlushPolicy::Each => true,
            };
            if is_due {
                self.flush(method, flushed..at)?;
                (flushed, flushed_at) = (at, now);
            }
            let took = began.elapsed();
            if took >= duration {
                break took;
            }
        };
        // The data is flushed here, so that the next measurement does not have to flush it.
        self.file.sync_data().context("sync")?;
        Ok(took.as_secs_f64() * 1e6 / writes as f64)
    }

    fn flush(&self, method: WriteMethod, written: std::ops::Range<usize>) -> anyhow::Result<()> {
        match method {
            WriteMethod::Pwrite => self.file.sync_data().context("fdatasync"),
            WriteMethod::Mmap => self.map.flush_range(written.start, written.len()).context("msync"),
        }
    }
}

/// Width and height of the chart.
const CHART_SIZE: (f64, f64) = (760.0, 440.0);
/// The left, top, right and bottom edges of the chart's plot area.
const PLOT_AREA: [f64; 4] = [64.0, 24.0, 560.0, 392.0];
/// The throughput axis runs from 10^-2 to 10^5 MiB per second.
const THROUGHPUT_EXPONENTS: (i32, i32) = (-2, 5);

/// Draws throughput over write size, both on logarithmic axes, with one line per write method and flush
/// policy.
fn draw_svg_chart(report: &AppendReport) -> String {
    let [left, top, right, bottom] = PLOT_AREA;
    let x = |size: usize| {
        let steps = (WRITE_SIZES[WRITE_SIZES.len() - 1] as f64 / WRITE_SIZES[0] as f64).log2();
        left + (right - left) * (size as f64 / WRITE_SIZES[0] as f64).log2() / steps
    };
    let y = |mib_per_s: f64| {
        let (low, high) = (f64::from(THROUGHPUT_EXPONENTS.0), f64::from(THROUGHPUT_EXPONENTS.1));
        bottom - (bottom - top) * (mib_per_s.log10().clamp(low, high) - low) / (high - low)
    };
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {} {}\" font-family=\"sans-serif\" font-size=\"12\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n",
        CHART_SIZE.0, CHART_SIZE.1
    );
    // Writing to a string cannot fail.
    for decade in THROUGHPUT_EXPONENTS.0..=THROUGHPUT_EXPONENTS.1 {
        let at = y(10_f64.powi(decade));
        let _ = writeln!(
            out,
            "<path d=\"M{left} {at:.1}H{right}\" stroke=\"#ddd\"/><text x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"end\">{}</text>",
            left - 6.0,
            at + 4.0,
            10_f64.powi(decade)
        );
    }
    for size in WRITE_SIZES {
        let name = if size < 1024 { format!("{size} B") } else { format!("{} KiB", size / 1024) };
        let _ = writeln!(
            out,
            "<path d=\"M{:.1} {top}V{bottom}\" stroke=\"#eee\"/><text x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"middle\">{name}</text>",
            x(size),
            x(size),
            bottom + 18.0
        );
    }
    let _ = writeln!(
        out,
        "<text x=\"{left}\" y=\"{:.1}\">MiB a second, by the size of a write</text>",
        top - 8.0
    );
    let mut legend_at = top + 20.0;
    for ((flush, flush_name), dashes) in FLUSH_POLICIES.into_iter().zip(["none", "6 3", "2 3"]) {
        for ((method, method_name), color) in WRITE_METHODS.into_iter().zip(["#1f77b4", "#d62728"]) {
            let cells = WRITE_SIZES.iter().filter_map(|size| report.measurement(method, flush, *size));
            let points: Vec<_> =
                cells.map(|cell| format!("{:.1},{:.1}", x(cell.size), y(cell.mib_per_s()))).collect();
            let _ = writeln!(
                out,
                "<polyline points=\"{}\" fill=\"none\" stroke=\"{color}\" stroke-width=\"2\" stroke-dasharray=\"{dashes}\"/>",
                points.join(" ")
            );
            let _ = writeln!(
                out,
                "<path d=\"M{:.1} {legend_at:.1}h32\" stroke=\"{color}\" stroke-width=\"2\" stroke-dasharray=\"{dashes}\"/>\
                 <text x=\"{:.1}\" y=\"{:.1}\">{method_name}, {flush_name}</text>",
                right + 16.0,
                right + 54.0,
                legend_at + 4.0
            );
            legend_at += 22.0;
        }
    }
    out + "</svg>\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn append_measures_and_draws_all_combinations() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("plot.svg");
        let args = AppendArgs {
            dir: dir.path().to_owned(),
            file_mib: 16,
            seconds: 0.0,
            rounds: 1,
            svg: Some(path.clone()),
            json: false,
        };
        let report = measure(&args).unwrap();
        assert_eq!(report.cells.len(), WRITE_SIZES.len() * FLUSH_POLICIES.len() * WRITE_METHODS.len());
        assert!(report.cells.iter().all(|cell| cell.us_per_write > 0.0));
        let table = report.to_string();
        assert_eq!((table.lines().count(), table.contains("NaN")), (WRITE_SIZES.len() + 2, false), "{table}");
        let plot = std::fs::read_to_string(path).unwrap();
        assert_eq!((plot.matches("<polyline").count(), plot.contains("NaN")), (6, false));
    }
}
