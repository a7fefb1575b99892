//! A client for RaftMQ and for all brokers that use RocketMQ's remoting protocol.
//!
//! The client is asynchronous and needs tokio. To send messages in parallel, await several sends at the same time:
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use raftmq_client::{Client, ClientConfig, Message, Producer};
//!
//! let client = Client::new(ClientConfig::new("127.0.0.1:9876"));
//! let producer = std::sync::Arc::new(Producer::new(client, "example")?);
//! let mut sends = tokio::task::JoinSet::new();
//! for n in 0..100 {
//!     let producer = producer.clone();
//!     sends.spawn(async move { producer.send(&Message::new("Example", format!("message {n}"))).await });
//! }
//! while let Some(sent) = sends.join_next().await {
//!     println!("stored at {}", sent??.queue_offset);
//! }
//! # Ok(()) }
//! ```
//!
//! [`PushConsumer`] calls a listener when messages arrive, [`LitePullConsumer`] returns messages when the program
//! polls, and [`PullConsumer`] reads queues without joining a group. `examples/` has a program for each of them.
//!
//! # Names in the Java client and in this crate
//!
//! | Java | this crate |
//! |---|---|
//! | `DefaultMQProducer` | [`Producer`] |
//! | `Message.setDelayTimeLevel`, `setDelayTimeMs`, `setDeliverTimeMs` | [`Message::with_delay_level`], [`Message::with_delay_time_ms`], [`Message::with_deliver_time_ms`] |
//! | `TransactionMQProducer`, `sendMessageInTransaction` | [`TransactionProducer`], [`TransactionProducer::send_message_in_transaction`] |
//! | `TransactionListener`, `LocalTransactionState`, `TransactionSendResult` | the same names |
//! | `DefaultMQProducer.request`, `MessageUtil.createReplyMessage` | [`Producer::request`], [`Producer::reply`] |
//! | `ListSplitter` of its examples | [`Producer::split`] |
//! | `compressMsgBodyOverHowmuch` | [`Producer::with_compression_from`] |
//! | `DefaultMQAdminExt`, `MQAdmin.viewMessage`, `queryMessage` | [`Admin`], [`Client::view_message`], [`Client::query_message`] |
//! | `DefaultMQPushConsumer` | [`PushConsumer`] |
//! | its setters | fields of [`PushConsumerConfig`] of the same names |
//! | `setConsumeThreadMin`, `setConsumeThreadMax` | [`PushConsumerConfig::consume_thread_max`]: parallel listener calls |
//! | `setConsumeTimestamp` | [`PushConsumerConfig::consume_timestamp_ms`] |
//! | `setAwaitTerminationMillisWhenShutdown` | [`PushConsumerConfig::await_termination_when_shutdown`] |
//! | `AclClientRPCHook`, `setUseTLS` | [`ClientConfig::with_credentials`], [`ClientConfig::with_tls`] |
//! | `setInstanceName` | [`ClientConfig::instance_name`] |
//! | `subscribe(topic, "A \|\| B")`, `subscribe(topic, MessageSelector.bySql(..))` | [`PushConsumer::subscribe`] with [`MessageSelector::by_tag`] or [`MessageSelector::by_sql`] |
//! | `registerMessageListener` | [`PushConsumer::register_message_listener`] with [`MessageListener::concurrently`], [`MessageListener::orderly`] or a function: [`MessageListener::concurrently_fn`], [`MessageListener::orderly_fn`] |
//! | `MessageListenerConcurrently`, `MessageListenerOrderly` | the same names |
//! | `ConsumeConcurrentlyContext`, `ConsumeOrderlyContext` | the same names; `setAckIndex` is [`ConsumeConcurrentlyContext::set_ack_index`], and an orderly listener commits by its status alone |
//! | `CONSUME_SUCCESS`, `RECONSUME_LATER` | [`ConsumeConcurrentlyStatus::ConsumeSuccess`], [`ConsumeConcurrentlyStatus::ReconsumeLater`] |
//! | `SUCCESS`, `SUSPEND_CURRENT_QUEUE_A_MOMENT`; the deprecated `COMMIT`, `ROLLBACK` | [`ConsumeOrderlyStatus::Success`], [`ConsumeOrderlyStatus::SuspendCurrentQueueAMoment`]; not available |
//! | `start`, `shutdown`, `suspend`, `resume`, `unsubscribe` | the same names |
//! | `AllocateMessageQueueStrategy` and its implementations | the same names |
//! | `OffsetStore`, `RemoteBrokerOffsetStore`, `LocalFileOffsetStore` | the same names |
//! | `DefaultLitePullConsumer` | [`LitePullConsumer`] |
//! | `DefaultMQPullConsumer` | [`PullConsumer`] |
//! | `SendMessageHook`, `ConsumeMessageHook` | the same names; [`Producer::register_send_message_hook`], [`PushConsumer::register_consume_message_hook`] |
//! | `AsyncTraceDispatcher`, `enableMsgTrace` | [`AsyncTraceDispatcher`], which has to be registered as a hook |
//! | `MQClientInstance`, shared by instance name | [`Client`], shared by its clones |
//! | `MQClientException`, `MQBrokerException` | [`ClientError`]; [`SendError`] also tells if the message may have been stored |
//!
//! A client can be in a group only once, as brokers identify members by the client id. A second consumer of the same
//! group needs another [`Client`].
//!
//! # Modules
//!
//! | module | content |
//! |---|---|
//! | `name_servers`, `route` | queries to name servers; routes of topics |
//! | `config` | settings of a client |
//! | `client` | connections, routes and retries, which all other parts share |
//! | `instance`, `peer` | client id, groups and heartbeats; requests of brokers to the client |
//! | `producer`, `send_result` | sending of messages, and its result |
//! | `transaction` | transactional messages |
//! | `request`, `replies` | request-reply messaging between clients |
//! | `queries` | search for messages by key or id |
//! | `push`, `listener` | push consumer and its listeners |
//! | `lite_pull` | consumer that polls |
//! | `consumer` | simple pull consumer, and queries for offsets |
//! | `pull_request`, `subscription` | a single pull; the subscription to a topic |
//! | `rebalance`, `allocate` | allocation of queues to the members of a group |
//! | `offset_store` | storage of a group's offsets |
//! | `hooks`, `trace` | hooks around sends and listener calls; message trace |
//! | `admin` | administration of topics, groups and brokers |
//! | `message` | sent and received messages |
//! | `error` | errors |

