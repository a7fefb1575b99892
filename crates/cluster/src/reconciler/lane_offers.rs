//! Broker groups that were founded separately offer each other their lanes. They have no other definitions in common, but clients use
//! them alike. Without a lane, one of them would give that lane's messages to the base group, and all messages to the lane.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use raftmq_api::{Problem, ProblemKind};
use raftmq_broker::metadata::OfferedLane;
use raftmq_broker::state::SubjectKind;
use tokio::sync::MutexGuard;
use tokio::time::timeout;

use super::apply::Applier;
use super::checks::is_deletion;
use super::exchange::Peers;
use crate::call::{Call, LaneOffer};
use crate::member::Member;
use crate::records::{View, roster, unavailable};

/// An operator's change waits this long while another broker group gets the lanes. The next round goes on with the missing ones.
const OFFER_PATIENCE: Duration = Duration::from_secs(3);
/// The receiver waits this long for the other broker groups of its cluster.
const CONFLICTS_PATIENCE: Duration = Duration::from_secs(1);
/// A request has this many lanes at most, so that it is answered within its time limit.
const LANES_PER_REQUEST_MAX: usize = 32;

/// For each peer, the version of the own table of consumer groups at the last offer.
#[derive(Default)]
pub(super) struct OfferedVersions(Mutex<BTreeMap<String, u64>>);

/// One broker group's side of the exchange.
pub(super) struct LaneOffers<'a> {
    pub(super) peers: &'a Peers<'a>,
    pub(super) member: &'a Member,
    pub(super) versions: &'a OfferedVersions,
}

