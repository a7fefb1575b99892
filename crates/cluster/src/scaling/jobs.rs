//! Runs the steps of a change that move topics and messages. Each step can be repeated from its start.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use raftmq_api::language::Translated;
use raftmq_api::text::quoted;
use raftmq_api::tr_all;
use raftmq_api::{ChangeTopic, Problem, TopicPermission};
use raftmq_broker::state::{BroadcasterKey, HandoverCommand, Stage};
use serde_json::Value;
use tokio::time::Instant;

use super::first_group::FirstGroup;
use super::shapes::Shapes;
use crate::call::{AddedQueues, Call, HandoverBatch, HandoverItem, Laggard, Remains, UnreadLiteTopic};
use crate::layout::{Aim, Job, JobReport, Phase, Reshape};
use crate::records::roster;

/// One round of a handover copies messages for this long, and then looks whether the change was cancelled.
const COPYING_TIME_MAX: Duration = Duration::from_secs(2);

impl FirstGroup<'_> {
    pub(super) async fn run_job(&self, job: &Job) -> JobReport {
        let waits_for = match job {
            Job::Reshape(reshape, phase) => Box::pin(self.reshape(reshape, *phase)).await,
            Job::Trim { topic, brokers } => self.trim(topic, brokers).await,
            Job::HandOver(reshape) => Box::pin(self.hand_over(reshape)).await,
        };
        match waits_for {
            Ok(None) => JobReport::Done,
            Ok(Some(reason)) => JobReport::Waits(reason),
            Err(problem) => JobReport::Failed(problem.to_string()),
        }
    }

    /// Returns what the phase waits for.
    async fn reshape(&self, reshape: &Reshape, phase: Phase) -> Result<Option<Translated>, Problem> {
        match phase {
            Phase::AddQueues | Phase::Prepare { .. } => drop(Box::pin(self.add_queues(reshape)).await?),
            Phase::Switch => self.switch(reshape).await?,
            Phase::Close { .. } => return self.close(reshape).await.map(|()| None),
        }
        let waits_for = Box::pin(self.publish_routes(reshape, phase)).await?;
        if waits_for.is_none() && matches!(phase, Phase::Prepare { .. }) {
            Box::pin(self.prepare(reshape)).await?;
        }
        Ok(waits_for)
    }

    /// The broker groups switch at the same time, so that routes in between exist only for a moment.
    async fn switch(&self, reshape: &Reshape) -> Result<(), Problem> {
        let on_one = async |broker: &String| {
            while !self.call::<bool>(broker, &Call::SwitchTopics(reshape.id)).await? {}
            Ok(())
        };
        join_all(reshape.brokers.iter().map(on_one)).await.into_iter().collect()
    }

    /// A message group may enter its new queue only when no broker group stores it in the old one any more. Its sends wait in
    /// between, so the first round only checks that all broker groups answer.
    async fn close(&self, reshape: &Reshape) -> Result<(), Problem> {
        for stage in [Stage::Switched, Stage::Renewed, Stage::Closed] {
            let advance = |broker| self.tell(broker, Call::AdvanceBarriers { id: reshape.id, stage });
            join_all(reshape.brokers.iter().map(String::as_str).map(advance))
                .await
                .into_iter()
                .collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    async fn tell(&self, broker: &str, call: Call) -> Result<(), Problem> {
        self.call::<Value>(broker, &call).await.map(drop)
    }

    /// Creates the new queues. It also lets each reader of a topic begin that topic on all broker groups, so that its lag counts
    /// there. Returns the topics that get further queues for sends.
    async fn add_queues(&self, reshape: &Reshape) -> Result<Vec<String>, Problem> {
        let mut growing = Vec::new();
        let mut after = String::new();
        while let Some(topics) = self.next_shapes(reshape, &mut after).await? {
            for shapes in topics {
                let Some(shape) = shapes.merged() else { continue };
                for broker in &reshape.brokers {
                    // The heir also gets the definition of a topic that takes no sends anywhere.
                    let inherits = matches!(&reshape.aim, Aim::Bequeath { heir, .. } if heir == broker)
                        && shapes.0.len() == 1;
                    let queues = match (shapes.after(reshape, broker), shapes.0.get(broker)) {
                        (queues, _) if queues > shapes.before(broker) => queues,
                        _ if inherits => shape.topic.read_queues,
                        (_, Some(own))
                            if own.readers.len() < shape.readers.len()
                                || own.broadcasters != shape.broadcasters =>
                        {
                            own.topic.read_queues
                        }
                        _ => continue,
                    };
                    self.tell(
                        broker,
                        Call::AddQueues(Box::new(AddedQueues { shape: shape.clone(), queues })),
                    )
                    .await?;
                }
                growing.extend(shapes.changes(reshape).then_some(shape.topic.name));
            }
        }
        Ok(growing)
    }

    async fn prepare(&self, reshape: &Reshape) -> Result<(), Problem> {
        let mut after = String::new();
        while let Some(topics) = self.next_shapes(reshape, &mut after).await? {
            let mut by_broker = BTreeMap::<_, Vec<_>>::new();
            for (broker, reshaping) in topics.iter().flat_map(|shapes| shapes.reshapings(reshape)) {
                by_broker.entry(broker).or_default().push(reshaping);
            }
            for (broker, reshapings) in by_broker {
                self.tell(&broker, Call::PrepareBarriers(reshapings)).await?;
            }
            self.prepare_spreads(reshape, &topics).await?;
        }
        Ok(())
    }

    /// A topic on one broker group needs none, because its barrier alone keeps the order.
    async fn prepare_spreads(&self, reshape: &Reshape, topics: &[Shapes]) -> Result<(), Problem> {
        let own = self.brokers.running(&self.name);
        let is_upgraded = |broker: &String| {
            own.iter().any(|own| own.records(|set| roster::is_in_service(set, broker).is_some()))
        };
        let mut by_broker = BTreeMap::<_, Vec<_>>::new();
        for shapes in topics.iter().filter(|shapes| shapes.0.len() > 1 && shapes.changes(reshape)) {
            if shapes.0.keys().all(is_upgraded) && !self.has_foreign_queues(shapes).await {
                shapes
                    .0
                    .keys()
                    .for_each(|broker| by_broker.entry(broker).or_default().push(shapes.spread(reshape)));
            }
        }
        for (broker, spreads) in by_broker {
            self.tell(broker, Call::PrepareSpreads(spreads)).await?;
        }
        Ok(())
    }

    async fn trim(&self, topic: &str, brokers: &BTreeSet<String>) -> Result<Option<Translated>, Problem> {
        for broker in brokers {
            if let Some(laggard) =
                self.call::<Option<Laggard>>(broker, &Call::TrimTopic(topic.to_owned())).await?
            {
                return Ok(Some(consumption_by(&laggard, broker)));
            }
        }
        Ok(None)
    }

    /// Returns what the handover waits for.
    async fn hand_over(&self, reshape: &Reshape) -> Result<Option<Translated>, Problem> {
        let Aim::Bequeath { from, heir } = &reshape.aim else { return Ok(None) };
        let remains: Remains = self.call(from, &Call::Remains).await?;
        if !remains.is_handing_over {
            // While a message exists on two broker groups, it cannot be recalled or resent, and a cancellation doubles it.
            if !remains.is_nearly_empty {
                return Ok(obstacle(from, remains));
            }
            // These topics were created on the old broker group alone while it was being retired.
            for topic in self.add_queues(reshape).await? {
                let change =
                    ChangeTopic { topic, permission: Some(TopicPermission::Both), ..ChangeTopic::default() };
                self.tell(heir, Call::of(change)).await?;
            }
            // The step above has given these topics their readers from the other broker groups, which may have a lag.
            let remains: Remains = self.call(from, &Call::Remains).await?;
            if !remains.is_nearly_empty {
                return Ok(obstacle(from, remains));
            }
            self.tell(from, Call::BeginHandover(reshape.id)).await?;
        }
        let before = obstacle(from, self.call(from, &Call::Remains).await?);
        let deadline = Instant::now() + COPYING_TIME_MAX;
        let mut has_copied = false;
        while let Some(batch) = self.call::<Option<HandoverBatch>>(from, &Call::NextHandoverBatch).await? {
            has_copied = true;
            self.ship(reshape, from, heir, batch).await?;
            if Instant::now() >= deadline {
                break;
            }
        }
        // A consumer's failure turns a lag into a retry, and a commit turns a transaction into a lag. So the broker group is
        // empty only if nothing was found before, during and after the search for a batch.
        let waits_for = match before {
            Some(obstacle) => Some(obstacle),
            None if has_copied => Some(tr_all!("layout-wait-copies")),
            None => obstacle(from, self.call(from, &Call::Remains).await?),
        };
        Ok(waits_for.map(|reason| tr_all!("layout-wait-while-copying", reason)))
    }

    /// Copies each message to a broker group that takes the sends of its topic, and records that on the old broker group.
    async fn ship(
        &self,
        reshape: &Reshape,
        from: &str,
        heir: &String,
        batch: HandoverBatch,
    ) -> Result<(), Problem> {
        let HandoverBatch { group_id, topic, queue_id, next_offset, items, definitions } = batch;
        let source = format!("{from} {group_id} {topic} {queue_id}");
        let origins: BTreeSet<_> = items.iter().map(|item| item.origin.clone()).collect();
        let mut others = reshape.brokers.clone();
        others.retain(|broker| broker != from && !origins.is_empty());
        let shapes = self.shapes(&others, origins.into_iter().collect()).await?;
        let mut by_broker = BTreeMap::<_, Vec<HandoverItem>>::new();
        for item in items {
            let of_origin = shapes.get(&item.origin).filter(|shapes| shapes.before(heir) == 0);
            let broker = of_origin.and_then(first_broker).unwrap_or(heir);
            by_broker.entry(broker).or_default().push(item);
        }
        for (broker, items) in by_broker {
            self.tell(
                broker,
                Call::Adopt { source: source.clone(), definitions: definitions.clone(), items },
            )
            .await?;
        }
        self.tell(from, Call::ConfirmHandoverBatch(HandoverCommand::Copied { topic, queue_id, next_offset }))
            .await
    }
}

/// Returns a broker group that has a topic, and prefers one that takes its sends.
fn first_broker(shapes: &Shapes) -> Option<&String> {
    shapes.writable_brokers().chain(shapes.0.keys()).next()
}

fn consumption_by(laggard: &Laggard, broker: &str) -> Translated {
    match laggard {
        Laggard::Group(group) => tr_all!("layout-wait-group", group, broker),
        Laggard::Broadcaster { group, client_id } => {
            tr_all!("layout-wait-broadcaster", consumer = quoted(client_id), group, broker)
        }
        Laggard::UnprovenBroadcaster { group, client_id } => {
            tr_all!("layout-wait-broadcaster-restart", consumer = quoted(client_id), group, broker)
        }
        Laggard::StoppedBroadcaster { group, client_id }
            if let Some(peer) = BroadcasterKey::peer_of(client_id) =>
        {
            tr_all!("layout-wait-unnamed-broadcaster", address = peer.ip().to_string(), group, broker)
        }
        Laggard::StoppedBroadcaster { group, client_id } => {
            tr_all!("layout-wait-stopped-broadcaster", consumer = quoted(client_id), group, broker)
        }
        Laggard::Hidden { group, topic } => tr_all!("layout-wait-hidden-backlog", group, topic, broker),
        Laggard::Unknown => tr_all!("layout-wait-broadcaster-registration", broker),
    }
}

fn obstacle(broker: &str, remains: Remains) -> Option<Translated> {
    if let Some(UnreadLiteTopic { parent, name, group }) = remains.unread_lite_topic {
        return Some(tr_all!("layout-wait-lite-topic", group, name, parent, broker));
    }
    match remains.laggard {
        Some(laggard) => Some(consumption_by(&laggard, broker)),
        None if remains.has_transactions => Some(tr_all!("layout-wait-transactions", broker)),
        None => remains.unread_light_queue.map(|name| tr_all!("layout-wait-light-queue", name, broker)),
    }
}
