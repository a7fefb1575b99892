//! The requests for lite topics. Each fails unless it gets the answer that is expected.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use raftmq_api::CreateTopic;
use raftmq_grpc::pb::receive_message_response::Content;
use raftmq_grpc::pb::{self, Code, LiteSubscriptionAction};
use raftmq_grpc::{Method, ProtoMessage, duration_of, timestamp_of};
use raftmq_remoting::codes::request;
use serde_json::json;

use super::model::{Delivery, IDLE_MINUTES, LEASE_MINUTES, RETRIES_MAX};
use super::step::{CHILDREN, Client, EXCLUSIVE, GROUP_NAMES, WILDCARD};
use crate::owed::session::{Session, TOOL, command, number_in, resource};
use crate::owed::step::CONSUMERS_PER_GROUP;

pub(super) const PARENT: &str = "chats";
const EXPIRATION: &str = "lite.topic.expiration";

fn child_name(child: usize) -> String {
    format!("chat-{child}")
}

async fn call(
    session: &mut Session,
    id: &str,
    method: Method,
    request: &impl ProtoMessage,
    expected: Code,
) -> Result<()> {
    let mut responses = session.call_grpc::<pb::StatusResponse>(id, method, request).await?;
    let status = responses.pop().and_then(|response| response.status).context("a call has no status")?;
    ensure!(status.code() == expected, "{method:?} of {id} gets {status:?} instead of {expected:?}");
    Ok(())
}

pub(super) async fn create_parent(session: &mut Session) -> Result<()> {
    let attributes = vec!["message.type=LITE".to_owned(), format!("{EXPIRATION}={IDLE_MINUTES}")];
    let create = CreateTopic { topic: PARENT.into(), queues: Some(2), attributes, ..Default::default() };
    ensure!(session.act(create).await?, "the parent is refused");
    session.used.insert(EXPIRATION.into());
    Ok(())
}

/// Creates or changes a group, which gets the attributes among `settings`.
pub(super) async fn put_group(
    session: &mut Session,
    group: usize,
    settings: &BTreeMap<String, String>,
) -> Result<()> {
    let mut attributes = settings.clone();
    attributes.retain(|key, _| key.contains('.'));
    let (name, value) = match group {
        WILDCARD => ("lite.sub.wildcard", "true"),
        EXCLUSIVE => ("lite.sub.model", "Exclusive"),
        _ => ("lite.sub.model", "Shared"),
    };
    attributes.insert(name.into(), value.into());
    attributes.insert("lite.bind.topic".into(), PARENT.into());
    let added: BTreeMap<_, _> = attributes.iter().map(|(key, value)| (format!("+{key}"), value)).collect();
    let config = json!({"groupName": GROUP_NAMES[group], "retryMaxTimes": RETRIES_MAX, "attributes": added});
    let put = command(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, &[]).with_body(config.to_string());
    ensure!(session.tell(TOOL, put).await?, "{config} is refused");
    session.used.extend(attributes.into_keys());
    Ok(())
}

pub(super) async fn send(session: &mut Session, message: usize, child: usize, expected: Code) -> Result<()> {
    let system = pb::SystemProperties {
        message_id: format!("0100000000000000AC00000001{message:08X}"),
        born_timestamp: Some(timestamp_of(session.now_ms())),
        message_type: pb::MessageType::Lite.into(),
        lite_topic: Some(child_name(child)),
        ..Default::default()
    };
    let messages = vec![pb::Message {
        topic: resource(PARENT),
        system_properties: Some(system),
        body: message.to_string().into(),
        ..Default::default()
    }];
    call(session, TOOL, Method::SendMessage, &pb::SendMessageRequest { messages }, expected).await
}

impl Client {
    pub(super) fn all() -> Vec<Self> {
        let of_group = |group| (0..CONSUMERS_PER_GROUP).map(move |index| Self { group, index });
        (0..GROUP_NAMES.len()).flat_map(of_group).collect()
    }

