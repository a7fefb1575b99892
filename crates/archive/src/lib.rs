//! Keeps the messages of old segments in object storage, and reads them from there.
//! `docs/internals/archive.md` has the design.
//!
//! | module | content |
//! |---|---|
//! | `bucket`, `memory` | the interface of object storage, and a bucket in memory for tests |
//! | `format`, `builder` | the bytes of an object, and their writer |
//! | `objects`, `catalog` | the replicated list of objects, and the commands that change it |
//! | `rescue` | the deleted topics whose objects are kept |
//! | `folder` | a group's files in the bucket: their owner, uploads and deletions |
//! | `report`, `confirmations` | what members tell each other about the archive, and which objects two of them have found |
//! | `cache`, `reading` | pieces of objects in memory, and the wait for those that are missing |
//! | `open_object`, `topic`, `queue` | reads in one object, one topic and one queue |
//! | `child_table`, `children` | write and read the indexes of lite topics and light queues |
//! | `salvage` | reads objects without their group |
//! | `archive` | [`Archive`], which holds these parts for one member |
//!
//! *Invariant*: no read blocks. One that lacks a piece starts to load it and fails, and [`with_loads`]
//! repeats it. So a store that hangs occupies no thread.

mod archive;
mod bucket;
mod builder;
mod cache;
mod catalog;
mod child_table;
mod children;
mod confirmations;
mod folder;
mod format;
mod memory;
mod objects;
mod open_object;
mod queue;
mod reading;
mod report;
mod rescue;
mod salvage;
#[cfg(test)]
mod tests;
mod topic;

pub use archive::{Archive, ArchiveOptions, DEFAULT_CACHE_BYTES, TopicInObject};
pub use bucket::{Bucket, BucketError, BucketFuture, PART_BYTES, Parts, try_writes};
pub use builder::{BLOCK_BYTES, ChildMessage, ObjectBuilder};
pub use cache::CacheStatus;
pub use catalog::{Catalog, CatalogCommand, CatalogImage, Claimant, Claimants, FirstOffsets};
pub use child_table::EarlierIndex;
pub use children::ArchivedChild;
pub use confirmations::Confirmations;
pub use folder::{Folder, PartSender, VerifyError};
pub use format::{ArchivedUnit, ChildName, Extent};
pub use memory::MemoryBucket;
pub use objects::{Class, Object, ObjectId, ObjectList};
pub use queue::{ArchivedQueue, ArchivedUnits};
pub use reading::{
    ReadError, Reading, cached_only, on_thread_with_loads, optional, read_all, with_loads, without_waiting,
};
pub use report::{Access, ArchiveReport, FoundObjects};
pub use rescue::{DeletedTopics, RescueCommand};
pub use salvage::{Salvage, objects_among};
pub use topic::{ArchivedTopic, KeyMatches};
