//! The table of [`Barrier`]s, which keep the order of each key while the queues of a topic change.
//!
//! A producer chooses the queue of a key from the number of queues, so a change sends most keys to other queues. A barrier
//! sorts the messages of the topic into three [`RoutePhase`]s by their positions in the log. An orderly consumer gets a message
//! only after its consumer group has consumed all earlier phases, on all broker groups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

use super::child_offsets::is_child;

/// No message has this physical offset or a higher one. It stands for a position that is not fixed yet.
pub(crate) const NEVER: u64 = u64::MAX;

/// The routes with which the producers of a message may have chosen its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RoutePhase {
    Old,
    /// Some producers have the old route, and some have the new one.
    Mixed,
    New,
}

/// The progress of a change on one broker group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// The routes are still the old ones.
    Prepared,
    /// The name servers have the new routes.
    Switched,
    /// All producers have the new routes. The gRPC sends of the message groups that move wait for the next stage.
    Renewed,
    /// The last send of the mixed phase is in the log.
    Closed,
}

/// The topics of a broker group in which only the running change of the layout may open queues, although they have no barrier yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Reshaped {
    #[default]
    Nothing,
    /// A topic is about to be spread or resized.
    Topic(String),
    /// The broker group is about to inherit topics, which it has as read-only ones.
    ClosedTopics,
    /// The broker group is being retired.
    Everything,
}

/// One broker group's part in a change of a topic's queues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reshaping {
    /// All topics and all broker groups of one change have the same id.
    pub id: u64,
    pub topic: String,
    /// The number of queues to which producers send on this broker group, before the change and after it.
    pub before: u32,
    pub after: u32,
    /// True if queue 0 takes all sends of the mixed phase, which keeps their order whichever route a producer has.
    pub funnels: bool,
    /// The other broker groups that have the topic.
    pub peers: Vec<String>,
    /// The consumer groups that read the topic on any broker group.
    pub readers: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Barrier {
    pub reshaping: Reshaping,
    pub stage: Stage,
    /// The ends of the log when the barrier was prepared, switched and closed.
    prepared_at: u64,
    switched_at: u64,
    closed_at: u64,
    /// The latest phase that each reader may consume. A reader that may consume all phases is left out.
    pub held: BTreeMap<String, RoutePhase>,
}

impl Barrier {
    pub(super) fn prepared(reshaping: Reshaping, log_end: u64) -> Self {
        Self {
            held: reshaping.readers.iter().map(|reader| (reader.clone(), RoutePhase::Old)).collect(),
            reshaping,
            stage: Stage::Prepared,
            prepared_at: log_end,
            switched_at: NEVER,
            closed_at: NEVER,
        }
    }

    pub(super) fn closed_without_readers(&self, log_end: u64) -> Self {
        let reshaping = Reshaping { readers: Vec::new(), ..self.reshaping.clone() };
        let mut closed = Self { reshaping, held: BTreeMap::new(), ..*self };
        closed.advance(Stage::Closed, log_end);
        closed
    }

    /// Returns the physical offset from which all messages were sent with the new routes.
    pub(crate) fn closed_at(&self) -> u64 {
        self.closed_at
    }

    /// Returns the physical offset at which a phase ends in a queue.
    pub(crate) fn end_of(&self, phase: RoutePhase, queue_id: u32) -> u64 {
        let Reshaping { before, after, funnels, .. } = self.reshaping;
        // A lite topic can move to another broker group, but it never moves within one.
        let queue_id = if is_child(queue_id) { 0 } else { queue_id };
        let [old, mixed] = if funnels && queue_id > 0 {
            [self.switched_at; 2]
        } else if queue_id >= before {
            [self.prepared_at; 2]
        } else if queue_id >= after {
            [self.closed_at; 2]
        } else {
            [self.prepared_at, self.closed_at]
        };
        match phase {
            RoutePhase::Old => old,
            RoutePhase::Mixed => mixed,
            RoutePhase::New => NEVER,
        }
    }

    fn advance(&mut self, stage: Stage, log_end: u64) {
        self.stage = self.stage.max(stage);
        if stage >= Stage::Switched {
            self.switched_at = self.switched_at.min(log_end);
        }
        if stage == Stage::Closed {
            self.closed_at = self.closed_at.min(log_end);
        }
    }

    fn release(&mut self, readers: Vec<(String, RoutePhase)>) {
        for (reader, phase) in readers {
            self.held.entry(reader).and_modify(|allowed| *allowed = phase.max(*allowed));
        }
        self.held.retain(|_, allowed| *allowed < RoutePhase::New);
    }

