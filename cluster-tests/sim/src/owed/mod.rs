//! A reference model of what each consumer group is owed, and random sequences that compare a broker with it.
//! The broker is reached only through remoting, gRPC, `/api/v1` and the metrics.
//!
//! | module | content |
//! |---|---|
//! | `step`, `generators` | the steps of a sequence, and how they are drawn |
//! | `actors`, `producer`, `consumer`, `operator`, `session` | execute steps, and record `event`s |
//! | `model`, `debt`, `lifetimes` | the state of each message for each group, which events change |
//! | `reports`, `comparison`, `violation` | the broker's reports, and their comparison with the model |
//! | `run`, `controller` | one sequence with a broker of its own, whose simulation it controls |
//! | `lite` | the steps, the clients and the model for lite topics |
//! | `deployments` | the steps, the clients and the model for changing filters, lanes, pauses and limits |
//! | `scripts` | the same clients with full disks, wrong clocks, long delays and an archive |
//! | `under_faults` | the same steps in a run of the cluster simulator |
//! | `outliving_timers` | timers whose segments expire in such a run |
//! | `deletion_race` | sends that meet the deletion of their topic in such a run |
//! | `arrivals` | checks without the model that delayed messages arrive once, and not early |

mod actors;
mod arrivals;
mod comparison;
mod consumer;
mod controller;
mod debt;
mod deletion_race;
mod deployments;
mod event;
mod generators;
mod lifetimes;
mod lite;
mod model;
mod operator;
mod outliving_timers;
mod producer;
mod reports;
mod run;
mod scripts;
mod session;
mod step;
mod under_faults;
mod violation;

pub(crate) use deletion_race::race_deletions;
pub use deployments::DEPLOYMENT_SITUATIONS;
pub(crate) use outliving_timers::OutlivingTimers;
pub use run::{ARCHIVE_READS, Outcome, run};
pub(crate) use scripts::run_script;
pub use step::Sequence;
pub(crate) use under_faults::OperatedPrograms;
pub use violation::{Rule, Violation};
