//! The rules that decide which messages a reader gets while consumers are deployed: subscriptions that differ, lanes, rate
//! limits, pauses and drained consumers. `docs/internals/deferred-messages.md` explains the design.
//!
//! | module | contents |
//! |---|---|
//! | `read_policy` | decides for each message whether a reader takes it, passes it, defers it or waits |
//! | `retry_reader` | decides which of its consumer group's retries a consumer takes |
//! | `delivery_control` | builds the read policy of a pull or a pop, and holds readers back |
//! | `other_filters` | the other filters that count for a reader's consumer group |
//! | `pace` | rate limits |

mod delivery_control;
mod other_filters;
mod pace;
mod read_policy;
mod retry_reader;

pub(crate) use delivery_control::{DeliveryControl, Reading};
pub(crate) use other_filters::OtherFilter;
pub use pace::{Demand, Pace};
pub(crate) use read_policy::{MessageClassifier, ReadPolicy, Verdict};
pub(crate) use retry_reader::RetryReader;
