//! The state that a member keeps for its group, apart from message bodies: replicated *tables*, which change
//! through the log, and *views*, which each member derives from its log.
//!
//! To add a table, write its module and add it to [`State::tables`]. State its limit in `docs/reference/limits.md`, and
//! measure it in `observe/table_usage.rs`.
//!
//! | table | number | content |
//! |---|---|---|
//! | [`Topics`] | 1 | topics |
//! | [`Groups`] | 2 | subscription groups |
//! | [`Offsets`] | 3 | consumer offsets, and resets that consumers have not applied yet |
//! | [`Locks`] | 4 | queue locks |
//! | [`DelayTable`] | 5 | delivery progress of delayed messages |
//! | [`Removals`] | 6 | nothing; its commands remove entries of several other tables |
//! | [`ConfigOverrides`] | 7 | settings that were changed at run time |
//! | [`ExpiryOffsets`] | 9 | physical offsets below which messages have expired |
//! | [`KvConfigTable`] | 10 | KV configuration of the name servers inside the members |
//! | [`UnusedGroups`] | 11 | consumer groups without members, and when each became unused |
//! | [`Users`] | 12 | users with their encrypted secrets and their permissions |
//! | [`Pops`] | 13 | popped messages that are not acknowledged |
//! | [`RequestModes`] | 14 | the groups that pop a topic instead of pulling it |
//! | [`Recalls`] | 15 | recalled timer messages |
//! | [`RetryCutoffs`] | 16 | skipped retries that still wait for their delay |
//! | [`Carried`] | 17 | the places of pending messages whose segments have expired |
//! | [`ChildOffsets`] | 18 | consumer offsets in lite topics |
//! | [`LiteSubscriptions`] | 19 | the lite topics of each consumer |
//! | [`Archived`] | 20 | the objects of the archive, and where each topic begins in them |
//! | [`Rescues`] | 21 | the deleted topics whose archived messages are kept |
//! | [`RecentDeletions`] | 22 | the topics and light queues that were deleted last, with their consumer offsets |
//! | [`LayoutTable`] | 23 | the nodes and the broker groups of the cluster, if this broker group keeps them |
//! | [`Barriers`] | 24 | the changes of topics' queues for which orderly consumers wait |
//! | [`Handover`] | 25 | the last steps of a broker group that is being retired |
//! | [`Journal`] | 26 | the changes for the whole cluster at feature level 9, and how far this broker group has followed them |
//! | [`Deferred`] | 27, 41 | the messages that consumers have passed over although their consumer group is owed them |
//! | [`ResetFloors`] | 28 | the offsets to which consumer groups were reset last |
//! | [`Deployments`] | 29 | the consumer groups whose consumers disagree or are drained |
//! | [`Lanes`] | 31 | the rules of lanes, with the positions from which they apply |
//! | [`Broadcasters`] | 32 | the broadcasting consumers that run or have run, with their topics |
//! | [`LevelRecalls`] | 33 | the messages with a delay level that an operator has cancelled |
//! | [`Records`] | 34 | the users, settings, topics and consumer groups that operators want the cluster to have |
//! | [`Spreads`] | 35 | the queues that topics have on all broker groups |
//! | [`Skips`] | 36 | the ranges that consumer groups have skipped, and the filters that they have had |
//! | [`Events`] | 37 | recent elections, restarts and other events |
//! | [`AwaitedReaders`] | 38 | the readers that have begun a topic only on other broker groups |
//! | [`BroadcastPlaces`] | 39 | the offsets of broadcasting consumers that can forget them |
//! | [`PastBarriers`] | 40 | the barriers of finished changes, for consumer groups that are rewound |
//! | `Bypasses` | 42 | the offsets that base groups and lanes were given in topics that they do not read |
//! | `Fences` | 43 | the rules of forgotten lanes, in topics that their lane sets have yet to read |
//! | `Isolations` | 44 | the expressions whose messages only isolated lanes may get |
//! | `LaneCheckpoints` | 45 | the offsets of lanes from the time when the broker group lost touch with the cluster |
//!
//! The Raft layer uses the numbers 0, 8 and 30, for its tables of members, of the roles that operators want for nodes, and of
//! doubts about clocks.
//!
//! To add a view, write a module that implements [`View`](raftmq_store::View) and add it to [`Views::new`].
//! A view can read any property of a record, but those that it [declares](raftmq_store::View::properties) are extracted in a
//! single pass for all views. When a member first starts with a new view, it rebuilds all views from the log.

