//! The table of settings that operators have changed at run time.

use raftmq_raft::FeatureLevel;
use serde::{Deserialize, Serialize};

use super::named::{Named, NamedCommand, NamedTable};

/// The value of a setting that was changed at run time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigOverride {
    /// RocketMQ's name of the setting.
    pub name: String,
    /// The new value of the setting, as text.
    pub value: String,
}

impl Named for ConfigOverride {
    const TABLE_ID: u8 = 7;
    const TABLE_NAME: &'static str = "settings";
    const FEATURE_LEVEL: FeatureLevel = 2;

    fn name(&self) -> &str {
        &self.name
    }
}

/// A command that changes the table of settings that operators have changed.
pub type ConfigOverrideCommand = NamedCommand<ConfigOverride>;

/// All changed settings by name.
pub type ConfigOverrides = NamedTable<ConfigOverride>;
