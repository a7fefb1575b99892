//! [`Audience`]: the running consumers of a consumer group, as far as they decide which messages a reader gets.

use std::sync::Arc;
use std::time::Duration;

use raftmq_world::hash::hash_of;

use super::data::{Connection, ConsumeSettings, MessageModel};
use super::registry::ClientRegistry;
use super::subscriptions::{MemberSubscriptions, Subscriptions};

/// The default stands for a consumer group of which no consumer has registered.
#[derive(Clone, Debug, Default)]
pub(crate) struct Audience {
    /// The settings of the latest heartbeat.
    pub(crate) settings: ConsumeSettings,
    /// The subscriptions of each variant.
    pub(crate) variants: Arc<[Arc<Subscriptions>]>,
    /// The subscriptions of the member that reads, if they are known.
    pub(crate) own: Option<MemberSubscriptions>,
}

/// Returns true if these variants of subscriptions differ.
fn disagree(variants: &[Arc<Subscriptions>]) -> bool {
    variants.len() > 1
}

impl Audience {
    /// Returns true if the consumers subscribe differently.
    pub(crate) fn disagrees(&self) -> bool {
        disagree(&self.variants)
    }

    /// Returns true if the reader broadcasts or, without a known reader, if all consumers do.
    pub(crate) fn is_broadcasting(&self) -> bool {
        let broadcasts = |variant: &Arc<Subscriptions>| variant.model == MessageModel::Broadcasting;
        match &self.own {
            Some(own) => broadcasts(&own.shared),
            None if self.variants.is_empty() => self.settings.model == MessageModel::Broadcasting,
            None => self.variants.iter().all(broadcasts),
        }
    }

    pub(crate) fn subscribes_to(&self, topic: &str) -> bool {
        self.variants.iter().any(|variant| variant.get(topic).is_some())
    }
}

/// The part of the registry that reads need, whichever type its connections have.
pub(crate) trait SubscriptionLookup: Send + Sync {
    /// Returns the audience of a consumer group for the member on a connection; `None` if the group has no members.
    fn audience(&self, group: &str, connection: Option<u64>) -> Option<Audience>;
    /// Returns true if the consumers of a consumer group share its messages and subscribe alike, or if it has none. This
    /// costs much less than [`Self::audience`].
    fn is_unanimous(&self, group: &str) -> bool;
    /// Returns the number of a consumer group's members.
    fn member_count(&self, group: &str) -> usize;
    /// Returns the subscriptions of a member that has this version of its subscription to a topic, or else those of the
    /// member with the newest version.
    fn subscriber(&self, group: &str, topic: &str, version: i64) -> Option<MemberSubscriptions>;
    /// Returns for how long a consumer group has had a subscriber to a topic.
    fn subscription_age(&self, group: &str, topic: &str) -> Option<Duration>;
    /// Returns the client id of the member on a connection.
    fn client_id(&self, group: &str, connection: u64) -> Option<Arc<str>>;
}

impl<C: Connection> SubscriptionLookup for ClientRegistry<C> {
    fn audience(&self, group: &str, connection: Option<u64>) -> Option<Audience> {
        let tables = self.tables.lock();
        let group = tables.consumers.get(group)?;
        let member = connection.and_then(|connection| group.members.get(connection));
        Some(Audience {
            settings: group.consume_settings,
            variants: group.running.clone(),
            own: member.and_then(|member| member.subscriptions.clone()),
        })
    }

    fn is_unanimous(&self, group: &str) -> bool {
        self.tables.lock().consumers.get(group).is_none_or(|group| {
            !disagree(&group.running) && group.consume_settings.model != MessageModel::Broadcasting
        })
    }

    fn member_count(&self, group: &str) -> usize {
        self.tables.lock().consumers.get(group).map_or(0, |group| group.members.count())
    }

    fn subscriber(&self, group: &str, topic: &str, version: i64) -> Option<MemberSubscriptions> {
        let tables = self.tables.lock();
        let subscribers = tables.consumers.get(group)?.subscribers_of(topic);
        subscribers.max_by_key(|(known, _)| (*known == version, *known)).map(|(_, own)| own.clone())
    }

    fn client_id(&self, group: &str, connection: u64) -> Option<Arc<str>> {
        Some(self.tables.lock().consumers.get(group)?.members.get(connection)?.client.id.clone())
    }

    fn subscription_age(&self, group: &str, topic: &str) -> Option<Duration> {
        Some(self.tables.lock().consumers.get(group)?.topic_times.get(&hash_of(topic))?.subscribed.elapsed())
    }
}