mod applied_reset;
mod archived;
mod awaited_readers;
mod barriers;
mod broadcast_pulls;
mod broadcasters;
mod by_queue;
mod bypasses;
mod carried;
mod child_offsets;
mod config_overrides;
mod deferred;
mod delay;
pub mod delivery_attributes;
mod deployments;
mod events;
mod expiry_offsets;
mod extractors;
mod fences;
#[cfg(test)]
mod golden;
mod group_queue;
mod groups;
mod handover;
mod isolations;
mod journal;
mod kv;
mod lane_checkpoints;
mod lane_rule;
mod lanes;
mod layout;
mod leases;
mod level_recalls;
pub mod lite_attributes;
mod lite_subscriptions;
mod locks;
mod named;
mod offset_commit;
mod offset_queries;
mod offset_set;
mod offsets;
mod owners;
pub(crate) mod parcel;
mod past_barriers;
pub mod perm;
mod pops;
mod producer_keys;
mod queue_sets;
mod recalls;
mod recent_deletions;
mod record_set;
mod records;
mod removals;
mod request_modes;
mod rescues;
mod reset_floors;
mod retry_cutoffs;
mod skips;
mod spreads;
mod topics;
mod unfinished_upgrade;
mod unused_groups;
mod users;

use std::path::Path;
use std::sync::Arc;

use raftmq_raft::{FeatureLevel, Tables};
use raftmq_store::{
    ChildFunctions, ConsumeQueues, DEFAULT_UNITS_PER_FILE, IndexFiles, IndexShape, OpenFiles, TimerIndex,
    ViewSet,
};

