//! Plans the parts of a change that concern topics: a resize, a spread, and the emptying of a broker group.

use std::collections::BTreeSet;

use raftmq_api::text::{counted, quoted};
use raftmq_api::tr;
use raftmq_api::{Problem, ProblemKind, Request, ResizeTopic, RetireBroker, SpreadTopic};
use raftmq_broker::Limits;

use super::first_group::FirstGroup;
use super::shapes::Shapes;
use crate::call::{Call, Laggard, Remains};
use crate::layout::{Aim, ClusterState, Job, Reshape, no_leader};

/// The official clients renew their routes at this interval.
const CLIENT_ROUTE_SECONDS: u64 = 30;

fn short_wait_note(seconds: u64) -> Option<String> {
    (seconds < CLIENT_ROUTE_SECONDS).then(|| tr!("layout-note-short-drain", seconds))
}

fn single_producer_note() -> String {
    tr!("layout-note-order-per-producer")
}

fn broadcasters_note() -> String {
    tr!("layout-note-broadcasters")
}

/// The jobs with which a change begins, and what the operator should know about them.
#[derive(Default)]
pub(super) struct TopicPlan {
    pub(super) jobs: Vec<Job>,
    pub(super) notes: Vec<String>,
}

impl FirstGroup<'_> {
    /// The barriers of the change get the id `id`, and the one after it.
    pub(super) async fn plan_topics(
        &self,
        cluster_state: &ClusterState,
        request: &Request,
        id: u64,
    ) -> Result<TopicPlan, Problem> {
        let brokers = cluster_state.layout.groups_with_topics();
        let reshape = |aim, keeps_order| Reshape { id, aim, brokers: brokers.clone(), keeps_order };
        let known = |name: &String| match brokers.contains(name) {
            true => Ok(name.clone()),
            false => Err(ProblemKind::NotFound.with(format!(
                "the layout has no broker group {}: `raftmq cluster layout` lists the broker groups",
                quoted(name)
            ))),
        };
        match request {
            Request::ResizeTopic(ResizeTopic { topic, queues, ignore_order, .. }) => {
                let max = Limits::default().queues_per_topic;
                if !(1..=max).contains(queues) {
                    return Err(ProblemKind::Invalid.with(format!(
                        "the number of queues is out of range: choose from 1 to {max} queues"
                    )));
                }
                let aim = Aim::Resize { topic: topic.clone(), queues: *queues };
                self.plan_one_topic(cluster_state, topic, reshape(aim, !ignore_order)).await
            }
            Request::SpreadTopic(SpreadTopic { topic, to, ignore_order, .. }) => {
                let to = if to.is_empty() {
                    brokers.clone()
                } else {
                    to.iter().map(known).collect::<Result<_, _>>()?
                };
                self.plan_one_topic(
                    cluster_state,
                    topic,
                    reshape(Aim::Spread { topic: topic.clone(), to }, !ignore_order),
                )
                .await
            }
            Request::RetireBroker(RetireBroker { broker, force, .. })
                if !cluster_state.memberships.contains_key(broker) =>
            {
                let note = tr!("layout-note-leaderless-retirement", broker);
                force
                    .then(|| TopicPlan { jobs: Vec::new(), notes: vec![note] })
                    .ok_or_else(|| no_leader(broker))
            }
            Request::RetireBroker(RetireBroker { broker, to, .. }) => {
                let heir = to.as_ref().map_or_else(|| Ok(self.name.clone()), known)?;
                if heir == *broker {
                    return Err(ProblemKind::Invalid.with(format!(
                        "{broker} is the broker group that you want to retire, so it cannot be the \
                         destination of its own topics: name another broker group"
                    )));
                }
                let bequest = reshape(Aim::Bequeath { from: broker.clone(), heir }, true);
                let leave = Reshape { id: id + 1, ..reshape(Aim::Leave(broker.clone()), true) };
                Box::pin(self.plan_retirement(cluster_state, broker, bequest, leave)).await
            }
            _ => Ok(TopicPlan::default()),
        }
    }

    async fn plan_one_topic(
        &self,
        cluster_state: &ClusterState,
        topic: &str,
        mut reshape: Reshape,
    ) -> Result<TopicPlan, Problem> {
        let shapes = self.shapes(&reshape.brokers, vec![topic.to_owned()]).await?.remove(topic);
        let shapes = shapes.ok_or_else(|| {
            ProblemKind::NotFound.with(format!(
                "there is no topic {}, or it is a system topic: `raftmq topic list` lists the topics that \
                 you can choose",
                quoted(topic)
            ))
        })?;
        let is_resize = matches!(reshape.aim, Aim::Resize { .. });
        if shapes.writable_brokers().next().is_none() {
            return Err(ProblemKind::Refused.with(format!(
                "cannot change the queues, because {topic} does not accept sends: change the topic's \
                     permission first"
            )));
        } else if is_resize && shapes.0.values().any(|shape| shape.topic.has_priorities()) {
            return Err(ProblemKind::Refused.with(format!(
                "this command cannot resize {topic}, because it is a priority topic, which has one queue \
                 for each priority: use `raftmq topic change --queues` instead"
            )));
        }
        let all = reshape.clone();
        reshape.brokers.retain(|broker| shapes.0.contains_key(broker) || shapes.after(&all, broker) > 0);
        let adds_queues =
            reshape.brokers.iter().any(|broker| shapes.after(&reshape, broker) > shapes.before(broker));
        let has_surplus = |broker: &&String| {
            is_resize && shapes.0[*broker].topic.read_queues > shapes.after(&reshape, broker)
        };
        let trimmed: BTreeSet<_> = shapes.writable_brokers().filter(has_surplus).cloned().collect();
        let mut plan = TopicPlan::default();
        if shapes.changes(&reshape) {
            plan.notes.push(match self.has_foreign_queues(&shapes).await {
                true => tr!("layout-note-order-foreign-queues", topic),
                false => order_note(&shapes, &reshape, cluster_state.layout.route_seconds()),
            });
            let moves_lite_topics = !is_resize && shapes.0.values().any(|shape| shape.topic.is_parent());
            plan.notes.extend(moves_lite_topics.then(|| tr!("layout-note-order-lite-topics")));
            plan.notes.extend(short_wait_note(cluster_state.layout.route_seconds()));
            plan.jobs = reshape.jobs(adds_queues, cluster_state.layout.route_seconds());
        }
        if !trimmed.is_empty() {
            plan.notes.push(tr!("layout-note-removed-queues"));
            let is_unread = trimmed.iter().any(|broker| {
                shapes.0[broker].readers.is_empty() && shapes.0[broker].broadcasters.is_empty()
            });
            plan.notes.extend(is_unread.then(|| tr!("layout-note-removed-unread", topic)));
            plan.notes.push(broadcasters_note());
            plan.jobs.push(Job::Trim { topic: topic.to_owned(), brokers: trimmed });
        }
        Ok(plan)
    }

    async fn plan_retirement(
        &self,
        cluster_state: &ClusterState,
        broker: &str,
        bequest: Reshape,
        leave: Reshape,
    ) -> Result<TopicPlan, Problem> {
        let seconds = cluster_state.layout.route_seconds();
        let mut moved = 0;
        let mut left = 0;
        let mut unordered = Vec::new();
        let mut after = String::new();
        while let Some(topics) = self.next_shapes(&leave, &mut after).await? {
            for shapes in topics.iter().filter(|shapes| shapes.before(broker) > 0) {
                left += 1;
                moved += u64::from(shapes.writable_brokers().count() == 1);
                let has_window = shapes.shared_brokers(&leave).len() > 1;
                unordered.extend(
                    shapes.0.get(broker).filter(|_| has_window).map(|shape| shape.topic.name.clone()),
                );
            }
        }
        let mut plan = TopicPlan::default();
        if let (1.., Aim::Bequeath { heir, .. }) = (moved, &bequest.aim) {
            plan.notes.push(tr!("layout-note-heir", heir, topics = counted(moved, "topic"), broker));
            plan.jobs.extend(bequest.clone().jobs(true, seconds));
        }
        if left > 0 {
            plan.notes.extend(short_wait_note(seconds));
            plan.jobs.extend(leave.jobs(false, seconds));
        }
        plan.jobs.push(Job::HandOver(bequest));
        plan.notes.extend((left > unordered.len()).then(single_producer_note));
        plan.notes.extend(unordered.first().map(|first| {
            let topics = counted(unordered.len() as u64, "topic");
            tr!("layout-note-order-shared-topics", topics, first, window = window_note(seconds))
        }));
        let Remains {
            messages,
            laggard,
            has_lite_topics,
            has_light_queues,
            has_transactions,
            given_up_transactions,
            ..
        } = self.call(broker, &Call::Remains).await?;
        plan.notes.push(tr!("layout-note-broker-deletion", broker, messages = counted(messages, "message")));
        // An open transaction can be given up while the change waits for it.
        if given_up_transactions > 0 || has_transactions {
            let transactions = counted(given_up_transactions, "transaction");
            plan.notes.push(tr!("layout-note-given-up-transactions", broker, transactions));
        }
        plan.notes.extend(has_light_queues.then(|| tr!("layout-note-light-queues")));
        plan.notes.extend(has_lite_topics.then(|| tr!("layout-note-lite-topics")));
        plan.notes.extend(has_lite_topics.then(|| tr!("layout-note-order-lite-topics")));
        plan.notes.push(broadcasters_note());
        if let Some(
            Laggard::Group(group)
            | Laggard::Hidden { group, .. }
            | Laggard::Broadcaster { group, .. }
            | Laggard::UnprovenBroadcaster { group, .. }
            | Laggard::StoppedBroadcaster { group, .. },
        ) = laggard
        {
            plan.notes.push(tr!("layout-note-unconsumed", group));
        }
        Ok(plan)
    }
}

fn order_note(shapes: &Shapes, reshape: &Reshape, seconds: u64) -> String {
    let changed =
        reshape.brokers.iter().filter(|broker| shapes.after(reshape, broker) != shapes.before(broker));
    match shapes.shared_brokers(reshape)[..] {
        _ if !reshape.keeps_order => tr!("layout-note-order-lost"),
        [only] => {
            let funnel = tr!("layout-note-single-queue", seconds, only);
            let funnels = shapes.reshapings(reshape).iter().any(|(_, reshaping)| reshaping.funnels);
            let promise = match changed.collect::<Vec<_>>()[..] {
                [broker] if broker == only => tr!("layout-note-order-kept"),
                [_] => single_producer_note(),
                _ => {
                    tr!("layout-note-order-several-targets")
                }
            };
            if funnels { promise + &funnel } else { promise }
        }
        _ => tr!("layout-note-order-shared-topic", window = window_note(seconds)),
    }
}

fn window_note(seconds: u64) -> String {
    tr!("layout-note-order-window", seconds)
}
