//! The *deploy task* is the leader's task for deployments and lanes. `docs/internals/deferred-messages.md` explains the design.
//!
//! | module | contents |
//! |---|---|
//! | `task` | runs the steps in the modules below, and those of `consume/broadcasters.rs`, once a second |
//! | `watch` | records which consumers disagree or are drained |
//! | `sightings` | when consumers that have not listed their topics have last named one |
//! | `filters` | decides which filters are recorded, and for how long |
//! | `settle` | defers or forgets the undecided messages that a base group has passed |
//! | `release` | delivers deferred messages |
//! | `lanes` | gives lanes their offsets, and ends idle ones |
//! | `forgetting` | forgets the old rules of lanes, and keeps their fences |
//! | `isolations` | forgets the expressions of isolated lanes whose messages have expired |
//! | `defer_unread` | defers the messages that their owner in a lane set will not read |
//! | `base_starts` | keeps a base group's start in a topic that a lane has begun |
//! | `take_over` | gives a base group the dead letters and the deferred messages of an ended lane |
//! | `vacating` | empties a lane at once, which the rest of the cluster has deleted |
//! | `drains` | ends the drains of processes that have ended |
//! | `inherited` | the consumer groups whose consumers a new leader may not know yet |
//! | `parts` | the parts of the broker that the steps use |

mod base_starts;
mod defer_unread;
mod drains;
mod filters;
mod forgetting;
mod inherited;
mod isolations;
mod lanes;
mod parts;
mod release;
mod settle;
mod sightings;
mod take_over;
mod task;
mod vacating;
mod watch;

pub(crate) use forgetting::{Straggler, member_behind};
pub(crate) use parts::DeployTaskParts;
pub(crate) use task::DeployTask;
pub(crate) use vacating::vacate_lane;
