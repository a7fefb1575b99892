//! The offsets of re-created queues for which clients have asked this member. They tell a broadcasting consumer that has
//! chosen its place in the new queue from one that still has its place in the deleted queue. They are not replicated.

use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::RecentMap;
use raftmq_world::hash::hash_of;
use tokio::time::Instant;

/// A consumer pulls right after its query, so only the last queries matter.
const FACTS_MAX: usize = 65_536;
/// The two queries of a seek follow each other within this time.
const SEEK_TIME_MAX: Duration = Duration::from_secs(3);

/// A client's question about a queue, with the answer if a consumer may start there.
#[derive(Clone, Copy, Debug)]
pub enum OffsetQuery {
    First,
    End(u64),
    AtTime(u64),
}

/// One connection in the queue that followed one particular deletion.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Asker<'a> {
    pub(crate) connection: u64,
    pub(crate) topic: &'a str,
    pub(crate) queue_id: u32,
    pub(crate) generation: u64,
}

#[derive(Clone, Copy, Hash)]
enum Fact {
    AskedForFirst,
    /// The client has asked for the first offset and then for the end, as Java's clients do to check the offset of a seek.
    Seeks,
    WasTold(u64),
}

/// Has the time of each fact, or `None` if the fact is used up.
#[derive(Debug, Default)]
pub(crate) struct OffsetQueries(Mutex<RecentMap<u64, Option<Instant>, FACTS_MAX>>);

impl OffsetQueries {
    pub(crate) fn record(&self, asker: Asker<'_>, query: OffsetQuery) {
        let mut known = self.0.lock();
        let asked_for_first = known.get(&hash_of((asker, Fact::AskedForFirst))).copied().flatten();
        let facts: &[Fact] = match query {
            OffsetQuery::First => &[Fact::AskedForFirst],
            OffsetQuery::End(offset) if asked_for_first.is_some_and(|at| at.elapsed() < SEEK_TIME_MAX) => {
                &[Fact::Seeks, Fact::WasTold(offset)]
            }
            OffsetQuery::End(offset) | OffsetQuery::AtTime(offset) => &[Fact::WasTold(offset)],
        };
        facts.iter().for_each(|fact| known.insert(hash_of((asker, fact)), Some(Instant::now())));
    }

    /// Returns true if the client was told this offset, or if it seeks. A seek counts for one pull, because the client may
    /// have further consumers.
    pub(crate) fn accepts(&self, asker: Asker<'_>, offset: u64) -> bool {
        let mut known = self.0.lock();
        let has = |fact: Fact| known.get(&hash_of((asker, fact))).is_some_and(Option::is_some);
        let is_chosen = has(Fact::WasTold(offset)) || has(Fact::Seeks);
        known.insert(hash_of((asker, Fact::Seeks)), None);
        is_chosen
    }
}
