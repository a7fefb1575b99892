//! The rules that decide which messages a reader gets while consumers are deployed: subscriptions that differ, lanes, rate
//! limits, pauses and drained consumers. `docs/internals/deployments.md` explains the design.
//!
//! | module | contents |
//! |---|---|
//! | `read_policy` | decides for each message whether a reader takes it, passes it, defers it or waits |
//! | `delivery_control` | builds the read policy of a pull or a pop, and holds readers back |
//! | `rivals` | the other filters that count for a reader's consumer group |
//! | `pace` | rate limits |

mod delivery_control;
mod pace;
mod read_policy;
mod rivals;

pub(crate) use delivery_control::{DeliveryControl, Reading};
pub use pace::{Demand, Pace};
pub(crate) use read_policy::{Judge, ReadPolicy, Verdict, takes_retry};
pub(crate) use rivals::{Presence, Rival};
