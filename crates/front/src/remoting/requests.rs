//! The table of requests, with an entry for each request code that this broker knows. Requests are dispatched according
//! to it, and `docs/reference/requests.md` is generated from it. To add a request,
//! write its handler and its entry.

use std::pin::Pin;
use std::sync::Arc;

use raftmq_access::Action;
use raftmq_remoting::Command;
use raftmq_remoting::codes::request::{self as codes, *};

use crate::group::group_context::GroupContext;
use crate::group::operator_calls;
use crate::limits::{ADMIN_ACTION_BYTES_MAX, ADMIN_QUERY_BYTES_MAX, HEARTBEAT_BYTES_MAX, SETTINGS_BYTES_MAX};
use crate::network::channel::Channel;
use crate::remoting::handlers::{
    assignment, broker_config, broker_stats, call_consumer, cleaning, group_config, group_info, heartbeat,
    kv_config, lite, lite_admin, locks, offset_admin, offsets, plain_acl, pop, queries, recall, replies,
    runtime_info, topic_config, transactions, users,
};
use crate::reply::{HandlerResult, Refusal};

/// The members that may serve a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServedBy {
    Leader,
    /// The leader, or the follower from which the consumer group reads.
    Reader,
    /// Every member, from its own state.
    Any,
}

/// The resources on which a request needs a permission. Unlike in RocketMQ, every request has some.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProtectedResource {
    /// The topic in the header.
    Topic,
    /// The topic of a send, whose header has names of its own.
    SentTopic,
    /// The consumer groups in the header.
    Group,
    /// The consumer groups in the header, and its topics if it has any.
    GroupAndTopic,
    /// The consumer group in the header, and the topic that it pops. The header may name the retry topic for that.
    GroupAndPoppedTopic,
    /// The topic in the header's `parentTopic`.
    ParentTopic,
    /// The consumer group in the header, and the topic to which it is bound.
    GroupAndParent,
    /// The topic of the stored message that the header names.
    MessageTopic,
    GroupAndMessageTopic,
    /// All topics and consumer groups in the body.
    NamedInBody,
    AllTopics,
    AllGroups,
    Cluster,
    /// The users, which only a super user may see or change.
    Users,
    /// Every authenticated caller has the permission.
    Nothing,
}

type HandlerFuture<'a> = Pin<Box<dyn Future<Output = HandlerResult> + Send + 'a>>;

/// The result of a [`Handler::Background`] function: a future that produces the answer, or an immediate refusal.
type BackgroundReply = Result<HandlerFuture<'static>, Refusal>;

