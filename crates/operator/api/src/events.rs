//! The recent events of the cluster.

use clap::Args;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::cluster::Severity;
use crate::language::term;
use crate::table::{Cell, Link, Row};

/// List recent elections, restarts, layout changes, resets and early deletions, the newest first
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ListEvents {
    /// Only this broker group
    #[arg(long)]
    pub broker: Option<String>,
    /// List at most this many items
    #[arg(long)]
    pub limit: Option<u32>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct ClusterEvent {
    pub time_ms: i64,
    /// One of election, no-leader, broker-restarted, layout-change, offset-reset, early-deletion and unconsumed-expired. Later releases may
    /// add names.
    pub name: String,
    pub severity: Severity,
    /// The broker group that has recorded the event.
    pub broker: String,
    pub text: String,
    /// The node that was elected or restarted, or whose disk was full.
    pub node: Option<u64>,
    /// The consumer group.
    pub group: Option<String>,
    /// The cause of an election: start, transfer or leader-silent; null if it is unknown.
    pub cause: Option<String>,
    /// The time for which no leader has served; null if it is unknown.
    pub duration_ms: Option<u64>,
}

impl Row for ClusterEvent {
    fn cells(&self) -> Vec<(&'static str, Cell)> {
        vec![
            ("Time", Cell::Time(self.time_ms)),
            ("Event", Cell::State(term(&self.name), Some(self.severity))),
            ("Broker", Cell::Link(self.broker.clone(), Link::Broker(self.broker.clone()))),
            ("Duration", Cell::of(self.duration_ms, Cell::Duration)),
            ("Details", Cell::text(&self.text)),
        ]
    }
}
