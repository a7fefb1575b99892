//! Resets and copies the offsets of a consumer group on one broker.

use std::collections::BTreeSet;

use raftmq_api::time::Position;
use raftmq_api::*;
use raftmq_broker::consume::lite::ChildPosition;
use raftmq_broker::consume::owed::{ChildBacklog, child_backlogs, is_bound, light_backlog};
use raftmq_broker::consume::resets::{OffsetTarget, QueueMove};
use raftmq_broker::metadata::GroupChange;
use raftmq_broker::queue::QueueKind;
use raftmq_broker::queue::queues::read_all;
use raftmq_broker::queue::retry_queues::GroupTopic;
use raftmq_broker::state::{Incident, PopQueue};
use raftmq_store::StoreError;

use super::lite_topics::LISTED_CHILDREN_MAX;
use super::local::{GroupLookup, LocalMember, not_found, problem_of};
use super::messages::unreadable;

fn target_of(reset: &ResetOffsets) -> Result<OffsetTarget, Problem> {
    Ok(match Position::parse(&reset.to)? {
        Position::First => OffsetTarget::Time(0),
        Position::Last => OffsetTarget::End,
        Position::Time(time_ms) => OffsetTarget::Time(time_ms),
        Position::Offset(offset)
            if reset.lite_topic.is_some() || reset.queue.is_some() && reset.broker.is_some() =>
        {
            OffsetTarget::Offset(offset.try_into().unwrap_or(i64::MAX))
        }
        Position::Offset(_) => {
            return Err(ProblemKind::Invalid.with(
                "cannot reset to this offset, because you have not named a queue. An offset belongs to \
                 one queue, so name the broker and the queue",
            ));
        }
    })
}

impl LocalMember {
    fn is_lite_reset(&self, reset: &ResetOffsets) -> bool {
        reset.lite_topic.is_some() || is_bound(self.broker().replica(), &reset.group, &reset.topic)
    }

    fn preview_lite_reset(&self, reset: &ResetOffsets) -> Result<Reset, Problem> {
        let group = self.existing_group(&reset.group)?;
        let topic = self.existing_topic(&reset.topic)?;
        let lite = group.lite_for(&topic).map_err(|error| problem_of(error.into()))?;
        let is_offset = matches!(Position::parse(&reset.to)?, Position::Offset(_));
        if reset.queue.is_some() {
            return Err(ProblemKind::Invalid.with(tr!("answer-reset-lite-queue")));
        }
        if is_offset && reset.lite_topic.is_none() {
            return Err(ProblemKind::Invalid.with(tr!("answer-offset-needs-lite-topic")));
        }
        let position = ChildPosition::from(target_of(reset)?);
        let replica = self.broker().replica();
        let named = reset.lite_topic.as_deref().map(|name| {
            replica.store().children().find(lite.parent, name).ok_or_else(|| not_found("lite topic", name))
        });
        let named = named.transpose()?.map(|child| ChildBacklog::new(replica, lite, child));
        let all = named.is_none().then(|| child_backlogs(replica, lite)).into_iter().flatten();
        self.preview_in_children(all.chain(named), position, reset.rewind_only)
    }

