//! Command line arguments that several benchmarks share, with their limits.

use clap::Args;

/// The largest accepted value of `--connections`. A larger one is probably a typo.
pub(super) const CONNECTIONS_MAX: u32 = 10_000;

/// Duration of a measurement and of its warm-up.
#[derive(Args, Clone, Copy, Debug)]
pub(super) struct RunDuration {
    /// Measured seconds, after the warm-up
    #[arg(long, default_value_t = 10.0, value_parser = seconds)]
    pub(super) seconds: f64,
    /// The number of seconds to run before the measurement begins
    #[arg(long, default_value_t = 2.0, value_parser = seconds)]
    pub(super) warmup: f64,
}

/// Parses a number of seconds from 0 to a day.
pub(super) fn seconds(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(seconds) if (0.0..=86_400.0).contains(&seconds) => Ok(seconds),
        _ => Err("a number of seconds from 0 to 86400".to_owned()),
    }
}
