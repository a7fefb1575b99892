//! The table of all operations. A row gives an operation its HTTP path, its entry in the OpenAPI description and its check of
//! permissions.

use std::pin::Pin;

use raftmq_access::{Action, Role};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use crate::archive::*;
use crate::clients::*;
use crate::cluster::*;
use crate::events::*;
use crate::groups::*;
use crate::interventions::*;
use crate::layout::*;
use crate::leases::*;
use crate::lite_topics::*;
use crate::messages::*;
use crate::page::{Done, Page};
use crate::pending::*;
use crate::problem::{Problem, ProblemKind};
use crate::settings::*;
use crate::topics::*;
use crate::users::*;

pub const API_PREFIX: &str = "/api/v1";

/// A caller needs this for an operation. A right to a topic or group comes on top of the role `view`, and is the right that
/// RocketMQ's requests need for the same effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    Role(Role),
    /// One of these actions on the topic that the parameter `topic` names.
    Topic(&'static [Action]),
    /// These actions on the groups that the parameters `group` and `source` name, and on the topic if one is named.
    Group(&'static [Action]),
    /// The right to read the dead-letter topic of the group.
    DeadLetters,
    /// The result is limited to the topics that the caller may read.
    ReadableTopics,
}

impl Permission {
    /// The actions that let a caller read messages.
    pub const READ: &[Action] = &[Action::Sub, Action::Get];
}

pub(crate) type NamedSchemas = Vec<(String, RefOr<Schema>)>;

/// A row of the table.
#[derive(Debug)]
pub struct Spec {
    pub name: &'static str,
    pub method: &'static str,
    /// The path below [`API_PREFIX`], with parameters in braces.
    pub path: &'static str,
    pub permission: Permission,
    /// Returns the schemas of the parameters and of the result, and adds the schemas that they refer to.
    pub(crate) schemas: fn(&mut NamedSchemas) -> [RefOr<Schema>; 2],
}

impl Spec {
    pub fn find(name: &str) -> Option<&'static Self> {
        OPERATIONS.iter().find(|spec| spec.name == name)
    }

    /// Returns true if the parameters that are not in the path are a JSON body, and false if they are a query string.
    pub fn has_body(&self) -> bool {
        !matches!(self.method, "GET" | "DELETE")
    }
}

/// The parameters of a query or an action.
pub trait Operation: Clone + Into<Request> {
    type Output: Serialize + DeserializeOwned;
}

macro_rules! operations {
    ($($name:ident: $method:ident $path:literal, $permission:expr => $output:ty;)*) => {
        /// Any operation.
        #[derive(Clone, Debug, Deserialize, Serialize)]
        #[serde(tag = "operation", content = "parameters")]
        pub enum Request {
            $($name($name),)*
        }

        impl Request {
            pub fn spec(&self) -> &'static Spec {
                enum Row {
                    $($name,)*
                }
                &OPERATIONS[match self { $(Self::$name(_) => Row::$name as usize,)* }]
            }
        }

        pub static OPERATIONS: &[Spec] = &[$(Spec {
            name: stringify!($name),
            method: stringify!($method),
            path: $path,
            permission: $permission,
            schemas: |named| {
                $name::schemas(named);
                <$output>::schemas(named);
                [$name::schema(), <$output>::schema()]
            },
        },)*];

        $(
            impl From<$name> for Request {
                fn from(operation: $name) -> Self {
                    Self::$name(operation)
                }
            }

            impl Operation for $name {
                type Output = $output;
            }
        )*
    };
}

const VIEW: Permission = Permission::Role(Role::View);
const OPERATE: Permission = Permission::Role(Role::Operate);
const OWN: Permission = Permission::Role(Role::Own);
const READ_TOPIC: Permission = Permission::Topic(Permission::READ);
const UPDATE_GROUP: Permission = Permission::Group(&[Action::Update]);

