//! Estimates the size of the pending messages. Every member does that, because it has to keep space for their
//! copies, and has to know the limits of new ones as soon as it leads.

use raftmq_message::topic::{SCHEDULE_TOPIC, TRANS_HALF_TOPIC};
use raftmq_store::StoreError;

use super::full_disks::VoterDisks;
use crate::produce::transactions::OpenTransactions;
use crate::produce::waiting_room::WaitingRoom;
use crate::produce::waiting_timers::WaitingTimers;
use crate::queue::reader::QueueReader;
use crate::replica::Replica;

/// The sizes of this many messages stand for those of a delay level, of half messages or of all in flight.
const SAMPLES_MAX: usize = 1024;
/// The newest segment, the entries in flight, the copies of a segment and their gain need this many segments.
const WORKING_SEGMENTS: u64 = 4;

/// Sizes in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Census {
    delayed: u64,
    halves: u64,
    in_flight: u64,
}

/// Returns the size of all messages, given one in every `step`.
fn estimate<'a>(
    messages: impl Iterator<Item = (QueueReader<'a>, u64)>,
    step: usize,
) -> Result<u64, StoreError> {
    let sizes = messages.map(|(queue, offset)| Ok(queue.place_at(offset)?.map_or(0, |place| place.size)));
    sizes.map(|size: Result<u32, StoreError>| Ok(u64::from(size?) * step as u64)).sum()
}

fn step_for(count: usize) -> usize {
    count / SAMPLES_MAX + 1
}

impl Census {
    /// May block on the disk.
    pub(super) fn take(
        replica: &Replica,
        timers: &WaitingTimers,
        transactions: &OpenTransactions,
    ) -> Result<Self, StoreError> {
        let state = replica.state();
        let mut delayed = timers.count_bytes()?;
        for level in 1..=state.topics.get(SCHEDULE_TOPIC).map_or(0, |topic| topic.queues()) {
            let queue = QueueReader::new(replica, SCHEDULE_TOPIC, level - 1);
            let waiting = state.delay.next_offset_of_level(level)..queue.unexpired().end;
            let step = step_for(waiting.end.saturating_sub(waiting.start) as usize);
            delayed += estimate(waiting.step_by(step).map(|offset| (queue, offset)), step)?;
        }
        let queue = QueueReader::new(replica, TRANS_HALF_TOPIC, 0);
        let step = step_for(transactions.count());
        let halves = estimate(transactions.offsets(step).into_iter().map(|offset| (queue, offset)), step)?;
        let step = step_for(state.pops.count());
        let queues = state.pops.queues();
        let leased = queues.all().flat_map(|(_, topic, queue_id, leases)| {
            let queue = QueueReader::new(replica, topic, queue_id);
            leases.leases().flat_map(|lease| lease.offsets()).map(move |offset| (queue, offset))
        });
        Ok(Self { delayed, halves, in_flight: estimate(leased.step_by(step), step)? })
    }

    pub(super) fn total(self) -> u64 {
        self.delayed + self.halves + self.in_flight
    }

    /// Limits new messages so that the pending ones can still be carried and delivered.
    pub(super) fn enforce(self, replica: &Replica, room: &WaitingRoom) {
        let store = replica.store();
        let Some(disk) = store.disk_state() else { return };
        store.keep_space_for(self.total());
        let capacity = VoterDisks::of(replica).log_capacity_bytes().unwrap_or(disk.log_and_free_bytes());
        let working = disk.reserve_bytes.saturating_add(WORKING_SEGMENTS * store.log().segment_bytes());
        let usable = capacity.saturating_sub(working).max(capacity / 4);
        room.delayed.set_use(self.delayed, usable);
        room.halves.set_use(self.halves, usable);
    }
}