#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests reach for the system")
)]

mod admin;
mod allocate;
mod client;
mod config;
mod consumer;
mod error;
#[doc(hidden)]
pub mod fuzzing;
mod hooks;
mod instance;
mod listener;
mod lite_pull;
mod message;
mod name_servers;
mod offset_store;
mod peer;
mod producer;
mod pull_request;
mod push;
mod queries;
mod rebalance;
mod replies;
mod request;
mod route;
mod send_result;
mod subscription;
mod trace;
mod transaction;

pub use admin::Admin;
pub use allocate::{
    AllocateMachineRoomNearby, AllocateMessageQueueAveragely, AllocateMessageQueueAveragelyByCircle,
    AllocateMessageQueueByConfig, AllocateMessageQueueByMachineRoom, AllocateMessageQueueConsistentHash,
    AllocateMessageQueueStrategy, MachineRoomResolver,
};
pub use client::Client;
pub use config::ClientConfig;
pub use consumer::{PullConsumer, PullOptions, PullResult, PullStatus};
pub use error::{ClientError, SendError, SendOutcome};
pub use hooks::{
    ConsumeMessageContext, ConsumeMessageHook, ConsumeReturnType, SendMessageContext, SendMessageHook,
};
pub use listener::{
    ConsumeConcurrentlyContext, ConsumeConcurrentlyStatus, ConsumeOrderlyContext, ConsumeOrderlyStatus,
    MessageListener, MessageListenerConcurrently, MessageListenerOrderly,
};
pub use lite_pull::{
    LitePullConsumer, LitePullConsumerConfig, MessageQueueListener, TopicMessageQueueChangeListener,
};
pub use message::{Message, MessageExt};
pub use name_servers::{NameServers, parse_name_servers};
pub use offset_store::{
    LocalFileOffsetStore, OffsetFuture, OffsetStore, ReadOffsetType, RemoteBrokerOffsetStore,
    default_offset_dir,
};
pub use producer::{BODY_BYTES_MAX, Producer};
pub use push::{PushConsumer, PushConsumerConfig};
pub use raftmq_remoting::body::{
    ConsumeFromWhere, MessageModel, MessageQueue, SubscriptionGroupConfig, TopicConfig,
};
pub use raftmq_remoting::{CallError, Connection, ConnectionPool};
pub use raftmq_tls::{TlsError, TlsFiles};
pub use raftmq_world::World;
pub use request::RequestError;
pub use route::{BrokerQueues, RouteTable, Routed, TopicRoute};
pub use send_result::{SendResult, SendStatus};
pub use subscription::MessageSelector;
pub use trace::AsyncTraceDispatcher;
pub use transaction::{
    LocalTransactionState, TransactionListener, TransactionProducer, TransactionSendResult,
};