    pub(super) fn id(self) -> String {
        format!("{}-{}", GROUP_NAMES[self.group], self.index)
    }

    fn group_name(self) -> Option<pb::Resource> {
        resource(GROUP_NAMES[self.group])
    }

    pub(super) async fn send_heartbeat(self, session: &mut Session) -> Result<()> {
        let client_type = pb::ClientType::LiteSimpleConsumer.into();
        let request = pb::HeartbeatRequest { group: self.group_name(), client_type };
        call(session, &self.id(), Method::Heartbeat, &request, Code::Ok).await
    }

    pub(super) async fn sync(
        self,
        session: &mut Session,
        action: LiteSubscriptionAction,
        child: usize,
        expected: Code,
    ) -> Result<()> {
        let request = pb::SyncLiteSubscriptionRequest {
            action: action.into(),
            topic: resource(PARENT),
            group: self.group_name(),
            lite_topic_set: vec![child_name(child)],
            offset_option: None,
        };
        call(session, &self.id(), Method::SyncLiteSubscription, &request, expected).await
    }

    pub(super) async fn receive(
        self,
        session: &mut Session,
        count: usize,
        wait: Duration,
    ) -> Result<Vec<Delivery>> {
        let request = pb::ReceiveMessageRequest {
            group: self.group_name(),
            message_queue: Some(pb::MessageQueue { topic: resource(PARENT), ..Default::default() }),
            batch_size: count as i32,
            invisible_duration: Some(duration_of(Duration::from_secs(60 * LEASE_MINUTES))),
            long_polling_timeout: Some(duration_of(wait)),
            ..Default::default()
        };
        let responses: Vec<pb::ReceiveMessageResponse> =
            session.call_grpc(&self.id(), Method::ReceiveMessage, &request).await?;
        let mut batch = Vec::new();
        for content in responses.into_iter().filter_map(|response| response.content) {
            if let Content::Status(status) = &content {
                ensure!(matches!(status.code(), Code::Ok | Code::MessageNotFound), "{self:?}: {status:?}");
            } else if let Content::Message(message) = content {
                let system = message.system_properties.context("a message has no system properties")?;
                let child = (0..CHILDREN).find(|child| child_name(*child) == system.lite_topic());
                batch.push(Delivery {
                    client: self,
                    message: number_in(&message.body)?,
                    child: child.context("a message has none of the lite topics")?,
                    offset: system.queue_offset.context("a message has no offset")?.try_into()?,
                    attempt: system.delivery_attempt(),
                    handle: system.receipt_handle().to_owned(),
                });
            }
        }
        tracing::info!("{batch:?}");
        Ok(batch)
    }
}

impl Delivery {
    pub(super) async fn acknowledge(self, session: &mut Session) -> Result<()> {
        let request = pb::AckMessageRequest {
            group: self.client.group_name(),
            topic: resource(PARENT),
            entries: vec![pb::AckMessageEntry { receipt_handle: self.handle, ..Default::default() }],
        };
        call(session, &self.client.id(), Method::AckMessage, &request, Code::Ok).await
    }

    pub(super) async fn fail(self, session: &mut Session) -> Result<()> {
        let request = pb::ChangeInvisibleDurationRequest {
            group: self.client.group_name(),
            topic: resource(PARENT),
            receipt_handle: self.handle,
            invisible_duration: Some(duration_of(Duration::from_millis(200))),
            suspend: None,
        };
        call(session, &self.client.id(), Method::ChangeInvisibleDuration, &request, Code::Ok).await
    }

    pub(super) async fn give_up(self, session: &mut Session) -> Result<()> {
        let request = pb::ForwardMessageToDeadLetterQueueRequest {
            group: self.client.group_name(),
            topic: resource(PARENT),
            receipt_handle: self.handle,
        };
        call(session, &self.client.id(), Method::ForwardMessageToDeadLetterQueue, &request, Code::Ok).await
    }
}
