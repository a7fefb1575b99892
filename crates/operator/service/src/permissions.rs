//! Checks a caller against the permission in the table of operations.

use std::net::SocketAddr;

use raftmq_access::{AccessControl, Action, Actions, Denial, Need, Principal, Role};
use raftmq_api::text::name_of;
use raftmq_api::{Message, Permission, Request, UserRole};
use raftmq_broker::metadata::GroupChange;
use raftmq_broker::queue::retry_queues::{GroupTopic, is_retry_queue, require_topic};
use raftmq_broker::state::delivery_attributes::{LANE_SETTINGS, base_need, bases_of_change};
use raftmq_message::child::light_queues_in;
use raftmq_message::properties::names;
use raftmq_message::topic::{TRANS_CHECK_MAX_TIME_TOPIC, WAITING_TOPICS, dlq_topic};

use crate::attributes::{group_change, group_creation};
use crate::node::NodeParts;
use crate::outgoing_message::message_of;

/// The sender of an operation.
#[derive(Clone, Debug)]
pub struct Caller {
    /// `None` if access control is off.
    pub principal: Option<Principal>,
    pub address: SocketAddr,
}

pub(crate) fn role_of(role: Option<Role>) -> UserRole {
    match role {
        None => UserRole::None,
        Some(Role::View) => UserRole::View,
        Some(Role::Operate) => UserRole::Operate,
        Some(Role::Own) => UserRole::Own,
    }
}

