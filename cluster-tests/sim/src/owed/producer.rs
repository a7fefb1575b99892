//! Sends, decides and recalls the messages of a sequence.

use std::collections::VecDeque;

use anyhow::{Context, Result};
use raftmq_api::{EndTransaction, ListTransactions, SendMessage, TransactionEnd};
use raftmq_grpc::{Method, pb, timestamp_of};
use raftmq_message::batch::BatchMessage;
use raftmq_remoting::Command;
use raftmq_remoting::codes::request;
use raftmq_remoting::header::{RecallHeader, SendResponse};

use super::event::{Event, RETRY_DELAY_MS};
use super::session::{BROKER, Session, TOOL, command, resource};
use super::step::{SendKind, Via};

pub(super) const SEGMENT_BYTES: u64 = 64 << 10;
pub(super) const FILLER_TOPIC: &str = "filler";
/// The transaction bits of a record's system flag.
const PREPARED: i32 = 4;
const COMMIT: i32 = 8;
const ROLLBACK: i32 = 12;

/// The answer to a send.
#[derive(Default)]
struct Receipt {
    recall_handle: String,
    transaction_id: String,
    physical_offset: Option<u64>,
}

struct Draft {
    message: usize,
    topic: String,
    queue: u32,
    kind: SendKind,
    born_ms: i64,
    due_ms: Option<i64>,
}

#[derive(Default)]
pub(super) struct Producer {
    transactions: VecDeque<(Draft, Receipt)>,
    timers: Vec<(Draft, Receipt)>,
}

pub(super) fn send_request(
    session: &Session,
    code: i32,
    (topic, queue): (&str, u32),
    flag: i32,
    properties: &str,
) -> Command {
    let is_batch = code == request::SEND_BATCH_MESSAGE;
    command(
        code,
        &[
            ("a", &TOOL),
            ("b", &topic),
            ("c", &"TBW102"),
            ("d", &2),
            ("e", &queue),
            ("f", &flag),
            ("g", &session.now_ms()),
            ("h", &0),
            ("i", &properties),
            ("m", &is_batch),
        ],
    )
}

impl Draft {
    fn new(session: &mut Session, topic: usize, queue: u32, kind: SendKind) -> Self {
        let message = session.ids.len();
        session.ids.push(format!("0100000000000000AB00000001{message:08X}"));
        let delay_ms = match kind {
            SendKind::Transaction => None,
            SendKind::DelayLevel => Some(RETRY_DELAY_MS),
            SendKind::Timer { seconds } => Some(i64::from(seconds) * 1000),
            _ => Some(0),
        };
        let due_ms = delay_ms.map(|delay_ms| session.now_ms() + delay_ms);
        Self { message, topic: session.names.topic(topic), queue, kind, born_ms: session.now_ms(), due_ms }
    }

    fn body(&self, session: &Session) -> String {
        let number = self.message.to_string();
        let padding = " ".repeat(session.body_bytes.saturating_sub(number.len()));
        number + &padding
    }

    fn tag(&self) -> String {
        ["even", "odd"][self.message % 2].to_owned()
    }

    fn properties(&self, session: &Session) -> String {
        let own = match self.kind {
            SendKind::Plain | SendKind::Repeated => String::new(),
            SendKind::Fifo => "__SHARDINGKEY\u{1}key\u{2}".to_owned(),
            SendKind::Priority => format!("_SYS_MSG_PRIORITY_\u{1}{}\u{2}", self.queue),
            SendKind::DelayLevel => "DELAY\u{1}2\u{2}".to_owned(),
            SendKind::Timer { seconds } => format!("TIMER_DELAY_SEC\u{1}{seconds}\u{2}"),
            SendKind::Transaction => format!("TRAN_MSG\u{1}true\u{2}PGROUP\u{1}{TOOL}\u{2}"),
        };
        format!("{own}TAGS\u{1}{}\u{2}UNIQ_KEY\u{1}{}\u{2}", self.tag(), session.ids[self.message])
    }

