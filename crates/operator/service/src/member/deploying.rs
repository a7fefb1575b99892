//! One member's part in the deployment of consumers: their subscriptions, lanes, drains and deferred messages.

use std::collections::BTreeMap;

use raftmq_api::text::counted;
use raftmq_api::tr;
use raftmq_api::{DeleteOffsets, DiscardDeferred, Drain, Lane, Problem, ProblemKind, Subscription};
use raftmq_broker::state::SubscriptionGroup;

use super::local::{LocalMember, problem_of};

pub(super) fn lane_of(group: &SubscriptionGroup) -> Option<Lane> {
    let lane = group.lane()?;
    Some(Lane {
        name: group.name.clone(),
        base: lane.base.to_owned(),
        rule: lane.rule.to_owned(),
        idle_ms: lane.idle_time.map(|time| time.as_millis() as u64),
        has_ended: lane.has_ended,
        is_isolated: lane.is_isolated,
        is_handing_back: false,
    })
}

impl LocalMember {
    /// Returns each subscription that a consumer of a consumer group has, with all the consumers that have it.
    pub(super) fn subscriptions_of(&self, group: &str) -> Vec<Subscription> {
        let mut consumers: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for (variant, ids) in self.broker().clients().variants(group) {
            for data in variant.all().iter().map(|known| &known.data) {
                let key = (data.topic.clone(), data.expression_type.clone(), data.expression.clone());
                consumers.entry(key).or_default().extend(ids.iter().cloned());
            }
        }
        let subscription = |((topic, kind, expression), mut consumers): (_, Vec<String>)| {
            consumers.sort_unstable();
            Subscription { topic, kind, expression, consumers }
        };
        consumers.into_iter().map(subscription).collect()
    }

    pub(super) fn drains_of(&self, group: &SubscriptionGroup) -> Vec<Drain> {
        let drained = self.broker().drained_consumers(&group.name);
        let connected =
            group.draining().filter(|id| self.broker().clients().consumer_client(&group.name, id).is_some());
        connected
            .map(|id| Drain { consumer: id.to_owned(), is_done: drained.iter().any(|done| done == id) })
            .collect()
    }

    pub(super) async fn delete_offsets(&self, old: &DeleteOffsets) -> Result<(), Problem> {
        self.leadership()?;
        self.existing_group(&old.group)?;
        let topic = self.existing_topic_or_light_queue(&old.topic)?;
        if !self.broker().consume_progress().has_place_in(&old.group, &old.topic) {
            return Err(ProblemKind::NotFound.with(format!(
                "there are no offsets to delete, because {} has no offsets in {}",
                old.group, old.topic
            )));
        }
        self.broker().delete_offsets(&old.group, &topic).await.map_err(problem_of)
    }

    /// Returns a sentence with the number of discarded messages.
    pub(super) async fn discard_deferred(&self, old: &DiscardDeferred) -> Result<Vec<String>, Problem> {
        self.leadership()?;
        self.existing_group(&old.group)?;
        let count = self
            .broker()
            .resets()
            .discard_deferred(&old.group, old.topic.as_deref())
            .await
            .map_err(problem_of)?;
        // Retries can outlive their topic, and a client can store them on a broker group that never had it.
        if let Some(topic) = old.topic.as_deref().filter(|_| count == 0) {
            self.existing_topic_or_light_queue(topic)?;
        }
        Ok(vec![tr!(
            "answer-discard-deferred-count",
            name = self.name(),
            messages = counted(count, "message")
        )])
    }
}