/// Checks the parent to which a change binds a consumer group, and the base group of a lane.
fn require_for_group(
    node: &NodeParts,
    change: &GroupChange,
    require: impl Fn(Need<'_>) -> Result<(), Denial>,
) -> Result<(), Denial> {
    let servers: Vec<_> = node.members().into_iter().filter_map(|member| member.server().ok()).collect();
    let signed = change.attributes.signed();
    let mut bases: Vec<_> = change.lane_of.clone().into_iter().collect();
    bases.extend(
        servers.iter().flat_map(|server| bases_of_change(&server.state().groups, &change.name, signed)),
    );
    // This node may have no replica that knows the lane. The empty name stands for all consumer groups.
    let mut names = signed.keys().filter_map(|name| name.get(1..)).chain(change.cleared.iter().copied());
    if bases.is_empty() && names.any(|name| LANE_SETTINGS.contains(&name)) {
        bases.push(String::new());
    }
    bases.iter().map(|base| base_need(base)).chain(change.attributes.binding_need()).try_for_each(require)
}

/// Checks what a request names besides its own topic or consumer group. The node refuses a request that cannot be read.
fn require_others(
    node: &NodeParts,
    request: &Request,
    require: impl Fn(Need<'_>) -> Result<(), Denial>,
) -> Result<(), Denial> {
    match request {
        Request::SendMessage(send) => {
            let Ok(message) = message_of(send) else { return Ok(()) };
            let mut queues =
                light_queues_in(message.property(names::MULTI_DISPATCH).unwrap_or_default()).into_iter();
            queues.try_for_each(|name| require(Need::topic(name, Actions::of(&[Action::Pub]))))
        }
        // The topic of a transaction that was given up is checked once its message is read.
        Request::ResendMessage(resend) if resend.topic != TRANS_CHECK_MAX_TIME_TOPIC => {
            require(Need::topic(&resend.topic, Actions::of(&[Action::Pub])))
        }
        // The counts in the answer tell what the bodies contain.
        Request::ResendDeadLetters(resend) if resend.containing.is_some() => {
            require(Need::topic(&dlq_topic(&resend.group), Actions::of(Permission::READ)))
        }
        Request::CreateGroup(new) => {
            group_creation(new).map_or(Ok(()), |change| require_for_group(node, &change, require))
        }
        Request::ChangeGroup(change) => {
            group_change(change).map_or(Ok(()), |change| require_for_group(node, &change, require))
        }
        _ => Ok(()),
    }
}

impl Caller {
    pub(crate) fn role(&self, cluster: &str) -> Option<Role> {
        self.principal
            .as_ref()
            .map_or(Some(Role::Own), |principal| principal.role(cluster, self.address.ip()))
    }

    pub(crate) fn may_read(&self, topic: &str) -> bool {
        let need = Need::topic(topic, Actions::of(Permission::READ));
        self.principal.as_ref().is_none_or(|principal| principal.has(need, self.address.ip()))
    }

    pub(crate) fn may_read_all(&self) -> bool {
        self.may_read("") && !self.is_denied_some_topic(Permission::READ)
    }

    /// A rule for all topics says nothing about the denials that are more specific.
    fn is_denied_some_topic(&self, actions: &[Action]) -> bool {
        let Some(Principal::User(user)) = &self.principal else { return false };
        let mut denials =
            user.rules.as_slice().iter().filter(|rule| !rule.allows && !rule.is_default && !user.is_super);
        denials.any(|rule| {
            rule.resource.names_topics() && actions.iter().any(|action| rule.actions.contains(*action))
        })
    }

    /// Checks the right to create a consumer group, for an operation that needs this only if the consumer group is missing.
    pub(crate) fn check_group_creation(&self, group: &str) -> Result<(), Denial> {
        let need = Need::group(group, Actions::of(&[Action::Create]));
        self.principal.as_ref().map_or(Ok(()), |principal| principal.require(need, self.address.ip()))
    }

    /// A caller that may read the destination of a copy must be allowed to read its source too.
    pub(crate) fn check_copy_of_retries(&self, source: &str, destination: &str) -> Result<(), Denial> {
        let Some(principal) = &self.principal else { return Ok(()) };
        let require = |group: &str| {
            principal.require(Need::group(group, Actions::of(Permission::READ)), self.address.ip())
        };
        require(destination).map_or(Ok(()), |()| require(source))
    }

    /// Counts bytes that an admitted operation has stored towards the caller's rate limit.
    pub(crate) fn charge(&self, access: Option<&AccessControl>, bytes: usize) {
        if let (Some(access), Some(Principal::User(user))) = (access, &self.principal) {
            access.charge(user, bytes as u64);
        }
    }

    /// Returns true if the caller may see a message. This node may not know the owners of another broker's
    /// retry queues, so a pop retry is checked by itself.
    pub(crate) fn may_see(&self, message: &Message) -> bool {
        let guard = message.properties.get(names::GUARDED_TOPIC).zip(self.principal.as_ref());
        if guard.is_some_and(|(topic, principal)| principal.is_denied(topic, self.address.ip())) {
            return false;
        }
        let group = message.properties.get(names::ORIGIN_GROUP);
        let pair = group.and_then(|group| GroupTopic::of_queue(group, &message.topic));
        let Some((pair, principal)) = pair.zip(self.principal.as_ref()) else {
            let waits = WAITING_TOPICS.contains(&&*message.topic) && !message.is_copy();
            return self.may_read(&message.topic) || waits && self.may_read(message.target_topic());
        };
        pair.needs(Actions::of(Permission::READ)).iter().all(|need| principal.has(*need, self.address.ip()))
    }

    pub(crate) fn check(&self, node: &NodeParts, request: &Request) -> Result<(), Denial> {
        let Some(principal) = &self.principal else { return Ok(()) };
        let permission = request.spec().permission;
        let role = if let Permission::Role(role) = permission { role } else { Role::View };
        if self.role(&node.cluster) < Some(role) {
            return Err(Denial::Forbidden {
                user: principal.name().to_owned(),
                need: format!("of the role {}", name_of(&role)),
            });
        }
        let parameters = request.parameters();
        let named = |name: &str| parameters.get(name).and_then(|value| value.as_str());
        let require = |need: Need<'_>| principal.require(need, self.address.ip());
        require_others(node, request, require)?;
        if let Request::CopyOffsets(copy) = request {
            self.check_copy_of_retries(&copy.source, &copy.group)?;
        }
        let for_all_topics = match request {
            Request::DiscardDeferred(_) | Request::CopyOffsets(_) if named("topic").is_none() => {
                Some((&[Action::Update][..], "Update"))
            }
            // The filter also reads the dead letters that the caller may not see.
            Request::ResendDeadLetters(resend) if resend.containing.is_some() => {
                Some((Permission::READ, "Sub"))
            }
            _ => None,
        };
        if let Some((_, name)) = for_all_topics.filter(|(actions, _)| self.is_denied_some_topic(actions)) {
            return Err(Denial::Forbidden {
                user: principal.name().to_owned(),
                need: format!("{name} on all topics"),
            });
        }
        let require_named_topic = |name: &str, actions| {
            let members = node.members().into_iter().filter(|_| is_retry_queue(name));
            let mut servers: Vec<_> = members.filter_map(|member| member.server().ok()).collect();
            servers.retain(|server| server.state().topics.has(name));
            if servers.is_empty() {
                return require(Need::topic(name, actions));
            }
            servers.iter().try_for_each(|server| require_topic(server.state(), name, None, actions, require))
        };
        // A name that is missing stands for all topics or groups.
        let topic = named("topic").unwrap_or_default();
        let group = named("group").unwrap_or_default();
        let dead_letters = dlq_topic(group);
        match permission {
            Permission::ReadableTopics if !topic.is_empty() => {
                require_named_topic(topic, Actions::of(Permission::READ))
            }
            Permission::Role(_) | Permission::ReadableTopics => Ok(()),
            // The topic that will get a waiting message is checked once that message is read.
            _ if matches!(request, Request::GetMessage(_)) && WAITING_TOPICS.contains(&topic) => Ok(()),
            Permission::Topic(actions) => require_named_topic(topic, Actions::of(actions)),
            Permission::DeadLetters => require(Need::topic(&dead_letters, Actions::of(Permission::READ))),
            Permission::Group(actions) => {
                let actions = Actions::of(actions);
                let mut groups = [Some(group), named("source")]
                    .into_iter()
                    .flatten()
                    .map(|group| Need::group(group, actions));
                groups.try_for_each(require)?;
                // These copy the message to a topic that the caller may be able to read.
                if matches!(request, Request::SkipMessage(_) | Request::RedeliverMessage(_)) {
                    require_named_topic(topic, Actions::of(Permission::READ))?;
                }
                named("topic").map_or(Ok(()), |topic| require_named_topic(topic, actions))
            }
        }
    }
}