pub use applied_reset::AppliedReset;
pub use archived::Archived;
pub(crate) use archived::{ARCHIVE_FEATURE_LEVEL, CHILD_INDEX_FEATURE_LEVEL, CONFIRMATION_FEATURE_LEVEL};
pub use awaited_readers::{AwaitedReader, AwaitedReaders, ReaderKey};
pub(crate) use barriers::NEVER;
pub use barriers::{Barrier, BarrierCommand, Barriers, Reshaped, Reshaping, RoutePhase, Stage};
pub(crate) use broadcast_pulls::SAVING_TIME;
pub(crate) use broadcast_pulls::{BroadcastPulls, NewQueue};
pub use broadcasters::{BroadcastPlace, BroadcastPlaces, Broadcaster, BroadcasterKey, Broadcasters, Clues};
pub(crate) use bypasses::{BaseTopic, BypassCommand, Bypasses, UNDECIDED_FEATURE_LEVEL};
pub(crate) use carried::CARRY_FEATURE_LEVEL;
pub use carried::{Carried, CarryCommand, Parcel, QueueName};
pub(crate) use child_offsets::CHILDREN_FEATURE_LEVEL;
pub use child_offsets::{ChildOffsets, is_child};
pub use config_overrides::{ConfigOverride, ConfigOverrideCommand, ConfigOverrides};
pub(crate) use deferred::{
    DEFERRED_PER_COMMAND_MAX, DEPLOYMENT_FEATURE_LEVEL, Deferrals, LIGHT_DEFERRAL_FEATURE_LEVEL, Mark,
};
pub use deferred::{Deferred, DeferredCommand, Undecided};
pub use delay::{DelayProgress, DelayTable, DeliveryProgressImage, TimerProgress};
pub use deployments::{ContestedFilter, Departure, Deployment, Deployments};
pub use events::{EventList, Events, HISTORY_FEATURE_LEVEL, Incident};
pub(crate) use events::{Runs, push_event};
pub use expiry_offsets::{ExpiryCommand, ExpiryOffsets};
pub(crate) use extractors::{child_flags, may_enter_children};
pub(crate) use fences::{Fence, Fences, Heir, PastRule};
pub use group_queue::PopQueue;
pub(crate) use groups::PRIORITY_FACTOR;
pub use groups::{GroupCommand, GroupSubscription, Groups, RetryPolicy, SubscriptionGroup};
pub use handover::{Handover, HandoverCommand};
pub use isolations::Isolation;
pub(crate) use isolations::{Claims, IsolationEnd, IsolationStart, Isolations};
pub use journal::{Journal, JournalCommand, JournalEntry};
pub use kv::{KvCommand, KvConfigTable};
pub(crate) use lane_checkpoints::{LaneCheckpoint, LaneCheckpoints};
pub(crate) use lane_rule::LaneRule;
pub(crate) use lanes::LANE_RULES_KEPT;
pub use lanes::{LaneCommand, LaneSet, Lanes};
pub use layout::{LayoutCommand, LayoutTable, LayoutText};
pub(crate) use leases::POP_FEATURE_LEVEL;
pub use leases::{Lease, LeaseTerms, PUSH_LEASE_TIME, QueueLeases, Receipt, attempt_number, short_id};
pub use level_recalls::{LevelRecall, LevelRecalls};
pub use lite_attributes::LiteGroup;
pub use lite_subscriptions::{LiteNames, LiteSubscriptionCommand, LiteSubscriptions, Subscriber};
pub use locks::{Locks, LocksImage, QueueLock, QueueLockRequest};
pub use named::{AddOutcome, Named, NamedCommand, NamedTable, TableChanges};
pub use offset_commit::OffsetCommit;
pub(crate) use offset_queries::{Asker, Reading};
pub use offset_set::OffsetSet;
pub use offsets::{OffsetCommand, Offsets, OffsetsImage, PendingReset};
pub(crate) use owners::Owners;
pub use past_barriers::{PastBarrier, PastBarriers};
pub(crate) use pops::RETRIES_FEATURE_LEVEL;
pub use pops::{PopCommand, PopQueueImage, Pops};
pub use producer_keys::{DedupWindow, ProducerKeys};
pub use recalls::{Recall, RecallOutcome, Recalls};
pub(crate) use recent_deletions::RESTORE;
pub(crate) use recent_deletions::{DELETIONS_FEATURE_LEVEL, OffsetHolder, StartMark};
pub use recent_deletions::{DeletionCommand, RecentDeletions};
pub use record_set::{Record, RecordSet, Scope, Subject, SubjectKind};
pub use records::{RecordCommand, Records, StoredRecords};
pub use removals::{Removal, Removals};
pub use request_modes::{RequestMode, RequestModeCommand, RequestModes};
pub(crate) use rescues::CLAIMS_FEATURE_LEVEL;
pub(crate) use rescues::Rescues;
pub(crate) use reset_floors::{FloorCommand, ResetFloors};
pub use retry_cutoffs::{RetryCutoff, RetryCutoffs};
pub use skips::SkipCause;
pub(crate) use skips::Skips;
pub(crate) use skips::{FilterTexts, Jump, ReadingHistory, ReadingStep, RecordedStep, SkipCommand, Span};
pub use spreads::{NextQueues, OrderKey, SentQueues, Spread, Spreads};
pub(crate) use topics::DEDUP_WINDOW_MS;
pub use topics::{
    FilterType, MESSAGE_TYPE, MessageType, RESERVE_TIME, RETENTION_MS, Topic, TopicCommand, Topics,
};
pub(crate) use unfinished_upgrade::Note;
pub use unused_groups::{UnusedGroupCommand, UnusedGroups};
pub use users::{UserCommand, Users};

/// The highest feature level (format version of replicated changes) that this release can read.
pub const FEATURE_LEVEL: FeatureLevel = 10;

