//! Handlers of requests from producers, consumers and operators' tools.
//!
//! | module | contents |
//! |---|---|
//! | `assignment` | queues that the broker assigns, and request modes |
//! | `broker_config`, `kv_config` | settings of the broker and of the embedded name servers |
//! | `broker_stats`, `runtime_info` | statistics and runtime values for tools |
//! | `call_consumer` | operators' requests that only a consumer can answer |
//! | `child_records` | records as the readers of light queues and lite topics need them |
//! | `cleaning` | immediate removal of expired data |
//! | `starts` | where a consumer without an offset starts |
//! | `strangers` | questions about consumers that have not registered |
//! | `group_info` | members, subscriptions and lag of consumer groups |
//! | `heartbeat`, `subscription_refresh` | registrations and subscriptions of clients |
//! | `last_retries` | the retries that Java's pop consumer would throw away |
//! | `lite`, `lite_admin` | pops of lite topics and subscriptions; mqadmin's commands about them |
//! | `locks` | queue locks |
//! | `offsets`, `offset_admin` | queue and consumer offsets, and their reset by operators |
//! | `pop` | pops and their acknowledgements |
//! | `pull` | pulls and their answers |
//! | `queries` | messages by id and by key, entries of consume queues |
//! | `recall` | recalls of delayed messages |
//! | `replies` | replies in RocketMQ's request-reply messaging |
//! | `rewinds` | the position of an old C++ consumer after a lost connection |
//! | `store_hosts` | the store host that a delivered message names |
//! | `sending`, `send_batch` | sends and messages that consumers send back |
//! | `topic_config`, `group_config`, `config_lists` | settings of topics and of consumer groups; answers to lists of them |
//! | `transactions` | commits and rollbacks |
//! | `users`, `plain_acl` | users and their permissions, in ACL 2.0 and in ACL 1.0 |

pub(crate) mod assignment;
pub(crate) mod broker_config;
pub(crate) mod broker_stats;
pub(crate) mod call_consumer;
mod child_records;
pub(crate) mod cleaning;
mod config_lists;
pub(crate) mod group_config;
pub(crate) mod group_info;
pub(crate) mod heartbeat;
pub(crate) mod kv_config;
mod last_retries;
pub(crate) mod lite;
pub(crate) mod lite_admin;
pub(crate) mod locks;
pub(crate) mod offset_admin;
pub(crate) mod offsets;
pub(crate) mod plain_acl;
pub(crate) mod pop;
pub(crate) mod pull;
pub(crate) mod queries;
pub(crate) mod recall;
pub(crate) mod replies;
mod rewinds;
pub(crate) mod runtime_info;
pub(crate) mod send_batch;
pub(crate) mod sending;
mod starts;
mod store_hosts;
mod strangers;
pub(crate) mod subscription_refresh;
pub(crate) mod topic_config;
pub(crate) mod transactions;
pub(crate) mod users;
