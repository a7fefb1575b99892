//! The requests and answers by which a node has a member execute its part of an operation. Both are JSON.

use std::collections::BTreeSet;

use raftmq_api::language::Language;
use raftmq_api::{
    Archive, Broker, Disk, Message, Problem, ProblemKind, Rejection, Request, Resent, Throughput,
};
use raftmq_broker::ReaderDigests;
use raftmq_broker::counters::tasks::Stall;
use raftmq_broker::metadata::{Definition, OfferedLane};
use raftmq_broker::state::{HandoverCommand, JournalEntry, Record, Reshaping, Spread, Stage, Topic};
use raftmq_message::kv::Namespaces;
use raftmq_message::matched_texts::{EARLIER_RELEASE, OUTCOME_FIELD, is_outcome_unknown};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::{Command, Ext};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::layout::Layout;

/// The header field that names an action for the audit log of the leader, which does not quote the body.
const NAME_FIELD: &str = "operation";
/// The header field with the tag of the operator's language, unless that is English.
const LANGUAGE_FIELD: &str = "language";
/// The header field with the broker group that a call to a client port is meant for.
const BROKER_FIELD: &str = "addressee";

#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum Call {
    Operation(Box<Request>),
    /// Asks a query about consumer groups for those that the broker group awaits but does not have yet.
    OfAwaitedGroups(Box<Request>),
    /// Asks for a [`MemberReport`].
    Report,
    /// Fetches the report of the member on this node. Behind a balancer, a caller cannot choose the member that it asks.
    ReportOf(u64),
    /// Asks for the consumer groups that need attention.
    TroubledGroups,
    /// Asks for the definitions of the broker group.
    Definitions,
    /// Asks for the consumptions of a message that traces record.
    Traces {
        id: String,
    },
    /// Asks for a [`LayoutAnswer`]. It has the KV configuration if `known_kv` is another version than the present one.
    Layout {
        needs_leader: bool,
        known_kv: Option<u64>,
    },
    /// Asks the leader for the [`Membership`](crate::layout::Membership) of its broker group.
    Membership,
    /// Asks the leader for the physical offset up to which its log is committed.
    CommittedEnd,
    /// Asks for the number of the member's node and its [`NodeRecord`](crate::layout::NodeRecord).
    NodeRecord,
    /// Asks the leader for the [`Remains`] of its broker group.
    Remains,
    /// Replaces the revision `expected` of the layout. The answer is false if another change has come first.
    StoreLayout {
        expected: u64,
        layout: Box<Layout>,
    },
    /// Has a leader make a change for the whole cluster, and store its records. The answer is [`Recorded`].
    Record {
        request: Box<Request>,
        /// The broker groups that the operator's node lists.
        listed: BTreeSet<String>,
        /// The broker groups that get no records, because they have to judge the request by themselves.
        except: BTreeSet<String>,
    },
    /// Has a leader merge these records and the others of their writer, and apply them now.
    Reconcile {
        writer: String,
        records: Vec<Record>,
    },
    /// Asks for a [`SignedPage`] of records.
    Records(RecordQuery),
    /// Asks the leader for the lanes that have not ended, and may have consumers.
    UsedLanes,
    /// Asks the leader for a [`ConsumerReport`](raftmq_broker::ConsumerReport).
    Consumers(ReaderDigests),
    /// Has the first broker group make a change for these broker groups and enter it in its journal. The answer is
    /// [`FirstGroupOutcome`].
    #[serde(rename = "Decree")]
    ChangeAtFirstGroup {
        request: Box<Request>,
        brokers: Vec<String>,
    },
    /// Has another broker group make the next change of the journal.
    Follow {
        step: JournalStep,
        order: Order,
    },
    /// Asks the leader for the revision of the journal that its broker group has reached.
    Followed,
    /// Asks a member of the first broker group for the [`MissedUsers`](crate::level9::MissedUsers) of a broker group at this
    /// revision of the journal.
    UserChanges {
        after: u64,
        needs_leader: bool,
    },
    /// Like [`Self::UserChanges`], for a member of any broker group. A member that is not up to date refuses.
    #[serde(rename = "Testimony")]
    MissedUsers {
        after: u64,
        needs_leader: bool,
    },
    /// Asks the leader of the first broker group for the broker groups that have missed changes.
    Behind,
    /// Asks a leader what the consumer groups with a rate limit ask of it.
    Demands,
    /// Asks the leader for the next names of the topics of applications.
    TopicNames {
        after: String,
    },
    /// Asks the leader for the [`TopicShape`] of each of these topics, by name.
    Shapes(Vec<String>),
    AddQueues(Box<AddedQueues>),
    PrepareBarriers(Vec<Reshaping>),
    PrepareSpreads(Vec<Spread>),
    /// Returns the number of queues that take the sends of this topic.
    SentQueues(String),
    /// Gives the next topics of the barriers with this id their new queues. The answer is true after the last ones.
    SwitchTopics(u64),
    AdvanceBarriers {
        id: u64,
        stage: Stage,
    },
    /// Asks the leader for the first unconsumed [`RoutePhase`](raftmq_broker::state::RoutePhase) of each query.
    #[serde(rename = "Eras")]
    Phases(Vec<PhaseQuery>),
    /// Removes the queues of a topic that take no sends. The answer is a [`Laggard`] that still needs them.
    TrimTopic(String),
    BeginHandover(u64),
    /// Asks the leader of a retiring broker group for its next [`HandoverBatch`].
    #[serde(rename = "NextCargo")]
    NextHandoverBatch,
    Adopt {
        /// Names the queue of the retiring broker group from which the items come.
        source: String,
        definitions: Vec<Definition>,
        items: Vec<HandoverItem>,
    },
    #[serde(rename = "ConfirmCargo")]
    ConfirmHandoverBatch(HandoverCommand),
    /// Stores retries of a consumer group that were on a broker group without their topic. The records are in Base64.
    TakeStrays {
        group: String,
        topic: String,
        records: Vec<String>,
    },
    /// Adds the definitions that a new broker group lacks.
    Inherit(Vec<Definition>),
    /// Gives lanes to a broker group that was founded separately. The answer names those that it has refused.
    OfferLanes(LaneOffer),
    /// Asks the leader for the names of those lanes that it could not take.
    LaneConflicts(Vec<OfferedLane>),
    /// Asks the leader which of these consumer groups are lanes.
    LanesAmong(Vec<String>),
    /// Fails as invalid if the leader has a lane with this name, and would refuse its deletion.
    CheckLaneDeletion(String),
    ChangeKv {
        namespace: String,
        key: String,
        value: Option<String>,
    },
}

