//! [`Reconciler`]: the leader of each broker group merges the records of all others every second, and applies them. It makes no
//! difference whether its broker group was running, down, cut off or restored.

mod catching_up;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use raftmq_api::{Problem, ProblemKind, Request};
use raftmq_broker::metadata::{Definition, OfferedLane};
use raftmq_broker::state::{Record, RecordCommand, RecordSet, Scope, Subject, SubjectKind};
use serde_json::Value;
use tokio::sync::{Mutex as AsyncMutex, MutexGuard};
use tokio::time::{Instant, timeout};

use super::apply::Applier;
use super::checks::{is_temporary, is_valid};
use super::deleted_lanes::delete_missing_lane;
use super::exchange::Peers;
use super::forgotten::missed_records;
use super::lane_offers::{LaneOffers, OfferedVersions};
use super::lone_group::LoneGroup;
use super::seeding::seed;
use crate::brokers::Brokers;
use crate::call::{Call, Cursor, LaneOffer, RecordQuery, Recorded};
use crate::cluster_groups::ClusterGroups;
use crate::level9;
use crate::member::Member;
use crate::records::definitions::{FURTHER_CREATION, Values};
use crate::records::deleted_lane::DeletedLane;
use crate::records::{Reach, View, is_of_users, roster, unavailable};

/// At this interval, a leader asks the brokers that have had no records so far, and offers the refused lanes again.
const SEARCH_INTERVAL: Duration = Duration::from_secs(30);
/// An operator's change waits this long for the records of other broker groups.
const MERGE_PATIENCE: Duration = Duration::from_secs(1);
/// An answer has this many records of its change at most. The broker groups fetch the others.
const SENT_RECORDS_MAX: usize = 64;

/// The reconciler of each broker group that this node has led, with the id of that broker group.
#[derive(Default)]
pub(crate) struct Reconcilers(Mutex<BTreeMap<String, (String, Arc<Memory>)>>);

#[derive(Default)]
struct Memory {
    /// Changes are made one at a time.
    turn: AsyncMutex<Applier>,
    peers: Mutex<BTreeMap<String, Peer>>,
    offered: OfferedVersions,
    searched_at: Mutex<Option<Instant>>,
    /// The time at which the last return has begun to ask the others.
    asked_at: Mutex<Option<Instant>>,
}

#[derive(Default)]
struct Peer {
    merged: Cursor,
    /// The time of the last answer, while the peer is known to have records that are not stored here yet.
    found_ahead_at: Option<Instant>,
    /// `None` until all records of the peer's leader have been merged once.
    applied_version: Option<u64>,
    /// The time at which that has last happened.
    heard_at: Option<Instant>,
    /// The time of the last answer of any of its members.
    answered_at: Option<Instant>,
}

pub(crate) struct Reconciler<'a> {
    brokers: &'a Brokers,
    member: &'a Member,
    memory: Arc<Memory>,
}

impl Reconcilers {
    pub(crate) fn of<'a>(&self, brokers: &'a Brokers, member: &'a Member) -> Reconciler<'a> {
        let id = member.status().group_id.unwrap_or_default();
        let names = brokers.members.names();
        let mut all = self.0.lock();
        all.retain(
            |name, (known, _)| if name == member.name() { *known == id } else { names.contains(name) },
        );
        let memory = all.entry(member.name().to_owned()).or_insert((id, Arc::default())).1.clone();
        Reconciler { brokers, member, memory }
    }
}

