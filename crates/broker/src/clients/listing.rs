//! Keeps the memberships of all clients in order, so that a page of their list needs no look at the others.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use super::data::{Client, Connection, ConsumeType};
use super::registry::ClientRegistry;
use super::tables::Membership;

/// A client in one of its groups.
pub struct ListedClient<C> {
    pub client: Client<C>,
    pub group: String,
    /// `None` in a producer group.
    pub consume_type: Option<ConsumeType>,
}

/// A name that sorts as it does when it is percent-encoded and followed by a slash. Brokers of all releases continue and merge
/// the pages of the list by such texts.
#[derive(Clone, PartialEq, Eq)]
struct SortedName(Arc<str>);

impl Ord for SortedName {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |byte: Option<&u8>| match byte {
            None => (b'/', 0),
            Some(byte) if byte.is_ascii_alphanumeric() || b"-._~".contains(byte) => (*byte, 0),
            Some(byte) => (b'%', *byte),
        };
        let (own, other) = (self.0.as_bytes(), other.0.as_bytes());
        let common = own.iter().zip(other).take_while(|(own, other)| own == other).count();
        rank(own.get(common)).cmp(&rank(other.get(common)))
    }
}

impl PartialOrd for SortedName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    id: SortedName,
    group: SortedName,
    is_consumer: bool,
    connection: u64,
}

impl Entry {
    fn new(id: Arc<str>, group: &str, is_consumer: bool, connection: u64) -> Self {
        Self { id: SortedName(id), group: SortedName(group.into()), is_consumer, connection }
    }

    fn of_client(client: &Client<impl Connection>, membership: &Membership) -> Self {
        Self::new(client.id.clone(), &membership.group, membership.is_consumer, client.connection.id())
    }
}

/// The memberships of all connections.
#[derive(Default)]
pub(super) struct ClientListing(BTreeSet<Entry>);

impl ClientListing {
    pub(super) fn add(&mut self, client: &Client<impl Connection>, membership: &Membership) {
        self.0.insert(Entry::of_client(client, membership));
    }

    pub(super) fn remove(&mut self, client: &Client<impl Connection>, membership: &Membership) {
        self.0.remove(&Entry::of_client(client, membership));
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the first entry from `position` on, and moves `position` behind all connections of that client and group.
    fn advance(&self, position: &mut Bound<Entry>) -> Option<&Entry> {
        let entry = self.0.range((position.as_ref(), Bound::Unbounded)).next()?;
        *position = Bound::Excluded(Entry { connection: u64::MAX, ..entry.clone() });
        Some(entry)
    }
}

impl<C: Connection> ClientRegistry<C> {
    /// Lists the clients by id and then by group, a producer before a consumer. The list begins at the id and group in `start`.
    /// If several open connections share both, it has the newest. The registry is locked only during each step.
    pub fn list_from(
        &self,
        start: Option<(&str, &str)>,
    ) -> impl Iterator<Item = ListedClient<C>> + use<'_, C> {
        let start = start.map(|(id, group)| Entry::new(id.into(), group, false, 0));
        let mut position = start.map_or(Bound::Unbounded, Bound::Included);
        let steps = std::iter::from_fn(move || {
            let tables = self.tables.lock();
            let Entry { id, group: SortedName(group), is_consumer, .. } =
                tables.listing.advance(&mut position)?;
            let consumers = tables.consumers.get(&**group).filter(|_| *is_consumer);
            let members = consumers.map(|known| &known.members).or_else(|| tables.producers.get(&**group));
            Some(members.and_then(|members| members.newest_member(&id.0)).map(|member| ListedClient {
                client: member.client.clone(),
                group: group.to_string(),
                consume_type: consumers.map(|known| known.consume_settings.kind),
            }))
        });
        steps.flatten()
    }
}