impl Call {
    pub fn of(operation: impl Into<Request>) -> Self {
        Self::Operation(Box::new(operation.into()))
    }

    /// Returns the name of the operation if it is an action.
    fn action_name(&self) -> Option<&'static str> {
        match self {
            Self::Operation(request) => request.effect().map(|_| request.spec().name),
            Self::StoreLayout { .. } => Some("StoreLayout"),
            Self::Record { request, .. }
            | Self::ChangeAtFirstGroup { request, .. }
            | Self::Follow { order: Order::Now(request), .. } => Some(request.spec().name),
            Self::Follow { .. } => Some("Follow"),
            Self::Reconcile { .. } => Some("Reconcile"),
            Self::AddQueues(_)
            | Self::PrepareBarriers(_)
            | Self::PrepareSpreads(_)
            | Self::SwitchTopics(_)
            | Self::AdvanceBarriers { .. }
            | Self::TrimTopic(_) => Some("ReshapeTopics"),
            Self::BeginHandover(_) | Self::Adopt { .. } | Self::ConfirmHandoverBatch(_) => Some("HandOver"),
            Self::TakeStrays { .. } => Some("TakeRetries"),
            Self::Inherit(_) => Some("Inherit"),
            Self::OfferLanes(_) => Some("OfferLanes"),
            Self::ChangeKv { .. } => Some("ChangeKv"),
            _ => None,
        }
    }

    /// Returns the definitions that this call copies from another broker group.
    pub(crate) fn definitions_mut(&mut self) -> Option<&mut Vec<Definition>> {
        match self {
            Self::AddQueues(added) => Some(&mut added.shape.definitions),
            Self::Adopt { definitions, .. } | Self::Inherit(definitions) => Some(definitions),
            _ => None,
        }
    }

    pub fn is_action(&self) -> bool {
        self.action_name().is_some()
    }

    /// Returns true if this call moves the leadership, and `leader` is where it was to go.
    pub fn has_moved_leadership(&self, leader: u64) -> bool {
        let Self::Operation(request) = self else { return false };
        match &**request {
            Request::TransferLeadership(to) => leader == to.node,
            Request::StepDown(from) => leader != from.node,
            _ => false,
        }
    }

    /// Returns true for a query that a follower cannot answer. For example, only the leader knows what it would delete.
    pub fn needs_leader(&self) -> bool {
        match self {
            Self::Operation(request) => matches!(
                **request,
                Request::PreviewSetting(_) | Request::SkipMessage(_) | Request::RedeliverMessage(_)
            ),
            Self::Layout { needs_leader, .. }
            | Self::Records(RecordQuery { needs_leader, .. })
            | Self::UserChanges { needs_leader, .. }
            | Self::MissedUsers { needs_leader, .. } => *needs_leader,
            Self::Membership
            | Self::CommittedEnd
            | Self::Remains
            | Self::Followed
            | Self::UsedLanes
            | Self::LaneConflicts(_)
            | Self::LanesAmong(_)
            | Self::CheckLaneDeletion(_)
            | Self::Consumers(_)
            | Self::Behind
            | Self::Demands
            | Self::TopicNames { .. }
            | Self::Shapes(_)
            | Self::SentQueues(_)
            | Self::Phases(_)
            | Self::NextHandoverBatch => true,
            _ => false,
        }
    }

    pub fn to_command(&self) -> Command {
        // Parameters without a value are left out, so that a member of an earlier release need not know them.
        let body = match self {
            Self::Operation(request) => {
                json!({ "Operation": { "operation": request.spec().name, "parameters": request.parameters() } })
            }
            other => json!(other),
        };
        let mut command = match self.action_name() {
            Some(name) => Command::request(request::ADMIN_ACTION, [(NAME_FIELD, name)].into_iter().collect()),
            None => Command::request(request::ADMIN_QUERY, Ext::new()),
        };
        if Language::current() != Language::default() {
            command.ext.set(LANGUAGE_FIELD, Language::current().tag());
        }
        command.with_body(body.to_string())
    }

    /// Like [`Self::to_command`], for a client port. A name server can still list the address of a retired broker group when
    /// another one has taken that port, so the command names its broker group.
    pub(crate) fn to_command_for(&self, broker: &str) -> Command {
        let mut command = self.to_command();
        command.ext.set(BROKER_FIELD, broker);
        command
    }

    /// Returns the broker group that a command is meant for, unless it has come from a member of that broker group or from an
    /// earlier release.
    pub fn addressee_of(command: &Command) -> Option<String> {
        command.ext.get(BROKER_FIELD).map(Into::into)
    }

    /// Returns the language in which the sender of a call wants its answer.
    pub fn language_of(command: &Command) -> Language {
        command.ext.get(LANGUAGE_FIELD).and_then(|tag| Language::from_tag(&tag)).unwrap_or_default()
    }

    /// Returns `None` if the body is unknown, or if code and header do not name the same action.
    pub fn from_command(command: &Command) -> Option<Self> {
        let call: Self = serde_json::from_slice(&command.body).ok()?;
        let named = command.ext.get(NAME_FIELD).filter(|_| command.code == request::ADMIN_ACTION);
        (call.action_name() == named.as_deref()).then_some(call)
    }
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Answer {
    pub result: Result<Value, Problem>,
    /// The last log entry that the member had applied afterwards.
    pub applied_index: Option<u64>,
}

