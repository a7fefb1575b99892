//! [`DeployTask`]: the leader's task for deployments and lanes.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::base_starts::review_guessed_start;
use super::drains::Drains;
use super::forgetting::{FenceKeeper, forget_passed_rules, review_fence};
use super::isolations::IsolationKeeper;
use super::lanes::{LaneKeeper, serve_unread_topics};
use super::parts::DeployTaskParts;
use super::release::Releases;
use super::settle::Settlements;
use super::watch::Watch;
use crate::clients::Connection;
use crate::consume::broadcasters::Roster;
use crate::counters::tasks::Task;
use crate::error::Error;
use crate::leader::{LeaderTask, Leadership};
use crate::state::DEPLOYMENT_FEATURE_LEVEL;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// A new filter begins a round early, so that it is recorded even if its consumer fails at once.
const ROUND_PAUSE_MIN: Duration = Duration::from_millis(10);
/// The table of broadcasting consumers can be large, so it is read as a whole only at this interval.
const ROSTER_REVIEW_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct DeployTask<'a, C: Connection>(pub(crate) DeployTaskParts<'a, C>);

impl<C: Connection> LeaderTask for DeployTask<'_, C> {
    async fn lead(&self, mut leadership: Leadership) {
        let Self(parts) = self;
        let mut watch = Watch::new(parts.replica);
        let mut drains = Drains::default();
        let mut releases = Releases::default();
        let mut settlements = Settlements::default();
        let mut keeper = LaneKeeper::new(parts.replica);
        let mut fence_keeper = FenceKeeper::default();
        let mut isolation_keeper = IsolationKeeper::default();
        let roster = Roster { replica: parts.replica, clients: parts.clients };
        let mut reviewed = Instant::now();
        loop {
            let mut has_more = false;
            if parts.replica.group().feature_level() >= DEPLOYMENT_FEATURE_LEVEL {
                let step = parts.replica.tasks().begin(Task::Deployments);
                // One consumer group that fails holds up no other.
                let mut finish = |group: &str, outcome: Result<bool, Error>| {
                    has_more |= outcome.unwrap_or_else(|error| {
                        step.fail(format!("the consumer group {group}: {error}"));
                        false
                    });
                    step.advance();
                };
                watch.update_all(parts, &leadership, Duration::ZERO, &mut finish).await;
                for group in drains.groups(watch.draining_groups()) {
                    finish(&group, Box::pin(drains.end_finished(parts, &group)).await.map(|()| false));
                }
                drains.publish(parts);
                for pair in parts.replica.state().deferred.bypasses.guessed_starts() {
                    let outcome = Box::pin(review_guessed_start(parts, &leadership, &pair)).await;
                    finish(&pair.group, outcome.map(|()| false));
                }
                for group in settlements.groups(parts.replica) {
                    finish(&group, Box::pin(settlements.advance(parts, &leadership, &group)).await);
                }
                // A filter that comes and goes during a long round has to be recorded too.
                for group in releases.groups(parts.replica) {
                    finish(&group, Box::pin(releases.advance(parts, &mut leadership, &group)).await);
                    watch.update_all(parts, &leadership, ROUND_INTERVAL, &mut finish).await;
                }
                for lane in keeper.lanes(parts.replica) {
                    finish(&lane.name, Box::pin(keeper.advance(parts, &mut leadership, &lane)).await);
                    watch.update_all(parts, &leadership, ROUND_INTERVAL, &mut finish).await;
                }
                parts.groups.unused_lanes.replace(std::mem::take(&mut keeper.unused));
                for lane_set in parts.replica.state().lanes.all() {
                    finish(
                        &lane_set.base,
                        Box::pin(serve_unread_topics(parts, &mut leadership, &lane_set)).await,
                    );
                    finish(
                        &lane_set.base,
                        Box::pin(forget_passed_rules(parts, &mut leadership, &lane_set)).await,
                    );
                    watch.update_all(parts, &leadership, ROUND_INTERVAL, &mut finish).await;
                }
                for fence in fence_keeper.fences(parts.replica) {
                    finish(
                        &fence.base,
                        Box::pin(review_fence(parts, &leadership, &fence)).await.map(|()| false),
                    );
                }
                Box::pin(isolation_keeper.advance(parts, &mut leadership))
                    .await
                    .unwrap_or_else(|error| step.fail(error));
                watch.remove_floors(parts, &leadership).await.unwrap_or_else(|error| step.fail(error));
                Box::pin(roster.enter_running(&leadership)).await.unwrap_or_else(|error| step.fail(error));
                Box::pin(roster.enter_begun_queues(&leadership))
                    .await
                    .unwrap_or_else(|error| step.fail(error));
                if reviewed.elapsed() >= ROSTER_REVIEW_INTERVAL {
                    reviewed = Instant::now();
                    Box::pin(roster.review(&leadership)).await.unwrap_or_else(|error| step.fail(error));
                }
            }
            if has_more {
                tokio::task::yield_now().await;
            } else {
                sleep(ROUND_PAUSE_MIN).await;
                let _ = timeout(ROUND_INTERVAL - ROUND_PAUSE_MIN, parts.clients.next_disagreement()).await;
            }
        }
    }
}
