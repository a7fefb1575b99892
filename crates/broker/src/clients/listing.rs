//! Keeps the memberships of all clients in order, so that a page of their list needs no look at the others.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use super::data::{Client, Connection, Membership};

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
        let own = self.0.as_bytes();
        let other = other.0.as_bytes();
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

    /// Returns the client id and the membership of the first entry from `position` on, and moves `position` behind all
    /// connections of that client and group.
    pub(super) fn advance(&self, Position(position): &mut Position) -> Option<(&str, Membership)> {
        let entry = self.0.range((position.as_ref(), Bound::Unbounded)).next()?;
        *position = Bound::Excluded(Entry { connection: u64::MAX, ..entry.clone() });
        Some((&entry.id.0, Membership { is_consumer: entry.is_consumer, group: entry.group.0.to_string() }))
    }
}

/// A place in the listing.
pub(super) struct Position(Bound<Entry>);

impl Position {
    /// Returns the place of a client id and a group, or the beginning.
    pub(super) fn at(start: Option<(&str, &str)>) -> Self {
        Self(
            start.map_or(Bound::Unbounded, |(id, group)| {
                Bound::Included(Entry::new(id.into(), group, false, 0))
            }),
        )
    }
}