impl Answer {
    pub fn from_command(address: &str, answer: Command) -> Result<Self, Problem> {
        let remark = answer.remark.unwrap_or_default();
        match answer.code {
            response::SUCCESS => Self::read(address, &answer.body),
            _ if is_outcome_unknown(answer.ext.get(OUTCOME_FIELD.0).as_deref(), &remark) => {
                Err(ProblemKind::OutcomeUnknown.with(remark))
            }
            code => Err(Self::refusal(address, code, &remark)),
        }
    }

    pub fn read(address: &str, body: &[u8]) -> Result<Self, Problem> {
        serde_json::from_slice(body).map_err(|error| {
            ProblemKind::Failed.with(format!("the answer of {address} cannot be read: {error}"))
        })
    }

    pub fn refusal(address: &str, code: i32, remark: &str) -> Problem {
        match code {
            response::REQUEST_CODE_NOT_SUPPORTED | response::INVALID_PARAMETER => {
                ProblemKind::Refused.with(format!(
                    "the broker at {address} does not support this request, because that broker runs \
                     RocketMQ or {EARLIER_RELEASE} of RaftMQ: upgrade the broker, or use mqadmin"
                ))
            }
            response::NO_PERMISSION => ProblemKind::Refused
                .with(format!("{address} does not trust this node: give both nodes the same acl_key_file")),
            _ => ProblemKind::Unavailable.with(remark),
        }
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum LaneOffer {
    Present {
        lanes: Vec<OfferedLane>,
        /// True if the giver may have missed a deletion. The receiver then stores only the isolations, which a later offer can end.
        may_be_outdated: bool,
    },
    /// These lanes, which the receiver may have refused, exist no more.
    Deleted { names: BTreeSet<String>, time_ms: i64 },
}

/// A place in the records of one broker group.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Cursor {
    pub(crate) group_id: String,
    pub(crate) number: u64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct RecordQuery {
    pub(crate) after: Cursor,
    /// The digest of the records that the sender has. A broker group with the same ones sends none.
    pub(crate) digest: u64,
    pub(crate) is_for_logins: bool,
    pub(crate) needs_leader: bool,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct SignedPage {
    pub(crate) content: String,
    pub(crate) signature: Option<String>,
}

/// The writer's own part of a change.
#[derive(Debug, Deserialize, Serialize)]
pub struct Recorded {
    pub(crate) result: Result<Value, Problem>,
    pub(crate) records: Vec<Record>,
    /// The broker groups that should be running, and that fetch the records by themselves.
    pub(crate) expected: BTreeSet<String>,
    /// The brokers that were listed once, and fetch no records: RocketMQ, or broker groups whose upgrade is not finished.
    #[serde(default)]
    pub(crate) without_records: BTreeSet<String>,
}

/// The place of a change in the journal.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct JournalStep {
    /// A broker group must have reached this revision before it makes the change.
    pub previous: u64,
    pub revision: u64,
}

/// The first broker group's own part of a change.
#[derive(Debug, Deserialize, Serialize)]
pub struct FirstGroupOutcome {
    pub result: Result<Value, Problem>,
    /// `None` if the journal does not have the change.
    pub step: Option<JournalStep>,
    /// The broker groups on which the first broker group will repeat the change, if the cluster has a layout. The caller's
    /// copy of the layout may lack one of them, and a change outside the journal would then be made there twice.
    #[serde(default)]
    pub followers: Option<BTreeSet<String>>,
}

/// The way in which a broker group reaches the next revision of the journal.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum Order {
    /// An operator is waiting for the result of this request.
    Now(Box<Request>),
    /// The broker group has missed this entry.
    Late {
        #[serde(rename = "home")]
        first_group: String,
        entry: Box<JournalEntry>,
    },
    /// The broker group has copied the definitions of the first broker group instead. It now copies the users too, if there
    /// are any, because the users that it got at its start may have changed since.
    Inherited { users_of: Option<String> },
}

/// A topic on one broker group.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct TopicShape {
    pub topic: Topic,
    /// True if the whole broker group takes no sends, whatever the topic's permission says.
    #[serde(default)]
    pub is_closed: bool,
    /// The consumer groups that keep their progress in the topic.
    pub readers: Vec<String>,
    /// The consumer group and the client id of each broadcasting consumer that reads the topic, or has read it.
    pub broadcasters: BTreeSet<(String, String)>,
    /// The settings and the request modes of the readers and of the broadcasting consumers.
    pub definitions: Vec<Definition>,
}

