//! The producer, the consumers and the operator of a sequence. They execute steps without knowing the model.

use anyhow::{Result, bail, ensure};
use raftmq_api::ChangeGroup;

use super::consumer::Consumer;
use super::event::Event;
use super::operator;
use super::producer::{Producer, fill_segment, send_batch};
use super::session::{Session, TOOL, command};
use super::step::*;

pub(super) const READ_WRITE: i32 = 6;

pub(super) struct Actors {
    pub(super) session: Session,
    producer: Producer,
    consumers: [[Consumer; CONSUMERS_PER_GROUP]; GROUPS],
    batches: usize,
}

impl Actors {
    pub(super) fn new(session: Session) -> Self {
        let consumers = std::array::from_fn(|group| std::array::from_fn(|index| Consumer::new(group, index)));
        Self { session, producer: Producer::default(), consumers, batches: 0 }
    }

    /// Makes all topics and groups exist and work, and subscribes to all messages.
    pub(super) async fn open_all(&mut self, queues: u32) -> Result<()> {
        let session = &mut self.session;
        for topic in 0..TOPICS {
            let name = session.names.topic(topic);
            let is_open =
                operator::put_topic(session, name, (queues, queues), READ_WRITE, Via::Remoting).await?;
            ensure!(is_open, "topic {topic} is refused");
        }
        for group in 0..GROUPS {
            let change = ChangeGroup { enabled: Some(true), ..Default::default() };
            ensure!(operator::put_group(session, group, change).await?, "group {group} is refused");
        }
        self.consumers.iter_mut().flatten().for_each(|consumer| consumer.filter = Filter::All);
        self.send_heartbeats().await
    }

    pub(super) fn for_each_consumer(&mut self, action: fn(&mut Consumer, &mut Session)) {
        self.consumers.iter_mut().flatten().for_each(|consumer| action(consumer, &mut self.session));
    }

    pub(super) fn disconnect_all(&mut self) {
        self.session.disconnect(TOOL);
        self.for_each_consumer(|consumer, session| consumer.disconnect(session));
    }

    pub(super) async fn send_heartbeats(&mut self) -> Result<()> {
        for consumer in self.consumers.iter().flatten() {
            consumer.send_heartbeat(&mut self.session).await?;
        }
        Ok(())
    }

    /// Acknowledges all held messages, and one more batch of each group and topic. Returns false if these
    /// batches are empty.
    pub(super) async fn consume_healthily(&mut self) -> Result<bool> {
        let earlier = self.session.events.len();
        for consumer in self.consumers.iter_mut().flatten() {
            while consumer.finish(&mut self.session, Verdict::Ack).await? {}
        }
        for group in 0..GROUPS {
            for topic in 0..TOPICS {
                for consumer in 0..CONSUMERS_PER_GROUP {
                    // Deferred messages wait until the broker knows that all consumers match them.
                    if consumer == 0 || self.consumers[group][consumer].has_outdated_filter(topic) {
                        let verdicts = vec![Verdict::Ack; 32];
                        let step = Step::Consume { group, consumer, topic, invisible_s: 20, verdicts };
                        Box::pin(self.execute(step)).await?;
                    }
                }
            }
        }
        let mut events = self.session.events[earlier..].iter();
        Ok(events.any(|(_, event)| matches!(event, Event::Received(batch) if !batch.messages.is_empty())))
    }

    pub(super) async fn execute(&mut self, step: Step) -> Result<()> {
        let Self { session, producer, consumers, batches } = self;
        match step {
            Step::Send { topic, queue, count, kind: SendKind::Plain, via: Via::Variant } => {
                send_batch(session, topic, queue, count).await?;
            }
            Step::Send { topic, queue, count, kind, via } => {
                for _ in 0..count {
                    producer.send(session, (topic, queue), kind, via).await?;
                }
            }
            Step::EndTransaction { commits, via } => producer.end_transaction(session, commits, via).await?,
            Step::Recall { via } => producer.recall(session, via).await?,
            Step::FillSegment => fill_segment(session).await?,
            Step::Consume { group, consumer, topic, invisible_s, verdicts } => {
                *batches += 1;
                consumers[group][consumer]
                    .consume(session, (*batches, topic), invisible_s, &verdicts)
                    .await?;
            }
            Step::Finish { group, consumer, verdict } => {
                consumers[group][consumer].finish(session, verdict).await?;
            }
            Step::Crash { group, consumer } => consumers[group][consumer].crash(session),
            Step::Reconnect { group, consumer } => {
                consumers[group][consumer].disconnect(session);
                consumers[group][consumer].send_heartbeat(session).await?;
            }
            Step::Subscribe { group, filter } => {
                for consumer in &mut consumers[group] {
                    consumer.filter = filter;
                    consumer.send_heartbeat(session).await?;
                }
            }
            Step::Switch { group, protocol } => {
                for consumer in &mut consumers[group] {
                    consumer.crash(session);
                    consumer.protocol = protocol;
                }
                if protocol == Protocol::Pull {
                    session.record(Event::TurnedToPull { group });
                }
            }
            Step::SetMode { group, topic, pops, via } => {
                operator::set_mode(session, group, topic, pops, via).await?
            }
            Step::PutTopic { topic, read_queues, write_queues, permission, via } => {
                let name = session.names.topic(topic);
                operator::put_topic(session, name, (read_queues, write_queues), permission, via).await?;
            }
            Step::SetTopicAttribute { topic, name, value } => {
                operator::set_topic_attribute(session, topic, name, value).await?;
            }
            Step::DeleteTopic { topic, via } => operator::delete_topic(session, topic, via).await?,
            Step::PutGroup { group, max_retries, orderly, enabled } => {
                let change = ChangeGroup {
                    max_retries: Some(max_retries),
                    orderly: Some(orderly),
                    enabled: Some(enabled),
                    ..Default::default()
                };
                operator::put_group(session, group, change).await?;
            }
            Step::SetGroupField { group, name, value, via } => {
                operator::set_group_field(session, group, (name, value), via).await?;
            }
            Step::DeleteGroup { group, via } => {
                consumers[group].iter_mut().for_each(|consumer| consumer.crash(session));
                operator::delete_group(session, group, via).await?;
            }
            Step::Reset { group, topic, to, via } => operator::reset(session, group, topic, to, via).await?,
            Step::CopyOffsets { group, via } => operator::copy_offsets(session, group, via).await?,
            Step::EndLease { group, acknowledges } => {
                operator::end_lease(session, group, acknowledges).await?
            }
            Step::Resend { group, all } => operator::resend(session, group, all).await?,
            Step::Set { key, value, via } => operator::set(session, key, value, via).await?,
            Step::Clean { code } => {
                ensure!(session.tell(TOOL, command(code, &[])).await?, "{code} is refused")
            }
            Step::Wait { .. }
            | Step::Lite(_)
            | Step::Deploy(_)
            | Step::ExpireLog
            | Step::ExpireLogBefore(_)
            | Step::Archive
            | Step::Sleep { .. }
            | Step::Restart { .. }
            | Step::ChangeLeader { .. } => {
                bail!("{step:?} needs control of the simulation");
            }
        }
        Ok(())
    }
}
