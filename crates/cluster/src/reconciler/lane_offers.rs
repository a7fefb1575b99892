//! Broker groups that were founded separately offer each other their lanes. They have no other definitions in common, but clients use
//! them alike. Without a lane, one of them would give that lane's messages to the base group, and all messages to the lane.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use raftmq_api::{Problem, ProblemKind};
use raftmq_broker::metadata::{Definition, LaneCheck, OfferedLane};
use raftmq_broker::state::{RecordSet, SubjectKind};
use tokio::sync::MutexGuard;
use tokio::time::timeout;

use super::apply::Applier;
use super::checks::is_deletion;
use super::exchange::Peers;
use crate::call::{Call, LaneOffer};
use crate::member::Member;
use crate::records::deleted_lane::DeletedLane;
use crate::records::{View, roster, unavailable};

/// An operator's change waits this long while another broker group gets the lanes. The next round goes on with the missing ones.
const OFFER_PATIENCE: Duration = Duration::from_secs(3);
/// The receiver waits this long for the other broker groups of its cluster, which is less than an operator's change waits.
const CONFLICTS_PATIENCE: Duration = Duration::from_millis(700);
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
    /// True if another broker group may know of a lane's deletion that this one has missed.
    pub(super) may_be_outdated: bool,
}

impl LaneOffers<'_> {
    fn refused_by(&self, peer: &str) -> Option<BTreeSet<String>> {
        self.member.records(|set| roster::refused_lanes(set, self.member.name(), peer))
    }

    pub(super) fn has_offered(&self, peer: &str) -> bool {
        self.refused_by(peer).is_some()
    }

    /// Returns true if this is a first broker group, and a peer lacks some of its lanes. The other broker groups make only one offer.
    pub(super) fn owes_offer(&self, peer: &str) -> bool {
        self.peers.cluster_groups.first_group == self.member.name()
            && self.refused_by(peer).map_or_else(|| self.peers.is_separate(peer), |lanes| !lanes.is_empty())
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
        let Self { peers, member, may_be_outdated, .. } = *self;
        let is_deleted = |name: &str| {
            let records =
                member.records(|set| View::new(set, member.name()).of(&SubjectKind::Group.named(name)));
            records.last().is_some_and(|newest| is_deletion(newest))
                && member.state().groups.get(name).is_some_and(|lane| lane.is_ended_lane())
        };
        let recorder = member.recorder();
        let earlier = self.refused_by(peer);
        let mut lanes = OfferedLane::all_of(member.state());
        lanes.retain(|lane| {
            earlier.as_ref().is_none_or(|names| names.contains(lane.name())) && !is_deleted(lane.name())
        });
        // Before the first offer, the peer can have got isolations from other broker groups.
        let mut names = earlier.clone().unwrap_or_else(|| OfferedLane::formerly_isolated(member.state()));
        // A lane that is deleted late keeps its name for a while.
        names.retain(|name| !member.state().groups.is_lane(name) || is_deleted(name));
        let deletions = (!names.is_empty()).then(|| LaneOffer::Deleted { names, time_ms: recorder.now_ms() });
        let additions = lanes
            .chunks(LANES_PER_REQUEST_MAX)
            .map(|lanes| LaneOffer::Present { lanes: lanes.to_vec(), may_be_outdated });
        let mut refused = BTreeSet::new();
        for call in Vec::from_iter(deletions.into_iter().chain(additions).map(Call::OfferLanes)) {
            refused.extend(peers.brokers.call::<Vec<String>>(&peers.directory, peer, &call).await?);
        }
        if earlier.as_ref() == Some(&refused) {
            return Ok(());
        }
        let offer = roster::lanes_offered(member.name(), recorder.next_version(), peer, &refused);
        recorder.note(vec![offer]).await.map_err(unavailable)
    }

    /// Makes this broker group known to a peer. Before that one answers, it makes the offer that it owes.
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

    /// Returns true if a peer is the first broker group of another cluster, and has yet to offer its lanes, or to repeat that after a restore.
    /// A silent one is awaited only until this cluster has had any offer, because all broker groups that have met have the same lanes.
    pub(super) fn awaits_offer_of(&self, peer: &str, has_answered: bool) -> bool {
        let Self { peers, member, .. } = self;
        let own = member.name();
        let may_lead_cluster = |set: &RecordSet| {
            // A new broker group needs a moment to note that it is a first one.
            let is_new = roster::entered_at(set, peer).is_some() && !roster::is_seeded(set, peer);
            (roster::is_upgraded(set, peer) || is_new) && roster::is_in_service(set, peer) != Some(false)
        };
        let lacks_offer = |set: &RecordSet| {
            let is_unmerged = |ms: i64| peers.unmerged(set, own, ms.cast_unsigned()).contains(peer);
            let is_stranger = |receiver: &str| roster::offers_to(set, receiver).next().is_none();
            match has_answered {
                true => {
                    roster::refused_lanes(set, peer, own).is_none()
                        || member.restored_ms().is_some_and(is_unmerged)
                }
                false => is_stranger(own) && is_stranger(&peers.cluster_groups.first_group),
            }
        };
        peers.is_separate(peer)
            && !member.is_copy()
            && member.records(|set| may_lead_cluster(set) && lacks_offer(set))
    }

    /// Removes the lanes that this broker group has refused or knows to be deleted. Only an offer can bring those, because it checks
    /// their names and their giver. A broker group that is being seeded takes all lanes of its own cluster.
    pub(super) fn screen(&self, definitions: &mut Vec<Definition>) -> Result<(), Problem> {
        let Self { peers, member, .. } = self;
        let own = member.name();
        let is_first = peers.cluster_groups.first_group == own;
        if !member.recorder().is_enabled() || !is_first && !member.records(|set| roster::is_seeded(set, own))
        {
            return Ok(());
        }
        let separate = Vec::from_iter(peers.listed().filter(|peer| peers.is_separate(peer)));
        member.records(|set| {
            let refused = BTreeSet::from_iter(roster::offers_to(set, own).flatten());
            let is_deleted = |name: &str| {
                let newest = set.of_subject(&SubjectKind::Group.named(name)).map(|(_, record)| record).max();
                newest.is_some_and(|newest| is_deletion(newest) && DeletedLane::precedes(newest, set))
            };
            definitions.retain(|definition| {
                definition.lane().is_none_or(|lane| {
                    !lane.is_awaited_lane() && !refused.contains(&lane.name) && !is_deleted(&lane.name)
                })
            });
            let without_records = roster::without_records(set, u64::MAX);
            let has_yet_to_offer = |peer: &&str| {
                !without_records.contains(*peer) && roster::refused_lanes(set, peer, own).is_none()
            };
            let mut lanes = definitions.iter().filter_map(Definition::lane);
            match separate.into_iter().find(has_yet_to_offer) {
                Some(peer) if lanes.any(|lane| !member.state().groups.is_lane(&lane.name)) => {
                    Err(ProblemKind::Unavailable.with(format!(
                        "{own} is still waiting for the lanes of {peer}: try again when {peer} has a leader"
                    )))
                }
                _ => Ok(()),
            }
        })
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
            LaneOffer::Present { lanes, may_be_outdated } => {
                let answers = self.conflicts_elsewhere(&lanes).await;
                let is_undecided = may_be_outdated || answers.contains(&None);
                for lane in lanes {
                    let name = lane.name().to_owned();
                    let check = if answers.iter().flatten().any(|conflicts| conflicts.contains(&name)) {
                        LaneCheck::NameTaken
                    } else if is_undecided {
                        LaneCheck::Undecided
                    } else {
                        LaneCheck::Passed
                    };
                    if !self.member.take_lane(lane, check).await? {
                        refused.push(name);
                    }
                }
            }
        }
        Ok(refused)
    }

    /// Returns the lanes that each other broker group of this cluster cannot take, or `None` for a silent one. An application that uses
    /// such a name there can get queues here at any time, and would then see only the lane's share of them.
    async fn conflicts_elsewhere(&self, lanes: &[OfferedLane]) -> Vec<Option<Vec<String>>> {
        let Self { peers, member, .. } = self;
        let missing = Vec::from_iter(lanes.iter().filter(|lane| !lane.is_in(member.state())).cloned());
        if missing.is_empty() {
            return Vec::new();
        }
        let call = Call::LaneConflicts(missing);
        let others = peers.cluster_groups.all().filter(|name| *name != member.name());
        let queries = others.map(|name| {
            timeout(CONFLICTS_PATIENCE, Box::pin(peers.brokers.call(&peers.directory, name, &call)))
        });
        join_all(Vec::from_iter(queries)).await.into_iter().map(|answer| answer.ok()?.ok()).collect()
    }
}