impl Reconciler<'_> {
    pub(crate) async fn take_round(&self) -> Result<(), Problem> {
        let Self { brokers, member, memory } = self;
        if !member.recorder().is_enabled() {
            return self.finish_upgrade_if_restored().await;
        }
        if !member.replica().has_seen_other_brokers() {
            Box::pin(LoneGroup { brokers, member }.note_name_servers()).await?;
        }
        let is_alone = !member.knows_others()
            && !ClusterGroups::of(&brokers.node).has_others
            && (member.restored_ms().is_none() || member.is_copy());
        let searches = memory.searched_at.lock().is_none_or(|at| at.elapsed() >= SEARCH_INTERVAL);
        let peers = Peers::find(brokers).await;
        if is_alone && !searches && !self.has_stranger(&peers) {
            member.replica().set_reconciled(true);
            return self.apply_pending().await;
        }
        let version = member.records(RecordSet::highest_version);
        let began = Instant::now();
        self.merge_all(&peers, searches).await?;
        self.report_service(&peers).await?;
        let applied = self.apply_pending().await;
        let first_group = &peers.cluster_groups.first_group;
        let has_heard = self.has_heard(first_group, began);
        member.replica().set_reconciled(applied.is_ok() && (has_heard || member.is_copy()));
        self.update_lane_checkpoints(began).await?;
        self.note_merges(&peers).await?;
        if applied.is_ok() {
            self.give_lanes_to_separate_groups(&peers, began, searches).await;
            self.ask_for_awaited_lanes(&peers, began).await;
        }
        if peers.cluster_groups.first_group == member.name() && level9::end_journal(brokers, member).await? {
            member.set_behind(self.behind(&peers.cluster_groups, version));
            self.seed_groups_of_settings(&peers).await?;
        }
        if searches && (!is_alone || member.records(|set| roster::is_upgraded(set, member.name()))) {
            *memory.searched_at.lock() = Some(Instant::now());
        }
        applied
    }

    fn has_stranger(&self, peers: &Peers<'_>) -> bool {
        let known = self.member.records(roster::names);
        peers.listed().any(|name| name != self.member.name() && !known.contains(name))
    }

    /// Returns true if all records of a broker group's leader have been merged since some time.
    fn has_heard(&self, broker: &str, since: Instant) -> bool {
        broker == self.member.name()
            || self.memory.peers.lock().get(broker).is_some_and(|peer| peer.heard_at >= Some(since))
    }

    /// Returns true if a broker group that can delete a lane has been silent since some time. These are the first broker group and
    /// the separately founded ones.
    fn may_miss_deletions(&self, since: Instant) -> bool {
        let peers = Peers::unlisted(self.brokers);
        let is_silent =
            |name: &String| !peers.cluster_groups.followers.contains(name) && !self.has_heard(name, since);
        self.member.records(|set| peers.expected(set)).iter().any(is_silent)
    }

    async fn update_lane_checkpoints(&self, round_began: Instant) -> Result<(), Problem> {
        if self.may_miss_deletions(round_began) {
            self.member.store_lane_checkpoints().await
        } else if self.member.state().records.read(|stored| stored.pending.is_empty()) {
            self.member.remove_lane_checkpoints().await
        } else {
            Ok(())
        }
    }

    /// Only a search or a return asks the brokers that have had no records so far.
    async fn merge_all(&self, peers: &Peers<'_>, searches: bool) -> Result<(), Problem> {
        let recorder = self.member.recorder();
        recorder.enter(recorder.next_version()).await.map_err(unavailable)?;
        let silent = recorder.read(|set| roster::without_records(set, u64::MAX));
        let is_asked = |name: &&str| {
            *name != recorder.broker
                && (searches || !silent.contains(*name) || peers.cluster_groups.contains(name))
        };
        join_all(peers.listed().filter(is_asked).map(|name| self.merge_from(peers, name))).await;
        let known = recorder.read(roster::names);
        let new =
            peers.listed().filter(|name| !known.contains(*name) && !peers.cluster_groups.contains(name));
        let sightings: Vec<_> = new.map(|name| roster::sighting(name, recorder.next_version())).collect();
        recorder.note(sightings).await.map_err(unavailable)
    }

    async fn merge_from(&self, peers: &Peers<'_>, name: &str) {
        loop {
            let after =
                self.memory.peers.lock().get(name).map(|peer| peer.merged.clone()).unwrap_or_default();
            let query = RecordQuery {
                after,
                digest: self.member.records(RecordSet::digest),
                ..RecordQuery::default()
            };
            let pages = peers.fetch(name, query).await;
            let Some(page) = pages.into_iter().max_by_key(|page| page.next.number) else {
                self.memory.peers.lock().entry(name.to_owned()).or_default().found_ahead_at = None;
                return;
            };
            self.memory.peers.lock().entry(name.to_owned()).or_default().found_ahead_at =
                Some(Instant::now());
            let recorder = self.member.recorder();
            let missed = self.member.restored_ms().map(|restored_ms| {
                recorder.read(|set| {
                    missed_records(set, &page.records, recorder.broker, restored_ms.cast_unsigned())
                })
            });
            if recorder.merge(missed.into_iter().flatten().chain(page.records).collect()).await.is_err() {
                return;
            }
            let mut known = self.memory.peers.lock();
            let peer = known.entry(name.to_owned()).or_default();
            peer.merged = page.next;
            peer.answered_at = Some(Instant::now());
            if !page.has_more {
                peer.found_ahead_at = None;
                peer.heard_at = page.is_of_leader.then(Instant::now).or(peer.heard_at);
                peer.applied_version =
                    page.is_of_leader.then_some(page.applied_version).or(peer.applied_version);
                return;
            }
        }
    }

    /// Enters this broker group in the roster, and tells the others at once if its service begins or ends.
    async fn report_service(&self, peers: &Peers<'_>) -> Result<(), Problem> {
        let member = self.member;
        let name = member.name();
        let recorder = member.recorder();
        let is_in_service = !member.is_drained();
        let since = member.restored_ms().map_or(0, i64::cast_unsigned);
        if member.records(|set| roster::services(set, since).get(name) == Some(&is_in_service)) {
            return Ok(());
        }
        let version = recorder.next_version().max(since);
        recorder.enter(version).await.map_err(unavailable)?;
        let records = vec![roster::service(name, version, is_in_service)];
        recorder.note(records.clone()).await.map_err(unavailable)?;
        let news = Call::Reconcile { writer: name.to_owned(), records };
        let known: Vec<_> = peers.listed().filter(|peer| *peer != name).collect();
        join_all(
            known
                .iter()
                .map(|peer| timeout(MERGE_PATIENCE, self.brokers.execute(&peers.directory, peer, &news))),
        )
        .await;
        Ok(())
    }

    async fn apply_pending(&self) -> Result<(), Problem> {
        self.check_seeded()?;
        self.memory.turn.lock().await.apply_pending(self.member).await
    }

    /// The records of a new broker group wait until it has the definitions that they change.
    fn check_seeded(&self) -> Result<(), Problem> {
        let name = self.member.name();
        let layout = self.brokers.node.layout().filter(|layout| layout.is_inheriting(name));
        match layout.and_then(|layout| Some(layout.groups.get(name)?.generation)) {
            Some(generation)
                if self.member.records(|set| roster::seeded_generation(set, name)) != Some(generation) =>
            {
                Err(ProblemKind::Unavailable
                    .with("the broker group is new, and is still getting its first settings"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the broker groups that have not applied some record up to `version`.
    fn behind(&self, cluster_groups: &ClusterGroups, version: u64) -> Vec<String> {
        let is_behind = |name: &&String| {
            let applied =
                self.memory.peers.lock().get(*name).and_then(|peer| peer.applied_version).unwrap_or(0);
            applied < version
                && self.member.records(|set| {
                    let view = View::new(set, name);
                    set.after(0).rev().any(|(_, record)| {
                        (applied + 1..=version).contains(&record.version)
                            && !matches!(record.subject.kind, SubjectKind::Broker | SubjectKind::Upgrade)
                            && view.is_current(record)
                    })
                })
        };
        cluster_groups.followers.iter().filter(is_behind).cloned().collect()
    }

    fn has_merged(&self, name: &str) -> bool {
        name == self.member.name()
            || self.memory.peers.lock().get(name).is_some_and(|peer| peer.applied_version.is_some())
    }

    /// Returns the broker groups that may have newer records than this one, if it was restored.
    fn unmerged_since_restore(&self, peers: &Peers<'_>) -> Vec<String> {
        self.without_noted_merge(peers).into_iter().filter(|name| !self.has_merged(name)).collect()
    }

    fn without_noted_merge(&self, peers: &Peers<'_>) -> BTreeSet<String> {
        let Some(since) = self.member.restored_ms().map(i64::cast_unsigned) else { return BTreeSet::new() };
        self.member.records(|set| peers.unmerged(set, self.member.name(), since))
    }

    /// Notes in the log whose records a restored broker group has got, so that its later leaders do not wait for them again.
    async fn note_merges(&self, peers: &Peers<'_>) -> Result<(), Problem> {
        let Some(since) = self.member.restored_ms().map(i64::cast_unsigned) else { return Ok(()) };
        self.member.set_unmerged(self.unmerged_since_restore(peers));
        let mut merged = self.without_noted_merge(peers);
        merged.retain(|name| self.has_merged(name));
        let recorder = self.member.recorder();
        let note = |peer: &String| roster::merged(recorder.broker, recorder.next_version().max(since), peer);
        recorder.note(merged.iter().map(note).collect()).await.map_err(unavailable)
    }

    /// Only the broker groups that have answered since `round_began` get them, so that a stopped one holds up no change. The first broker
    /// group offers the refused ones again with each search, and after each change of a consumer group.
    async fn give_lanes_to_separate_groups(&self, peers: &Peers<'_>, round_began: Instant, searches: bool) {
        let offers = self.lane_offers(peers);
        let is_ready = |name: &&str| peers.is_separate(name) && self.has_heard(name, round_began);
        for name in Vec::from_iter(peers.listed().filter(is_ready)) {
            if !offers.has_offered(name) {
                let _ = timeout(MERGE_PATIENCE, Box::pin(offers.introduce(name))).await;
            } else if !(offers.owes_offer(name) && (searches || offers.has_changes_for(name))) {
                continue;
            }
            let _ = offers.offer(&self.memory.turn.lock().await, name).await;
        }
    }

    /// Consumers are waiting for these lanes, so they are asked for as soon as the own cluster can check their names.
    async fn ask_for_awaited_lanes(&self, peers: &Peers<'_>, round_began: Instant) {
        if OfferedLane::is_any_awaited(self.member.state())
            && peers.cluster_groups.all().all(|name| self.has_heard(name, round_began))
        {
            let _ = timeout(MERGE_PATIENCE, Box::pin(self.lane_offers(peers).ask_for_refused())).await;
        }
    }

    /// Tells the broker groups that have refused a lane of its change, before the operator gets the answer. A slow one
    /// hears of it in a later round.
    async fn offer_changed_lane(&self, turn: &MutexGuard<'_, Applier>, changed: Option<Subject>) {
        let Some(Subject { kind: SubjectKind::Group, name }) = changed else { return };
        let refusers = self.member.records(|set| roster::refusers_of(set, self.member.name(), &name));
        if !refusers.is_empty() {
            let peers = Peers::find(self.brokers).await;
            let offers = self.lane_offers(&peers);
            let due = refusers.iter().filter(|peer| offers.owes_offer(peer));
            let sent = Vec::from_iter(due.map(|peer| Box::pin(offers.offer(turn, peer))));
            let _ = timeout(MERGE_PATIENCE, join_all(sent)).await;
        }
    }

    /// Answers [`Call::OfferLanes`]. The definitions of a broker group's own cluster come first.
    pub(crate) async fn receive_lanes(&self, offer: LaneOffer) -> Result<Vec<String>, Problem> {
        self.check_seeded()?;
        self.lane_offers(&Peers::find(self.brokers).await).receive(offer).await
    }

    /// Removes the lanes that must not come here with another broker group's topics, messages or consumer groups.
    pub(crate) async fn screen_lanes(&self, definitions: &mut Vec<Definition>) -> Result<(), Problem> {
        let groups = &self.member.state().groups;
        if definitions.iter().filter_map(Definition::lane).all(|lane| groups.is_lane(&lane.name)) {
            return Ok(());
        }
        self.lane_offers(&Peers::find(self.brokers).await).screen(definitions)
    }

    fn lane_offers<'a>(&'a self, peers: &'a Peers<'a>) -> LaneOffers<'a> {
        let is_first = peers.cluster_groups.first_group == self.member.name();
        let may_be_outdated = !is_first && self.member.replica().may_lack_changes()
            || !self.unmerged_since_restore(peers).is_empty();
        LaneOffers { peers, member: self.member, versions: &self.memory.offered, may_be_outdated }
    }

    async fn seed_groups_of_settings(&self, peers: &Peers<'_>) -> Result<(), Problem> {
        for name in &peers.cluster_groups.followers {
            if self.has_merged(name) && !self.member.records(|set| roster::is_seeded(set, name)) {
                self.seed(name, None).await?;
            }
        }
        Ok(())
    }

    /// Gives a new broker group the definitions of this one, which is the first broker group.
    pub(crate) async fn seed(&self, broker: &str, generation: Option<u64>) -> Result<(), Problem> {
        let peers = Peers::find(self.brokers).await;
        if level9::end_journal(self.brokers, self.member).await? {
            if let Some(other) = self.unmerged_since_restore(&peers).iter().find(|name| *name != broker) {
                return Err(ProblemKind::Unavailable.with(format!(
                    "{} was restored, and {other} may have newer users and settings: start {other}, or cancel this \
                     change and give {other} up with `raftmq cluster retire-broker --force`",
                    self.member.name()
                )));
            }
            self.apply_pending().await?;
        }
        Box::pin(seed(&peers, self.member, broker, generation)).await
    }

    /// A backup of 0.4.0 cannot store records. If its cluster has left that release for good, the restored broker group follows.
    async fn finish_upgrade_if_restored(&self) -> Result<(), Problem> {
        if self.member.restored_ms().is_none() || self.member.is_copy() || !self.member.follows_users() {
            return Ok(());
        }
        let peers = Peers::find(self.brokers).await;
        for name in peers.listed().filter(|name| *name != self.member.name()) {
            let pages =
                peers.fetch(name, RecordQuery { is_for_logins: true, ..RecordQuery::default() }).await;
            let upgrade = SubjectKind::Upgrade.named(&peers.cluster_groups.first_group);
            if pages.iter().flat_map(|page| &page.records).any(|record| record.subject == upgrade) {
                return level9::finish_upgrade(self.brokers, self.member).await;
            }
        }
        Ok(())
    }

    /// Answers [`Call::Record`]. Returns `None` while the cluster uses the journal.
    pub(crate) async fn record(
        &self,
        request: Request,
        listed: BTreeSet<String>,
        except: BTreeSet<String>,
    ) -> Result<Option<Recorded>, Problem> {
        let Self { brokers, member, memory } = self;
        member.replica().group().wait_for_first_feature_level().await;
        if !level9::end_journal(brokers, member).await? {
            return Ok(None);
        }
        let peers = Peers::find(brokers).await;
        // A broker group that gets this change has to be remembered, or it could miss a later one while it is down.
        if self.has_stranger(&peers) || !self.unmerged_since_restore(&peers).is_empty() {
            let _ = timeout(MERGE_PATIENCE, self.merge_all(&peers, false)).await;
        }
        self.report_service(&peers).await.map_err(|problem| ProblemKind::Unavailable.with(problem))?;
        self.check_seeded()?;
        let mut applier = memory.turn.lock().await;
        applier.apply_pending(member).await.or_else(|problem| match is_temporary(&problem) {
            true => Err(ProblemKind::Unavailable.with(problem)),
            false => Ok(()),
        })?;
        let recorder = member.recorder();
        let new = peers
            .cluster_groups
            .all()
            .filter(|name| member.records(|set| roster::entered_at(set, name)).is_none());
        let entries: Vec<_> = new.map(|name| roster::entry(name, recorder.next_version())).collect();
        recorder.note(entries).await.map_err(|error| ProblemKind::Unavailable.with(error))?;
        let brokers_of = |peers: &Peers<'_>| &(&member.records(|set| peers.known(set)) | &listed) - &except;
        let mut names = brokers_of(&peers);
        // A broker group that gets a deletion late would take it for that of its lane.
        if DeletedLane::is_running_elsewhere(&request, member.state()) {
            names.retain(|name| !peers.is_separate(name));
        }
        let values = Values::of_any(&request, recorder.now_ms(), &*brokers.node.settings);
        let changed = values.as_ref().map(|values| values.subject.clone());
        let (result, mut records) = match values {
            Some(values) => {
                let values = values.with_isolated_rule(member.state()).with_ordinary_deletion(member.state());
                self.record_values(request, values, &names).await?
            }
            None => self.record_users(request, &names).await,
        };
        if result.as_ref().is_err_and(is_temporary) {
            return result.map(|_| None);
        }
        self.offer_changed_lane(&applier, changed).await;
        // A broker group that was founded meanwhile may have copied the users before this change.
        if records.first().is_some_and(|record| is_of_users(&record.subject)) {
            let scope = Scope::among(&(&brokers_of(&Peers::find(brokers).await) - &names));
            let copies = records
                .iter()
                .filter(|_| scope != Scope::NONE)
                .map(|record| Record { scope: scope.clone(), ..record.clone() });
            recorder.note(copies.collect()).await.map_err(|error| ProblemKind::OutcomeUnknown.with(error))?;
        }
        records.truncate(SENT_RECORDS_MAX);
        let without_records = member.records(|set| roster::without_records(set, u64::MAX));
        Ok(Some(Recorded {
            result,
            records,
            without_records,
            expected: member.records(|set| peers.expected(set)),
        }))
    }

    async fn record_users(
        &self,
        request: Request,
        names: &BTreeSet<String>,
    ) -> (Result<Value, Problem>, Vec<Record>) {
        let scope = Scope::among(names);
        let before = self.member.records(RecordSet::last_number);
        let result = self.member.act(request, Reach::Cluster(names.clone())).await;
        let records = self.member.records(|set| {
            let new = set.after(before).map(|(_, record)| Record::clone(record));
            new.filter(|record| is_of_users(&record.subject) && record.scope == scope).collect()
        });
        (result, records)
    }

    /// Only an attempt tells whether a change is valid, so no other broker group sees its records before.
    async fn record_values(
        &self,
        request: Request,
        values: Values,
        names: &BTreeSet<String>,
    ) -> Result<(Result<Value, Problem>, Vec<Record>), Problem> {
        let recorder = self.member.recorder();
        let version = recorder.next_version();
        let scope = Scope::among(names);
        let lane = DeletedLane::of_request(&request, self.member.state());
        // The lane's last state has to be applied before its deletion.
        let mut records = values.records(version + u64::from(lane.is_some()), &scope);
        records.extend(lane.as_ref().map(|lane| lane.record(version, &scope)));
        recorder.write(RecordCommand::Propose(records.clone())).await.map_err(unavailable)?;
        let result = match lane.filter(|lane| !self.member.state().groups.is_lane(&lane.name)) {
            Some(lane) => Box::pin(delete_missing_lane(self.member, &lane.name)).await,
            None => self.member.act(request, Reach::Own).await,
        };
        let unknown = |error| ProblemKind::OutcomeUnknown.with(error);
        match result.as_ref().err().map(|problem| problem.kind) {
            Some(ProblemKind::OutcomeUnknown) => return Ok((result, Vec::new())),
            Some(ProblemKind::Exists) => {
                records.iter_mut().for_each(|record| record.field = FURTHER_CREATION.to_owned());
                recorder.write(RecordCommand::Propose(records.clone())).await.map_err(unknown)?;
            }
            _ => {}
        }
        recorder.write(RecordCommand::Conclude { are_valid: is_valid(&result) }).await.map_err(unknown)?;
        Ok((result, records))
    }

    /// Answers [`Call::Reconcile`] with the result of the first record. Returns `None` if this broker group stores no records yet.
    pub(crate) async fn reconcile(
        &self,
        writer: &str,
        records: Vec<Record>,
    ) -> Result<Option<Result<Value, Problem>>, Problem> {
        let recorder = self.member.recorder();
        self.member.replica().group().wait_for_first_feature_level().await;
        if !recorder.is_enabled() {
            return Ok(None);
        }
        let awaited = records.first().filter(|record| record.subject.kind != SubjectKind::Broker).cloned();
        let version = awaited.as_ref().map_or_else(|| recorder.next_version(), |awaited| awaited.version);
        recorder.enter(version).await.map_err(unavailable)?;
        // The writer's earlier records come first, if this node can reach it.
        let peers = Peers::find(self.brokers).await;
        let merging = self.merge_from(&peers, writer);
        if records.len() < SENT_RECORDS_MAX {
            drop(timeout(MERGE_PATIENCE, merging).await)
        } else {
            merging.await
        }
        recorder.merge(records).await.map_err(unavailable)?;
        let Some(awaited) = awaited else {
            let applied = self.apply_pending().await;
            let offers = self.lane_offers(&peers);
            if applied.is_ok() && offers.owes_offer(writer) {
                offers.offer(&self.memory.turn.lock().await, writer).await?;
            }
            return Ok(Some(applied.map(|()| Value::Null)));
        };
        self.report_service(&peers).await?;
        self.check_seeded()?;
        match self.memory.turn.lock().await.result_of(self.member, awaited).await {
            Err(problem) if is_temporary(&problem) => Err(problem),
            result => Ok(Some(result)),
        }
    }

    /// Makes a change on this broker group alone.
    pub(crate) async fn act_alone(&self, request: Request) -> Result<Value, Problem> {
        let recorder = self.member.recorder();
        let values = Values::of_any(&request, recorder.now_ms(), &*self.brokers.node.settings);
        if values.is_none() {
            return self.member.act(request, Reach::Own).await;
        }
        if !self.member.knows_others() {
            let output = self.member.act(request, Reach::Own).await?;
            // The entry tells a joining broker group to wait for the lanes, even before the first round. That round makes up for a failure.
            let _ = recorder.enter(recorder.next_version()).await;
            return Ok(output);
        }
        let turn = self.memory.turn.lock().await;
        let changed = values.as_ref().map(|values| values.subject.clone());
        let output = self.member.act(request, Reach::Own).await?;
        recorder.note_override(values).await;
        self.offer_changed_lane(&turn, changed).await;
        Ok(output)
    }
}
