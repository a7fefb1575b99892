//! Handles changes to the KV configuration of the name servers that are embedded in the members.

use raftmq_message::kv::KvChange;
use raftmq_remoting::Command;
use raftmq_remoting::header::{DeleteKvConfigHeader, PutKvConfigHeader};

use crate::group::group_context::GroupContext;
use crate::group::kv_changes::change_as_leader;
use crate::reply::HandlerResult;

/// Handles request 100: sets a value in the KV configuration.
pub(crate) async fn put_kv(context: &GroupContext, command: &Command) -> HandlerResult {
    let PutKvConfigHeader { namespace, key, value } = PutKvConfigHeader::decode(command)?;
    change_as_leader(context, KvChange { namespace, key, value: Some(value) }).await
}

/// Handles request 102: removes a key from the KV configuration.
pub(crate) async fn delete_kv(context: &GroupContext, command: &Command) -> HandlerResult {
    let DeleteKvConfigHeader { namespace, key } = DeleteKvConfigHeader::decode(command)?;
    change_as_leader(context, KvChange { namespace, key, value: None }).await
}