/// How a request is handled, and when it is answered.
#[derive(Clone, Copy)]
pub(crate) enum Handler {
    /// Stores a message, in one batch with the others from the same socket read. Answered when the batch's log entry is
    /// committed.
    Send,
    /// Stores a copy of a message that a consumer sends back. Answered like [`Handler::Send`].
    SendBack,
    /// Answered when there are messages, or when the time for long polling is over.
    Pull,
    /// Answered at once by a function that never waits.
    Immediate(fn(&Arc<GroupContext>, &Arc<Channel>, &Command) -> HandlerResult),
    /// Answered before the connection's next request is handled.
    Ordered(for<'a> fn(&'a Arc<GroupContext>, &'a Arc<Channel>, &'a Command) -> HandlerFuture<'a>),
    /// Answered when the future completes, while the connection handles further requests. The future of a one-way request
    /// is dropped, so only the function itself runs.
    Background(fn(&Arc<GroupContext>, &Arc<Channel>, &Command) -> BackgroundReply),
    /// Always refused, with this reason.
    Unsupported(&'static str),
}

/// A resource and a list of actions. The client needs permission for at least one of the actions on that resource.
pub(crate) type Permission = (ProtectedResource, &'static [Action]);

/// One entry of the request table: who serves a request code, with which handler, and under which restrictions.
pub(crate) struct RequestSpec {
    pub(crate) code: i32,
    pub(crate) served_by: ServedBy,
    /// The permission that a client needs if access control is on.
    pub(crate) permission: Permission,
    /// The maximum body size in bytes. With `None`, only the maximum frame size applies.
    pub(crate) body_max: Option<usize>,
    pub(crate) handler: Handler,
}

impl RequestSpec {
    const fn new(code: i32, served_by: ServedBy, permission: Permission, handler: Handler) -> Self {
        Self { code, served_by, permission, body_max: None, handler }
    }

    /// Returns the entry of a request that is always refused with a reason.
    const fn unsupported(code: i32, why: &'static str) -> Self {
        Self::new(code, Any, (Cluster, &[Get]), Handler::Unsupported(why))
    }

    /// Limits the request's body to `body_max` bytes.
    const fn with_body_max(self, body_max: usize) -> Self {
        Self { body_max: Some(body_max), ..self }
    }

    /// Returns true if the request can safely run twice, even after newer requests of the same client.
    pub(crate) fn is_idempotent(&self) -> bool {
        /// Requests that could undo the effect of a newer request if they ran again.
        const OVERWRITING_CODES: [i32; 5] = [
            UNLOCK_BATCH_MQ,
            UPDATE_CONSUMER_OFFSET,
            INVOKE_BROKER_TO_RESET_OFFSET,
            CLONE_GROUP_OFFSET,
            LITE_SUBSCRIPTION_CTL,
        ];
        let changes_users = self.permission.0 == Users && self.is_change();
        !self.stores_messages() && !changes_users && !OVERWRITING_CODES.contains(&self.code)
    }

    /// Returns true if a broker group that was away has to know the cluster's lanes and readers for this request.
    pub(crate) fn waits_for_return(&self) -> bool {
        use ProtectedResource::{GroupAndPoppedTopic, GroupAndTopic};
        matches!(self.permission.0, SentTopic | GroupAndTopic | GroupAndPoppedTopic)
            || [HEART_BEAT, END_TRANSACTION].contains(&self.code)
    }

    /// Returns true if the request adds messages to the log each time that it runs.
    pub(crate) fn stores_messages(&self) -> bool {
        self.permission.0 == SentTopic || matches!(self.handler, Handler::SendBack)
    }

    /// Returns true if the request reads messages by their id or key.
    pub(crate) fn looks_up_messages(&self) -> bool {
        matches!(self.code, QUERY_MESSAGE | VIEW_MESSAGE_BY_ID | CONSUME_MESSAGE_DIRECTLY)
    }

    /// Returns true if the request may wait for messages, so that its answer takes long on purpose.
    pub(crate) fn is_long_poll(&self) -> bool {
        matches!(self.handler, Handler::Pull) || is_pop(self.code) || self.code == NOTIFICATION
    }

    /// Returns true if the request is forwarded when this member ceases to lead before it has answered.
    pub(crate) fn follows_the_leader(&self) -> bool {
        matches!(self.code, ACK_MESSAGE | BATCH_ACK_MESSAGE | CHANGE_MESSAGE_INVISIBLETIME | RECALL_MESSAGE)
    }

    /// Returns true if the audit log records the request, because it changes something other than a client's own progress.
    pub(crate) fn is_change(&self) -> bool {
        matches!(self.permission.1, [Create | Update | Delete])
    }

    pub(crate) fn names_stored_message(&self) -> bool {
        matches!(self.permission.0, MessageTopic | GroupAndMessageTopic)
    }

    /// Returns RocketMQ's name of the request code.
    pub(crate) fn name(&self) -> &'static str {
        codes::name(self.code).unwrap_or("unnamed")
    }
}

/// Returns the entry of a request code, or a refusal if the code is unknown.
pub(crate) fn find_spec(code: i32) -> Result<&'static RequestSpec, Refusal> {
    REQUESTS
        .iter()
        .find(|spec| spec.code == code)
        .ok_or_else(|| Refusal::unsupported(unsupported_remark(code)))
}

/// Returns true if requests with this code store messages.
pub(crate) fn is_send(code: i32) -> bool {
    find_spec(code).is_ok_and(|spec| matches!(spec.handler, Handler::Send))
}

/// Returns true if requests with this code lease messages.
pub(crate) fn is_pop(code: i32) -> bool {
    matches!(code, POP_MESSAGE | POP_LITE_MESSAGE)
}

macro_rules! immediate {
    ($handler:path, context) => {
        Handler::Immediate(|context, _, _| $handler(context))
    };
    ($handler:path) => {
        Handler::Immediate(|context, _, command| $handler(context, command))
    };
    ($handler:path, channel) => {
        Handler::Immediate(|context, channel, command| $handler(context, channel, command))
    };
}

macro_rules! ordered {
    ($handler:path, context) => {
        Handler::Ordered(|context, _, _| Box::pin($handler(context)))
    };
    ($handler:path) => {
        Handler::Ordered(|context, _, command| Box::pin($handler(context, command)))
    };
    ($handler:path, channel) => {
        Handler::Ordered(|context, channel, command| Box::pin($handler(context, channel, command)))
    };
}

