//! [`Sightings`]: the times at which the consumers that have not listed their topics have last named one.
//!
//! Behind a proxy with a connection for each call, a consumer shows only the topic of its present receive.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::Instant;

/// The consumers of one consumer group that have not listed their topics, each with the time at which it has last named a certain one.
pub(super) struct Sightings(BTreeMap<Arc<str>, Option<Instant>>);

impl Sightings {
    /// `consumers` has the present ones, each with true if it names the topic now.
    pub(super) fn after(earlier: Option<&Self>, consumers: Vec<(Arc<str>, bool)>) -> Self {
        let sighting = |(consumer, names_topic): (Arc<str>, bool)| {
            let last = names_topic.then(Instant::now).or_else(|| *earlier?.0.get(&consumer)?);
            (consumer, last)
        };
        Self(consumers.into_iter().map(sighting).collect())
    }

    pub(super) fn are_all_since(&self, time: Instant) -> bool {
        self.0.values().all(|last| *last >= Some(time))
    }
}
