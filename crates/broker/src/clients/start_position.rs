//! [`StartPosition`]: where a consumer starts in a queue without an offset, as far as the broker can tell.

use super::data::{Connection, ConsumeSettings, ConsumeType};
use super::registry::ClientRegistry;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StartPosition {
    /// Java's and Go's pull consumers declare the end of the queue, whatever their application has chosen.
    Unknown,
    QueueEnd,
    /// The first message, or a time that only the client knows.
    Earlier,
}

impl StartPosition {
    /// Returns the position after a heartbeat with these settings.
    pub(super) fn after(before: Option<Self>, settings: ConsumeSettings) -> Self {
        if !settings.from_where.is_queue_end() {
            Self::Earlier
        } else if settings.kind == ConsumeType::Actively && before != Some(Self::QueueEnd) {
            Self::Unknown
        } else {
            Self::QueueEnd
        }
    }
}

impl<C: Connection> ClientRegistry<C> {
    /// Returns true if the consumers that subscribe to a topic are known to start at the end of its queues. Only then may the
    /// broker choose a start that leaves out stored messages.
    pub fn starts_at_queue_end(&self, group: &str, topic: &str) -> bool {
        let tables = self.tables.lock();
        let subscribers =
            tables.consumers.get(group).into_iter().flat_map(|group| group.subscribers_of(topic));
        subscribers.map(|(_, own)| own.start).max() == Some(StartPosition::QueueEnd)
    }

    /// Notes that a client has asked for the end of a queue. A pull consumer does so before it starts there.
    pub fn note_end_query(&self, connection: u64, topic: &str) {
        let mut guard = self.tables.lock();
        let tables = &mut *guard;
        let memberships = tables.by_connection.get(&connection).into_iter().flatten();
        for membership in memberships.filter(|membership| membership.is_consumer) {
            let group = tables.consumers.get_mut(&membership.group);
            let own = group.and_then(|group| group.members.get_mut(connection)?.subscriptions.as_mut());
            if let Some(own) = own.filter(|own| own.shared.get(topic).is_some()) {
                own.start = own.start.max(StartPosition::QueueEnd);
            }
        }
    }
}