    async fn send_by_remoting(&self, session: &mut Session) -> Result<Option<Receipt>> {
        let flag = if self.kind == SendKind::Transaction { PREPARED } else { 0 };
        let properties = self.properties(session);
        let request =
            send_request(session, request::SEND_MESSAGE_V2, (&self.topic, self.queue), flag, &properties);
        let Some(answer) = session.ask(TOOL, request.with_body(self.body(session))).await? else {
            return Ok(None);
        };
        let offset_id = answer.ext.get("msgId").context("a send's answer has no id")?;
        Ok(Some(Receipt {
            recall_handle: SendResponse::decode(&answer)?.recall_handle.unwrap_or_default().into_owned(),
            transaction_id: session.ids[self.message].clone(),
            physical_offset: Some(u64::from_str_radix(&offset_id[16..], 16)?),
        }))
    }

    async fn send_by_grpc(&self, session: &mut Session) -> Result<Option<Receipt>> {
        let kind = match self.kind {
            SendKind::Plain | SendKind::Repeated => pb::MessageType::Normal,
            SendKind::Fifo => pb::MessageType::Fifo,
            SendKind::Priority => pb::MessageType::Priority,
            SendKind::DelayLevel | SendKind::Timer { .. } => pb::MessageType::Delay,
            SendKind::Transaction => pb::MessageType::Transaction,
        };
        let system = pb::SystemProperties {
            message_id: session.ids[self.message].clone(),
            tag: Some(self.tag()),
            queue_id: self.queue.cast_signed(),
            born_timestamp: Some(timestamp_of(self.born_ms)),
            message_type: kind.into(),
            message_group: (kind == pb::MessageType::Fifo).then(|| "key".to_owned()),
            priority: (kind == pb::MessageType::Priority).then_some(self.queue.cast_signed()),
            delivery_timestamp: self.due_ms.filter(|_| kind == pb::MessageType::Delay).map(timestamp_of),
            ..Default::default()
        };
        let message = pb::Message {
            topic: resource(&self.topic),
            system_properties: Some(system),
            body: self.body(session).into(),
            ..Default::default()
        };
        let request = pb::SendMessageRequest { messages: vec![message] };
        let responses: Vec<pb::SendMessageResponse> =
            session.call_grpc(TOOL, Method::SendMessage, &request).await?;
        let mut entries = responses.into_iter().flat_map(|response| response.entries);
        let stored = entries.find(|entry| entry.status.iter().any(|status| status.code() == pb::Code::Ok));
        Ok(stored.map(|pb::SendResultEntry { recall_handle, transaction_id, .. }| Receipt {
            recall_handle,
            transaction_id,
            physical_offset: None,
        }))
    }

    async fn send_by_api(&self, session: &mut Session) -> Result<Option<Receipt>> {
        let send = SendMessage {
            topic: self.topic.clone(),
            body: self.body(session),
            tag: Some(self.tag()),
            ..Default::default()
        };
        let Some(sent) = session.api(send).await? else { return Ok(None) };
        session.ids[self.message] = sent.id;
        Ok(Some(Receipt::default()))
    }
}

impl Producer {
    pub(super) async fn send(
        &mut self,
        session: &mut Session,
        (topic, queue): (usize, u32),
        kind: SendKind,
        via: Via,
    ) -> Result<()> {
        let draft = Draft::new(session, topic, queue, kind);
        let receipt = match (kind, via) {
            (SendKind::Repeated, _) => {
                draft.send_by_grpc(session).await?.or(draft.send_by_grpc(session).await?)
            }
            (_, Via::Grpc) => draft.send_by_grpc(session).await?,
            (SendKind::Plain, Via::Api) => draft.send_by_api(session).await?,
            _ => draft.send_by_remoting(session).await?,
        };
        let Some(receipt) = receipt else { return Ok(()) };
        session.record(Event::Sent { message: draft.message, topic, due_ms: draft.due_ms });
        match kind {
            SendKind::Transaction => self.transactions.push_back((draft, receipt)),
            SendKind::Timer { .. } => self.timers.push((draft, receipt)),
            _ => {}
        }
        Ok(())
    }

