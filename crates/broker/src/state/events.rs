//! The table of a broker group's recent events, for operators.

use std::collections::BTreeMap;
use std::mem::discriminant;

use parking_lot::RwLock;
use raftmq_raft::{ElectionCause, FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

/// The feature level of events and of skipped ranges.
pub const HISTORY_FEATURE_LEVEL: FeatureLevel = 10;
/// Each kind has its own limit, so that a script with many resets does not push the elections out.
pub(crate) const EVENTS_PER_KIND_MAX: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Incident {
    Election {
        leader: u64,
        former: Option<u64>,
        cause: ElectionCause,
        duration_ms: Option<u64>,
    },
    Restart {
        node: u64,
    },
    /// The leader had lost its majority for this time, and has it back.
    Outage {
        duration_ms: u64,
    },
    /// A change of the layout has begun or ended. The operators' service writes and reads this text.
    Layout(String),
    Reset {
        group: String,
        topic: String,
    },
    /// `full_node` has the disk that forced the deletion. Without one, the messages were not archived yet.
    EarlyDeletion {
        full_node: Option<u64>,
    },
    UnconsumedExpired {
        group: String,
        topic: String,
        messages: u64,
    },
}

/// The Raft id and the number of starts of each node's member.
pub(crate) type Runs = BTreeMap<u64, (u64, u64)>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventList {
    /// The events with their times, the oldest first.
    pub events: Vec<(i64, Incident)>,
    /// The runs that the events account for.
    pub runs: Runs,
}

#[derive(Debug, Default)]
pub struct Events(RwLock<EventList>);

impl Events {
    pub fn all(&self) -> Vec<(i64, Incident)> {
        self.0.read().events.clone()
    }

    pub(crate) fn runs(&self) -> Runs {
        self.0.read().runs.clone()
    }
}

impl Table for Events {
    const ID: u8 = 37;
    const NAME: &'static str = "events";
    const IMAGE_VERSION: u8 = 1;
    /// Adds its events, and replaces the runs.
    type Command = EventList;
    type Outcome = ();
    type Image = EventList;

    fn level(_: &EventList) -> FeatureLevel {
        HISTORY_FEATURE_LEVEL
    }

    fn apply(&self, added: EventList) -> Result<(), StoreError> {
        let mut list = self.0.write();
        list.runs = added.runs;
        for added in added.events {
            // A write whose outcome was unknown is repeated.
            if !list.events.contains(&added) {
                push_event(&mut list.events, added.0, added.1);
            }
        }
        Ok(())
    }

    fn has_image(&self) -> bool {
        *self.0.read() != EventList::default()
    }

    fn capture_image(&self) -> impl FnOnce() -> EventList + Send + Sync + 'static {
        let list = self.0.read().clone();
        move || list
    }

    fn restore(&self, image: EventList) -> Result<(), StoreError> {
        *self.0.write() = image;
        Ok(())
    }
}

/// Adds an event, in the place of the oldest one of its kind if that kind is at its limit.
pub(crate) fn push_event(events: &mut Vec<(i64, Incident)>, time_ms: i64, event: Incident) {
    let mut of_kind =
        (0..events.len()).rev().filter(|at| discriminant(&events[*at].1) == discriminant(&event));
    if let Some(oldest) = of_kind.nth(EVENTS_PER_KIND_MAX - 1) {
        events.remove(oldest);
    }
    events.push((time_ms, event));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_events_push_out_only_their_own_kind() {
        let mut events = vec![(0, Incident::EarlyDeletion { full_node: None })];
        (1..=150).for_each(|time_ms| push_event(&mut events, time_ms, Incident::Restart { node: 1 }));
        assert_eq!((events.len(), events[0].0, events[1].0), (101, 0, 51));
    }
}
