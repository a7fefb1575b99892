//! Tells the broker which topics the reader of a light queue is denied. Such a reader needs no permission for the
//! topics of the messages, so only a rule that denies counts.

use std::sync::Arc;

use raftmq_broker::queue::denied_topics::DeniedTopics;
use raftmq_remoting::{Command, signature};

use crate::group::group_context::GroupContext;
use crate::network::channel::Channel;

/// Returns the denials for a request that reads `queue`. The request has passed its authorization.
pub(super) fn denied_topics(
    context: &Arc<GroupContext>,
    channel: &Channel,
    command: &Command,
    queue: &str,
) -> DeniedTopics {
    let Some(access) = context.enforced_access().filter(|_| context.replica.is_light_queue(queue)) else {
        return DeniedTopics::default();
    };
    let source = channel.peer.ip();
    let is_signed_with = |secret: &str| signature::is_signed_with(command, secret.as_bytes());
    let access_key = signature::access_key(command);
    let Ok(principal) =
        access.authenticate(&context.login_users(), source, access_key.as_deref(), is_signed_with)
    else {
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