/// Gives a broker group a topic with at least this many queues for consumers.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct AddedQueues {
    pub shape: TopicShape,
    pub queues: u32,
}

/// Names a barrier and one of its readers.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct PhaseQuery {
    pub topic: String,
    pub id: u64,
    pub group: String,
}

/// Some delayed messages or dead letters from one queue of a retiring broker group.
#[derive(Debug, Deserialize, Serialize)]
pub struct HandoverBatch {
    /// The id of the retiring broker group.
    pub group_id: String,
    /// The name under which both sides record their progress in the topic.
    pub topic: String,
    pub queue_id: u32,
    pub next_offset: u64,
    pub items: Vec<HandoverItem>,
    /// The consumer groups and the topics that the retries and the dead letters among the items need.
    pub definitions: Vec<Definition>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct HandoverItem {
    /// The topic from which consumers get the message.
    pub topic: String,
    /// The topic to which the message was first sent.
    pub origin: String,
    /// `None` for a dead letter.
    pub due_ms: Option<i64>,
    /// The stored record, in Base64.
    pub record: String,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct LayoutAnswer {
    pub layout: Option<Layout>,
    /// The version and the content of the KV configuration.
    pub kv: Option<(u64, Namespaces)>,
}

/// One of the readers that have not finished some queues.
#[derive(Debug, Deserialize, Serialize)]
pub enum Laggard {
    Group(String),
    Broadcaster {
        group: String,
        client_id: String,
    },
    /// This broadcasting consumer has fetched everything, and cannot say what it has processed.
    UnprovenBroadcaster {
        group: String,
        client_id: String,
    },
    /// This broadcasting consumer has read a topic earlier, and does not read it now.
    StoppedBroadcaster {
        group: String,
        client_id: String,
    },
    /// A consumer group has a backlog that none of its consumers can read now.
    Hidden {
        group: String,
        topic: String,
    },
    /// The leader is new, so some broadcasting consumers may not have reached it yet.
    Unknown,
}

/// The things that would be lost with a broker group.
#[derive(Debug, Deserialize, Serialize)]
pub struct Remains {
    pub is_handing_over: bool,
    /// True if a handover would end soon, because the consumers keep up and no transaction is open.
    pub is_nearly_empty: bool,
    pub laggard: Option<Laggard>,
    pub has_transactions: bool,
    pub messages: u64,
    /// Set if nothing but a lite topic makes `laggard` lag. A controller of an earlier release waits for `laggard` alone.
    #[serde(default)]
    pub unread_lite_topic: Option<UnreadLiteTopic>,
    /// True if consumer groups subscribe to lite topics here.
    #[serde(default)]
    pub has_lite_topics: bool,
    #[serde(default)]
    pub has_light_queues: bool,
    /// A light queue with messages that no consumer group has begun to read.
    #[serde(default)]
    pub unread_light_queue: Option<String>,
    /// The stored messages of transactions that were given up, including those that were committed or rolled back later.
    #[serde(default)]
    pub given_up_transactions: u64,
}

/// A lite topic with messages that a consumer group has not begun to read.
#[derive(Debug, Deserialize, Serialize)]
pub struct UnreadLiteTopic {
    pub parent: String,
    pub name: String,
    /// That consumer group, whose clients could subscribe to it.
    pub group: String,
}

/// One broker's result of a search.
#[derive(Debug, Deserialize, Serialize)]
pub struct Found {
    pub messages: Vec<Message>,
    /// False if a limit may have left older messages out.
    pub is_complete: bool,
    /// The reason why the archive could not be searched.
    #[serde(default)]
    pub archive_failure: Option<String>,
}

/// One broker's part of a resend of dead letters.
#[derive(Debug, Deserialize, Serialize)]
pub struct ResentPart {
    #[serde(flatten)]
    pub report: Resent,
    /// The size of the copies. A member of an earlier release does not report it.
    #[serde(default)]
    pub bytes: usize,
}

/// A broker as one of its members sees it.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct MemberReport {
    pub node: u64,
    pub version: String,
    /// The members, as far as this one knows them. The counts and rates are this member's own.
    pub view: Broker,
    /// The reason why the member is not ready.
    pub waits: Option<String>,
    /// True until the broker group has caught up with the cluster after a start or an outage.
    #[serde(default)]
    pub is_away: bool,
    pub corrupt_parts: u64,
    pub disk: Option<Disk>,
    /// The reason why sends are rejected.
    pub busy: Option<String>,
    pub rejections: Vec<Rejection>,
    /// The reason why expired messages are kept.
    pub retention_hold: Option<String>,
    /// The consumer groups whose messages have expired unconsumed, with the number of these messages.
    pub losses: Vec<(String, u64)>,
    /// Earlier releases report none.
    #[serde(default)]
    pub stalls: Vec<Stall>,
    #[serde(default)]
    pub certificate_faults: Vec<String>,
    #[serde(default)]
    pub ignored_settings: Vec<crate::node::IgnoredSetting>,
    /// The broker groups that have not answered since this one was restored. Only a leader reports them.
    #[serde(default)]
    pub unmerged: Vec<String>,
    /// The isolated lanes of which this broker group has only the isolation, each with its base group. Only a leader reports them.
    #[serde(default)]
    pub refused_lanes: Vec<(String, String)>,
    /// Only a leader reports them.
    #[serde(default)]
    pub filling_tables: Vec<FillingTable>,
    pub history: Vec<Throughput>,
    pub archive: Option<Archive>,
    #[serde(default)]
    pub archive_settings: ArchiveSettings,
}

/// A table that is near its limit, or has reached it.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct FillingTable {
    pub what: String,
    pub count: usize,
    pub limit: usize,
    pub remedy: String,
}

