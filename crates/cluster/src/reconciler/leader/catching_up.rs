//! A returning broker group fetches the records and lanes that it has missed, because its clients must not be served without them.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use raftmq_api::Problem;
use raftmq_broker::state::SubjectKind;
use tokio::time::{Instant, timeout, timeout_at};

use super::Reconciler;
use crate::reconciler::checks::is_deletion;
use crate::reconciler::exchange::Peers;
use crate::records::{roster, unavailable};

/// The clients of a returning broker group wait this long for the records of the others, which may be down.
const RETURN_PATIENCE: Duration = Duration::from_millis(1500);
/// They wait this long for the first offer of lanes from a separately founded broker group.
const FIRST_OFFER_PATIENCE: Duration = Duration::from_secs(10);
/// Broker groups that start together have registered at their name servers after this time.
const REGISTRATION_TIME: Duration = Duration::from_secs(3);

impl Reconciler<'_> {
    /// Fetches what a broker group has missed before it returned at `returned_at`. Returns true once its consumer groups and
    /// deletions are up to date, as far as the others have answered. Slow commits of its own do not count as their silence.
    pub(crate) async fn catch_up(&self, returned_at: Instant) -> bool {
        let Self { brokers, member, memory } = self;
        let recorder = member.recorder();
        if !member.replica().has_seen_other_brokers() {
            let is_early = Box::pin(self.expects_others()).await;
            if !self.meets_others().await {
                return !is_early;
            }
        }
        if recorder.enter(recorder.next_version()).await.is_err() {
            return false;
        }
        let hear_all = async {
            let peers = Peers::find(brokers).await;
            self.merge_all(&peers, true).await.is_ok()
                && self.lane_offers(&peers).ask_for_refused().await
                && member
                    .records(|set| peers.expected(set))
                    .iter()
                    .all(|name| self.has_heard(name, returned_at))
        };
        memory.asked_at.lock().take_if(|at| *at < returned_at);
        let asked_at = *memory.asked_at.lock().get_or_insert_with(Instant::now);
        let deadline = asked_at + RETURN_PATIENCE;
        let has_merged = Instant::now() >= deadline || timeout_at(deadline, hear_all).await != Ok(false);
        let awaited = self.awaited_givers(returned_at);
        if !awaited.is_empty() && asked_at.elapsed() < FIRST_OFFER_PATIENCE {
            let _ = Box::pin(self.ask_for_lanes(&awaited)).await;
            return false;
        }
        if memory.peers.lock().values().any(|peer| peer.found_ahead_at >= Some(returned_at)) {
            return false;
        }
        let is_behind = member.state().records.read(|stored| {
            let mut pending = stored.pending.iter().filter_map(|number| stored.set.get(*number));
            pending.any(|record| record.subject.kind == SubjectKind::Group || is_deletion(record))
        });
        has_merged
            && (!is_behind || self.apply_pending().await.is_ok())
            && (!self.may_miss_deletions(returned_at) || member.store_lane_checkpoints().await.is_ok())
    }

    /// Returns the name servers at which this broker group has not yet been alone, or not since its restore.
    fn new_name_servers(&self) -> BTreeSet<String> {
        let since = self.member.restored_ms().map_or(0, i64::cast_unsigned);
        let known = self.member.records(|set| roster::name_servers_since(set, self.member.name(), since));
        self.brokers.node.name_servers().into_iter().filter(|address| !known.contains(address)).collect()
    }

    /// Returns true if this node has just started with a new name server, at which another cluster may be about to register.
    async fn expects_others(&self) -> bool {
        let new = self.new_name_servers();
        self.brokers.started.elapsed() < REGISTRATION_TIME
            && !new.is_empty()
            && !self.member.foreign_name_servers().await.is_disjoint(&new)
            && self.stores_records().await
    }

    /// Notes the name servers of a broker group that has found no other there, so that its later starts do not wait.
    pub(super) async fn note_name_servers(&self) -> Result<(), Problem> {
        let Self { brokers, member, .. } = self;
        if member.replica().has_seen_other_brokers()
            || self.new_name_servers().is_empty()
            || Box::pin(self.expects_others()).await
        {
            return Ok(());
        }
        let recorder = member.recorder();
        let version = recorder.next_version().max(member.restored_ms().map_or(0, i64::cast_unsigned));
        let record = roster::alone_at(member.name(), version, &brokers.node.name_servers());
        recorder.note(vec![record]).await.map_err(unavailable)
    }

    async fn stores_records(&self) -> bool {
        self.member.replica().group().wait_for_first_feature_level().await;
        self.member.recorder().is_enabled()
    }

    /// Returns true if the name servers list a broker with which this broker group could exchange records.
    async fn meets_others(&self) -> bool {
        let peers = Peers::listed_in(self.brokers, self.brokers.latest_directory().await);
        let has_others = peers.listed().any(|name| name != self.member.name());
        has_others && self.stores_records().await
    }

    /// Returns the broker groups that still have to offer their lanes.
    fn awaited_givers(&self, returned_at: Instant) -> BTreeSet<String> {
        let peers = Peers::unlisted(self.brokers);
        let offers = self.lane_offers(&peers);
        let has_answered = |name: &str| {
            self.memory.peers.lock().get(name).is_some_and(|peer| peer.answered_at >= Some(returned_at))
        };
        let mut names = self.member.records(roster::names);
        names.retain(|name| offers.awaits_offer_of(name, has_answered(name)));
        names
    }

    /// Asks for the offers at once, because a round first waits for the broker groups that are down.
    async fn ask_for_lanes(&self, givers: &BTreeSet<String>) -> Result<(), Problem> {
        let peers = Peers::find(self.brokers).await;
        let offers = self.lane_offers(&peers);
        self.apply_pending().await?;
        self.note_merges(&peers).await?;
        let ask = async |giver: &str| {
            let _ = offers.introduce(giver).await;
            self.merge_from(&peers, giver).await;
        };
        join_all(givers.iter().map(|giver| timeout(RETURN_PATIENCE, ask(giver)))).await;
        Ok(())
    }
}