    fn has_ended(&self) -> bool {
        self.stage == Stage::Closed && self.held.is_empty()
    }
}

/// Repeating a command has no further effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BarrierCommand {
    Prepare {
        reshaping: Reshaping,
        log_end: u64,
    },
    /// Advances the barriers of all topics of a change.
    Advance {
        id: u64,
        stage: Stage,
        log_end: u64,
    },
    /// Lets consumer groups consume up to these phases.
    Release {
        id: u64,
        topic: String,
        readers: Vec<(String, RoutePhase)>,
    },
    /// Lets a consumer group consume only up to this phase.
    Hold {
        id: u64,
        topic: String,
        reader: String,
        phase: RoutePhase,
    },
    /// Holds a consumer group at the first phase, and brings the barrier back if it has ended.
    Raise {
        barrier: Barrier,
        reader: String,
    },
}

type ByTopic = BTreeMap<String, Vec<Arc<Barrier>>>;

#[derive(Debug, Default)]
pub struct Barriers {
    /// Most brokers have no barrier, so their sends and pulls take no lock here.
    has_any: AtomicBool,
    by_topic: RwLock<ByTopic>,
}

impl Barriers {
    pub const FEATURE_LEVEL: FeatureLevel = 9;
    pub(crate) const HOLD_FEATURE_LEVEL: FeatureLevel = 10;

    pub fn all(&self) -> Vec<Arc<Barrier>> {
        self.by_topic.read().values().flatten().cloned().collect()
    }

    pub fn of_topic(&self, topic: &str) -> Vec<Arc<Barrier>> {
        let by_topic = self.has_any.load(Ordering::Acquire).then(|| self.by_topic.read());
        by_topic.and_then(|by_topic| by_topic.get(topic).cloned()).unwrap_or_default()
    }

    pub fn get(&self, topic: &str, id: u64) -> Option<Arc<Barrier>> {
        self.of_topic(topic).into_iter().find(|barrier| barrier.reshaping.id == id)
    }

    /// Returns true while queue 0 takes all sends to a topic.
    pub(crate) fn funnels(&self, topic: &str) -> bool {
        self.of_topic(topic).iter().any(|barrier| barrier.reshaping.funnels && barrier.stage < Stage::Renewed)
    }

    /// Returns the physical offset from which the orderly consumers of a consumer group have to wait in a queue.
    pub(crate) fn held_from(&self, group: &str, topic: &str, queue_id: u32) -> u64 {
        let end = |barrier: &Arc<Barrier>| Some(barrier.end_of(*barrier.held.get(group)?, queue_id));
        self.of_topic(topic).iter().filter_map(end).min().unwrap_or(NEVER)
    }
}

/// Changes the barrier of one change among those of a topic, and removes the barriers that have ended.
fn change(barriers: &mut Vec<Arc<Barrier>>, id: u64, change: impl FnOnce(&mut Barrier)) {
    if let Some(barrier) = barriers.iter_mut().find(|barrier| barrier.reshaping.id == id) {
        change(Arc::make_mut(barrier));
    }
    barriers.retain(|barrier| !barrier.has_ended());
}

impl Table for Barriers {
    const ID: u8 = 24;
    const NAME: &'static str = "barriers";
    const IMAGE_VERSION: u8 = 1;
    type Command = BarrierCommand;
    type Outcome = ();
    type Image = Vec<Barrier>;

    fn level(command: &BarrierCommand) -> FeatureLevel {
        if matches!(command, BarrierCommand::Hold { .. } | BarrierCommand::Raise { .. }) {
            Self::HOLD_FEATURE_LEVEL
        } else {
            Self::FEATURE_LEVEL
        }
    }

