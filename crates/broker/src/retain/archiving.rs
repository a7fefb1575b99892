//! The leader's task that uploads each complete segment to the archive, and deletes the objects that no topic
//! needs. [`crate::retain::retention`] decides what expires there. Every member checks that it can use the archive,
//! looks for the objects that the leader has listed, and reports both to the other members.
//!
//! | module | content |
//! |---|---|
//! | `folder` | finds the broker group's folder |
//! | `packing` | packs a segment into objects |
//! | `children` | packs the index of lite topics and light queues |
//! | `deleted` | finds the messages that deleted topics have left in a segment |
//! | `review` | finds the objects in which no message is claimed |
//! | `verification` | looks for the objects of the segments that are still in the log |
//! | `repair` | plans a new copy of a lost object |
//! | `fitness` | decides whether a member can use the archive well enough to lead |
//! | `reports` | the reports of the members, and the choice of a leader that follows from them |

mod children;
mod deleted;
mod fitness;
mod folder;
mod packing;
mod repair;
mod reports;
mod review;
mod verification;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use raftmq_archive::{
    BucketError, CacheStatus, CatalogCommand, Class, FirstOffsets, Folder, Object, ObjectBuilder, ObjectId,
    PartSender,
};
use raftmq_raft::{Change, GroupId, Purpose};
use raftmq_world::{Clock, Mutation, Threads};
use tokio::time::sleep;

use crate::env::BrokerEnv;
use crate::error::{Error, NotServing};
use crate::leader::{Entry, Leadership};
use crate::metadata::dynamic_config::DynamicConfigStore;
use crate::replica::Replica;
use crate::retain::claims::{Rules, Stored, decide};
use crate::state::{
    ARCHIVE_FEATURE_LEVEL, Archived, CHILD_INDEX_FEATURE_LEVEL, CLAIMS_FEATURE_LEVEL,
    CONFIRMATION_FEATURE_LEVEL,
};
pub(crate) use children::lacks_child_index;
use children::{UnpackedChildren, has_child_messages};
use deleted::DeletionEnds;
use fitness::CheckOutcome;
use folder::folder_of;
use packing::{Packer, Segment};
use repair::Repair;
pub use reports::Reports;
use review::ObjectReview;
pub(crate) use verification::recheck_below;
use verification::{find_pending, recheck_unconfirmed};

/// The leader looks for a complete segment at this interval, and every member for newly listed objects.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A member that has no archive looks this often whether its group has one. Others check the store.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a failure doubles from the first of these times up to the second.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(16)];
/// The leader lists the archive at the start of its term, and then at intervals that double between these
/// times. An upload that was given up may complete at any later time.
const SWEEP_INTERVALS: [Duration; 2] = [Duration::from_secs(60), Duration::from_secs(6 * 3600)];
const DELETIONS_AT_ONCE: usize = 8;
/// With these limits, a change fits the smallest segment.
const QUEUES_PER_COMMAND_MAX: usize = 256;
const CHANGE_BYTES: usize = 32 << 10;

/// The state of the archive, as one member sees it.
#[derive(Clone, Debug, Default)]
pub struct ArchiveStatus {
    /// `None` if this member was started without the archive that its group has.
    pub location: Option<String>,
    pub objects: u64,
    pub bytes: u64,
    pub oldest_ms: Option<i64>,
    /// The size of the complete segments that wait for their upload.
    pub lag_bytes: u64,
    /// The age of the last message in the first of them; `None` if that is not known yet.
    pub lag: Option<Duration>,
    /// The size of the segments whose objects this member has found, and no second member.
    pub unconfirmed_bytes: u64,
    /// False while this member cannot read or cannot write there; see [`Archiver::fault`].
    pub is_usable: bool,
    /// The reasons why this member cannot use the archive now.
    pub problems: Vec<String>,
    /// The groups whose objects this one must not delete; see [`Archiver::take_over`].
    pub predecessors: Vec<String>,
    /// The objects that this member has uploaded since its start, and its attempts that have failed.
    pub uploads: u64,
    pub failed_uploads: u64,
    pub cache: CacheStatus,
}

#[derive(Clone, Copy)]
enum Job {
    Check,
    Upload,
    Verification,
    Deletion,
}

