//! Copies pending messages into parcels at the end of the log, so that their segments can expire.
//!
//! A copy keeps the position of its message and changes nobody's state. So it needs no lock against a
//! delivery, recall or decision: at worst it is useless, and is left behind the next time.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::BytesMut;
use raftmq_message::RecordParts;
use raftmq_message::topic::PARCEL_TOPIC;
use raftmq_raft::Change;
use raftmq_store::{Store, StoreError};
use raftmq_world::Threads;

use super::pending::{PendingQueue, PendingRun};
use crate::error::{Error, NotServing};
use crate::leader::{Entry, Leadership, MessageEntry};
use crate::limits::SUBMIT_BATCH_BYTES;
use crate::replica::Replica;
use crate::state::parcel::{self, PLACE_BYTES, Place};
use crate::state::{Carried, CarryCommand, Parcel, Recall};

/// The record, the command and the frame of a parcel add at most this many bytes to its messages.
pub(super) const PARCEL_OVERHEAD_BYTES: u64 = 576;
/// One entry has at most this many parcels, whose commands then fit into a change.
const PARCELS_PER_ENTRY_MAX: usize = 256;

/// Returns the size of a full parcel or entry. It is small enough to waste little at the end of a segment.
pub(super) fn parcel_bytes(store: &Store) -> usize {
    SUBMIT_BATCH_BYTES.min((store.log().segment_bytes() / 16) as usize)
}

/// Returns the space that a message takes in the log when it is carried. That includes its share of the end
/// of a segment, which stays empty if the message does not fit there.
pub(super) fn cost_of(store: &Store, place: &Place) -> u64 {
    let bytes = u64::from(place.size) + PLACE_BYTES as u64;
    bytes + bytes * bytes / store.log().segment_bytes().saturating_sub(bytes).max(bytes)
}

#[derive(Clone)]
pub(super) struct Carrier {
    pub(super) replica: Arc<Replica>,
    pub(super) store_host: SocketAddr,
    pub(super) threads: Arc<dyn Threads>,
}

/// The messages that are left to carry.
struct Load {
    queues: Vec<PendingQueue>,
    /// Messages of the last queue that did not fit into the previous entry.
    left_over: Option<PendingRun>,
    next_number: u64,
    recalled: Vec<Recall>,
}

fn unreadable(error: impl ToString) -> Error {
    Error::Store(error.to_string())
}

async fn write_parcels(leadership: &Leadership, entry: Result<MessageEntry, Error>) -> Result<(), Error> {
    let entry = entry?;
    if entry.count > 0 {
        leadership.write(Entry::Messages(entry)).await.stored()?;
    }
    Ok(())
}

impl Carrier {
    /// Runs `work` on a thread that may wait for the disk.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Replica) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, Error> {
        let replica = self.replica.clone();
        self.threads.run(move || work(&replica)).await.ok_or(NotServing::Stopping)?.map_err(unreadable)
    }

    /// Carries the messages of these queues, and returns the recalled ones that it has left behind. Only one
    /// call may run at a time, because it numbers the parcels before the log does.
    pub(super) async fn carry(
        &self,
        leadership: &Leadership,
        queues: Vec<PendingQueue>,
    ) -> Result<Vec<Recall>, Error> {
        let mut load = Load { queues, left_over: None, next_number: self.dispatched(), recalled: Vec::new() };
        let mut outcome = Ok(());
        let mut stored = load.next_number;
        while !load.queues.is_empty() && outcome.is_ok() {
            let carrier = self.clone();
            let entry;
            (entry, load) = self.read(move |_| Ok((carrier.next_entry(&mut load), load))).await?;
            outcome = write_parcels(leadership, entry).await.inspect(|()| stored = load.next_number);
        }
        while self.dispatched() < stored && leadership.check().is_ok() {
            self.replica.wait_until_visible().await;
        }
        outcome.map(|()| load.recalled)
    }

    /// Returns the number of parcels that this member has dispatched since the group was created.
    fn dispatched(&self) -> u64 {
        self.replica.store().queue(PARCEL_TOPIC, 0).map_or(0, |queue| queue.max_offset())
    }

    fn next_entry(&self, load: &mut Load) -> Result<MessageEntry, Error> {
        let bytes_max = parcel_bytes(self.replica.store());
        let mut records = BytesMut::new();
        let mut commands = Vec::new();
        while let Some(queue) = load.queues.last_mut().filter(|_| commands.len() < PARCELS_PER_ENTRY_MAX) {
            let next = match load.left_over.take() {
                None => queue.next_run(&self.replica, bytes_max).map_err(unreadable)?,
                left_over => left_over,
            };
            let Some(run) = next else {
                load.recalled.append(&mut queue.recalled);
                load.queues.pop();
                continue;
            };
            let bytes: usize = run.places.iter().map(|place| place.size as usize).sum();
            if !records.is_empty() && records.len() + bytes > bytes_max {
                load.left_over = Some(run);
                break;
            }
            let parcel = Parcel { number: load.next_number, ..self.pack(queue, run, &mut records)? };
            commands.push(CarryCommand::Put { queue: queue.name.clone(), parcel });
            load.next_number += 1;
        }
        let count = commands.len() as u32;
        let change = Change::from_commands::<Carried>(commands)?.map(Change::freeing_space);
        Ok(MessageEntry { records, count, change })
    }

    /// Appends the record of a parcel to `out`.
    fn pack(&self, queue: &PendingQueue, run: PendingRun, out: &mut BytesMut) -> Result<Parcel, Error> {
        let reader = queue.reader(&self.replica);
        let old = run.parcel.as_ref().map_or(Ok(Vec::new()), |old| reader.open(old)).map_err(unreadable)?;
        let mut messages = Vec::new();
        for place in &run.places {
            let record = match old.binary_search_by_key(&place.offset, |(place, _)| place.offset) {
                Ok(at) => Some(old[at].1.clone()),
                Err(_) => reader.message_at(place.offset).map_err(unreadable)?,
            };
            let missing = || unreadable(format!("offset {} of {:?} is missing", place.offset, queue.name));
            messages.push((*place, record.ok_or_else(missing)?));
        }
        let body = parcel::encode(&messages);
        let parts = RecordParts {
            topic: PARCEL_TOPIC,
            queue_id: 0,
            flag: 0,
            sys_flag: 0,
            born_timestamp_ms: 0,
            born_host: self.store_host,
            store_host: self.store_host,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: &body,
            properties: &[],
        };
        parts.encode_into(out).map_err(unreadable)?;
        let span =
            |of: fn(&Place) -> u64| run.places.first().map_or(0, of)..run.places.last().map_or(0, of) + 1;
        let new = Parcel {
            offsets: span(|place| place.offset),
            physical_offsets: span(|place| place.physical_offset),
            ..Parcel::default()
        };
        Ok(Parcel {
            replaces: run.parcel.as_ref().map(|old| old.number),
            as_of: queue.parcel_expiry(&self.replica).map_err(unreadable)?,
            count: messages.len() as u32,
            bytes: body.len() as u32,
            first_due_ms: run.places.iter().map(|place| place.time_ms).min().unwrap_or_default(),
            ..run.parcel.unwrap_or(new)
        })
    }
}