operations! {
    GetSession: GET "/session", VIEW => Session;
    GetOverview: GET "/overview", VIEW => Overview;
    ListEvents: GET "/events", VIEW => Page<ClusterEvent>;
    ListBrokers: GET "/brokers", VIEW => Page<Broker>;
    GetBroker: GET "/brokers/{broker}", VIEW => Broker;
    SetMember: PUT "/brokers/{broker}/members/{node}", OWN => Done;
    TransferLeadership: PUT "/brokers/{broker}/leader", OPERATE => Done;
    FinishUpgrade: POST "/brokers/{broker}/finish-upgrade", OWN => Done;
    StepDown: POST "/nodes/{node}/step-down", OPERATE => Done;
    ListTopics: GET "/topics", VIEW => Page<TopicSummary>;
    CreateTopic: POST "/topics", Permission::Topic(&[Action::Create]) => Done;
    GetTopic: GET "/topics/{topic}", VIEW => Topic;
    ChangeTopic: PATCH "/topics/{topic}", Permission::Topic(&[Action::Create]) => Done;
    DeleteTopic: DELETE "/topics/{topic}", Permission::Topic(&[Action::Delete]) => Done;
    ListLiteTopics: GET "/lite-topics", READ_TOPIC => Page<LiteTopic>;
    ListMessages: GET "/topics/{topic}/messages", READ_TOPIC => Page<Message>;
    SendMessage: POST "/topics/{topic}/messages", Permission::Topic(&[Action::Pub]) => Sent;
    GetMessage: GET "/topics/{topic}/messages/{broker}/{queue}/{offset}", READ_TOPIC => MessageDetails;
    ResendMessage: POST "/topics/{topic}/messages/{broker}/{queue}/{offset}/resend", READ_TOPIC => Sent;
    RedeliverMessage: POST "/topics/{topic}/messages/{broker}/{queue}/{offset}/redeliver", UPDATE_GROUP => Done;
    SkipMessage: POST "/topics/{topic}/messages/{broker}/{queue}/{offset}/skip", UPDATE_GROUP => Done;
    SearchMessages: GET "/messages", Permission::ReadableTopics => Page<Message>;
    ListGroups: GET "/groups", VIEW => Page<GroupSummary>;
    CreateGroup: POST "/groups", Permission::Group(&[Action::Create]) => Done;
    GetGroup: GET "/groups/{group}", VIEW => Group;
    ChangeGroup: PATCH "/groups/{group}", Permission::Group(&[Action::Create]) => Done;
    DeleteGroup: DELETE "/groups/{group}", Permission::Group(&[Action::Delete]) => Done;
    ResetOffsets: POST "/groups/{group}/offsets/reset", UPDATE_GROUP => Reset;
    CopyOffsets: POST "/groups/{group}/offsets/copy", UPDATE_GROUP => Done;
    DeleteOffsets: DELETE "/groups/{group}/topics/{topic}/offsets", UPDATE_GROUP => Done;
    DiscardDeferred: DELETE "/groups/{group}/deferred-messages", UPDATE_GROUP => Done;
    ForgetStopped: DELETE "/groups/{group}/stopped-consumers", UPDATE_GROUP => Done;
    SetRequestMode: PUT "/groups/{group}/modes/{topic}", UPDATE_GROUP => Done;
    ListInFlight: GET "/groups/{group}/in-flight", VIEW => Page<InFlightMessage>;
    EndLease: POST "/groups/{group}/in-flight/{topic}/{broker}/{queue}/{offset}", OPERATE => Done;
    ListRetries: GET "/groups/{group}/retries", VIEW => Page<DelayedMessage>;
    ListDeadLetters: GET "/groups/{group}/dead-letters", Permission::DeadLetters => Page<Message>;
    ResendDeadLetters: POST "/groups/{group}/dead-letters/resend", UPDATE_GROUP => Resent;
    ListDelayed: GET "/delayed-messages", VIEW => Page<DelayedMessage>;
    CancelDelayed: POST "/delayed-messages/cancel", Permission::Topic(&[Action::Delete]) => Cancelled;
    ListTransactions: GET "/transactions", VIEW => Page<Transaction>;
    EndTransaction: POST "/transactions/{broker}/{offset}", OPERATE => Done;
    ListClients: GET "/clients", VIEW => Page<Client>;
    ListSettings: GET "/settings", VIEW => Page<Setting>;
    ChangeSetting: PUT "/settings/{key}", OPERATE => Done;
    PreviewSetting: GET "/settings/{key}", OPERATE => Expiry;
    ListArchives: GET "/archive", VIEW => Page<Archive>;
    TakeOverArchive: POST "/archive/take-over", OWN => Done;
    ListUsers: GET "/users", OWN => Page<User>;
    ImportUsers: POST "/users", OWN => Done;
    CopyUsers: POST "/copy-users", OWN => Done;
    GetBrokerUsers: GET "/brokers/{broker}/users", OWN => BrokerUsers;
    GetUser: GET "/users/{name}", OWN => User;
    PutUser: PUT "/users/{name}", OWN => Done;
    DeleteUser: DELETE "/users/{name}", OWN => Done;
    ListAudit: GET "/audit", OWN => Page<AuditEntry>;
    GetLayout: GET "/layout", VIEW => ClusterLayout;
    AddBroker: POST "/brokers", OWN => LayoutPlan;
    RetireBroker: POST "/brokers/{broker}/retire", OWN => LayoutPlan;
    ResizeTopic: POST "/topics/{topic}/resize", OWN => LayoutPlan;
    SpreadTopic: POST "/topics/{topic}/spread", OWN => LayoutPlan;
    Rebalance: POST "/layout/rebalance", OWN => LayoutPlan;
    DecommissionNode: POST "/nodes/{node}/decommission", OWN => LayoutPlan;
    CancelLayoutChange: POST "/layout/cancel", OWN => Done;
}

/// Executes operations for one caller.
pub trait Service: Send + Sync {
    /// Returns the operation's result as a JSON object. Its field `warnings` names the brokers whose part is missing.
    fn execute(&self, request: Request) -> Pin<Box<dyn Future<Output = Result<Value, Problem>> + Send + '_>>;

    /// # Errors
    /// The caller lacks a permission for this operation.
    fn check(&self, request: &Request) -> Result<(), Problem>;

    /// Finds the mistakes in an action that show without executing it.
    ///
    /// # Errors
    /// A value is invalid.
    fn validate(&self, _request: &Request) -> Result<(), Problem> {
        Ok(())
    }
}

/// Splits an answer into the operation's result and the warnings.
///
/// # Errors
/// The answer is not of this type.
pub fn split_answer<T: DeserializeOwned>(answer: &Value) -> Result<(T, Vec<String>), Problem> {
    let unreadable = |error| ProblemKind::Failed.with(format!("the answer cannot be read: {error}"));
    Ok((
        T::deserialize(answer).map_err(unreadable)?,
        Vec::deserialize(&answer["warnings"]).unwrap_or_default(),
    ))
}