#[derive(Default)]
struct Outcomes {
    /// The error of each job's last run.
    problems: [Option<Error>; 4],
    /// The objects that this member has last found to be lost, and that it has not tried to replace since.
    lost: Vec<ObjectId>,
    /// The segment that was last found to wait for its upload.
    waiting: Option<Segment>,
    uploads: u64,
    failed_uploads: u64,
}

pub struct Archiver {
    pub reports: Reports,
    replica: Arc<Replica>,
    dynamic_config: Arc<DynamicConfigStore>,
    clock: Arc<dyn Clock>,
    threads: Arc<dyn Threads>,
    outcomes: Mutex<Outcomes>,
    deletion_ends: Mutex<DeletionEnds>,
    review: tokio::sync::Mutex<ObjectReview>,
}

impl Archiver {
    pub(crate) fn new(
        replica: Arc<Replica>,
        dynamic_config: Arc<DynamicConfigStore>,
        env: &BrokerEnv,
    ) -> Self {
        Self {
            reports: Reports::new(replica.clone(), env.clock.clone()),
            replica,
            dynamic_config,
            clock: env.clock.clone(),
            threads: env.threads.clone(),
            outcomes: Mutex::default(),
            deletion_ends: Mutex::default(),
            review: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the reason if this member cannot read from the archive or cannot write to it.
    pub fn fault(&self) -> Option<String> {
        let outcomes = self.outcomes.lock();
        let of_upload = outcomes.problems[Job::Upload as usize].as_ref().filter(|error| is_fault(error));
        outcomes.problems[Job::Check as usize].as_ref().or(of_upload).map(Error::to_string)
    }

    /// Returns `None` if neither this member nor its group has an archive.
    pub fn status(&self) -> Option<ArchiveStatus> {
        let archive = Some(self.replica.archive()).filter(|archive| archive.is_expected())?;
        let list = archive.catalog().objects();
        let lag_bytes = self.lag_bytes();
        let age = |segment: Segment| {
            Duration::from_millis((self.clock.now_ms() - segment.last_ms).max(0).unsigned_abs())
        };
        let lag = if lag_bytes == 0 { Some(Duration::ZERO) } else { self.waiting_segment().map(age) };
        let predecessors = list.predecessors(&self.replica.group().status().group_id.unwrap_or_default());
        let is_usable = archive.location().is_some() && self.fault().is_none();
        let unconfirmed_bytes = self.unconfirmed_bytes();
        let outcomes = self.outcomes.lock();
        let mut problems: Vec<_> = outcomes.problems.iter().flatten().map(Error::to_string).collect();
        problems.dedup();
        Some(ArchiveStatus {
            location: archive.location().map(str::to_owned),
            objects: list.all().count() as u64,
            bytes: list.all().map(Object::bytes).sum(),
            oldest_ms: list.all().map(|object| object.first_ms).min(),
            lag_bytes,
            lag,
            unconfirmed_bytes,
            is_usable,
            problems,
            predecessors,
            uploads: outcomes.uploads,
            failed_uploads: outcomes.failed_uploads,
            cache: archive.cache_status(),
        })
    }

    fn waiting_segment(&self) -> Option<Segment> {
        let start = Segment::next_start(&self.replica);
        self.outcomes.lock().waiting.filter(|segment| segment.start == start)
    }

    fn lag_bytes(&self) -> u64 {
        let store = self.replica.store();
        let unarchived =
            store.dispatched_physical_offset().saturating_sub(Segment::next_start(&self.replica));
        store.log().segment_start(unarchived)
    }

    fn unconfirmed_bytes(&self) -> u64 {
        let confirmations = self.replica.archive().confirmations();
        let found_end = confirmations.confirmed_end(self.replica.store().expired_end(), &[]);
        found_end.saturating_sub(self.replica.confirmed_archive_end())
    }

    /// Lets a restored or recovered group delete the expired objects of its predecessors. The operator knows
    /// that neither they nor a copy of them will run again. It also replaces a lost file `owner`.
    pub async fn take_over(&self) -> Result<(), Error> {
        let leadership = &Leadership::current(&self.replica)?;
        let folder = folder_of(&self.replica)?;
        if folder.group.parse().is_ok_and(GroupId::is_copy) {
            let why = "cannot take over the archive, because this broker group is a copy, and the original \
                 broker group still needs the archived objects: restore without --as-copy";
            return Err(Error::ChangeRejected(why.to_owned()));
        }
        folder.claim().await?;
        self.change(leadership, &CatalogCommand::TakeOver(folder.group)).await
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(&self) {
        if self.replica.archive().location().is_none() {
            return self.check_store().await;
        }
        tokio::join!(
            self.check_store(),
            Box::pin(self.upload_segments()),
            Box::pin(self.verify_objects()),
            self.delete_objects()
        );
    }

    /// Records the outcome of a job, and returns true if it has succeeded.
    fn record(&self, job: Job, outcome: Result<(), Error>) -> bool {
        // The next leader repeats a job that has lost its term.
        let is_problem = |error: &&Error| !matches!(error, Error::NotServing(_) | Error::OutcomeUnknown(_));
        let problem = outcome.as_ref().err().filter(is_problem).cloned();
        let problems = &mut self.outcomes.lock().problems;
        let was_healthy = problems.iter().all(Option::is_none);
        problems[job as usize] = problem;
        match problems.iter().flatten().next() {
            Some(problem) if was_healthy => tracing::warn!(event = "archive-failing", "{problem}"),
            None if !was_healthy => tracing::info!("the archive works again"),
            _ => {}
        }
        outcome.is_ok()
    }

    async fn check_store(&self) {
        loop {
            let outcome = Box::pin(self.check()).await;
            match &outcome {
                Ok(passed) => self.reports.record_check(*passed),
                Err(error) if is_fault(error) => self.reports.record_check(CheckOutcome::Failed),
                Err(_) => {}
            }
            let has_passed = self.record(Job::Check, outcome.map(drop));
            if has_passed && self.replica.is_serving_leader() && self.unconfirmed_bytes() > 0 {
                // After a failure, this member looks for all objects again, and reports what it lacks.
                let _ = Box::pin(recheck_unconfirmed(&self.replica)).await;
            }
            sleep(self.clock.until_next_tick(if has_passed { CHECK_INTERVAL } else { RETRY_PAUSES[0] }))
                .await;
        }
    }

    /// Reads from the archive. Writes cost more, so they are tried only if the answer can move the leadership.
    async fn check(&self) -> Result<CheckOutcome, Error> {
        if !self.replica.archive().is_expected() {
            return Ok(CheckOutcome::Read);
        }
        let folder = folder_of(&self.replica)?;
        folder.check_owner(false).await?;
        let has_to_upload = self.replica.is_serving_leader() && self.lag_bytes() > 0;
        if !has_to_upload && self.fault().is_none() && !self.reports.is_leader_failing() {
            return Ok(CheckOutcome::Read);
        }
        folder.check_writes(self.replica.node_id()).await?;
        Ok(CheckOutcome::Wrote)
    }

    async fn verify_objects(&self) {
        let mut pause = RETRY_PAUSES[0];
        loop {
            let round = find_pending(&self.replica).await;
            self.reports.publish();
            self.outcomes.lock().lost = round.lost;
            let has_succeeded = self.record(Job::Verification, round.failure.map_or(Ok(()), Err));
            if has_succeeded || round.found > 0 {
                pause = RETRY_PAUSES[0];
            }
            if !has_succeeded {
                sleep(pause).await;
                pause = (2 * pause).min(RETRY_PAUSES[1]);
            } else if round.found == 0 {
                sleep(self.clock.until_next_tick(POLL_INTERVAL)).await;
            }
        }
    }

    /// Looks for all objects that this member has not found yet.
    #[cfg(test)]
    pub(crate) async fn verify_all(&self) {
        while find_pending(&self.replica).await.found > 0 {}
    }

    async fn upload_segments(&self) {
        let mut pause = RETRY_PAUSES[0];
        loop {
            let outcome = match Box::pin(self.replace_lost()).await {
                Ok(false) => self.archive_next().await,
                other => other,
            };
            let has_archived = outcome == Ok(true);
            if has_archived {
                self.reports.record_upload();
            } else if outcome.as_ref().is_err_and(is_fault) {
                self.reports.record_failed_upload();
            }
            if self.record(Job::Upload, outcome.map(drop)) {
                pause = RETRY_PAUSES[0];
                if !has_archived {
                    sleep(self.clock.until_next_tick(POLL_INTERVAL)).await;
                }
            } else {
                self.outcomes.lock().failed_uploads += 1;
                sleep(pause).await;
                pause = (2 * pause).min(RETRY_PAUSES[1]);
            }
        }
    }

    /// Archives the next segment. Returns false if there is none, or this member does not lead.
    pub(crate) async fn archive_next(&self) -> Result<bool, Error> {
        // From the first attempt on, even a leader without an archive deletes nothing unarchived.
        if let Ok(leadership) = &Leadership::current(&self.replica)
            && !self.replica.archive().catalog().is_in_use()
        {
            self.begin(leadership, Segment::next_start(&self.replica)).await?;
        }
        // Only a leader has more to do once the waiting segment is known.
        if self.lag_bytes() == 0 || !self.replica.is_serving_leader() && self.waiting_segment().is_some() {
            return Ok(false);
        }
        let waiting = self.replica.read(Segment::next).await?;
        self.outcomes.lock().waiting = waiting;
        let Some(segment) = waiting else { return Ok(false) };
        let Ok(leadership) = &Leadership::current(&self.replica) else { return Ok(false) };
        let term = leadership.term();
        let (folder, attempt) = self.begin(leadership, segment.start).await?;
        let plan = self.replica.read(move |replica| segment.plan(replica, term, attempt)).await??;
        let joins = plan.joins.into_iter().flat_map(|(topic, class, first_offsets)| {
            split(first_offsets).map(move |first_offsets| CatalogCommand::Join {
                attempt,
                topic: topic.clone(),
                class,
                first_offsets,
            })
        });
        let joins = joins.collect();
        change_topics(leadership, joins).await?;
        let mut objects = Vec::new();
        for (id, sources) in plan.objects {
            let packer = Box::new(Packer::new(id, segment, sources));
            let Some(object) = self.upload(leadership, &folder, id, packer).await? else { return Ok(false) };
            objects.push(object);
        }
        if let Some((id, packer)) = self.plan_child_index(segment, term, attempt).await? {
            let Some(object) = self.upload(leadership, &folder, id, packer).await? else { return Ok(false) };
            objects.push(object);
        }
        // This comes last, so that it has the topics that were deleted during the other uploads.
        if let Some((id, packer)) = self.plan_rescue(segment, term, attempt).await? {
            let Some(object) = self.upload(leadership, &folder, id, packer).await? else { return Ok(false) };
            objects.push(object);
        }
        let ids: Vec<_> = objects.iter().map(|object| object.id).collect();
        let add = CatalogCommand::Add { attempt, end: segment.end, objects };
        let added = self.change(leadership, &add).await;
        if Mutation::DeleteUnconfirmedObject.is_on() && added.is_err()
            || Mutation::DeleteRepeatedObject.is_on() && self.change(leadership, &add).await.is_err()
        {
            delete_all(&folder, ids).await?;
        }
        added.map(|()| true)
    }

    /// Uploads a lost object again from the log. Returns false if there is none that this member can replace.
    async fn replace_lost(&self) -> Result<bool, Error> {
        let Some(lost) = self.outcomes.lock().lost.pop() else { return Ok(false) };
        let Ok(leadership) = &Leadership::current(&self.replica) else { return Ok(false) };
        let term = leadership.term();
        if self.replica.group().feature_level() < CONFIRMATION_FEATURE_LEVEL {
            return Ok(false);
        }
        let planned_attempt = self.replica.archive().catalog().next_attempt();
        let repair =
            self.replica.read(move |replica| repair::plan(replica, lost, term, planned_attempt)).await??;
        let Some(Repair { segment, mut packer }) = repair else { return Ok(false) };
        let (folder, attempt) = self.begin(leadership, Segment::next_start(&self.replica)).await?;
        if attempt != planned_attempt {
            return Ok(false);
        }
        if lost.class == Class::CHILDREN {
            packer = self.plan_child_index(segment, term, attempt).await?;
        }
        let mut copy = None;
        if let Some((id, packer)) = packer {
            let Some(object) = self.upload(leadership, &folder, id, packer).await? else { return Ok(false) };
            copy = Some(object);
        }
        // The copy lacks the topics that were deleted since the first upload.
        let mut rescue = None;
        if let Some((id, packer)) = self.plan_rescue(segment, term, attempt).await? {
            let Some(object) = self.upload(leadership, &folder, id, packer).await? else { return Ok(false) };
            rescue = Some(object);
        }
        let key = self.replica.archive().catalog().objects().key(lost);
        self.change(leadership, &CatalogCommand::Replace { attempt, lost, copy, rescue }).await?;
        tracing::warn!(event = "archive-damaged", "the object {key} was lost, and is replaced from the log");
        folder.delete(lost).await?;
        Ok(true)
    }

    /// Returns `None` if this member has lost its leadership.
    async fn upload(
        &self,
        leadership: &Leadership,
        folder: &Folder<'_>,
        id: ObjectId,
        packer: Box<Packer>,
    ) -> Result<Option<Object>, Error> {
        let object = tokio::select! {
            biased;
            () = leadership.ended() => return Ok(None),
            object = folder.upload(id, |parts| self.pack(packer, parts)) => object?,
        };
        self.outcomes.lock().uploads += 1;
        Ok(Some(object))
    }

    /// Plans the index through which lite topics and light queues find their messages of a segment, if they have any.
    async fn plan_child_index(
        &self,
        segment: Segment,
        term: u64,
        attempt: u64,
    ) -> Result<Option<(ObjectId, Box<Packer>)>, Error> {
        if self.replica.group().feature_level() < CHILD_INDEX_FEATURE_LEVEL {
            return Ok(None);
        }
        let has_messages =
            self.replica.read(move |replica| has_child_messages(replica.store(), &segment.range()));
        if !has_messages.await?.map_err(packing::unreadable)? {
            return Ok(None);
        }
        let earlier = Box::pin(self.replica.archive().earlier_index(segment.start)).await;
        let id = ObjectId { start: segment.start, class: Class::CHILDREN, term, attempt };
        let builder = ObjectBuilder::for_children(id, earlier.map_err(packing::unreadable)?);
        let sources = packing::sources_of([UnpackedChildren::new(self.replica.store(), segment.range())]);
        Ok(Some((id, Box::new(Packer::with_builder(builder, segment, sources)))))
    }

    /// Plans the object for the messages that deleted topics have left in a segment, if there are any.
    async fn plan_rescue(
        &self,
        segment: Segment,
        term: u64,
        attempt: u64,
    ) -> Result<Option<(ObjectId, Box<Packer>)>, Error> {
        // A deletion hides its queues a moment before the catalog has it, and both happen before its dispatch.
        while !self.replica.wait_until_visible().await {
            self.replica.leader_term()?;
        }
        let topics = self.deletion_ends.lock().topics_from(&self.replica, segment.start);
        if topics.is_empty() {
            return Ok(None);
        }
        let runs =
            self.replica.read(move |replica| deleted::find_runs(replica, segment.start, &topics)).await?;
        let sources = packing::sources_of(runs.map_err(packing::unreadable)?);
        let id = ObjectId { start: segment.start, class: Class::RESCUES, term, attempt };
        Ok((!sources.is_empty()).then(|| (id, Box::new(Packer::new(id, segment, sources)))))
    }

    /// Opens an attempt to archive the segment at `start`, and returns its number.
    async fn begin(&self, leadership: &Leadership, start: u64) -> Result<(Folder<'_>, u64), Error> {
        self.replica.require_feature_level(ARCHIVE_FEATURE_LEVEL, "an archive").await?;
        let folder = folder_of(&self.replica)?;
        folder.check_owner(true).await?;
        let attempt = self.replica.archive().catalog().next_attempt();
        let group = folder.group.clone();
        self.change(
            leadership,
            &CatalogCommand::Begin { attempt, start, folder: folder.name.clone(), group },
        )
        .await?;
        Ok((folder, attempt))
    }

    async fn pack(&self, mut packer: Box<Packer>, parts: PartSender) -> Result<Object, Error> {
        loop {
            let store = self.replica.store().clone();
            let packed = self.threads.run(move || (packer.next_part(&store), packer)).await;
            let (next, returned) = packed.ok_or(NotServing::Stopping)?;
            packer = returned;
            match next? {
                ControlFlow::Continue(part) => parts.send(part).await?,
                ControlFlow::Break(object) => return Ok(object),
            }
        }
    }

    /// All changes of the catalog may use the reserve, as no segment can be deleted without them.
    async fn change(&self, leadership: &Leadership, command: &CatalogCommand) -> Result<(), Error> {
        let entry = Entry::command::<Archived>(Purpose::FreeingSpace, command)?;
        let has_effect = leadership.write(entry).result_in_time::<Archived>().await?;
        has_effect.then_some(()).ok_or(NotServing::NotReady.into())
    }

    async fn delete_objects(&self) {
        let mut swept = None;
        let mut interval = SWEEP_INTERVALS[0];
        let mut next_sweep = Duration::ZERO;
        loop {
            sleep(self.clock.until_next_tick(CHECK_INTERVAL)).await;
            let Ok(leadership) = &Leadership::current(&self.replica) else {
                self.record(Job::Deletion, Ok(()));
                self.replica.archive().forget_missing();
                swept = None;
                continue;
            };
            let Ok(folder) = folder_of(&self.replica) else { continue };
            // Each of these events may leave garbage.
            let predecessors = self.replica.archive().catalog().objects().predecessors(&folder.group).len();
            let events = Some((leadership.term(), self.outcomes.lock().failed_uploads, predecessors));
            let sweeps = swept != events || next_sweep <= self.clock.monotonic();
            if sweeps {
                let is_quiet = swept == events && self.replica.archive().cache_status().damages.is_empty();
                interval = if is_quiet { (2 * interval).min(SWEEP_INTERVALS[1]) } else { SWEEP_INTERVALS[0] };
                next_sweep = self.clock.monotonic() + interval;
            }
            let outcome = Box::pin(self.delete_unneeded(leadership, &folder, sweeps)).await;
            swept = if self.record(Job::Deletion, outcome) { events } else { None };
        }
    }

    /// An object leaves the list before it leaves the store.
    async fn delete_unneeded(
        &self,
        leadership: &Leadership,
        folder: &Folder<'_>,
        sweeps: bool,
    ) -> Result<(), Error> {
        let mut garbage = self.release_unclaimed(leadership).await?;
        if sweeps {
            garbage = folder.find_garbage().await?;
        }
        Ok(delete_all(folder, garbage).await?)
    }

    /// Removes objects without claimed messages from the list, and returns them.
    pub(crate) async fn release_unclaimed(&self, leadership: &Leadership) -> Result<Vec<ObjectId>, Error> {
        let version = self.dynamic_config.version();
        let rules = Rules::now(&self.replica, self.dynamic_config.current().retention.clone());
        let Some(rules) = rules.filter(|rules| decide(&Stored::Object, rules, &[]).goes()) else {
            return Ok(Vec::new());
        };
        // No topic can have a message in these objects, so they go without a look at their directories.
        let mut released = self.replica.read(|replica| replica.archive().catalog().unneeded()).await?;
        if !released.is_empty() {
            self.change(leadership, &CatalogCommand::Release).await?;
        }
        if self.replica.group().feature_level() >= CLAIMS_FEATURE_LEVEL {
            let unclaimed = self.review.lock().await.find_unclaimed(&self.replica, &rules).await;
            if !unclaimed.is_empty() && self.dynamic_config.version() == version {
                self.change(leadership, &CatalogCommand::ReleaseObjects(unclaimed.clone())).await?;
                released.extend(unclaimed);
            }
        }
        Ok(released)
    }
}

/// Returns true for an error of this member's path to the archive or of its disk, which another may not have.
fn is_fault(error: &Error) -> bool {
    matches!(error, Error::Store(_))
}

async fn delete_all(folder: &Folder<'_>, ids: Vec<ObjectId>) -> Result<(), BucketError> {
    stream::iter(ids).map(Ok).try_for_each_concurrent(DELETIONS_AT_ONCE, |id| folder.delete(id)).await
}

/// Splits the offsets of a topic into those for one command each. There is at least one part.
pub(crate) fn split(offsets: FirstOffsets) -> impl ExactSizeIterator<Item = FirstOffsets> {
    let starts = (0..offsets.len().max(1)).step_by(QUEUES_PER_COMMAND_MAX);
    starts.map(move |start| offsets[start..offsets.len().min(start + QUEUES_PER_COMMAND_MAX)].to_vec())
}

/// Proposes commands about topics in their order, in as many changes as they need.
pub(crate) async fn change_topics(
    leadership: &Leadership,
    commands: Vec<CatalogCommand>,
) -> Result<(), Error> {
    let mut commands = commands.into_iter();
    while let Some(first) = commands.next() {
        let mut change = Change::new::<Archived>(&first)?;
        while change.as_bytes().len() < CHANGE_BYTES
            && let Some(next) = commands.next()
        {
            change = change.with_command::<Archived>(&next)?;
        }
        leadership.write(Entry::Change(Purpose::FreeingSpace, change)).in_time().await?;
    }
    Ok(())
}
