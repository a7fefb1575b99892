//! Topics, consumer groups and settings: their rules, and how they are created and changed.
//!
//! Each front translates its requests into the changes of this module, and a `MetadataError` into its own
//! codes. No front has rules of its own about what a topic or a consumer group may be.
//!
//! | module | contents |
//! |---|---|
//! | `topic_change`, `group_change`, `attributes` | the changes that a request can ask for, and their checks |
//! | `topics`, `consumer_groups` | store these changes, and create what producers and consumers need |
//! | `request_modes` | whether a consumer group pulls or pops a topic |
//! | `system_topics` | what a new leader creates |
//! | `inheritance`, `offered_lanes` | what a new broker group takes from an existing one, and a separately founded one from the others |
//! | `entries` | adds entries to a table that has a limit |
//! | [`dynamic_config`], [`setting_format`] | settings that operators change at run time; their notations |
//! | `lanes`, `unused_lanes` | the rules for creating and changing lanes; those without consumers |
//! | `isolation` | the entries that keep the messages of isolated lanes from their base groups |
//! | `drain_board` | the progress of drains on all broker groups |
//! | [`rocketmq_limits`] | RocketMQ's narrower limits, which a setting applies |

mod attributes;
mod consumer_groups;
mod drain_board;
pub mod dynamic_config;
mod entries;
mod group_change;
mod inheritance;
mod isolation;
mod lanes;
mod offered_lanes;
mod request_modes;
pub mod rocketmq_limits;
pub mod setting_format;
mod system_topics;
mod topic_change;
mod topics;
mod unused_lanes;

pub use attributes::AttributeChanges;
pub use consumer_groups::ConsumerGroupRegistry;
pub use drain_board::{DrainBoard, DrainProgress};
pub use group_change::GroupChange;
pub use inheritance::{Definition, OWN_SETTINGS};
pub(crate) use isolation::{isolation_after_deletion, put_isolation, remove_isolation};
pub(crate) use lanes::LaneChecks;
pub use lanes::check_lane_rule;
pub use offered_lanes::{LaneCheck, OfferedLane};
pub use request_modes::RequestModeChange;
pub(crate) use system_topics::SystemTopics;
pub use topic_change::{PermissionChange, TopicChange};
pub use topics::{AUTO_CREATED_TOPIC_QUEUES_MAX, TopicRegistry, TopicToCreate};
pub use unused_lanes::{Disuse, UnusedLanes};