    fn apply(&self, command: BarrierCommand) -> Result<(), StoreError> {
        let mut by_topic = self.by_topic.write();
        match command {
            BarrierCommand::Prepare { reshaping, log_end } => {
                let barriers = by_topic.entry(reshaping.topic.clone()).or_default();
                if barriers.iter().all(|barrier| barrier.reshaping.id != reshaping.id) {
                    barriers.push(Arc::new(Barrier::prepared(reshaping, log_end)));
                }
            }
            BarrierCommand::Raise { barrier, reader } => {
                let id = barrier.reshaping.id;
                let barriers = by_topic.entry(barrier.reshaping.topic.clone()).or_default();
                if barriers.iter().all(|known| known.reshaping.id != id) {
                    barriers.push(Arc::new(barrier));
                }
                change(barriers, id, |barrier| barrier.held.extend([(reader, RoutePhase::Old)]));
            }
            BarrierCommand::Advance { id, stage, log_end } => by_topic.retain(|_, barriers| {
                change(barriers, id, |barrier| barrier.advance(stage, log_end));
                !barriers.is_empty()
            }),
            BarrierCommand::Hold { id, topic, reader, phase } => {
                if let Some(barriers) = by_topic.get_mut(&topic) {
                    change(barriers, id, |barrier| barrier.held.extend([(reader, phase)]));
                }
            }
            BarrierCommand::Release { id, topic, readers } => {
                let mut barriers = by_topic.remove(&topic).unwrap_or_default();
                change(&mut barriers, id, |barrier| barrier.release(readers));
                by_topic.extend((!barriers.is_empty()).then_some((topic, barriers)));
            }
        }
        self.has_any.store(!by_topic.is_empty(), Ordering::Release);
        Ok(())
    }

    fn has_image(&self) -> bool {
        self.has_any.load(Ordering::Acquire)
    }

    fn capture_image(&self) -> impl FnOnce() -> Vec<Barrier> + Send + Sync + 'static {
        let barriers = self.all();
        move || barriers.into_iter().map(Arc::unwrap_or_clone).collect()
    }

    fn restore(&self, image: Vec<Barrier>) -> Result<(), StoreError> {
        let mut by_topic = self.by_topic.write();
        by_topic.clear();
        for barrier in image {
            by_topic.entry(barrier.reshaping.topic.clone()).or_default().push(Arc::new(barrier));
        }
        self.has_any.store(!by_topic.is_empty(), Ordering::Release);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a barrier that was prepared at the physical offset 100.
    fn prepared(before: u32, after: u32, funnels: bool) -> Barriers {
        let barriers = Barriers::default();
        let readers = vec!["G".to_owned()];
        let reshaping =
            Reshaping { id: 1, topic: "T".into(), before, after, funnels, peers: Vec::new(), readers };
        barriers.apply(BarrierCommand::Prepare { reshaping, log_end: 100 }).unwrap();
        barriers
    }

    fn advance(barriers: &Barriers, stage: Stage, log_end: u64) {
        barriers.apply(BarrierCommand::Advance { id: 1, stage, log_end }).unwrap();
    }

    fn release(barriers: &Barriers, phase: RoutePhase) {
        barriers
            .apply(BarrierCommand::Release { id: 1, topic: "T".into(), readers: vec![("G".into(), phase)] })
            .unwrap();
    }

    fn held_from(barriers: &Barriers) -> [u64; 3] {
        [0, 1, 2].map(|queue_id| barriers.held_from("G", "T", queue_id))
    }

    #[test]
    fn queue_zero_takes_the_mixed_phase_of_a_funnel() {
        let barriers = prepared(2, 3, true);
        advance(&barriers, Stage::Switched, 200);
        assert!(barriers.funnels("T") && !barriers.funnels("other"));
        assert_eq!(held_from(&barriers), [100, 200, 200]);
        release(&barriers, RoutePhase::Mixed);
        advance(&barriers, Stage::Renewed, 300);
        assert!(!barriers.funnels("T"));
        assert_eq!(held_from(&barriers), [NEVER, 200, 200]);
        advance(&barriers, Stage::Closed, 400);
        advance(&barriers, Stage::Closed, 500);
        release(&barriers, RoutePhase::Old);
        assert_eq!(held_from(&barriers), [400, 200, 200]);
        assert_eq!(barriers.held_from("new", "T", 0), NEVER);
        release(&barriers, RoutePhase::New);
        assert!(!barriers.has_image());
    }

    #[test]
    fn added_queue_has_only_the_new_phase_and_a_removed_queue_only_the_old_one() {
        for (before, after, expected) in [(1, 2, 100), (2, 1, 400)] {
            let barriers = prepared(before, after, false);
            advance(&barriers, Stage::Closed, 400);
            let barrier = barriers.get("T", 1).unwrap();
            assert_eq!(
                [RoutePhase::Old, RoutePhase::Mixed].map(|phase| barrier.end_of(phase, 0)),
                [100, 400]
            );
            assert_eq!(
                [RoutePhase::Old, RoutePhase::Mixed].map(|phase| barrier.end_of(phase, 1)),
                [expected; 2]
            );
        }
    }
}
