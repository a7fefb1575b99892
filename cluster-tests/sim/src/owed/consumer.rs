//! A consumer of any protocol. It makes the requests of the official clients, but only when a step says so.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use anyhow::{Context, Result};
use raftmq_grpc::pb::receive_message_response::Content;
use raftmq_grpc::{Method, duration_of, pb};
use raftmq_message::RecordIter;
use raftmq_remoting::Command;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::command::language;
use raftmq_remoting::header::{AckHeader, PopResponse, PullResponse, pull_flag};
use serde_json::json;

use super::event::{Batch, Event, RETRY_DELAY_MS};
use super::operator::{committed_offset, group_config};
use super::session::{BROKER, Session, command, number_in, resource};
use super::step::{Filter, Protocol, QUEUES_MAX, TOPICS, Verdict};

const PUSH_LEASE_MS: i64 = 3 * 3_600_000;
const RETRY_QUEUES_MAX: u32 = 2;

enum Handle {
    Remoting(AckHeader),
    Grpc(String),
}

/// A popped message that the consumer has not answered for.
struct HeldMessage {
    message: usize,
    topic: usize,
    queue: i32,
    batch: usize,
    handle: Handle,
}

#[derive(Default)]
pub(super) struct Consumer {
    pub(super) group: usize,
    index: usize,
    pub(super) protocol: Protocol,
    pub(super) filter: Filter,
    /// True if the consumer does not subscribe to the last topic.
    pub(super) drops_topic: bool,
    /// The filter of the last gRPC receive in each topic. The broker learns of another filter only with the next receive.
    received_with: [Option<Filter>; TOPICS],
    /// The number of crashes. Each start has a new client id.
    crashes: usize,
    is_running: bool,
    /// True if the consumer group did not exist before the present request for messages.
    creates_group: bool,
    held: VecDeque<HeldMessage>,
}

pub(super) fn pull_request(
    group: &str,
    (topic, queue): (&str, u32),
    offset: i64,
    count: usize,
    filter: Filter,
) -> Command {
    command(
        request::PULL_MESSAGE,
        &[
            ("consumerGroup", &group),
            ("topic", &topic),
            ("queueId", &queue),
            ("queueOffset", &offset),
            ("maxMsgNums", &count),
            ("sysFlag", &pull_flag::SUBSCRIPTION),
            ("commitOffset", &0),
            ("suspendTimeoutMillis", &0),
            ("subVersion", &0),
            ("subscription", &filter.expression()),
            ("expressionType", &filter.language()),
        ],
    )
}

impl Consumer {
    pub(super) fn new(group: usize, index: usize) -> Self {
        Self { group, index, ..Self::default() }
    }

    pub(super) fn id(&self) -> String {
        format!("consumer-{}-{}@{}", self.group, self.index, self.crashes)
    }

    /// Registers the consumer, unless it runs already.
    pub(super) async fn start(&mut self, session: &mut Session) -> Result<()> {
        if !std::mem::replace(&mut self.is_running, true) {
            self.send_heartbeat(session).await?;
        }
        Ok(())
    }

    pub(super) fn crash(&mut self, session: &mut Session) {
        if std::mem::take(&mut self.is_running) {
            session.disconnect(&self.id());
            session.record(Event::Crashed { group: self.group, consumer: self.index });
            self.crashes += 1;
            self.held.clear();
            self.received_with = Default::default();
        }
    }

    /// Returns true if the broker still knows an earlier filter of the consumer, and so takes it for an old version.
    pub(super) fn has_outdated_filter(&self, topic: usize) -> bool {
        self.received_with[topic].is_some_and(|known| known != self.filter)
    }

    pub(super) fn note_interruption(&self, session: &mut Session) {
        if self.is_running {
            session.record(Event::Interrupted { group: self.group, consumer: self.index });
        }
    }

    pub(super) fn disconnect(&self, session: &mut Session) {
        session.disconnect(&self.id());
        self.note_interruption(session);
    }

    pub(super) async fn send_heartbeat(&self, session: &mut Session) -> Result<()> {
        let group = session.names.group(self.group);
        let client_type = match self.protocol {
            _ if !self.is_running => return Ok(()),
            Protocol::GrpcSimple => pb::ClientType::SimpleConsumer,
            Protocol::GrpcPush => pb::ClientType::PushConsumer,
            Protocol::Pull | Protocol::Pop => {
                let request = self.remoting_heartbeat(session, &group);
                return session.tell(&self.id(), request).await.map(drop);
            }
        };
        let request = pb::HeartbeatRequest { group: resource(&group), client_type: client_type.into() };
        session.tell_grpc(&self.id(), Method::Heartbeat, &request).await.map(drop)
    }

