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
use crate::reconciler::lone_group::LoneGroup;
use crate::records::roster;

/// The clients of a returning broker group wait this long for the records of the others, which may be down.
const RETURN_PATIENCE: Duration = Duration::from_millis(1500);
/// They wait this long for the first offer of lanes from a separately founded broker group.
const FIRST_OFFER_PATIENCE: Duration = Duration::from_secs(10);

impl Reconciler<'_> {
    /// Fetches what a broker group has missed before it returned at `returned_at`. Returns true once its consumer groups and
    /// deletions are up to date, as far as the others have answered. Slow commits of its own do not count as their silence.
    pub(crate) async fn catch_up(&self, returned_at: Instant) -> bool {
        let Self { brokers, member, memory } = self;
        let recorder = member.recorder();
        if !member.replica().has_seen_other_brokers() {
            let lone = LoneGroup { brokers, member };
            let is_early = Box::pin(lone.expects_others()).await;
            if !Box::pin(lone.finds_others()).await {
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