impl LaneOffers<'_> {
    fn refused_by(&self, peer: &str) -> Option<BTreeSet<String>> {
        self.member.records(|set| roster::refused_lanes(set, self.member.name(), peer))
    }

    pub(super) fn has_offered(&self, peer: &str) -> bool {
        self.refused_by(peer).is_some()
    }

    /// Only the first broker group offers the refused lanes again.
    pub(super) fn repeats_offer(&self, peer: &str) -> bool {
        self.peers.cluster_groups.first_group == self.member.name()
            && self.refused_by(peer).is_some_and(|lanes| !lanes.is_empty())
    }

    pub(super) fn has_changes_for(&self, peer: &str) -> bool {
        self.versions.0.lock().get(peer) != Some(&self.member.state().groups.version())
    }

    /// Needs the turn, because a later change of a lane must find it there.
    pub(super) async fn offer(&self, _turn: &MutexGuard<'_, Applier>, peer: &str) -> Result<(), Problem> {
        let version = self.member.state().groups.version();
        let offer = timeout(OFFER_PATIENCE, Box::pin(self.send(peer))).await;
        offer.unwrap_or_else(|elapsed| Err(ProblemKind::Unavailable.with(elapsed))).inspect_err(|problem| {
            tracing::debug!(%problem, broker = peer, "a separately founded broker group gets the lanes later");
        })?;
        self.versions.0.lock().insert(peer.to_owned(), version);
        Ok(())
    }

    /// A repetition has only the lanes that the peer has refused.
    async fn send(&self, peer: &str) -> Result<(), Problem> {
        let Self { peers, member, .. } = self;
        let is_deleted = |name: &str| {
            let records = member.records(|set| {
                [member.name(), peer].map(|holder| View::new(set, holder).of(&SubjectKind::Group.named(name)))
            });
            records.iter().any(|records| records.last().is_some_and(|newest| is_deletion(newest)))
        };
        let recorder = member.recorder();
        let earlier = self.refused_by(peer);
        let mut lanes = OfferedLane::all_of(member.state());
        lanes.retain(|lane| {
            earlier.as_ref().is_none_or(|names| names.contains(lane.name())) && !is_deleted(lane.name())
        });
        let deleted = earlier.iter().flatten().filter(|name| !member.state().groups.is_lane(name));
        let deleted = Vec::from_iter(deleted.cloned());
        let deletions = deleted
            .chunks(LANES_PER_REQUEST_MAX)
            .map(|names| LaneOffer::Deleted { names: names.to_vec(), time_ms: recorder.now_ms() });
        let additions = lanes.chunks(LANES_PER_REQUEST_MAX).map(|lanes| LaneOffer::Present(lanes.to_vec()));
        let mut refused = BTreeSet::new();
        for call in Vec::from_iter(deletions.chain(additions).map(Call::OfferLanes)) {
            refused.extend(peers.brokers.call::<Vec<String>>(&peers.directory, peer, &call).await?);
        }
        if earlier.as_ref() == Some(&refused) {
            return Ok(());
        }
        let offer = roster::lanes_offered(member.name(), recorder.next_version(), peer, &refused);
        recorder.note(vec![offer]).await.map_err(unavailable)
    }

    /// Makes this broker group known to a peer. Before that one answers, it offers the refused lanes again.
    pub(super) async fn introduce(&self, peer: &str) -> Result<(), Problem> {
        let Self { peers, member, .. } = self;
        let writer = member.name().to_owned();
        let records = member.records(|set| roster::entries(set, &writer).cloned().collect());
        peers.brokers.execute(&peers.directory, peer, &Call::Reconcile { writer, records }).await.map(drop)
    }

    /// Asks for the present rules of the lanes that this broker group has refused. Returns true once it has them.
    pub(super) async fn ask_for_refused(&self) -> bool {
        let givers = self.peers.listed().filter(|giver| {
            let refused = self.member.records(|set| roster::refused_lanes(set, giver, self.member.name()));
            refused.is_some_and(|lanes| !lanes.is_empty())
        });
        join_all(givers.map(|giver| Box::pin(self.introduce(giver)))).await.iter().all(Result::is_ok)
    }

    /// Returns true if a peer is the first broker group of another cluster, and has not offered its lanes yet.
    pub(super) fn awaits_offer_of(&self, peer: &str) -> bool {
        let Self { peers, member, .. } = self;
        let is_current = |set: &_| {
            let has_merged = |ms: i64| !peers.unmerged(set, member.name(), ms.cast_unsigned()).contains(peer);
            member.restored_ms().is_none_or(has_merged)
                && roster::refused_lanes(set, peer, member.name()).is_some()
        };
        peers.is_separate(peer) && member.records(|set| roster::is_upgraded(set, peer) && !is_current(set))
    }

    /// Answers [`Call::OfferLanes`] with the names of the refused lanes.
    pub(super) async fn receive(&self, offer: LaneOffer) -> Result<Vec<String>, Problem> {
        let mut refused = Vec::new();
        match offer {
            LaneOffer::Deleted { names, time_ms } => {
                for name in names {
                    self.member.forget_refused_lane(&name, time_ms).await?;
                }
            }
            LaneOffer::Present(lanes) => {
                let conflicts = self.conflicts_elsewhere(&lanes).await;
                for lane in lanes {
                    let name = lane.name().to_owned();
                    if !self.member.take_lane(lane, conflicts.contains(&name)).await? {
                        refused.push(name);
                    }
                }
            }
        }
        Ok(refused)
    }

    /// Returns the lanes that another broker group of this cluster cannot take. An application that uses such a name there can get
    /// queues here at any time, and would then see only the lane's share of them. A silent broker group may have a backlog of any
    /// consumer group that exists here.
    async fn conflicts_elsewhere(&self, lanes: &[OfferedLane]) -> BTreeSet<String> {
        let Self { peers, member, .. } = self;
        let missing = Vec::from_iter(lanes.iter().filter(|lane| !lane.is_in(member.state())).cloned());
        if missing.is_empty() {
            return BTreeSet::new();
        }
        let existing = missing.iter().map(OfferedLane::name).filter(|name| member.state().groups.has(name));
        let existing = Vec::from_iter(existing.map(str::to_owned));
        let call = Call::LaneConflicts(missing);
        let others = peers.cluster_groups.all().filter(|name| *name != member.name());
        let queries = others.map(|name| {
            timeout(CONFLICTS_PATIENCE, Box::pin(peers.brokers.call(&peers.directory, name, &call)))
        });
        let answers = join_all(Vec::from_iter(queries)).await.into_iter();
        answers
            .flat_map(|answer| answer.ok().and_then(Result::ok).unwrap_or_else(|| existing.clone()))
            .collect()
    }
}
