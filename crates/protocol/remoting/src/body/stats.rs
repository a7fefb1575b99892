//! A broker's counters for the last minute, hour and day.

use serde::{Deserialize, Serialize};

/// Answer to request 315: one counter's values for the last minute, hour and day.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BrokerStatsData {
    pub stats_day: BrokerStatsItem,
    pub stats_hour: BrokerStatsItem,
    pub stats_minute: BrokerStatsItem,
}

/// The values of one counter for one period.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BrokerStatsItem {
    /// Average amount added to the counter per update.
    pub avgpt: f64,
    /// Total amount added to the counter in the period.
    pub sum: i64,
    /// Rate per second: `sum` divided by the length of the period in seconds.
    pub tps: f64,
}
