//! The settings of a broker, from their definition to their values.
//!
//! | module | content |
//! |---|---|
//! | `settings` | the definitions of a node's settings, joined with those of a group |
//! | `values` | parsers for the values |
//! | `broker_args` | all values in their types, as the node uses them |
//! | `dev_addresses` | the addresses of `raftmq dev` in a container |
//! | `assignment` | one value with its origin, and the errors that name both |
//! | `flags` | the flags of all settings |
//! | `file` | reads `raftmq.toml` |
//! | `import` | converts RocketMQ's files |
//! | `resolve` | combines defaults, the file, the environment and flags |
//! | `catalog` | the settings as the HTTP API shows and changes them |
//! | `document` | describes settings, for `raftmq config explain` and `docs/reference/configuration.md` |

mod assignment;
mod broker_args;
pub(crate) mod catalog;
pub(crate) mod dev_addresses;
pub(crate) mod document;
pub(crate) mod file;
mod flags;
pub(crate) mod import;
mod resolve;
pub(crate) mod settings;
#[cfg(test)]
mod tests;
pub(crate) mod values;

pub(crate) use assignment::{Assignment, ConfigError, Origin};
pub use broker_args::BrokerArgs;
pub(crate) use broker_args::ServedGroup;
pub(crate) use flags::SettingFlags;
pub(crate) use resolve::{CACHE_SHARE_BYTES_MIN, Config, DEV_VARIABLES, Sources, unknown_variables};
