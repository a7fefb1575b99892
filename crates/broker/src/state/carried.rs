//! The table of *parcels*: records that hold copies of pending messages whose own segments have expired.
//! `queue/reader.rs` reads them, and `retention/carrier.rs` writes them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::RwLock;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

use super::recalls::{Recall, Recalls};

/// The feature level of parcels, and of timers that the timer index does not hold.
pub(crate) const CARRY_FEATURE_LEVEL: FeatureLevel = 7;

/// A topic and the id of one of its queues.
pub type QueueName = (String, u32);

/// Describes a record with messages of one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parcel {
    /// The record's offset in the queue of parcels.
    pub number: u64,
    /// The parcel that this one replaces. It serves readers until this one is dispatched.
    pub replaces: Option<u64>,
    /// Its messages were pending at this physical offset. The parcel expires with that offset, because the
    /// log from there on tells what has become of them.
    pub as_of: u64,
    /// These ranges include the offsets that the messages got when they were sent.
    pub offsets: Range<u64>,
    pub physical_offsets: Range<u64>,
    pub count: u32,
    pub bytes: u32,
    /// The earliest due time of its timer messages.
    pub first_due_ms: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CarryCommand {
    /// Adds a parcel whose record is in the same log entry. A replacement has the ranges of the old parcel.
    Put { queue: QueueName, parcel: Parcel },
    /// Removes the parcels that expire with the log below this physical offset.
    Expire(u64),
    /// Removes the recalls of timer messages that have expired.
    ForgetRecalls(Vec<Recall>),
}

#[derive(Debug)]
pub struct Carried {
    recalls: Arc<Recalls>,
    /// Each list is sorted by first offset, and is not empty.
    queues: RwLock<BTreeMap<QueueName, Arc<Vec<Parcel>>>>,
}

impl Carried {
    pub(super) fn new(recalls: Arc<Recalls>) -> Self {
        Self { recalls, queues: RwLock::default() }
    }

    pub(crate) fn of_queue(&self, topic: &str, queue_id: u32) -> Arc<Vec<Parcel>> {
        self.queues.read().get(&(topic.to_owned(), queue_id)).cloned().unwrap_or_default()
    }

    /// Returns a function that tells whether the message at an offset of this queue is in a parcel.
    pub(crate) fn test_for(&self, topic: &str, queue_id: u32) -> impl Fn(u64) -> bool + use<> {
        let parcels = self.of_queue(topic, queue_id);
        move |offset| parcels.iter().any(|parcel| parcel.offsets.contains(&offset))
    }

    pub(crate) fn parcel_count(&self) -> usize {
        self.queues.read().values().map(|parcels| parcels.len()).sum()
    }

    pub(crate) fn has_topic(&self, topic: &str) -> bool {
        let queues = self.queues.read();
        queues.range((topic.to_owned(), 0)..).next().is_some_and(|((first, _), _)| first == topic)
    }

    pub(crate) fn all(&self) -> BTreeMap<QueueName, Arc<Vec<Parcel>>> {
        self.queues.read().clone()
    }

    /// Returns the size of the parcels that outlive the log below a physical offset.
    pub fn bytes_from(&self, physical_offset: u64) -> u64 {
        let queues = self.all();
        let parcels = queues.values().flat_map(|parcels| parcels.iter());
        parcels.filter(|parcel| parcel.as_of >= physical_offset).map(|parcel| u64::from(parcel.bytes)).sum()
    }

    pub(super) fn forget_topic(&self, topic: &str) {
        self.queues.write().retain(|(name, _), _| name != topic);
    }

    fn put(&self, queue: QueueName, parcel: Parcel) {
        let mut queues = self.queues.write();
        // The deletion of a topic may have removed the parcel that this one replaces.
        if parcel.replaces.is_some() && !queues.contains_key(&queue) {
            return;
        }
        let parcels = Arc::make_mut(queues.entry(queue).or_default());
        let at = parcels.partition_point(|other| other.offsets.start < parcel.offsets.start);
        if parcel.replaces.is_none() {
            parcels.insert(at, parcel);
        } else if let Some(old) = parcels[at..].iter_mut().find(|old| Some(old.number) == parcel.replaces) {
            *old = parcel;
        }
    }
}

impl Table for Carried {
    const ID: u8 = 17;
    const NAME: &'static str = "carried";
    const IMAGE_VERSION: u8 = 1;
    type Command = CarryCommand;
    type Outcome = ();
    type Image = Vec<(QueueName, Vec<Parcel>)>;

    fn level(_: &CarryCommand) -> FeatureLevel {
        CARRY_FEATURE_LEVEL
    }

    fn is_with_messages(command: &CarryCommand) -> bool {
        matches!(command, CarryCommand::Put { .. })
    }

    fn apply(&self, command: CarryCommand) -> Result<(), StoreError> {
        match command {
            CarryCommand::Put { queue, parcel } => self.put(queue, parcel),
            CarryCommand::Expire(below) => self.queues.write().retain(|_, parcels| {
                Arc::make_mut(parcels).retain(|parcel| parcel.as_of >= below);
                !parcels.is_empty()
            }),
            CarryCommand::ForgetRecalls(recalls) => self.recalls.forget(&recalls),
        }
        Ok(())
    }

    fn has_image(&self) -> bool {
        !self.queues.read().is_empty()
    }

    fn capture_image(&self) -> impl FnOnce() -> Self::Image + Send + Sync + 'static {
        let queues = self.all();
        move || queues.into_iter().map(|(queue, parcels)| (queue, parcels.to_vec())).collect()
    }

    fn restore(&self, image: Self::Image) -> Result<(), StoreError> {
        *self.queues.write() = image.into_iter().map(|(queue, parcels)| (queue, Arc::new(parcels))).collect();
        Ok(())
    }
}