    fn remoting_heartbeat(&self, session: &Session, group: &str) -> Command {
        let subscription = |(topic, filter): (String, Filter)| {
            json!({
                "topic": topic,
                "expressionType": filter.language(),
                "subString": filter.expression(),
                "subVersion": session.now_ms(),
            })
        };
        let topics = (0..TOPICS - usize::from(self.drops_topic))
            .map(|topic| (session.names.topic(topic), self.filter));
        let all: Vec<_> =
            topics.chain([(format!("%RETRY%{group}"), Filter::All)]).map(subscription).collect();
        let consumer = json!({
            "groupName": group,
            "consumeFromWhere": "CONSUME_FROM_FIRST_OFFSET",
            "subscriptionDataSet": all,
        });
        let body = json!({"clientID": self.id(), "consumerDataSet": [consumer]});
        command(request::HEART_BEAT, &[]).with_body(body.to_string())
    }

    /// Asks for a batch, which gets the id `batch`, and treats its messages as `verdicts` say.
    pub(super) async fn consume(
        &mut self,
        session: &mut Session,
        (batch, topic): (usize, usize),
        invisible_s: u32,
        verdicts: &[Verdict],
    ) -> Result<()> {
        self.start(session).await?;
        let is_push = self.protocol == Protocol::GrpcPush;
        let orderly = group_config(session, self.group).await?["consumeMessageOrderly"].as_bool();
        self.creates_group = orderly.is_none();
        let batch = Batch {
            id: batch,
            group: self.group,
            consumer: self.index,
            topic,
            queues: 0..QUEUES_MAX,
            protocol: self.protocol,
            filter: self.filter,
            is_orderly: orderly == Some(true),
            invisible_ms: if is_push { PUSH_LEASE_MS } else { i64::from(invisible_s) * 1000 },
            messages: Vec::new(),
        };
        let of_queue = |queue| Batch { queues: queue..queue + 1, ..batch.clone() };
        if self.protocol == Protocol::Pull {
            let topic = session.names.topic(topic);
            for queue in 0..QUEUES_MAX {
                self.pull(session, of_queue(queue), (&topic, queue), verdicts).await?;
            }
            let retry_topic = format!("%RETRY%{}", session.names.group(self.group));
            for queue in 0..RETRY_QUEUES_MAX {
                let retries = Batch { queues: 0..0, filter: Filter::All, ..batch.clone() };
                self.pull(session, retries, (&retry_topic, queue), verdicts).await?;
            }
        } else if is_push && batch.is_orderly {
            for queue in 0..QUEUES_MAX {
                self.pop(session, of_queue(queue), verdicts).await?;
            }
        } else {
            self.pop(session, batch, verdicts).await?;
        }
        Ok(())
    }

    /// Pulls from the committed offset, and commits the offset of the first message that hangs.
    async fn pull(
        &self,
        session: &mut Session,
        mut batch: Batch,
        (topic, queue): (&str, u32),
        verdicts: &[Verdict],
    ) -> Result<()> {
        let group = session.names.group(self.group);
        let mut offset = committed_offset(session, &group, topic, queue).await?.unwrap_or(0);
        let mut redirections = 0..3;
        let answer = loop {
            let request = pull_request(&group, (topic, queue), offset, verdicts.len(), batch.filter);
            let answer = session.call(&self.id(), request).await?;
            let is_final = match answer.code {
                response::SUCCESS | response::PULL_NOT_FOUND => true,
                response::PULL_OFFSET_MOVED | response::PULL_RETRY_IMMEDIATELY => false,
                _ => return Ok(()),
            };
            offset = PullResponse::decode(&answer)?.next_begin_offset;
            if is_final || redirections.next().is_none() {
                break answer;
            }
        };
        let records: Vec<_> = RecordIter::new(&answer.body).collect::<Result<_, _>>()?;
        batch.messages = records.iter().map(|record| number_in(record.body())).collect::<Result<_>>()?;
        session.record(Event::Received(batch.clone()));
        let mut processed = Vec::new();
        for ((record, message), verdict) in records.iter().zip(batch.messages).zip(verdicts) {
            let level = if *verdict == Verdict::GiveUp { -1 } else { 2 };
            let send_back = command(
                request::CONSUMER_SEND_MSG_BACK,
                &[("group", &group), ("offset", &record.physical_offset()), ("delayLevel", &level)],
            );
            let is_done = match verdict {
                Verdict::Ack => true,
                Verdict::Hang => false,
                // An orderly consumer retries by itself.
                Verdict::Fail if batch.is_orderly => false,
                // Go's client takes any answer for a success.
                Verdict::Fail | Verdict::GiveUp if session.imitates_go => session
                    .call(&self.id(), Command { language: language::GO, ..send_back })
                    .await
                    .map(|_| true)?,
                Verdict::Fail | Verdict::GiveUp => session.tell(&self.id(), send_back).await?,
            };
            if !is_done {
                offset = record.queue_offset();
                break;
            }
            processed.push((message, *verdict));
        }
        let commit = command(
            request::UPDATE_CONSUMER_OFFSET,
            &[("consumerGroup", &group), ("topic", &topic), ("queueId", &queue), ("commitOffset", &offset)],
        );
        let outcome = session.tell(&self.id(), commit).await;
        let is_committed = matches!(outcome, Ok(true));
        if is_committed && !batch.queues.is_empty() {
            session.record(Event::Began { group: self.group, topic: batch.topic });
        }
        for (message, verdict) in processed {
            session.record(Event::Processed { group: self.group, message, verdict, is_committed });
        }
        outcome.map(drop)
    }

