//! The messages that a consumer group is owed: its backlog, its messages in flight, and its retries of both
//! kinds. Lag, retention, resets, deletion and clean-up all ask this module.
//!
//! | module | contents |
//! |---|---|
//! | `backlog` | the topics of a group, and its unconsumed messages in one queue |
//! | `children`, `light` | the same for lite topics, and for light queues |
//! | `claimed` | the backlogs that retention respects |
//! | `consume_state` | the state of one message for one group |
//! | `pass_reason` | whether a passed message was consumed, filtered out or skipped |
//! | `retries` | opens retry queues, and copies messages between them |
//! | `redelivery` | copies messages into the retry queue of any consumer group |
//! | `inheritance` | gives one consumer group the retries of another |
//! | `routing` | the leader's task that moves retries to where their group reads |
//! | `strays` | gives away the retries of topics that only other broker groups have, and takes theirs |
//! | `adoption` | finds the owners of retries that have no offset |
//! | `ending` | ends retries with a skipped backlog, their group or their topic |

mod adoption;
mod backlog;
mod children;
mod claimed;
mod consume_state;
mod ending;
mod inheritance;
mod light;
mod pass_reason;
mod redelivery;
mod retries;
mod routing;
mod strays;

pub use backlog::Backlog;
pub(crate) use backlog::{for_each_topic, is_reached, topics_of};
pub use children::{ChildBacklog, LiteLag, child_backlogs, is_bound, is_owed};
pub(crate) use claimed::for_each_claim;
pub(crate) use consume_state::newest_copy_at;
pub use consume_state::{
    ConsumeState, consume_state_of, is_copy_for, lease_of, lite_place, topic_of_child_copies,
    topics_of_copies,
};
pub(crate) use light::{for_each_light_backlog, light_lags};
pub use light::{light_backlog, light_backlogs, light_readers};
pub use pass_reason::PassReason;
pub(crate) use pass_reason::pass_reason_of;
pub(crate) use redelivery::{Choice, MESSAGES_PER_ENTRY_MAX, Redelivery, may_go_to_relative, origin_of};
pub use retries::Retries;
pub use strays::{StrayBatch, StrayPair};
