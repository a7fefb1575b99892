//! The cluster: its brokers, their members, and the findings that need attention.

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::archive::Archive;
use crate::finding_name::FindingName;
use crate::messages::GetMessage;
use crate::text::name_of;

/// Show all broker groups with their members, the throughput, and the problems that need attention
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct GetOverview {}

/// List the broker groups with their leaders
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ListBrokers {}

/// Show a broker group with its members
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GetBroker {
    pub broker: String,
}

/// Add, promote, demote, remove or replace a member of a broker group
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetMember {
    pub broker: String,
    pub node: u64,
    pub role: MemberRole,
    /// The old node, which leaves as soon as the new node is a voter
    pub replaces: Option<u64>,
    /// Make the change even if too few of the remaining voters are reachable
    #[serde(default)]
    pub force: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum MemberRole {
    #[default]
    Voter,
    Learner,
    Removed,
}

/// Make a node the leader of a broker group
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferLeadership {
    pub broker: String,
    pub node: u64,
}

/// Enable the features of the new release after all members of a broker group have been upgraded
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FinishUpgrade {
    pub broker: String,
}

/// Transfer the leadership of every broker group that a node leads to other nodes
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct StepDown {
    pub node: u64,
    /// Only this broker group
    #[arg(long)]
    pub broker: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Overview {
    pub cluster: String,
    /// The node that has answered.
    pub node: u64,
    pub findings: Vec<Finding>,
    pub brokers: Vec<Broker>,
    /// The rates of the last 10 s.
    pub throughput: Throughput,
    /// The rates of the last hour, oldest first. Each is the average of the minute before its time.
    pub history: Vec<Throughput>,
}

/// Rates per second.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Throughput {
    pub time_ms: i64,
    pub stored: f64,
    pub delivered: f64,
    /// Sends that were rejected.
    pub rejected: f64,
}

/// Something that needs attention.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Finding {
    /// The kind of the finding, such as `no-leader`; empty from an earlier release.
    #[serde(default)]
    pub name: String,
    pub severity: Severity,
    pub text: String,
    pub remedy: String,
    /// The broker group that the finding is about.
    pub broker: Option<String>,
    /// The consumer group that the finding is about.
    pub group: Option<String>,
    /// The message that the finding is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<GetMessage>,
    /// The first step that an operator should take. Without it, begin by examining the broker group or the consumer group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_step: Option<NextStep>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NextStep {
    EnableGroup,
    ResumeGroup,
    ListDeadLetters,
    ListInFlight,
    ListRetries,
    ListGivenUpTransactions,
    ListTransactions,
}

impl Finding {
    #[must_use]
    pub fn with_next_step(self, step: NextStep) -> Self {
        Self { next_step: Some(step), ..self }
    }

    pub fn new(name: FindingName, severity: Severity, text: impl ToString, remedy: impl ToString) -> Self {
        Self {
            name: name_of(&name),
            severity,
            text: text.to_string(),
            remedy: remedy.to_string(),
            ..Self::default()
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    Critical,
    Warning,
    #[default]
    Info,
}

/// A broker group: the members that share one log.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Broker {
    pub name: String,
    /// The node that leads, or null if none does.
    pub leader: Option<u64>,
    pub term: u64,
    /// The number of all topics, including retry, dead-letter and system topics.
    pub topics: u64,
    /// The number of the topics that the list of topics shows by default; null from an earlier release.
    #[serde(default)]
    pub application_topics: Option<u64>,
    pub groups: u64,
    pub connections: u64,
    pub throughput: Throughput,
    /// The sends that were rejected since the members started, by reason.
    pub rejections: Vec<Rejection>,
    pub members: Vec<Member>,
    /// The changes of the membership that are not complete.
    pub pending_changes: Vec<String>,
}

impl Broker {
    /// Returns the archive as each member sees it, the leader first.
    pub fn archives(&self) -> Vec<Archive> {
        let mut archives: Vec<_> = self.members.iter().filter_map(|member| member.archive.clone()).collect();
        archives.sort_by_key(|archive| (self.leader != Some(archive.node), archive.node));
        // A node has two members while its directory is being replaced.
        archives.dedup_by_key(|archive| archive.node);
        archives
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Rejection {
    pub reason: String,
    pub sends: u64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Member {
    pub node: u64,
    pub state: MemberState,
    pub votes: bool,
    /// The number of log entries that the member lacks.
    pub lag: Option<u64>,
    /// The member's clock is ahead of the leader's clock by at least this time.
    pub clock_ahead_ms: Option<i64>,
    pub disk: Option<Disk>,
    /// Null if the member has no archive, or does not report on it.
    pub archive: Option<Archive>,
    pub version: Option<String>,
    pub client_address: Option<String>,
    pub raft_address: String,
    pub http_address: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemberState {
    Leader,
    Follower,
    Learner,
    /// The member is running, but has no contact with a leader.
    Leaderless,
    /// The member does not answer. Tables and the web UI show this state as down.
    #[default]
    Absent,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Disk {
    pub total_bytes: u64,
    pub free_bytes: u64,
    pub log_bytes: u64,
    /// An estimate of the size of the broker group's queues and indexes. Earlier releases report none.
    #[serde(default)]
    pub view_bytes: Option<u64>,
    pub is_full: bool,
    /// True if the disk is full because too few inodes are free. Earlier releases do not report this.
    #[serde(default)]
    pub lacks_inodes: bool,
}

impl Disk {
    pub fn used_percent(&self) -> u64 {
        (self.total_bytes.saturating_sub(self.free_bytes) * 100).checked_div(self.total_bytes).unwrap_or(0)
    }
}
