//! Keeps the order for a consumer group that is reset to before a change of its topic's queues.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_raft::Purpose;
use tokio::time::Instant;

use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::queue::reader::QueueReader;
use crate::replica::Replica;
use crate::state::{Barrier, BarrierCommand, Barriers, OffsetCommit, RoutePhase, Stage};

/// A tool resets the broker groups of a topic within this time. Until then, the others may report that all is consumed.
const SPREADING_TIME: Duration = Duration::from_secs(3);

/// The times at which this member has last held each consumer group for a reset.
#[derive(Default)]
pub(crate) struct Rewinds(Mutex<BTreeMap<String, Instant>>);

impl Rewinds {
    /// Returns true while a consumer group must not be released from a barrier.
    pub(crate) fn is_under_way(&self, group: &str) -> bool {
        self.0.lock().get(group).is_some_and(|at| at.elapsed() < SPREADING_TIME)
    }

    fn note(&self, group: &str) {
        let mut times = self.0.lock();
        times.retain(|_, at| at.elapsed() < SPREADING_TIME);
        times.insert(group.to_owned(), Instant::now());
    }

    /// Holds a consumer group at each barrier that lies ahead of its new offsets in one topic. It has to precede the reset.
    /// `time_ms` is the time for which the offsets stand, if there is one.
    pub(super) async fn raise_barriers(
        &self,
        replica: &Arc<Replica>,
        leadership: &Leadership,
        resets: &[OffsetCommit],
        time_ms: Option<i64>,
    ) -> Result<(), Error> {
        let Some(OffsetCommit { group, topic, .. }) = resets.first() else { return Ok(()) };
        if replica.group().feature_level() < Barriers::HOLD_FEATURE_LEVEL {
            return Ok(());
        }
        let mut barriers = past_barriers(replica, topic, time_ms);
        let present = replica.state().barriers.of_topic(topic);
        let open = present.iter().filter(|barrier| barrier.stage < Stage::Closed);
        let holds = open.map(|barrier| BarrierCommand::Hold {
            id: barrier.reshaping.id,
            topic: topic.clone(),
            reader: group.clone(),
            phase: RoutePhase::Old,
        });
        let mut commands = Vec::from_iter(holds);
        if !barriers.is_empty() {
            let resets = resets.to_vec();
            let select = move |replica: &Replica| {
                barriers.retain(|barrier| resets.iter().all(|reset| may_precede(replica, reset, barrier)));
                barriers
            };
            let ahead = replica.read(select).await?.into_iter();
            commands.extend(ahead.map(|barrier| BarrierCommand::Raise { barrier, reader: group.clone() }));
        }
        for command in commands {
            self.note(group);
            leadership.write(Entry::command::<Barriers>(Purpose::FreeingSpace, &command)?).in_time().await?;
        }
        Ok(())
    }
}

/// Returns the barriers of a topic's finished changes, without those that had closed by `time_ms`.
fn past_barriers(replica: &Replica, topic: &str, time_ms: Option<i64>) -> Vec<Barrier> {
    let past = replica.state().past_barriers.of_topic(topic).into_iter();
    past.filter(|past| time_ms.is_none_or(|time_ms| time_ms <= past.closed_ms))
        .map(|past| past.barrier.clone())
        .collect()
}

/// Loads the pieces of the archive that [`may_precede`] reads.
pub(super) fn load_barriers(replica: &Replica, topic: &str, queue_ids: Range<u32>, time_ms: Option<i64>) {
    for barrier in past_barriers(replica, topic, time_ms) {
        for queue_id in queue_ids.clone() {
            drop(QueueReader::new(replica, topic, queue_id).offset_from(barrier.closed_at()));
        }
    }
}

/// Returns true unless the new offset is known to be beyond a message from after the change. May block on the disk.
fn may_precede(replica: &Replica, reset: &OffsetCommit, barrier: &Barrier) -> bool {
    let first_later =
        QueueReader::new(replica, &reset.topic, reset.queue_id).offset_from(barrier.closed_at());
    !first_later.is_ok_and(|first_later| first_later < reset.offset)
}
