//! Changes the name servers' KV configuration. The Raft group replicates it, so that the name servers embedded in its
//! members all serve the same values.

use raftmq_broker::state::{KvCommand, KvConfigTable};
use raftmq_message::kv::{KvChange, KvLimits};
use raftmq_remoting::codes::request;
use raftmq_remoting::header::{DeleteKvConfigHeader, PutKvConfigHeader};
use raftmq_remoting::{Command, Ext, deadline_in};
use tokio::time::timeout_at;

use super::group_context::GroupContext;
use super::leader::RemoteLeader;
use crate::limits::{KV_CHANGE_TIMEOUT, LEADER_WAIT_MAX};
use crate::reply::{HandlerResult, Refusal, Reply};

/// Ext field of the answer: the version of the KV configuration that contains the change. RocketMQ has no such field.
const VERSION_FIELD: &str = "kvConfigVersion";

/// Replicates a change to the KV table, and replies with the table's resulting version.
pub(crate) async fn change_as_leader(context: &GroupContext, change: KvChange) -> HandlerResult {
    let KvChange { namespace, key, value } = change;
    let KvLimits { keys, bytes, entry_bytes } = KvLimits::default();
    let command = &match value {
        Some(value) => KvCommand::Put {
            namespace,
            key,
            value,
            keys_max: keys,
            bytes_max: bytes,
            entry_bytes_max: entry_bytes,
        },
        None => KvCommand::Delete { namespace, key },
    };
    let version = context.replica.change_table::<KvConfigTable>(command).await?.map_err(Refusal::error)?;
    let mut ext = Ext::new();
    ext.set(VERSION_FIELD, &version.to_string());
    Reply::with_fields(ext)
}

/// Changes the KV configuration through the leader, and returns once this member has applied the change, because the name server
/// embedded in this member answers reads from the local copy.
pub(crate) async fn change_through_leader(context: &GroupContext, change: KvChange) -> Result<(), String> {
    let KvChange { namespace, key, value } = change.clone();
    let command = match value {
        Some(value) => {
            let header = PutKvConfigHeader { namespace, key, value };
            Command::request(request::PUT_KV_CONFIG, header.to_ext())
        }
        None => {
            let header = DeleteKvConfigHeader { namespace, key };
            Command::request(request::DELETE_KV_CONFIG, header.to_ext())
        }
    };
    let deadline = deadline_in(KV_CHANGE_TIMEOUT);
    let attempt = |leader: Option<RemoteLeader>| async {
        match leader {
            Some(leader) => leader.call(context, command.clone()).await,
            None => change_as_leader(context, change.clone()).await,
        }
    };
    // The same change can be made twice.
    let needs_leader = |refusal: &Refusal| refusal.needs_leader || *refusal == Refusal::leader_gone();
    let answer = timeout_at(deadline, context.at_leader(deadline_in(LEADER_WAIT_MAX), needs_leader, attempt))
        .await
        .map_err(|_| "the KV configuration may or may not have changed, try again")?
        .map_err(|refusal| refusal.remark)?;
    let version = answer.ext.get_i64(VERSION_FIELD).ok().flatten().unwrap_or_default();
    // The change is already committed, so a timeout is not an error: it only means that this member lags far behind.
    let _ = timeout_at(deadline, context.state.kv.wait_for_version(version.unsigned_abs())).await;
    Ok(())
}
