//! Topics, consumer groups and settings: their rules, and how they are created, changed and deleted.
//!
//! | module | contents |
//! |---|---|
//! | [`config_manager`] | creation, change and deletion of topics and consumer groups |
//! | [`dynamic_config`], [`setting_format`] | settings that operators change at run time; their notations |
//! | [`names`], [`perm`] | checks of group names; permissions of topics |
//! | [`rocketmq_limits`] | RocketMQ's narrower limits, which a setting applies |

pub mod config_manager;
pub mod dynamic_config;
pub mod names;
pub mod perm;
pub mod rocketmq_limits;
pub mod setting_format;
