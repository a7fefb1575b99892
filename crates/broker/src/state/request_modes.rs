//! The table that says whether a group's consumers pull or pop a topic, if they let the broker assign their queues.

use serde::{Deserialize, Serialize};

use super::leases::POP_FEATURE_LEVEL;
use super::named::{Named, NamedCommand, NamedTable};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestMode {
    /// The group and the topic, with a space between them.
    name: String,
    pub is_pop: bool,
    /// In pop mode, each consumer reads its own queues and those of this many others. With 0 or less, it reads all queues.
    pub shared_with: i32,
}

impl RequestMode {
    pub fn new(group: &str, topic: &str, is_pop: bool, shared_with: i32) -> Self {
        Self { name: Self::name_of(group, topic), is_pop, shared_with }
    }

    /// Returns the name under which the table has the mode of a group and a topic.
    pub fn name_of(group: &str, topic: &str) -> String {
        format!("{group} {topic}")
    }

    pub fn group_and_topic(&self) -> (&str, &str) {
        self.name.split_once(' ').unwrap_or_default()
    }
}

impl Named for RequestMode {
    const TABLE_ID: u8 = 14;
    const TABLE_NAME: &'static str = "request modes";
    const FEATURE_LEVEL: raftmq_raft::FeatureLevel = POP_FEATURE_LEVEL;

    fn name(&self) -> &str {
        &self.name
    }
}

pub type RequestModeCommand = NamedCommand<RequestMode>;

pub type RequestModes = NamedTable<RequestMode>;
