//! Safe deployments of consumers: subscriptions that differ, lanes, rate limits, pauses and drained consumers.
//! `docs/internals/deployments.md` explains the design.
//!
//! | module | contents |
//! |---|---|
//! | `sieve` | decides for each message whether a reader takes it, passes it, defers it or waits |
//! | `gate` | builds the sieve of a pull or a pop, and holds readers back |
//! | `pace` | rate limits |
//! | `steward` | the leader's task, which runs the steps in the modules below once a second |
//! | `parts` | the parts of the broker that these steps use |
//! | `watch` | records which consumers disagree or are drained |
//! | `release` | delivers deferred messages |
//! | `lanes` | gives lanes their offsets, ends idle ones, and hands their messages back |
//! | `redelivery` | copies messages into a retry queue |

mod gate;
mod lanes;
mod pace;
mod parts;
mod redelivery;
mod release;
mod sieve;
mod steward;
mod watch;

pub(crate) use gate::{Gate, Reading};
pub use pace::{Demand, Pace};
pub(crate) use parts::StewardParts;
pub(crate) use sieve::{Judge, Sieve, Verdict};
pub(crate) use steward::Steward;
