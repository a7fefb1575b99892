//! Tests of the store with its commit log: comparison with a model, replication, corruption, crashes and failing disks.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests reach for the system")]
#![allow(clippy::unwrap_used)]

mod children;
mod corrupt_units;
mod crash_disk;
mod crash_images;
mod custom_view;
mod expiry;
mod failing_disk;
mod few_inodes;
mod followers;
mod large_segments;
mod manual_scheduler;
mod model;
mod model_based;
mod recovery;
mod repair;
mod slotted_record;
mod snapshots;
mod start_with_many_queues;
mod steps;
mod support;
mod topic_drop;
mod topic_drop_crashes;
mod unread_log;
mod unsynced_views;
mod view_rebuild;