    async fn pop(&mut self, session: &mut Session, mut batch: Batch, verdicts: &[Verdict]) -> Result<()> {
        let popped = match self.protocol {
            Protocol::Pop => self.pop_by_remoting(session, &batch, verdicts.len()).await?,
            _ => {
                self.received_with[batch.topic] = Some(self.filter);
                let popped = self.pop_by_grpc(session, &batch, verdicts.len()).await?;
                // The broker has chosen the order of the new consumer group from the topic's type.
                if self.creates_group {
                    batch.is_orderly =
                        group_config(session, self.group).await?["consumeMessageOrderly"] == true;
                }
                popped
            }
        };
        let Some(popped) = popped else {
            self.note_interruption(session);
            return Ok(());
        };
        let messages = popped.iter().map(|held| held.message).collect();
        session.record(Event::Received(Batch { messages, ..batch.clone() }));
        let mut blocked_queues = BTreeSet::new();
        for (held, verdict) in popped.into_iter().zip(verdicts) {
            let verdict = if blocked_queues.contains(&held.queue) { Verdict::Hang } else { *verdict };
            if batch.is_orderly && verdict != Verdict::Ack {
                blocked_queues.insert(held.queue);
            }
            self.answer(session, held, verdict).await?;
        }
        Ok(())
    }

    async fn pop_by_remoting(
        &self,
        session: &mut Session,
        batch: &Batch,
        count: usize,
    ) -> Result<Option<Vec<HeldMessage>>> {
        let group = session.names.group(self.group);
        let request = command(
            request::POP_MESSAGE,
            &[
                ("consumerGroup", &group),
                ("topic", &session.names.topic(batch.topic)),
                ("queueId", &-1),
                ("maxMsgNums", &count),
                ("invisibleTime", &batch.invisible_ms),
                ("pollTime", &0),
                ("expType", &self.filter.language()),
                ("exp", &self.filter.expression()),
                ("order", &batch.is_orderly),
            ],
        );
        let answer = session.call(&self.id(), request).await?;
        if answer.code != response::SUCCESS {
            return Ok(
                matches!(answer.code, response::POLLING_TIMEOUT | response::PULL_NOT_FOUND).then(Vec::new)
            );
        }
        let header = PopResponse::decode(&answer)?;
        let mut popped = Vec::new();
        for record in RecordIter::new(&answer.body) {
            let record = record?;
            let place = (record.topic(), record.queue_id(), record.queue_offset());
            popped.push(HeldMessage {
                message: number_in(record.body())?,
                topic: batch.topic,
                queue: record.queue_id(),
                batch: batch.id,
                handle: Handle::Remoting(AckHeader::of_message(&group, BROKER, &header, place)),
            });
        }
        Ok(Some(popped))
    }

