//! The layout of the cluster: its nodes, the places of its broker groups, and the operations that change them.

use clap::Args;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::table::{Cell, Link, Row};

/// A new broker group has this many replicas, unless the operator names another number.
pub const DEFAULT_REPLICAS: u32 = 3;

/// Show the layout (the nodes that hold the replicas of each broker group), and the progress of the last layout change
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct GetLayout {}

/// Add a broker group on the nodes that have the fewest replicas
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct AddBroker {
    /// The name of the new broker group, such as broker-b
    pub broker: String,
    /// The number of voters of the broker group. Default: 3
    #[arg(long)]
    pub replicas: Option<u32>,
    /// The client port of the new broker group. The port must be within the range that the node setting group_ports defines. Default: the first free port
    #[arg(long)]
    pub port: Option<u16>,
    /// Only show the plan
    #[arg(long)]
    #[serde(default)]
    pub preview: bool,
}

/// Move the topics, delayed messages and dead letters of a broker group to the other broker groups. The retired broker group is deleted when its remaining messages have been consumed
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct RetireBroker {
    /// The name of the broker group
    pub broker: String,
    /// The destination for topics that exist only on the retired broker group. Default: the first broker group
    #[arg(long, value_name = "BROKER")]
    pub to: Option<String>,
    /// Delete the broker group even if it has no leader. All its messages are lost
    #[arg(long)]
    #[serde(default)]
    pub force: bool,
    /// Only show the plan
    #[arg(long)]
    #[serde(default)]
    pub preview: bool,
}

/// Change the number of a topic's queues, and keep messages with the same key in order
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ResizeTopic {
    pub topic: String,
    /// The new number of queues on each broker group that has the topic
    #[arg(long)]
    pub queues: u32,
    /// Do not keep messages in order. Consumers then do not wait for older messages to be consumed, and all queues keep getting messages during the change
    #[arg(long)]
    #[serde(default)]
    pub ignore_order: bool,
    /// Only show the plan
    #[arg(long)]
    #[serde(default)]
    pub preview: bool,
}

/// Extend a topic to more broker groups, and keep messages with the same key in order
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct SpreadTopic {
    pub topic: String,
    /// The broker groups that get queues. Default: all
    #[arg(long, value_name = "BROKER", value_delimiter = ',')]
    #[serde(default)]
    pub to: Vec<String>,
    /// Do not keep messages in order. Consumers then do not wait for older messages to be consumed, and all queues keep getting messages during the change
    #[arg(long)]
    #[serde(default)]
    pub ignore_order: bool,
    /// Only show the plan
    #[arg(long)]
    #[serde(default)]
    pub preview: bool,
}

/// Spread the replicas and the leaders of all broker groups evenly over the nodes
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct Rebalance {
    /// Before rebalancing, add replicas until each broker group has at least this many voters
    #[arg(long)]
    pub replicas: Option<u32>,
    /// Only show the plan
    #[arg(long)]
    #[serde(default)]
    pub preview: bool,
}

/// Move all replicas of a node to the other nodes, and remove the node from the cluster
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct DecommissionNode {
    /// The id of the node
    pub node: u64,
    /// If no other node can take over a replica, remove that replica anyway. Its broker group then has one replica fewer
    #[arg(long)]
    #[serde(default)]
    pub fewer_replicas: bool,
    /// Only show the plan
    #[arg(long)]
    #[serde(default)]
    pub preview: bool,
}

/// Stop the running layout change. Completed steps are not undone
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct CancelLayoutChange {}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct ClusterLayout {
    /// The broker group whose log has the layout.
    pub home: String,
    pub nodes: Vec<LayoutNode>,
    pub brokers: Vec<BrokerPlacement>,
    /// The change that is running, or else the last one.
    pub change: Option<LayoutChange>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct LayoutNode {
    pub node: u64,
    pub is_up: bool,
    pub zone: Option<String>,
    /// The number of broker groups that have a replica on this node.
    pub replicas: u64,
    /// The number of broker groups that this node leads.
    pub leaders: u64,
    pub http_address: String,
    pub name_server: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct BrokerPlacement {
    pub broker: String,
    /// Null if no leader answers.
    pub leader: Option<u64>,
    /// The nodes that have a replica, or that are getting one.
    pub nodes: Vec<u64>,
    /// The nodes that vote; null if no leader answers.
    pub voters: Option<Vec<u64>>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct LayoutChange {
    /// Each change has another id.
    pub id: u64,
    pub title: String,
    pub state: StepState,
    pub steps: Vec<LayoutStep>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct LayoutStep {
    pub text: String,
    pub state: StepState,
    /// Says what a running step waits for.
    pub waits_for: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum StepState {
    #[default]
    Planned,
    Running,
    Done,
    Cancelled,
}

impl StepState {
    pub fn has_ended(self) -> bool {
        matches!(self, Self::Done | Self::Cancelled)
    }
}

/// The steps of a change of the layout.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct LayoutPlan {
    /// Says what has happened.
    pub message: String,
    /// The broker groups that the steps concern.
    pub brokers: Vec<String>,
    /// The id of the change that has begun; null for a preview, and if there is nothing to do.
    pub change: Option<u64>,
    pub steps: Vec<String>,
    /// Consequences that an operator should know before the change.
    pub notes: Vec<String>,
}

fn node_list(nodes: &[u64]) -> Cell {
    Cell::Text(nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", "))
}

impl Row for LayoutNode {
    fn cells(&self) -> Vec<(&'static str, Cell)> {
        let state = match self.is_up {
            true => Cell::State(crate::tr!("cell-up"), None),
            false => Cell::State(crate::tr!("cell-down"), Some(crate::cluster::Severity::Warning)),
        };
        vec![
            ("Node", Cell::Id(self.node)),
            ("State", state),
            ("Zone", Cell::of(self.zone.as_ref(), Cell::text)),
            ("Replicas", Cell::Count(self.replicas)),
            ("Leads", Cell::Count(self.leaders)),
            ("HTTP", Cell::text(&self.http_address)),
            ("Name server", Cell::of(self.name_server.as_ref(), Cell::text)),
        ]
    }
}

impl Row for BrokerPlacement {
    fn cells(&self) -> Vec<(&'static str, Cell)> {
        vec![
            ("Broker", Cell::Link(self.broker.clone(), Link::Broker(self.broker.clone()))),
            ("Leader", Cell::of(self.leader, Cell::Id)),
            ("Nodes", node_list(&self.nodes)),
            ("Voters", Cell::of(self.voters.as_deref(), node_list)),
        ]
    }
}

impl Row for LayoutStep {
    fn cells(&self) -> Vec<(&'static str, Cell)> {
        vec![
            ("Step", Cell::phrase(&self.text)),
            ("State", Cell::phrase(crate::text::word_of(&self.state))),
            ("Waits for", Cell::of(self.waits_for.as_ref(), Cell::phrase)),
        ]
    }
}