/// Handles to all tables. Clones share the same tables.
#[derive(Clone, Debug)]
pub struct State {
    /// Topics and their configuration.
    pub topics: Arc<Topics>,
    /// Subscription groups and their configuration.
    pub groups: Arc<Groups>,
    /// Consumer offsets and pending resets.
    pub offsets: Arc<Offsets>,
    /// Queue locks.
    pub locks: Arc<Locks>,
    /// Delivery progress of delayed messages.
    pub delay: Arc<DelayTable>,
    /// Commands that remove entries of several tables.
    pub removals: Arc<Removals>,
    /// Settings that were changed at run time.
    pub config_overrides: Arc<ConfigOverrides>,
    /// Physical offsets below which messages have expired.
    pub expiry_offsets: Arc<ExpiryOffsets>,
    /// KV configuration of the name servers inside the members.
    pub kv: Arc<KvConfigTable>,
    /// Consumer groups without members.
    pub unused_groups: Arc<UnusedGroups>,
    /// Users and their permissions.
    pub users: Arc<Users>,
    pub pops: Arc<Pops>,
    pub request_modes: Arc<RequestModes>,
    pub recalls: Arc<Recalls>,
    pub retry_cutoffs: Arc<RetryCutoffs>,
    pub carried: Arc<Carried>,
    pub archived: Arc<Archived>,
    pub lite_subscriptions: Arc<LiteSubscriptions>,
    pub layout: Arc<LayoutTable>,
    pub barriers: Arc<Barriers>,
    pub past_barriers: Arc<PastBarriers>,
    pub handover: Arc<Handover>,
    pub journal: Arc<Journal>,
    pub records: Arc<Records>,
    pub spreads: Arc<Spreads>,
    pub events: Arc<Events>,
    pub deferred: Arc<Deferred>,
    pub(crate) reset_floors: Arc<ResetFloors>,
    pub deployments: Arc<Deployments>,
    pub lanes: Arc<Lanes>,
    pub(crate) fences: Arc<Fences>,
    pub(crate) isolations: Arc<Isolations>,
    pub(crate) lane_checkpoints: Arc<LaneCheckpoints>,
    pub broadcasters: Arc<Broadcasters>,
    pub broadcast_places: Arc<BroadcastPlaces>,
    pub awaited_readers: Arc<AwaitedReaders>,
    pub level_recalls: Arc<LevelRecalls>,
    pub(crate) broadcast_pulls: Arc<BroadcastPulls>,
}

impl Default for State {
    fn default() -> Self {
        let topics = Arc::<Topics>::default();
        let locks = Arc::<Locks>::default();
        let offsets = Arc::new(Offsets::new(topics.clone()));
        let delay = Arc::<DelayTable>::default();
        let recalls = Arc::new(Recalls::new(delay.clone()));
        let carried = Arc::new(Carried::new(recalls.clone()));
        let pops = Arc::new(Pops::new(offsets.clone(), carried.clone()));
        let archived = Arc::<Archived>::default();
        let spreads = Arc::<Spreads>::default();
        let past_barriers = Arc::<PastBarriers>::default();
        Self {
            removals: Arc::new(Removals::new(
                topics.clone(),
                offsets.clone(),
                locks.clone(),
                pops.clone(),
                archived.clone(),
                spreads.clone(),
                past_barriers.clone(),
            )),
            deferred: offsets.deferred.clone(),
            reset_floors: Arc::default(),
            deployments: Arc::default(),
            lanes: Arc::default(),
            fences: Arc::default(),
            isolations: Arc::default(),
            lane_checkpoints: Arc::default(),
            broadcasters: Arc::default(),
            broadcast_places: Arc::default(),
            awaited_readers: Arc::default(),
            level_recalls: Arc::default(),
            broadcast_pulls: Arc::default(),
            archived,
            recalls,
            carried,
            topics,
            groups: Arc::default(),
            offsets,
            locks,
            delay,
            pops,
            request_modes: Arc::default(),
            retry_cutoffs: Arc::default(),
            config_overrides: Arc::default(),
            expiry_offsets: Arc::default(),
            kv: Arc::default(),
            unused_groups: Arc::default(),
            users: Arc::default(),
            lite_subscriptions: Arc::default(),
            layout: Arc::default(),
            barriers: Arc::default(),
            past_barriers,
            handover: Arc::default(),
            journal: Arc::default(),
            records: Arc::default(),
            spreads,
            events: Arc::default(),
        }
    }
}

impl State {
    /// Creates the tables of a member. Queues in `views` hide messages as soon as the table of expiry offsets says that
    /// they have expired.
    pub fn of(views: &Views) -> Self {
        Self {
            expiry_offsets: Arc::new(ExpiryOffsets::with_queues(views.derived.queues().clone())),
            ..Self::default()
        }
    }

    /// Returns true if a consumer group has begun a topic here, or is awaited in it.
    pub(crate) fn is_reader(&self, group: &str, topic: &str) -> bool {
        self.offsets.has_begun(group, topic)
            || self.awaited_readers.since(ReaderKey { group, topic, broadcaster: None }).is_some()
    }

    /// Returns the name under which a [`Handover`] records its progress in a topic. The offsets of a topic begin again after its
    /// deletion, so the progress of an earlier, cancelled handover must not apply to it.
    pub fn handover_name(&self, topic: &str) -> String {
        let generation = self.removals.recent.generation(topic);
        generation.map_or_else(|| topic.to_owned(), |generation| format!("{topic}#{generation}"))
    }

