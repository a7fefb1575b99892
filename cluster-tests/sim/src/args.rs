//! The command line: the seeds to run, and the faults in them.

use clap::Args;
use raftmq_sim::{FaultKind, Promise};

pub(crate) const DEFAULT_TIME_LIMIT_S: u64 = 900;

#[derive(Args, Clone, Debug, Default)]
pub(crate) struct FaultArgs {
    /// Inject faults for this many simulated seconds. Default: 20, or 60 if the group's members change
    #[arg(long)]
    pub(crate) seconds: Option<u64>,
    /// The longest delay of the kind `longdelays`, and the length of its run. Default: 12
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=365))]
    pub(crate) days: Option<u32>,
    /// Fail a seed that has not ended after this many real seconds. Default: 900
    #[arg(long, value_name = "SECONDS")]
    pub(crate) time_limit: Option<u64>,
    /// Only inject these kinds of faults, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = parse_kind)]
    pub(crate) kinds: Vec<FaultKind>,
    /// Inject all kinds except these
    #[arg(long, value_delimiter = ',', value_parser = parse_kind)]
    pub(crate) without: Vec<FaultKind>,
    /// Do not check these promises
    #[arg(long, value_delimiter = ',', value_parser = parse_promise)]
    pub(crate) leave: Vec<Promise>,
    /// Enforce TLS and access control
    #[arg(long)]
    pub(crate) secure: bool,
}

#[derive(Args, Debug)]
pub(crate) struct OneArgs {
    /// The seed to run
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    #[command(flatten)]
    pub(crate) faults: FaultArgs,
    /// Leave out the faults with these numbers
    #[arg(long, value_delimiter = ',')]
    pub(crate) skip: Vec<u64>,
    /// Print all events in order
    #[arg(long)]
    pub(crate) trace: bool,
    /// Print the report as one line of JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct ManyArgs {
    /// The first seed. Default: one that depends on the current time
    #[arg(long)]
    pub(crate) from: Option<u64>,
    /// The number of seeds
    #[arg(long, default_value_t = 100)]
    pub(crate) count: u64,
    /// Start no further seeds after this many seconds
    #[arg(long)]
    pub(crate) for_seconds: Option<u64>,
    /// The number of seeds that run at a time. Default: one per processor
    #[arg(long)]
    pub(crate) jobs: Option<usize>,
    #[command(flatten)]
    pub(crate) faults: FaultArgs,
}

#[derive(Args, Debug)]
pub(crate) struct MutationArgs {
    /// The most seeds to run for each mutation
    #[arg(long, default_value_t = 200)]
    pub(crate) count: u64,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    pub(crate) from: u64,
    /// Only test this mutation
    #[arg(long)]
    pub(crate) only: Option<String>,
}

fn parse_kind(text: &str) -> Result<FaultKind, String> {
    let found = FaultKind::ALL.into_iter().find(|kind| kind.to_string().eq_ignore_ascii_case(text));
    found.ok_or_else(|| format!("unknown kind of fault; use one of {:?}", FaultKind::ALL))
}

fn parse_promise(text: &str) -> Result<Promise, String> {
    let found = Promise::ALL.into_iter().find(|promise| format!("{promise:?}").eq_ignore_ascii_case(text));
    found.ok_or_else(|| format!("unknown promise; use one of {:?}", Promise::ALL))
}

impl FaultArgs {
    /// Returns the kinds of faults to inject: those of `--kinds` (all by default), minus those of `--without`.
    pub(crate) fn kinds(&self) -> Vec<FaultKind> {
        let mut kinds = if self.kinds.is_empty() { FaultKind::ALL.to_vec() } else { self.kinds.clone() };
        kinds.retain(|kind| !self.without.contains(kind));
        kinds
    }

    /// Returns command-line arguments that produce these settings.
    pub(crate) fn to_args(&self) -> Vec<String> {
        let kinds: Vec<_> = self.kinds().iter().map(|kind| kind.to_string().to_lowercase()).collect();
        let mut args = vec!["--kinds".to_owned(), kinds.join(",")];
        if let Some(seconds) = self.seconds {
            args.extend(["--seconds".to_owned(), seconds.to_string()]);
        }
        args.extend(self.days.map(|days| format!("--days={days}")));
        args.extend(self.time_limit.map(|seconds| format!("--time-limit={seconds}")));
        args.extend(self.secure.then(|| "--secure".to_owned()));
        if !self.leave.is_empty() {
            let left: Vec<_> =
                self.leave.iter().map(|promise| format!("{promise:?}").to_lowercase()).collect();
            args.extend(["--leave".to_owned(), left.join(",")]);
        }
        args
    }
}
