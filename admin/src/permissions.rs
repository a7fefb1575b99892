//! Checks a caller against the permission in the table of operations.

use std::net::SocketAddr;

use raftmq_access::{AccessControl, Actions, Denial, Need, Principal, Role};
use raftmq_api::text::name_of;
use raftmq_api::{Permission, Request, UserRole};
use raftmq_message::topic::dlq_topic;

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

    /// Counts bytes that an admitted operation has stored towards the caller's rate limit.
    pub(crate) fn charge(&self, access: Option<&AccessControl>, bytes: usize) {
        if let (Some(access), Some(Principal::User(user))) = (access, &self.principal) {
            access.charge(user, bytes as u64);
        }
    }

    pub(crate) fn check(&self, cluster: &str, request: &Request) -> Result<(), Denial> {
        let Some(principal) = &self.principal else { return Ok(()) };
        let permission = request.spec().permission;
        let role = if let Permission::Role(role) = permission { role } else { Role::View };
        if self.role(cluster) < Some(role) {
            return Err(Denial::Forbidden {
                user: principal.name().to_owned(),
                need: format!("of the role {}", name_of(&role)),
            });
        }
        let parameters = request.parameters();
        let named = |name: &str| parameters.get(name).and_then(|value| value.as_str());
        let require = |need| principal.require(need, self.address.ip());
        // A name that is missing stands for all topics or groups.
        let (topic, group) = (named("topic").unwrap_or_default(), named("group").unwrap_or_default());
        let dead_letters = dlq_topic(group);
        match permission {
            Permission::Role(_) | Permission::ReadableTopics => Ok(()),
            Permission::Topic(actions) => require(Need::topic(topic, Actions::of(actions))),
            Permission::DeadLetters => require(Need::topic(&dead_letters, Actions::of(Permission::READ))),
            Permission::Group(actions) => {
                let actions = Actions::of(actions);
                let groups = [Some(group), named("source")]
                    .into_iter()
                    .flatten()
                    .map(|group| Need::group(group, actions));
                groups.chain(named("topic").map(|topic| Need::topic(topic, actions))).try_for_each(require)
            }
        }
    }
}