    /// Returns the spread of a topic as it holds now. It has next queues only while their barrier is open.
    pub fn spread_of(&self, topic: &str) -> Option<Arc<Spread>> {
        let stored = self.spreads.get(topic)?;
        Some(if stored.stage(&self.barriers) == Some(Stage::Closed) {
            stored.completed().into()
        } else {
            stored
        })
    }

    /// Returns the present isolation of a consumer group, if that is an isolated lane.
    pub(crate) fn isolation_of(&self, lane: &str) -> Option<Arc<Isolation>> {
        self.isolations.present_of(self.groups.get(lane)?.lane()?.base, lane)
    }

    /// Returns true for a lane that has been isolated from its start, and so holds no message that its base group is owed.
    pub fn is_wholly_isolated(&self, lane: &str) -> bool {
        self.isolation_of(lane).is_some_and(|present| present.is_whole)
    }

    /// Returns the number of entries in [`RecentDeletions`].
    pub(crate) fn recent_deletion_count(&self) -> usize {
        self.removals.recent.count()
    }

    /// Returns the registry of all tables, through which the Raft layer applies committed changes.
    pub fn tables(&self) -> Tables {
        Tables::new(FEATURE_LEVEL)
            .with(self.topics.clone())
            .with(self.groups.clone())
            .with(self.offsets.clone())
            .with(self.locks.clone())
            .with(self.delay.clone())
            .with(self.removals.clone())
            .with(self.config_overrides.clone())
            .with(self.expiry_offsets.clone())
            .with(self.kv.clone())
            .with(self.unused_groups.clone())
            .with(self.users.clone())
            .with(self.pops.clone())
            .with(self.request_modes.clone())
            .with(self.recalls.clone())
            .with(self.retry_cutoffs.clone())
            .with(self.carried.clone())
            .with(self.offsets.children.clone())
            .with(self.lite_subscriptions.clone())
            .with(self.archived.clone())
            .with(Arc::new(Rescues(self.archived.catalog.clone())))
            .with(self.removals.recent.clone())
            .with(self.layout.clone())
            .with(self.barriers.clone())
            .with(self.handover.clone())
            .with(self.journal.clone())
            .with(self.deferred.clone())
            .with(self.reset_floors.clone())
            .with(self.deployments.clone())
            .with(self.lanes.clone())
            .with(self.broadcasters.clone())
            .with(self.level_recalls.clone())
            .with(self.records.clone())
            .with(self.spreads.clone())
            .with(self.offsets.skips.clone())
            .with(self.events.clone())
            .with(self.awaited_readers.clone())
            .with(self.broadcast_places.clone())
            .with(self.past_barriers.clone())
            .with(self.deferred.undecided.clone())
            .with(self.deferred.bypasses.clone())
            .with(self.fences.clone())
            .with(self.isolations.clone())
            .with(self.lane_checkpoints.clone())
    }
}

/// The views: ConsumeQueues and indexes that a member derives from its log.
#[derive(Clone, Debug)]
pub struct Views {
    /// All views as one set, to be passed to the store. ConsumeQueues are read through
    /// [`Store::queue`](raftmq_store::Store::queue).
    pub derived: ViewSet,
    /// Messages by key and time.
    pub index: Arc<IndexFiles>,
    /// Timer messages by due time.
    pub timers: Arc<TimerIndex>,
    /// Unique keys that producers have used recently.
    pub keys: Arc<ProducerKeys>,
}

impl Views {
    /// Creates the views in a data directory. The store reads their files later.
    pub fn new(files: &Arc<OpenFiles>, dir: &Path, window: DedupWindow) -> Self {
        let queues = ConsumeQueues::new(files.clone(), dir, DEFAULT_UNITS_PER_FILE, extractors::TAGS_CODE);
        let mut derived = ViewSet::new(queues).with_topic_changes(removals::topic_changes);
        let index = IndexFiles::new(files.clone(), dir, IndexShape::default(), extractors::KEYS);
        let index = derived.add(index);
        let timers = derived.add(TimerIndex::new(files.clone(), dir, extractors::DUE_MS));
        let keys = derived.add(ProducerKeys::new(window, files.disk().clone(), dir));
        derived.add_children(ChildFunctions { names: extractors::children, removals: removals::of_children });
        Self { derived, index, timers, keys }
    }
}