    /// Returns the effect of moving a consumer group in lite topics, or in a light queue.
    fn preview_in_children<'a>(
        &self,
        backlogs: impl Iterator<Item = Result<ChildBacklog<'a>, StoreError>>,
        position: ChildPosition,
        is_rewind: bool,
    ) -> Result<Reset, Problem> {
        let mut effect = Reset::default();
        let mut retries = 0;
        for backlog in backlogs {
            let backlog = backlog.map_err(unreadable)?;
            let limit = if is_rewind { backlog.oldest_offset() } else { u64::MAX };
            let after = position.offset_in(&backlog).map_err(unreadable)?.min(limit);
            let lag_after = backlog.child.offsets().end.saturating_sub(after);
            let skipped = backlog.lag_below(after);
            effect.repeated += lag_after.saturating_sub(backlog.lag() - backlog.deferred() - skipped);
            let drops_deferred = position == ChildPosition::END && !is_rewind;
            effect.skipped += skipped + if drops_deferred { backlog.deferred() } else { 0 };
            retries += backlog.lag_below(after.min(backlog.next));
            if effect.queues.len() < LISTED_CHILDREN_MAX {
                effect.queues.push(QueueReset {
                    broker: self.name().to_owned(),
                    queue: backlog.child.consumed_queue_id(),
                    lite_topic: Some(backlog.child.name().to_owned()),
                    before: backlog.committed,
                    after,
                    lag_after,
                });
            }
        }
        Ok(Reset { skipped_retries: Some(retries), ..effect })
    }

    async fn reset_lite_topics(&self, reset: ResetOffsets) -> Result<Reset, Problem> {
        let previewed = reset.clone();
        let effect = self.on_thread(move |member| member.preview_lite_reset(&previewed)).await?;
        let group = self.existing_group(&reset.group)?;
        let position = ChildPosition::from(target_of(&reset)?);
        let names = reset.lite_topic.map(|name| vec![name]);
        tracing::info!(group = group.name, ?names, ?position, "offsets in lite topics reset");
        self.broker()
            .seek_in_lite_topics(&group, names, position, !reset.rewind_only)
            .await
            .map_err(problem_of)?;
        self.broker().replica().record_event(Incident::Reset { group: reset.group, topic: reset.topic });
        Ok(effect)
    }

    pub(super) fn preview_reset(&self, reset: &ResetOffsets, find: GroupLookup) -> Result<Reset, Problem> {
        if self.is_lite_reset(reset) {
            return self.preview_lite_reset(reset);
        }
        let replica = self.broker().replica();
        let target = target_of(reset)?;
        let topic = self.existing_topic_or_light_queue(&reset.topic)?;
        let is_light_queue = topic.kind == QueueKind::LightQueue;
        let is_retries = topic.kind == QueueKind::Retries;
        // A device's consumer group begins to exist with its first offset.
        if !is_light_queue || !replica.is_device_group(&reset.group) {
            find(self, &reset.group)?;
        }
        self.broker()
            .intervention(&reset.group)
            .check_not_broadcasting("reset the offsets")
            .map_err(problem_of)?;
        if is_light_queue
            && reset.queue.is_none_or(|queue| queue == 0)
            && let Some(backlog) = light_backlog(replica, &reset.group, &topic.name)
        {
            // This checks that the queue has an offset that is named.
            self.broker().resets().target_offset(&topic.name, 0, target).map_err(problem_of)?;
            return self.preview_in_children([backlog].into_iter(), target.into(), reset.rewind_only);
        }
        let mut effect = Reset::default();
        let mut deferred = 0;
        let mut retries = 0;
        let is_lane = self.state().groups.is_lane(&reset.group);
        let queues = (0..topic.read_queues).filter(|queue| reset.queue.is_none_or(|only| only == *queue));
        let moves = queues.clone().map(|queue_id| {
            let queue = PopQueue { group: reset.group.clone(), topic: topic.name.clone(), queue_id };
            self.broker().resets().plan_move(&queue, target, reset.rewind_only)
        });
        for (queue, QueueMove { offset: after, retried }) in queues.zip(read_all(moves).map_err(problem_of)?)
        {
            let backlog = self.backlog(&reset.group, &topic.name, queue);
            let skipped = backlog.lag_below(after);
            let repeated = backlog
                .max_offset
                .saturating_sub(after)
                .saturating_sub(backlog.lag() - backlog.deferred() - skipped);
            effect.repeated += match is_lane && !is_retries {
                // A lane reads only its own share again.
                true => {
                    let own =
                        self.broker().count_of_lane(&reset.group, &topic.name, queue, after..backlog.next);
                    repeated.min(own.map_err(unreadable)?)
                }
                false => repeated,
            };
            let in_flight = backlog.lag_below(after.min(backlog.next));
            let kept = in_flight.min(retried.len() as u64);
            retries += (if is_retries { skipped } else { in_flight }).saturating_sub(kept);
            let passed = match is_lane {
                // The lag of a lane includes the messages of its base group.
                true => {
                    let unread = backlog.next..after.min(backlog.max_offset);
                    let own = self
                        .broker()
                        .count_of_lane(&reset.group, &topic.name, queue, unread)
                        .map_err(unreadable)?;
                    in_flight + own
                }
                false => skipped,
            };
            effect.skipped += passed.saturating_sub(kept);
            // Their leases end, so they come again at once.
            effect.repeated += kept;
            deferred += backlog.deferred();
            let lag_after = backlog.max_offset.saturating_sub(after);
            effect.queues.push(QueueReset {
                broker: self.name().to_owned(),
                queue,
                lite_topic: None,
                before: backlog.committed,
                after,
                lag_after,
            });
        }
        let resets = self.broker().resets();
        let skips_retries =
            reset.queue.is_none() && !reset.rewind_only && resets.skips_retries(&topic, target);
        let mut waiting = if skips_retries { self.retry_count(&reset.group, &topic.name)? } else { 0 };
        for lane in resets.lanes_to_reset(&reset.group, &topic.name, skips_retries) {
            waiting += if skips_retries { self.retry_count(&lane, &topic.name)? } else { 0 };
            for QueueReset { queue, .. } in &effect.queues {
                let of_lane = PopQueue { group: lane.clone(), topic: topic.name.clone(), queue_id: *queue };
                let planned = resets.plan_move(&of_lane, target, !skips_retries).map_err(problem_of)?;
                let backlog = self.backlog(&lane, &topic.name, *queue);
                // The later messages of the lane are in the lag of its base group too.
                let end = self.backlog(&reset.group, &topic.name, *queue).next.min(planned.offset);
                let unread = self
                    .broker()
                    .count_of_lane(&lane, &topic.name, *queue, backlog.next..end)
                    .map_err(unreadable)?;
                let kept = planned.retried.len() as u64;
                effect.skipped += backlog.in_flight_below(end).saturating_sub(kept) + unread;
                retries += backlog.in_flight_below(planned.offset).saturating_sub(kept);
                deferred += backlog.deferred_below(end);
            }
        }
        if skips_retries {
            effect.skipped += deferred + waiting;
            retries += waiting;
        }
        match reset.queue.filter(|_| effect.queues.is_empty()) {
            Some(queue) => Err(not_found("queue", &format!("{}/{queue}", self.name()))),
            None => Ok(Reset { skipped_retries: Some(retries), ..effect }),
        }
    }

    /// Counts the retries that a consumer group has from one topic, whether they are due or not.
    fn retry_count(&self, group: &str, topic: &str) -> Result<u64, Problem> {
        let sent_back = self.broker().count_sent_back(GroupTopic { group, topic }).map_err(problem_of)?;
        Ok(sent_back + self.pop_retry_count(group, topic))
    }

    pub(super) async fn reset_offsets(&self, reset: ResetOffsets) -> Result<Reset, Problem> {
        self.broker().replica().wait_until_visible().await;
        if self.is_lite_reset(&reset) {
            return self.reset_lite_topics(reset).await;
        }
        let target = target_of(&reset)?;
        let topic = self.existing_topic_or_light_queue(&reset.topic)?;
        let group = reset.group.clone();
        let queue = reset.queue.map(u32::cast_signed);
        let is_rewind = reset.rewind_only;
        let mut effect =
            self.on_thread(move |member| member.preview_reset(&reset, Self::existing_group)).await?;
        let resets = self.broker().resets();
        let reached = match is_rewind {
            true => Box::pin(resets.rewind_group_offsets(&group, &topic, queue, target)).await,
            false => Box::pin(resets.reset_group_offsets(&group, &topic, queue, target, true)).await,
        };
        // The end of a queue may have moved since the preview, and so may the consumers.
        for (queue, (_, after)) in effect.queues.iter_mut().zip(reached.map_err(problem_of)?) {
            effect.skipped += if is_rewind { 0 } else { after.saturating_sub(queue.after) };
            queue.after = after;
        }
        Ok(effect)
    }

    /// Returns a note for each isolated lane of the source that has no counterpart at the destination.
    pub(super) async fn copy_offsets(&self, copy: &CopyOffsets) -> Result<Vec<String>, Problem> {
        self.leadership()?;
        self.existing_group(&copy.source)?;
        copy.topic.as_deref().map(|topic| self.existing_topic_or_light_queue(topic)).transpose()?;
        let checked = self.broker().check_offset_copy(&copy.source, &copy.group).map_err(problem_of)?;
        if !self.state().groups.has(&copy.group) && !self.broker().replica().is_device_group(&copy.group) {
            let groups = self.broker().consumer_groups();
            let consume_message_orderly = groups.is_copy_orderly(&copy.source).then_some(true);
            let creation = GroupChange { consume_message_orderly, ..GroupChange::new(&copy.group) };
            groups.change_group(&creation).await.map_err(problem_of)?;
        }
        let only = copy.topic.clone();
        let is_selected = move |topic: &str| only.as_deref().is_none_or(|only| only == topic);
        self.broker().copy_offsets(checked, is_selected).await.map_err(problem_of)?;
        let isolated_rules = |base: &str| -> BTreeSet<String> {
            let lanes = self.state().groups.lanes_of(base);
            let isolated = lanes.iter().filter_map(|group| group.lane()).filter(|lane| lane.is_isolated);
            isolated.map(|lane| lane.rule.to_owned()).collect()
        };
        let missing = &isolated_rules(&copy.source) - &isolated_rules(&copy.group);
        Ok(missing.iter().map(|rule| tr!("answer-copy-not-isolated", group = copy.group, rule)).collect())
    }
}
