//! Tells the broker which topics the reader of a light queue, of retries or of dead letters is denied. Such a reader needs no
//! permission for the topics of the messages, so only a rule that denies counts.

use std::net::IpAddr;
use std::sync::Arc;

use raftmq_access::{AccessControl, Denial, Principal};
use raftmq_broker::queue::QueueKind;
use raftmq_broker::queue::denied_topics::DeniedTopics;
use raftmq_remoting::{Command, signature};

use crate::group::group_context::GroupContext;
use crate::network::channel::Channel;

/// Returns the denials for a remoting request that reads `queue`. The request has passed its authorization.
pub(crate) fn denied_topics(
    context: &Arc<GroupContext>,
    channel: &Channel,
    command: &Command,
    queue: &str,
) -> DeniedTopics {
    denied_to(context, channel.peer.ip(), queue, |access| sender_of(context, access, channel, command))
}

pub(crate) fn sender_of(
    context: &GroupContext,
    access: &AccessControl,
    channel: &Channel,
    command: &Command,
) -> Result<Principal, Denial> {
    let is_signed_with = |secret: &str| signature::is_signed_with(command, secret.as_bytes());
    let name = signature::access_key(command);
    access.authenticate(&context.login_users(), channel.peer.ip(), name.as_deref(), is_signed_with)
}

/// `authenticate` is called only if the queue can have the messages of other topics.
pub(crate) fn denied_to(
    context: &Arc<GroupContext>,
    source: IpAddr,
    queue: &str,
    authenticate: impl FnOnce(&AccessControl) -> Result<Principal, Denial>,
) -> DeniedTopics {
    let is_mixed = || QueueKind::of(&context.state, queue, 0) != QueueKind::Ordinary;
    let Some(access) = context.enforced_access().filter(|_| is_mixed()) else {
        return DeniedTopics::default();
    };
    let Ok(principal) = authenticate(access) else {
        // The user has lost its login since the authorization.
        return DeniedTopics::new(|_| true);
    };
    let Some(name) = principal.restricted_user().map(|user| user.name.clone()) else {
        return DeniedTopics::default();
    };
    // The group context owns the reads that wait, so they must not keep it alive.
    let context = Arc::downgrade(context);
    DeniedTopics::new(move |topic| {
        let Some(users) = context.upgrade().map(|context| context.login_users()) else { return true };
        users.user(&name).is_none_or(|user| !user.is_super && user.rules.deny_consuming(topic, source))
    })
}