macro_rules! report {
    ($handler:path) => {
        Handler::Ordered(|context, _, command| {
            let command = command.with_own_memory();
            Box::pin(context.run_report(move |context| $handler(context, &command)))
        })
    };
}

macro_rules! background {
    ($handler:path) => {
        Handler::Background(|context, _, command| {
            Ok(Box::pin($handler(context.clone(), command.with_own_memory())))
        })
    };
    ($handler:path, channel) => {
        Handler::Background(|context, channel, command| {
            Ok(Box::pin($handler(context.clone(), channel.clone(), command.with_own_memory())))
        })
    };
}

use Action::*;
use ProtectedResource::*;
use ServedBy::*;

/// All request codes that this broker knows.
pub(crate) static REQUESTS: &[RequestSpec] = &[
    // Sending messages.
    RequestSpec::new(SEND_MESSAGE_V2, Leader, (SentTopic, &[Pub]), Handler::Send),
    RequestSpec::new(SEND_MESSAGE, Leader, (SentTopic, &[Pub]), Handler::Send),
    RequestSpec::new(SEND_BATCH_MESSAGE, Leader, (SentTopic, &[Pub]), Handler::Send),
    RequestSpec::new(CONSUMER_SEND_MSG_BACK, Leader, (GroupAndMessageTopic, &[Sub]), Handler::SendBack),
    RequestSpec::new(
        END_TRANSACTION,
        Leader,
        (MessageTopic, &[Pub]),
        Handler::Background(|context, _, command| {
            Ok(Box::pin(transactions::end_transaction(context, command)?))
        }),
    ),
    RequestSpec::new(SEND_REPLY_MESSAGE, Leader, (SentTopic, &[Pub]), REPLY_HANDLER),
    RequestSpec::new(SEND_REPLY_MESSAGE_V2, Leader, (SentTopic, &[Pub]), REPLY_HANDLER),
    RequestSpec::new(RECALL_MESSAGE, Leader, (Topic, &[Pub]), background!(recall::recall)),
    // Popping messages.
    RequestSpec::new(POP_MESSAGE, Leader, (GroupAndTopic, &[Sub]), background!(pop::pop, channel)),
    RequestSpec::new(ACK_MESSAGE, Leader, (GroupAndPoppedTopic, &[Sub]), background!(pop::acknowledge)),
    RequestSpec::new(BATCH_ACK_MESSAGE, Leader, (NamedInBody, &[Sub]), background!(pop::acknowledge_batch))
        .with_body_max(SETTINGS_BYTES_MAX),
    RequestSpec::new(
        CHANGE_MESSAGE_INVISIBLETIME,
        Leader,
        (GroupAndPoppedTopic, &[Sub]),
        background!(pop::change_invisible_time),
    ),
    RequestSpec::new(PEEK_MESSAGE, Leader, (GroupAndTopic, &[Sub]), ordered!(pop::peek, channel)),
    RequestSpec::new(NOTIFICATION, Leader, (GroupAndTopic, &[Sub]), background!(pop::notify, channel)),
    RequestSpec::new(POLLING_INFO, Leader, (GroupAndTopic, &[Sub, Get]), ordered!(pop::polling_info)),
    RequestSpec::new(
        QUERY_ASSIGNMENT,
        Leader,
        (NamedInBody, &[Sub]),
        background!(assignment::query_assignment),
    )
    .with_body_max(SETTINGS_BYTES_MAX),
    RequestSpec::new(
        SET_MESSAGE_REQUEST_MODE,
        Leader,
        (Cluster, &[Update]),
        ordered!(assignment::set_request_mode),
    ),
    RequestSpec::new(
        GET_ALL_MESSAGE_REQUEST_MODE,
        Any,
        (Cluster, &[Get]),
        immediate!(assignment::request_modes, context),
    ),
    // Lite topics.
    RequestSpec::new(POP_LITE_MESSAGE, Leader, (GroupAndTopic, &[Sub]), background!(lite::pop, channel)),
    RequestSpec::new(LITE_SUBSCRIPTION_CTL, Leader, (NamedInBody, &[Sub]), ordered!(lite::subscribe))
        .with_body_max(HEARTBEAT_BYTES_MAX),
    RequestSpec::new(GET_BROKER_LITE_INFO, Any, (Cluster, &[Get]), report!(lite_admin::broker_info)),
    RequestSpec::new(GET_PARENT_TOPIC_INFO, Leader, (Topic, &[Get]), report!(lite_admin::parent_info)),
    RequestSpec::new(GET_LITE_TOPIC_INFO, Leader, (ParentTopic, &[Get]), report!(lite_admin::topic_info)),
    RequestSpec::new(
        GET_LITE_CLIENT_INFO,
        Leader,
        (GroupAndParent, &[Get]),
        report!(lite_admin::client_info),
    ),
    RequestSpec::new(GET_LITE_GROUP_INFO, Leader, (GroupAndParent, &[Get]), report!(lite_admin::group_info)),
    RequestSpec::new(TRIGGER_LITE_DISPATCH, Leader, (GroupAndParent, &[Sub]), report!(lite_admin::dispatch)),
    // Consuming messages.
    RequestSpec::new(PULL_MESSAGE, Reader, (GroupAndTopic, &[Sub]), Handler::Pull),
    RequestSpec::new(LITE_PULL_MESSAGE, Reader, (GroupAndTopic, &[Sub]), Handler::Pull),
    RequestSpec::new(
        UPDATE_CONSUMER_OFFSET,
        Leader,
        (GroupAndTopic, &[Sub, Update]),
        Handler::Background(|context, channel, command| {
            Ok(Box::pin(offsets::update_consumer_offset(context, channel, command)?))
        }),
    ),
    RequestSpec::new(
        QUERY_CONSUMER_OFFSET,
        Leader,
        (GroupAndTopic, &[Sub, Get]),
        Handler::Background(|context, channel, command| {
            let context = context.clone();
            let connection = channel.id;
            let command = command.with_own_memory();
            Ok(Box::pin(async move { offsets::query_consumer_offset(&context, connection, &command).await }))
        }),
    ),
    RequestSpec::new(LOCK_BATCH_MQ, Leader, (NamedInBody, &[Sub]), ordered!(locks::lock_queues)),
    RequestSpec::new(UNLOCK_BATCH_MQ, Leader, (NamedInBody, &[Sub]), ordered!(locks::unlock_queues, channel)),
    RequestSpec::new(HEART_BEAT, Any, (NamedInBody, &[Sub]), ordered!(heartbeat::heartbeat, channel))
        .with_body_max(HEARTBEAT_BYTES_MAX),
    RequestSpec::new(
        UNREGISTER_CLIENT,
        Any,
        (Nothing, &[]),
        immediate!(heartbeat::unregister_client, channel),
    ),
    RequestSpec::new(
        GET_CONSUMER_LIST_BY_GROUP,
        Leader,
        (Group, &[Sub, Get]),
        immediate!(heartbeat::consumer_ids),
    ),
    RequestSpec::new(CHECK_CLIENT_CONFIG, Any, (Nothing, &[]), immediate!(heartbeat::check_subscription)),
    // Queue offsets.
    RequestSpec::new(
        GET_MAX_OFFSET,
        Leader,
        (Topic, &[Pub, Sub, Get]),
        ordered!(offsets::max_offset, channel),
    ),
    RequestSpec::new(
        GET_MIN_OFFSET,
        Leader,
        (Topic, &[Pub, Sub, Get]),
        immediate!(offsets::min_offset, channel),
    ),
    RequestSpec::new(
        SEARCH_OFFSET_BY_TIMESTAMP,
        Leader,
        (Topic, &[Pub, Sub, Get]),
        background!(offsets::search_offset, channel),
    ),
    RequestSpec::new(
        GET_EARLIEST_MSG_STORETIME,
        Leader,
        (Topic, &[Pub, Sub, Get]),
        background!(offsets::earliest_store_time),
    ),
    // Queries for messages.
    RequestSpec::new(
        VIEW_MESSAGE_BY_ID,
        Any,
        (MessageTopic, &[Sub, Get]),
        background!(queries::view_message),
    ),
    RequestSpec::new(QUERY_MESSAGE, Any, (Topic, &[Sub, Get]), background!(queries::query_message, channel)),
    RequestSpec::new(QUERY_CONSUME_QUEUE, Any, (Topic, &[Get]), ordered!(queries::query_consume_queue)),
    // Settings of topics and consumer groups.
    RequestSpec::new(UPDATE_AND_CREATE_TOPIC, Leader, (Topic, &[Create]), ordered!(topic_config::put_topic)),
    RequestSpec::new(
        UPDATE_AND_CREATE_TOPIC_LIST,
        Leader,
        (NamedInBody, &[Create]),
        ordered!(topic_config::put_topic_list),
    )
    .with_body_max(SETTINGS_BYTES_MAX),
    RequestSpec::new(
        DELETE_TOPIC_IN_BROKER,
        Leader,
        (Topic, &[Delete]),
        ordered!(topic_config::delete_topic),
    ),
    RequestSpec::new(
        DELETE_TOPIC_IN_BROKER_LIST,
        Leader,
        (NamedInBody, &[Delete]),
        ordered!(topic_config::delete_topic_list),
    )
    .with_body_max(SETTINGS_BYTES_MAX),
    RequestSpec::new(
        UPDATE_AND_CREATE_STATIC_TOPIC,
        Leader,
        (Topic, &[Create]),
        ordered!(topic_config::put_static_topic),
    )
    .with_body_max(SETTINGS_BYTES_MAX),
    RequestSpec::new(
        GET_ALL_TOPIC_CONFIG,
        Any,
        (AllTopics, &[List]),
        immediate!(topic_config::get_all_topics, context),
    ),
    RequestSpec::new(GET_TOPIC_CONFIG, Any, (Topic, &[Get]), immediate!(topic_config::get_topic)),
    RequestSpec::new(
        UPDATE_AND_CREATE_SUBSCRIPTIONGROUP,
        Leader,
        (NamedInBody, &[Create]),
        ordered!(group_config::put_group),
    )
    .with_body_max(SETTINGS_BYTES_MAX),
    RequestSpec::new(
        UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST,
        Leader,
        (NamedInBody, &[Create]),
        ordered!(group_config::put_group_list),
    )
    .with_body_max(SETTINGS_BYTES_MAX),
    RequestSpec::new(
        GET_ALL_SUBSCRIPTIONGROUP_CONFIG,
        Any,
        (AllGroups, &[List]),
        immediate!(group_config::get_all_groups, context),
    ),
    RequestSpec::new(GET_SUBSCRIPTIONGROUP_CONFIG, Any, (Group, &[Get]), immediate!(group_config::get_group)),
    RequestSpec::new(
        DELETE_SUBSCRIPTIONGROUP,
        Leader,
        (Group, &[Delete]),
        ordered!(group_config::delete_group),
    ),
    RequestSpec::new(
        DELETE_SUBSCRIPTION_GROUP_LIST,
        Leader,
        (NamedInBody, &[Delete]),
        ordered!(group_config::delete_group_list),
    )
    .with_body_max(SETTINGS_BYTES_MAX),
    // Administration of consumer groups.
    RequestSpec::new(
        INVOKE_BROKER_TO_RESET_OFFSET,
        Leader,
        (GroupAndTopic, &[Update]),
        ordered!(offset_admin::reset_offset),
    ),
    RequestSpec::new(
        CLONE_GROUP_OFFSET,
        Leader,
        (GroupAndTopic, &[Update]),
        ordered!(offset_admin::clone_offsets),
    ),
    RequestSpec::new(
        GET_CONSUMER_RUNNING_INFO,
        Any,
        (Group, &[Get]),
        background!(call_consumer::running_info),
    ),
    RequestSpec::new(
        CONSUME_MESSAGE_DIRECTLY,
        Any,
        (GroupAndMessageTopic, &[Sub]),
        background!(call_consumer::consume_directly),
    ),
    RequestSpec::new(
        INVOKE_BROKER_TO_GET_CONSUMER_STATUS,
        Any,
        (GroupAndTopic, &[Get]),
        background!(call_consumer::consumer_status),
    ),
    RequestSpec::new(
        GET_CONSUMER_CONNECTION_LIST,
        Any,
        (Group, &[Get]),
        immediate!(group_info::consumer_connection),
    ),
    RequestSpec::new(
        GET_PRODUCER_CONNECTION_LIST,
        Any,
        (Cluster, &[Get]),
        immediate!(group_info::producer_connection),
    ),
    RequestSpec::new(
        GET_ALL_PRODUCER_INFO,
        Any,
        (Cluster, &[Get]),
        ordered!(group_info::all_producers, context),
    ),
    RequestSpec::new(GET_CONSUME_STATS, Leader, (GroupAndTopic, &[Get]), ordered!(group_info::consume_stats)),
    RequestSpec::new(
        GET_BROKER_CONSUME_STATS,
        Leader,
        (Cluster, &[Get]),
        ordered!(group_info::broker_consume_stats),
    ),
    RequestSpec::new(
        QUERY_TOPIC_CONSUME_BY_WHO,
        Any,
        (Topic, &[Get]),
        immediate!(group_info::consumer_groups_of_topic),
    ),
    RequestSpec::new(QUERY_TOPICS_BY_CONSUMER, Any, (Group, &[Get]), immediate!(group_info::topics_of_group)),
    RequestSpec::new(
        QUERY_SUBSCRIPTION_BY_CONSUMER,
        Any,
        (GroupAndTopic, &[Get]),
        immediate!(group_info::subscription),
    ),
    RequestSpec::new(
        QUERY_CONSUME_TIME_SPAN,
        Leader,
        (GroupAndTopic, &[Get]),
        ordered!(group_info::consume_time_span),
    ),
    // Administration of the broker.
    RequestSpec::new(
        GET_BROKER_RUNTIME_INFO,
        Any,
        (Cluster, &[Get]),
        immediate!(runtime_info::runtime_info, context),
    ),
    RequestSpec::new(GET_TOPIC_STATS_INFO, Any, (Topic, &[Get]), ordered!(broker_stats::topic_stats)),
    RequestSpec::new(
        GET_BROKER_CONFIG,
        Any,
        (Cluster, &[Get]),
        immediate!(broker_config::get_broker_config, context),
    ),
    RequestSpec::new(
        UPDATE_BROKER_CONFIG,
        Leader,
        (Cluster, &[Update]),
        ordered!(broker_config::update_broker_config),
    )
    .with_body_max(SETTINGS_BYTES_MAX),
    RequestSpec::new(PUT_KV_CONFIG, Leader, (Cluster, &[Update]), ordered!(kv_config::put_kv)),
    RequestSpec::new(DELETE_KV_CONFIG, Leader, (Cluster, &[Update]), ordered!(kv_config::delete_kv)),
    RequestSpec::new(
        DELETE_EXPIRED_COMMITLOG,
        Leader,
        (Cluster, &[Update]),
        immediate!(cleaning::delete_expired_log, context),
    ),
    RequestSpec::new(
        CLEAN_EXPIRED_CONSUMEQUEUE,
        Any,
        (Cluster, &[Update]),
        ordered!(cleaning::clean_expired_queues, context),
    ),
    RequestSpec::new(
        CLEAN_UNUSED_TOPIC,
        Leader,
        (Cluster, &[Update]),
        ordered!(cleaning::clean_unused_topics, context),
    ),
    RequestSpec::new(VIEW_BROKER_STATS_DATA, Any, (Cluster, &[Get]), immediate!(broker_stats::stats_data)),
    RequestSpec::new(
        GET_SYSTEM_TOPIC_LIST_FROM_BROKER,
        Any,
        (Nothing, &[]),
        immediate!(broker_stats::system_topics, context),
    ),
    // Users and their permissions.
    RequestSpec::new(
        UPDATE_AND_CREATE_ACL_CONFIG,
        Leader,
        (Users, &[Update]),
        ordered!(plain_acl::put_account),
    ),
    RequestSpec::new(DELETE_ACL_CONFIG, Leader, (Users, &[Update]), ordered!(plain_acl::delete_account)),
    RequestSpec::new(
        GET_BROKER_CLUSTER_ACL_INFO,
        Leader,
        (Users, &[Get]),
        immediate!(plain_acl::version, context),
    ),
    RequestSpec::new(
        UPDATE_GLOBAL_WHITE_ADDRS_CONFIG,
        Leader,
        (Users, &[Update]),
        ordered!(plain_acl::put_trusted_addresses),
    ),
    RequestSpec::new(
        GET_BROKER_CLUSTER_ACL_CONFIG,
        Leader,
        (Users, &[Get]),
        immediate!(plain_acl::accounts, context),
    ),
    RequestSpec::new(AUTH_CREATE_USER, Leader, (Users, &[Update]), ordered!(users::put_user)),
    RequestSpec::new(AUTH_UPDATE_USER, Leader, (Users, &[Update]), ordered!(users::put_user)),
    RequestSpec::new(AUTH_DELETE_USER, Leader, (Users, &[Update]), ordered!(users::delete_user)),
    RequestSpec::new(AUTH_GET_USER, Leader, (Users, &[Get]), immediate!(users::get_user)),
    RequestSpec::new(AUTH_LIST_USER, Leader, (Users, &[Get]), immediate!(users::list_users)),
    RequestSpec::new(AUTH_CREATE_ACL, Leader, (Users, &[Update]), ordered!(users::put_acl)),
    RequestSpec::new(AUTH_UPDATE_ACL, Leader, (Users, &[Update]), ordered!(users::put_acl)),
    RequestSpec::new(AUTH_DELETE_ACL, Leader, (Users, &[Update]), ordered!(users::delete_acl)),
    RequestSpec::new(AUTH_GET_ACL, Leader, (Users, &[Get]), immediate!(users::get_acl)),
    RequestSpec::new(AUTH_LIST_ACL, Leader, (Users, &[Get]), immediate!(users::list_acls)),
    RequestSpec::new(GET_USER_DIRECTORY, Leader, (Users, &[Get]), immediate!(users::directory)),
    // Parts of operators' queries and actions, which another node has received.
    RequestSpec::new(ADMIN_QUERY, Any, (Users, &[Get]), background!(operator_calls::execute))
        .with_body_max(ADMIN_QUERY_BYTES_MAX),
    RequestSpec::new(
        ADMIN_ACTION,
        Leader,
        (Users, &[Update]),
        Handler::Ordered(|context, _, command| {
            Box::pin(operator_calls::execute(context.clone(), command.with_own_memory()))
        }),
    )
    .with_body_max(ADMIN_ACTION_BYTES_MAX),
    // Requests for features that this broker does not have.
    RequestSpec::unsupported(
        GET_BROKER_HA_STATUS,
        "RaftMQ replicates with Raft instead of masters and slaves: `raftmq status` shows the progress of \
         each member",
    ),
    RequestSpec::unsupported(
        RESET_MASTER_FLUSH_OFFSET,
        "RaftMQ has no such offset to reset, because followers learn from Raft which messages are durable",
    ),
    RequestSpec::unsupported(
        GET_BROKER_EPOCH_CACHE,
        "Raft terms replace RocketMQ's epochs: the admin API's /cluster shows the current term",
    ),
    RequestSpec::unsupported(
        ADD_BROKER,
        "RaftMQ has no broker container: use `raftmq cluster add-broker` and `raftmq cluster \
         retire-broker` instead",
    ),
    RequestSpec::unsupported(
        REMOVE_BROKER,
        "RaftMQ has no broker container: use `raftmq cluster add-broker` and `raftmq cluster \
         retire-broker` instead",
    ),
    RequestSpec::unsupported(CHECK_ROCKSDB_CQ_WRITE_PROGRESS, "this broker does not use RocksDB"),
    RequestSpec::unsupported(EXPORT_ROCKSDB_CONFIG_TO_JSON, "this broker does not use RocksDB"),
    RequestSpec::unsupported(SWITCH_TIMER_ENGINE, "this broker has only one timer engine"),
    RequestSpec::unsupported(UPDATE_COLD_DATA_FLOW_CTR_CONFIG, NO_COLD_READ_LIMIT),
    RequestSpec::unsupported(REMOVE_COLD_DATA_FLOW_CTR_CONFIG, NO_COLD_READ_LIMIT),
    RequestSpec::unsupported(GET_COLD_DATA_FLOW_CTR_INFO, NO_COLD_READ_LIMIT),
    RequestSpec::unsupported(SET_COMMITLOG_READ_MODE, "the operating system controls read-ahead of the log"),
    RequestSpec::unsupported(
        POP_ROLLBACK,
        "this broker has only one store for popped messages, so there is nothing to roll back",
    ),
    RequestSpec::unsupported(
        ACK_LITE_MESSAGE,
        "to acknowledge a message of a lite topic, send request 200051 or 200053 with the field liteTopic",
    ),
];