    pub(super) async fn end_transaction(
        &mut self,
        session: &mut Session,
        commits: bool,
        via: Via,
    ) -> Result<()> {
        let Some((Draft { message, topic, .. }, receipt)) = self.transactions.pop_front() else {
            return Ok(());
        };
        let message_id = session.ids[message].clone();
        let open = session.api(ListTransactions::default()).await?.context("transactions are not listed")?;
        // The broker gives a transaction up after its last check.
        let is_surely_open = !session.used.contains("transaction_check_max");
        let Some(offset) = open.items.iter().find(|own| own.id == message_id).map(|own| own.offset) else {
            if is_surely_open {
                session.record(Event::Missed { message });
            }
            return Ok(());
        };
        let is_decided = match (via, receipt.physical_offset) {
            (Via::Api, _) => {
                let end = if commits { TransactionEnd::Commit } else { TransactionEnd::Rollback };
                session.act(EndTransaction { broker: BROKER.to_owned(), offset, end }).await?
            }
            (_, Some(physical_offset)) => {
                let request = command(
                    request::END_TRANSACTION,
                    &[
                        ("producerGroup", &TOOL),
                        ("tranStateTableOffset", &offset),
                        ("commitLogOffset", &physical_offset),
                        ("commitOrRollback", if commits { &COMMIT } else { &ROLLBACK }),
                        ("msgId", &message_id),
                    ],
                );
                session.tell(TOOL, request).await?
            }
            (_, None) => {
                use pb::TransactionResolution::{Commit, Rollback};
                let request = pb::EndTransactionRequest {
                    topic: resource(&topic),
                    message_id,
                    transaction_id: receipt.transaction_id,
                    resolution: if commits { Commit } else { Rollback }.into(),
                };
                session.tell_grpc(TOOL, Method::EndTransaction, &request).await?
            }
        };
        if is_decided {
            session.record(if commits { Event::Committed { message } } else { Event::Withdrawn { message } });
        } else if is_surely_open {
            session.record(Event::Missed { message });
        }
        Ok(())
    }

    pub(super) async fn recall(&mut self, session: &mut Session, via: Via) -> Result<()> {
        let Some((Draft { message, topic, .. }, Receipt { recall_handle, .. })) = self.timers.pop() else {
            return Ok(());
        };
        let is_recalled = if via == Via::Grpc {
            let request = pb::RecallMessageRequest { topic: resource(&topic), recall_handle };
            session.tell_grpc(TOOL, Method::RecallMessage, &request).await?
        } else {
            let header = RecallHeader { topic, handle: recall_handle };
            session.tell(TOOL, Command::request(request::RECALL_MESSAGE, header.to_ext())).await?
        };
        session.record(if is_recalled { Event::Withdrawn { message } } else { Event::Missed { message } });
        Ok(())
    }
}

pub(super) async fn send_batch(session: &mut Session, topic: usize, queue: u32, count: usize) -> Result<()> {
    let drafts: Vec<_> = (0..count).map(|_| Draft::new(session, topic, queue, SendKind::Plain)).collect();
    let mut batch = Vec::new();
    for draft in &drafts {
        let body = draft.body(session);
        let properties = draft.properties(session);
        BatchMessage { flag: 0, body: body.as_bytes(), properties: &properties }.encode_into(&mut batch)?;
    }
    let request =
        send_request(session, request::SEND_BATCH_MESSAGE, (&session.names.topic(topic), queue), 0, "");
    if session.tell(TOOL, request.with_body(batch)).await? {
        for Draft { message, due_ms, .. } in drafts {
            session.record(Event::Sent { message, topic, due_ms });
        }
    }
    Ok(())
}

/// Sends a message that no consumer gets. Returns true if it is acknowledged.
pub(super) async fn send_filler(
    session: &mut Session,
    (topic, queue): (&str, u32),
    bytes: usize,
) -> Result<bool> {
    let request = send_request(session, request::SEND_MESSAGE_V2, (topic, queue), 0, "");
    session.tell(TOOL, request.with_body(vec![0; bytes])).await
}

pub(super) async fn fill_segment(session: &mut Session) -> Result<()> {
    for _ in 0..4 {
        send_filler(session, (FILLER_TOPIC, 0), SEGMENT_BYTES as usize / 4).await?;
    }
    Ok(())
}
