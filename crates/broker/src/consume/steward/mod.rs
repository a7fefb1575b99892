//! The *steward* is the leader's task for deployments and lanes. `docs/internals/deployments.md` explains the design.
//!
//! | module | contents |
//! |---|---|
//! | `task` | runs the steps in the modules below once a second |
//! | `watch` | records which consumers disagree or are drained |
//! | `release` | delivers deferred messages |
//! | `lanes` | gives lanes their offsets, ends idle ones, and forgets their old rules |
//! | `hand_back` | defers the messages that an ended lane has left |
//! | `redelivery` | copies messages into a retry queue |
//! | `parts` | the parts of the broker that the steps use |

mod hand_back;
mod lanes;
mod parts;
mod redelivery;
mod release;
mod task;
mod watch;

pub(crate) use parts::StewardParts;
pub(crate) use task::Steward;
