//! Topics, consumer groups and settings: their rules, and how they are created, changed and deleted.
//!
//! Each front translates its requests into the changes of this module, and a [`MetadataError`] into its own
//! codes. No front has rules of its own about what a topic or a consumer group may be.
//!
//! | module | contents |
//! |---|---|
//! | `topic_change`, `group_change`, `attributes` | the changes that a request can ask for, and their checks |
//! | `topics`, `consumer_groups` | store these changes, and create what producers and consumers need |
//! | `request_modes` | whether a consumer group pulls or pops a topic |
//! | `system_topics` | what a new leader creates |
//! | `deletion` | deletes topics and consumer groups with all that belongs to them |
//! | `inheritance` | what a new broker group takes from an existing one |
//! | `entries` | adds entries to a table that has a limit |
//! | `error` | the reasons why a change breaks a rule |
//! | [`dynamic_config`], [`setting_format`] | settings that operators change at run time; their notations |
//! | `lanes`, `unused_lanes` | the rules for creating, changing and deleting lanes; those without consumers |
//! | [`names`], [`perm`] | checks of group names; permissions of topics |
//! | [`rocketmq_limits`] | RocketMQ's narrower limits, which a setting applies |

mod attributes;
mod consumer_groups;
mod deletion;
pub mod dynamic_config;
mod entries;
mod error;
mod group_change;
mod inheritance;
mod lanes;
pub mod names;
mod request_modes;
pub mod rocketmq_limits;
pub mod setting_format;
mod system_topics;
mod topic_change;
mod topics;
mod unused_lanes;

pub use crate::state::perm;
pub use attributes::AttributeChanges;
pub use consumer_groups::ConsumerGroupRegistry;
pub(crate) use deletion::Deletions;
pub use deletion::{GroupDeletion, TopicDeletion};
pub use error::{AttributeError, MetadataError};
pub use group_change::GroupChange;
pub use inheritance::{Definition, OWN_SETTINGS};
pub(crate) use lanes::LaneChecks;
pub use request_modes::RequestModeChange;
pub(crate) use system_topics::SystemTopics;
pub use topic_change::{PermissionChange, TopicChange};
pub use topics::{AUTO_CREATED_TOPIC_QUEUES_MAX, TopicRegistry, TopicToCreate};
pub use unused_lanes::{Disuse, UnusedLanes};