const REPLY_HANDLER: Handler = Handler::Background(|context, channel, command| {
    let delivery = replies::reply(context, channel, command)?;
    Ok(Box::pin(delivery))
});

/// The reason given when a request about RocketMQ's cold data flow control is refused.
const NO_COLD_READ_LIMIT: &str = "reads of old messages cannot be limited for a consumer group";

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    const DOCUMENT_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/requests.md");

    const INTRODUCTION: &str = "# Requests

This page lists the requests of RocketMQ's remoting protocol that a broker supports, each with its request code in brackets.
The broker refuses every other request with response code 3. A client may send a request to any member, because a
member forwards a request that it cannot serve itself.

If [access control](access-control.md) is on, a request needs the permission in the first column. At a name server,
a route needs Pub, Sub or Get on its topic, and a list of topics needs List on all topics. Reading the settings of a
name server needs Get on the cluster, and changing them needs Update on the cluster.
";

    fn describe(resource: ProtectedResource) -> &'static str {
        match resource {
            Topic | SentTopic | ParentTopic => "the topic",
            GroupAndParent => "the consumer group and its parent topic",
            Group => "the consumer group",
            GroupAndTopic | GroupAndPoppedTopic => "the consumer group and the topic",
            MessageTopic => "the message's topic",
            GroupAndMessageTopic => "the consumer group and the message's topic",
            NamedInBody => "each topic and consumer group",
            AllTopics => "all topics",
            AllGroups => "all consumer groups",
            Cluster | Users | Nothing => "the cluster",
        }
    }

    fn describe_permission(spec: &RequestSpec) -> String {
        let (resource, actions) = spec.permission;
        let actions: Vec<_> = actions.iter().map(|action| format!("{action:?}")).collect();
        match resource {
            Nothing => "any user".to_owned(),
            Users => "super user".to_owned(),
            resource => format!("{} on {}", actions.join(" or "), describe(resource)),
        }
    }

    /// Returns a table with one row for all requests that have the same first cells.
    fn render_table(columns: &[&str], cells_of: impl Fn(&RequestSpec) -> Option<String>) -> String {
        let mut rows = BTreeMap::<String, Vec<String>>::new();
        for spec in REQUESTS {
            if let Some(cells) = cells_of(spec) {
                rows.entry(cells).or_default().push(format!("{} ({})", spec.name(), spec.code));
            }
        }
        let rows: Vec<_> =
            rows.iter().map(|(cells, names)| format!("| {cells} | {} |\n", names.join(", "))).collect();
        format!(
            "| {} | requests |\n|---|{}\n{}",
            columns.join(" | "),
            "---|".repeat(columns.len()),
            rows.concat()
        )
    }

    /// Generates the contents of `docs/reference/requests.md` from `REQUESTS`.
    fn render_document() -> String {
        let supported = render_table(&["permission", "served by"], |spec| {
            let served_by = match spec.served_by {
                Leader => "the leader",
                Reader => "the member from which the consumer group reads",
                Any => "any member",
            };
            let is_supported = !matches!(spec.handler, Handler::Unsupported(_));
            is_supported.then(|| format!("{} | {served_by}", describe_permission(spec)))
        });
        let limited =
            render_table(&["largest body"], |spec| spec.body_max.map(|bytes| format!("{} KiB", bytes >> 10)));
        let refused = render_table(&["reason"], |spec| match spec.handler {
            Handler::Unsupported(why) => Some(why.to_owned()),
            _ => None,
        });
        format!(
            "{INTRODUCTION}\n{supported}\n## Limits for request bodies\n\n{limited}\n\
             ## Requests that are refused with a reason\n\n{refused}"
        )
    }

    #[test]
    fn every_request_code_is_unique_and_named() {
        let codes: BTreeSet<_> = REQUESTS.iter().map(|spec| spec.code).collect();
        assert_eq!(codes.len(), REQUESTS.len());
        assert!(REQUESTS.iter().all(|spec| spec.name() != "unnamed"));
    }

    #[test]
    fn every_change_has_a_handler_whose_outcome_is_audited() {
        for spec in REQUESTS.iter().filter(|spec| spec.is_change()) {
            assert!(matches!(spec.handler, Handler::Ordered(_) | Handler::Immediate(_)), "{}", spec.name());
        }
    }

    #[test]
    fn unlisted_request_code_is_refused_by_name() {
        let refusal = find_spec(GET_TIMER_METRICS).err().unwrap();
        assert_eq!(refusal.remark, " request type 61 not supported (GET_TIMER_METRICS)");
        assert_eq!(find_spec(99_999).err().unwrap().remark, " request type 99999 not supported");
    }

    /// Run `cargo test write_the_document -- --ignored` to update `docs/reference/requests.md`.
    #[test]
    fn document_matches_request_table() {
        let written = std::fs::read_to_string(DOCUMENT_PATH).unwrap_or_default();
        assert!(
            written == render_document(),
            "docs/reference/requests.md is outdated; run: cargo test write_the_document -- --ignored"
        );
    }

    #[test]
    #[ignore = "writes the document"]
    fn write_the_document() {
        std::fs::write(DOCUMENT_PATH, render_document()).unwrap();
    }
}
