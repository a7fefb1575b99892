//! The rules that decide which messages a reader gets while consumers are deployed: subscriptions that differ, lanes, rate
//! limits, pauses and drained consumers. `docs/internals/deployments.md` explains the design.
//!
//! | module | contents |
//! |---|---|
//! | `sieve` | decides for each message whether a reader takes it, passes it, defers it or waits |
//! | `gate` | builds the sieve of a pull or a pop, and holds readers back |
//! | `rivals` | the other filters that count for a reader's consumer group |
//! | `pace` | rate limits |

mod gate;
mod pace;
mod rivals;
mod sieve;

pub(crate) use gate::{Gate, Reading};
pub use pace::{Demand, Pace};
pub(crate) use rivals::{Presence, Rival};
pub(crate) use sieve::{Judge, Sieve, Verdict, takes_retry};
