//! The allocation of queues to a subscribed consumer, and its membership in the group.

use std::collections::BTreeMap;
use std::sync::Arc;

use raftmq_remoting::Command;
use raftmq_remoting::body::{ConsumeType, ConsumerData, MessageQueue, SubscriptionData};
use raftmq_remoting::codes::response;
use tokio::time::Instant;

use super::shared::{AssignmentMode, LockedConsumerState, SharedConsumerState};
use crate::hooks::catch_panic;
use crate::instance::GroupMember;
use crate::rebalance::{AllocationParams, RebalanceBackoff};
use raftmq_remoting::PeerRequest;
use raftmq_remoting::deadline_in;

/// Rebalances periodically, and whenever the subscriptions, the group's members or a route change. Also tells the application's
/// topic listeners about added or removed queues.
pub(super) async fn run_rebalancing(shared: Arc<SharedConsumerState>) {
    let check_every = shared.config.topic_metadata_check_interval;
    let (mut rebalance_at, mut check_at) = (Instant::now(), Instant::now());
    let mut backoff = RebalanceBackoff::default();
    loop {
        tokio::select! {
            () = shared.rebalance.notified() => {
                // The notification may come from a changed route, so the topics with a listener are checked for changed queues
                // too.
                (rebalance_at, check_at) = (Instant::now(), Instant::now());
                backoff.reset();
            }
            () = tokio::time::sleep_until(rebalance_at.min(check_at)) => {}
        }
        if rebalance_at <= Instant::now() {
            let is_complete = shared.rebalance().await;
            rebalance_at = Instant::now() + backoff.pause_after_rebalance(is_complete);
        }
        if check_at <= Instant::now() {
            shared.check_topics_for_changed_queues().await;
            check_at = deadline_in(check_every);
        }
    }
}

impl SharedConsumerState {
    /// Releases the queues that now belong to other members and starts to pull new ones. Returns false if the
    /// rebalance has to be retried.
    async fn rebalance(self: &Arc<Self>) -> bool {
        let Some(topics) = self.state.lock().subscribed_topics() else { return true };
        let mut is_complete = self.release_unsubscribed(&topics).await;
        for topic in topics.keys() {
            let params = AllocationParams {
                group: &self.config.consumer_group,
                model: self.config.message_model,
                strategy: &*self.config.allocate_message_queue_strategy,
            };
            let mut share = self.client.allocate_queues(params, topic).await;
            if matches!(share, Ok(None)) {
                self.client.send_heartbeats().await;
                share = self.client.allocate_queues(params, topic).await;
            }
            match share {
                Ok(Some(queues)) => is_complete &= self.assign_queues(topic, queues).await,
                Ok(None) => is_complete = false,
                Err(error) => {
                    let group = &self.config.consumer_group;
                    tracing::warn!(group, topic, %error, "the queues could not be allocated");
                    is_complete = false;
                }
            }
        }
        is_complete
    }

    /// Makes `queues` this consumer's share of a topic: releases the topic's other queues and starts pulling the new ones.
    /// Returns false if the offsets of the released queues could not be persisted.
    async fn assign_queues(self: &Arc<Self>, topic: &str, queues: Vec<MessageQueue>) -> bool {
        let released = {
            let state = self.state.lock();
            let of_topic = state.queues.assigned_queues().into_iter().filter(|queue| queue.topic == topic);
            of_topic.filter(|queue| !queues.contains(queue)).collect::<Vec<_>>()
        };
        let mut changed = !released.is_empty();
        let is_released = self.release_queues(released).await;
        {
            let mut state = self.state.lock();
            // The topic may have been unsubscribed, or the consumer shut down, in the meantime.
            if state.closed || state.subscribed_topics().is_none_or(|topics| !topics.contains_key(topic)) {
                return true;
            }
            for queue in &queues {
                if !state.queues.contains(queue) {
                    tracing::info!(group = self.config.consumer_group, ?queue, "queue assigned");
                    self.offsets.remove_offset(queue);
                    self.start_pulling(&mut state, queue, None);
                    changed = true;
                }
            }
        }
        if changed {
            self.notify_listener(topic, queues).await;
        }
        is_released
    }

    /// Tells the application's queue listener, if any, that the queues in `divided` are now allocated to this consumer.
    async fn notify_listener(&self, topic: &str, mut divided: Vec<MessageQueue>) {
        let Some(listener) = &self.config.message_queue_listener else { return };
        // The rebalance has just used this route, so it is cached and no name server is contacted.
        let Ok(mut all) = self.client.fetch_queues(topic).await else { return };
        all.sort();
        divided.sort();
        catch_panic("a listener for queues", || listener.message_queue_changed(topic, &all, &divided));
    }

    /// Releases the queues whose topics are not in `topics`. Returns false if their offsets could not be persisted.
    async fn release_unsubscribed(&self, topics: &BTreeMap<String, SubscriptionData>) -> bool {
        let names = self.state.lock().queues.assigned_queues();
        self.release_queues(names.into_iter().filter(|queue| !topics.contains_key(&queue.topic)).collect())
            .await
    }

    /// Stops pulling the `lost` queues and persists their offsets. Returns false if the offsets could not be persisted.
    async fn release_queues(&self, lost: Vec<MessageQueue>) -> bool {
        if lost.is_empty() {
            return true;
        }
        tracing::info!(group = self.config.consumer_group, ?lost, "queues are released");
        lost.iter().for_each(|queue| self.state.lock().queues.remove_queue(queue));
        self.pull_wakeup.notify_waiters();
        // If the offsets cannot be persisted, the queue's next consumer gets some messages again.
        self.release_offsets(&lost).await.is_ok()
    }

    /// Calls the listener of each topic whose list of queues has changed since the last check.
    async fn check_topics_for_changed_queues(&self) {
        let topics = self.state.lock().listeners.topics();
        for topic in topics {
            // If the route is unavailable, the topic's queues count as unchanged.
            let Ok(mut queues) = self.client.fetch_queues(&topic).await else { continue };
            queues.sort();
            let listener = self.state.lock().listeners.update_queues(&topic, &queues);
            if let Some(listener) = listener {
                catch_panic("a listener for topics", || listener.on_changed(&topic, &queues));
            }
        }
    }
}

impl LockedConsumerState {
    fn subscribed_topics(&self) -> Option<BTreeMap<String, SubscriptionData>> {
        match &self.mode {
            AssignmentMode::Subscribed(topics) => Some(topics.clone()),
            AssignmentMode::Undecided | AssignmentMode::Assigned(_) => None,
        }
    }
}

impl GroupMember for SharedConsumerState {
    fn consumer_data(&self) -> ConsumerData {
        let topics = self.state.lock().subscribed_topics().unwrap_or_default();
        ConsumerData {
            consume_from_where: self.config.consume_from_where,
            consume_type: ConsumeType::Actively,
            group_name: self.config.consumer_group.clone(),
            message_model: self.config.message_model,
            subscription_data_set: topics.into_values().collect(),
            unit_mode: false,
        }
    }

    fn rebalance_now(&self) {
        self.rebalance.notify_one();
    }

    /// Answers every broker request with `REQUEST_CODE_NOT_SUPPORTED`. As in the Java client, a lite pull consumer has no message
    /// listener to call and no state that a broker could reset.
    fn handle_request(self: Arc<Self>, request: PeerRequest) {
        let answer = Command::response_to(&request.command, response::REQUEST_CODE_NOT_SUPPORTED);
        let remark = format!(
            "the consumer of the consumer group {} polls, so it does not support this request",
            self.config.consumer_group
        );
        request.reply(answer.with_remark(remark));
    }
}