/// The settings that findings about the archive depend on.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub struct ArchiveSettings {
    pub segment_bytes: u64,
    pub has_local_limits: bool,
    pub deletes_unarchived: bool,
    /// The topics that ask for a longer retention than they get.
    pub capped_topics: usize,
    /// True if the group was restored or recovered as a copy.
    pub is_copy: bool,
}

#[cfg(test)]
mod tests {
    use raftmq_api::{DeleteTopic, ListTopics, StepDown, TransferLeadership};

    use super::*;

    /// Nodes of 0.4.0 use these names, and no golden file has them.
    #[test]
    fn calls_keep_their_released_names() {
        let late = serde_json::from_str::<Order>(r#"{"Late": {"home": "a"}}"#).unwrap_err();
        assert!(late.to_string().starts_with("missing field `entry`"), "{late}");
        assert_eq!(serde_json::to_string(&Call::Phases(Vec::new())).unwrap(), r#"{"Eras":[]}"#);
        assert_eq!(serde_json::to_string(&Call::NextHandoverBatch).unwrap(), r#""NextCargo""#);
    }

    #[test]
    fn new_leader_proves_only_an_action_that_asked_for_it() {
        let step_down = Call::of(StepDown { node: 2, broker: None });
        let transfer = Call::of(TransferLeadership { broker: "broker-a".into(), node: 3 });
        let deletion = Call::of(DeleteTopic { topic: "Orders".into(), ..Default::default() });
        let proofs = |call: &Call| [1, 2, 3].map(|leader| call.has_moved_leadership(leader));
        assert_eq!(proofs(&step_down), [true, false, true]);
        assert_eq!(proofs(&transfer), [false, false, true]);
        assert_eq!(proofs(&deletion), [false; 3]);
    }

    #[test]
    fn action_is_accepted_only_under_its_own_name() {
        let action = Call::of(DeleteTopic { topic: "Orders".into(), ..Default::default() }).to_command();
        assert!(Call::from_command(&action).is_some_and(|call| call.is_action()));
        assert!(Call::from_command(&Call::of(ListTopics::default()).to_command()).is_some());
        let mut as_query = action.clone();
        as_query.code = request::ADMIN_QUERY;
        let mut renamed = action;
        renamed.ext.set(NAME_FIELD, "CreateTopic");
        assert!(Call::from_command(&as_query).is_none() && Call::from_command(&renamed).is_none());
    }
}
