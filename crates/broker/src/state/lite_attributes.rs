//! The attributes of topics and groups that concern lite topics.

use std::collections::BTreeMap;
use std::time::Duration;

use raftmq_access::{Action, Actions, Need};

use super::groups::SubscriptionGroup;
use super::topics::Topic;
use crate::error::ChildError;

pub const EXPIRATION: &str = "lite.topic.expiration";
pub const BIND_TOPIC: &str = "lite.bind.topic";
pub const MODEL: &str = "lite.sub.model";
pub const RESET_ON_EVICTION: &str = "lite.sub.reset.offset.exclusive";
pub(crate) const RESET_ON_UNSUBSCRIBE: &str = "lite.sub.reset.offset.unsubscribe";
pub const CLIENT_QUOTA: &str = "lite.sub.client.quota";
pub const WILDCARD: &str = "lite.sub.wildcard";

const DEFAULT_CLIENT_QUOTA: usize = 2000;
/// RocketMQ keeps an idle lite topic for this long whatever the attribute says, and users may rely on that.
const EXPIRATION_MINUTES_MIN: u64 = 15;

/// Returns the right for changes of attributes that bind a group, which can then hold back the parent's
/// expiry.
pub fn binding_need(changes: &BTreeMap<String, String>) -> Option<Need<'_>> {
    let parent = changes.get(&format!("+{BIND_TOPIC}"))?;
    Some(Need::topic(parent, Actions::of(&[Action::Sub, Action::Create])))
}

/// The settings of a group that consumes lite topics.
#[derive(Clone, Copy, Debug)]
pub struct LiteGroup<'a> {
    pub name: &'a str,
    pub parent: &'a str,
    /// True if each client consumes all children, without subscriptions.
    pub is_wildcard: bool,
    pub is_exclusive: bool,
    pub resets_on_eviction: bool,
    pub resets_on_unsubscribe: bool,
    /// The largest number of subscriptions of one client.
    pub quota: usize,
}

impl SubscriptionGroup {
    /// Returns `None` unless the group is bound to a parent.
    pub fn lite(&self) -> Option<LiteGroup<'_>> {
        let value = |name: &str| self.attributes.get(name).map(String::as_str);
        Some(LiteGroup {
            name: &self.name,
            parent: value(BIND_TOPIC)?,
            is_wildcard: value(WILDCARD).is_some(),
            is_exclusive: value(MODEL) == Some("Exclusive"),
            resets_on_eviction: value(RESET_ON_EVICTION) == Some("true"),
            resets_on_unsubscribe: value(RESET_ON_UNSUBSCRIBE) == Some("true"),
            quota: value(CLIENT_QUOTA).and_then(|quota| quota.parse().ok()).unwrap_or(DEFAULT_CLIENT_QUOTA),
        })
    }

    /// Checks that the group may consume the lite topics of `parent`.
    pub fn lite_for(&self, parent: &Topic) -> Result<LiteGroup<'_>, ChildError> {
        match self.lite() {
            None => Err(ChildError::Unbound(self.name.clone())),
            Some(lite) if lite.parent != parent.name => {
                Err(ChildError::OtherParent { group: self.name.clone(), parent: lite.parent.to_owned() })
            }
            Some(_) if !parent.is_parent() => Err(ChildError::NoParent(parent.name.clone())),
            Some(lite) => Ok(lite),
        }
    }
}

impl Topic {
    /// Returns the time after its last message at which a child expires.
    pub(crate) fn child_expiration(&self) -> Option<Duration> {
        let minutes: u64 = self.attributes.get(EXPIRATION)?.parse().ok()?;
        (minutes > 0).then(|| Duration::from_secs(minutes.max(EXPIRATION_MINUTES_MIN).saturating_mul(60)))
    }
}
