//! The command line: the seeds to run, and the faults in them.

use std::fmt::Debug;
use std::time::Duration;

use clap::{Args, Parser};
use raftmq_sim::{Aim, Episode, FaultKind, Promise, ScenarioOptions};
use raftmq_world::Mutation;

pub(crate) const DEFAULT_TIME_LIMIT_S: u64 = 900;

#[derive(Parser, Clone, Debug)]
pub(crate) struct FaultArgs {
    /// Inject faults for this many simulated seconds. Default: 20, or 60 if the group's members change
    #[arg(long)]
    pub(crate) seconds: Option<u64>,
    /// Require that all popped messages are settled this many simulated seconds after the faults. Default: 150
    #[arg(long, value_name = "SECONDS")]
    pub(crate) drain: Option<u64>,
    /// The longest delay of the kind `longdelays`, and the length of its run. Default: 12
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=365))]
    pub(crate) days: Option<u32>,
    /// Fail a seed that has not ended after this many seconds of CPU time or of a deadlock. Default: 900
    #[arg(long, value_name = "SECONDS")]
    pub(crate) time_limit: Option<u64>,
    /// Only inject these kinds of faults, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = parse_kind)]
    pub(crate) kinds: Vec<FaultKind>,
    /// Inject all kinds except these
    #[arg(long, value_delimiter = ',', value_parser = parse_kind)]
    pub(crate) without: Vec<FaultKind>,
    /// Aim the faults at `any` members, at the `leader` or at `all` members. Default: any
    #[arg(long, value_parser = |text: &str| parse_name(text, &Aim::ALL))]
    pub(crate) aim: Option<Aim>,
    /// Only play these episodes of the kinds `archive` and `neighbours`
    #[arg(long, value_delimiter = ',', value_parser = |text: &str| parse_name(text, &Episode::ALL))]
    pub(crate) episodes: Vec<Episode>,
    /// With `true`, messages expire within seconds. By default, they do so with one seed in four
    #[arg(long)]
    pub(crate) expires: Option<bool>,
    /// Only check these promises, and only run the programs that serve them
    #[arg(long, value_delimiter = ',', value_parser = parse_promise)]
    pub(crate) check: Vec<Promise>,
    /// Do not check these promises
    #[arg(long, value_delimiter = ',', value_parser = parse_promise)]
    pub(crate) leave: Vec<Promise>,
    /// Enforce TLS and access control
    #[arg(long)]
    pub(crate) secure: bool,
    /// Turn on this deliberate fault in the code
    #[arg(long, value_parser = parse_mutation)]
    pub(crate) mutation: Option<Mutation>,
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
    /// Only test these mutations, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = parse_mutation)]
    pub(crate) only: Vec<Mutation>,
    /// The first seed. Default: the known seed of each mutation
    #[arg(long)]
    pub(crate) from: Option<u64>,
    /// The most seeds to run for each mutation
    #[arg(long, default_value_t = 200)]
    pub(crate) count: u64,
    /// Run all of these seeds, and list those that catch the mutation
    #[arg(long)]
    pub(crate) all_seeds: bool,
    /// The number of seeds that run at a time. Default: one per processor
    #[arg(long)]
    pub(crate) jobs: Option<usize>,
}

/// Returns the name of a value on the command line.
fn name_of(value: &impl Debug) -> String {
    format!("{value:?}").to_lowercase()
}

fn names_of(values: &[impl Debug]) -> String {
    values.iter().map(name_of).collect::<Vec<_>>().join(",")
}

fn parse_name<T: Copy + Debug>(text: &str, values: &[T]) -> Result<T, String> {
    let found = values.iter().find(|value| name_of(value).eq_ignore_ascii_case(text));
    found.copied().ok_or_else(|| format!("use one of {values:?}"))
}

fn parse_kind(text: &str) -> Result<FaultKind, String> {
    parse_name(text, &FaultKind::ALL)
}

fn parse_promise(text: &str) -> Result<Promise, String> {
    parse_name(text, &Promise::ALL)
}

fn parse_mutation(text: &str) -> Result<Mutation, String> {
    parse_name(text, &Mutation::ALL)
}

/// Returns the values that a flag has selected, or all values if the flag is absent.
pub(crate) fn selected_or_all<T: Copy>(selected: &[T], all: &[T]) -> Vec<T> {
    if selected.is_empty() { all } else { selected }.to_vec()
}

impl FaultArgs {
    /// Returns the options of a run with all of its faults.
    pub(crate) fn to_options(&self) -> ScenarioOptions {
        let mut kinds = selected_or_all(&self.kinds, &FaultKind::ALL);
        kinds.retain(|kind| !self.without.contains(kind));
        let checked = selected_or_all(&self.check, &Promise::ALL);
        let is_ignored = |promise: &Promise| self.leave.contains(promise) || !checked.contains(promise);
        ScenarioOptions {
            kinds,
            aim: self.aim.unwrap_or(Aim::Any),
            episodes: selected_or_all(&self.episodes, &Episode::ALL),
            expires: self.expires,
            faults: self.seconds.map(Duration::from_secs),
            drain_timeout: self.drain.map_or(ScenarioOptions::DEFAULT_DRAIN_TIMEOUT, Duration::from_secs),
            days: self.days.unwrap_or(ScenarioOptions::DEFAULT_DAYS),
            skip: Vec::new(),
            ignored: Promise::ALL.into_iter().filter(is_ignored).collect(),
            is_secure: self.secure,
        }
    }

    /// Returns command-line arguments that produce these settings.
    pub(crate) fn to_args(&self) -> Vec<String> {
        let flags = [
            ("kinds", names_of(&self.kinds)),
            ("without", names_of(&self.without)),
            ("aim", names_of(self.aim.as_slice())),
            ("episodes", names_of(&self.episodes)),
            ("expires", names_of(self.expires.as_slice())),
            ("seconds", names_of(self.seconds.as_slice())),
            ("drain", names_of(self.drain.as_slice())),
            ("days", names_of(self.days.as_slice())),
            ("time-limit", names_of(self.time_limit.as_slice())),
            ("check", names_of(&self.check)),
            ("leave", names_of(&self.leave)),
            ("mutation", names_of(self.mutation.as_slice())),
        ];
        let given = flags.into_iter().filter(|(_, value)| !value.is_empty());
        let args = given.flat_map(|(flag, value)| [format!("--{flag}"), value]);
        args.chain(self.secure.then(|| "--secure".to_owned())).collect()
    }
}