    async fn pop_by_grpc(
        &self,
        session: &mut Session,
        batch: &Batch,
        count: usize,
    ) -> Result<Option<Vec<HeldMessage>>> {
        let auto_renew = self.protocol == Protocol::GrpcPush;
        let language =
            if self.filter == Filter::OddBySql { pb::FilterType::Sql } else { pb::FilterType::Tag };
        let invisible = Duration::from_millis(batch.invisible_ms.unsigned_abs());
        let request = pb::ReceiveMessageRequest {
            group: resource(&session.names.group(self.group)),
            message_queue: Some(pb::MessageQueue {
                topic: resource(&session.names.topic(batch.topic)),
                id: if batch.queues.len() == 1 { batch.queues.start.cast_signed() } else { -1 },
                ..Default::default()
            }),
            filter_expression: Some(pb::FilterExpression {
                r#type: language.into(),
                expression: self.filter.expression().to_owned(),
            }),
            batch_size: count as i32,
            invisible_duration: (!auto_renew).then(|| duration_of(invisible)),
            auto_renew,
            long_polling_timeout: Some(duration_of(Duration::from_millis(1))),
            attempt_id: Some(format!("{}-{}", batch.id, batch.queues.start)),
        };
        let responses: Vec<pb::ReceiveMessageResponse> =
            session.call_grpc(&self.id(), Method::ReceiveMessage, &request).await?;
        let mut popped = Vec::new();
        for content in responses.into_iter().filter_map(|response| response.content) {
            match content {
                Content::Status(status)
                    if !matches!(status.code(), pb::Code::Ok | pb::Code::MessageNotFound) =>
                {
                    tracing::debug!("a receive is refused: {status:?}");
                    return Ok(None);
                }
                Content::Message(message) => {
                    let system = message.system_properties.context("a message has no system properties")?;
                    popped.push(HeldMessage {
                        message: number_in(&message.body)?,
                        topic: batch.topic,
                        queue: system.queue_id,
                        batch: batch.id,
                        handle: Handle::Grpc(system.receipt_handle().to_owned()),
                    });
                }
                _ => {}
            }
        }
        Ok(Some(popped))
    }

    /// Answers for the message that has been held longest. Returns false if there is none.
    pub(super) async fn finish(&mut self, session: &mut Session, verdict: Verdict) -> Result<bool> {
        let Some(held) = self.held.pop_front_if(|_| verdict != Verdict::Hang) else { return Ok(false) };
        self.answer(session, held, verdict).await.map(|()| true)
    }

    async fn answer(&mut self, session: &mut Session, held: HeldMessage, mut verdict: Verdict) -> Result<()> {
        let id = self.id();
        let group = resource(&session.names.group(self.group));
        let topic = resource(&session.names.topic(held.topic));
        let outcome = match (&held.handle, verdict) {
            (_, Verdict::Hang) => {
                self.held.push_back(held);
                return Ok(());
            }
            (Handle::Remoting(header), Verdict::Ack) => {
                session.tell(&id, Command::request(request::ACK_MESSAGE, header.to_ext())).await
            }
            (Handle::Remoting(header), _) => {
                // Remoting has no request that gives a popped message up.
                verdict = Verdict::Fail;
                let ext = AckHeader { invisible_time: Some(RETRY_DELAY_MS), ..header.clone() }.to_ext();
                session.tell(&id, Command::request(request::CHANGE_MESSAGE_INVISIBLETIME, ext)).await
            }
            (Handle::Grpc(handle), Verdict::Ack) => {
                let entries =
                    vec![pb::AckMessageEntry { receipt_handle: handle.clone(), ..Default::default() }];
                session
                    .tell_grpc(&id, Method::AckMessage, &pb::AckMessageRequest { group, topic, entries })
                    .await
            }
            (Handle::Grpc(handle), Verdict::Fail) => {
                let request = pb::ChangeInvisibleDurationRequest {
                    group,
                    topic,
                    receipt_handle: handle.clone(),
                    invisible_duration: Some(duration_of(Duration::from_millis(
                        RETRY_DELAY_MS.unsigned_abs(),
                    ))),
                    suspend: None,
                };
                session.tell_grpc(&id, Method::ChangeInvisibleDuration, &request).await
            }
            (Handle::Grpc(handle), Verdict::GiveUp) => {
                let receipt_handle = handle.clone();
                let request = pb::ForwardMessageToDeadLetterQueueRequest { group, topic, receipt_handle };
                session.tell_grpc(&id, Method::ForwardMessageToDeadLetterQueue, &request).await
            }
        };
        let is_accepted = matches!(outcome, Ok(true));
        let HeldMessage { message, batch, .. } = held;
        session.record(Event::Answered { group: self.group, message, batch, verdict, is_accepted });
        // A client does not forget a message whose answer has failed.
        if !is_accepted && verdict != Verdict::Ack {
            self.held.push_front(held);
        }
        outcome.map(drop)
    }
}
