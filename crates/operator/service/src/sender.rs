//! Sends operators' messages with the ordinary producer, so that they take the same path as all others.

use parking_lot::Mutex;
use raftmq_api::{GetTopic, Problem, ProblemKind, SendMessage, Sent, Topic, TopicPermission};
use raftmq_broker::state::{MESSAGE_TYPE, MessageType};
use raftmq_client::{Client, ClientConfig, ClientError, MessageQueue, Producer, SendError, SendOutcome};
use raftmq_remoting::codes::response;

use crate::call::Call;
use crate::fan_out::FanOut;
use crate::node::NodeParts;
use crate::outgoing_message::message_of;

const PRODUCER_GROUP: &str = "raftmq-admin";

/// The client is created by the first message, and again when its name servers have changed.
#[derive(Default)]
pub(crate) struct Sender(Mutex<Option<(Vec<String>, Client)>>);

impl Sender {
    fn client(&self, node: &NodeParts) -> Client {
        let name_servers = node.name_servers();
        let config = ClientConfig { world: node.world.clone(), ..ClientConfig::new(&name_servers.join(";")) };
        let mut last = self.0.lock();
        last.take_if(|(used, _)| *used != name_servers);
        last.get_or_insert_with(|| (name_servers, Client::new(config))).1.clone()
    }

    pub(crate) async fn send(&self, fan_out: &FanOut<'_>, send: &SendMessage) -> Result<Sent, Problem> {
        let message = message_of(send)?;
        // A misspelt name must not create a topic.
        let topics = fan_out.execute::<Topic>(None, Call::of(GetTopic { topic: send.topic.clone() })).await?;
        let configs: Vec<_> = topics.iter().flat_map(|(_, topic)| &topic.configs).collect();
        let first_writable = configs
            .iter()
            .filter(|config| matches!(config.permission, TopicPermission::Write | TopicPermission::Both))
            .map(|config| config.broker.clone())
            .min();
        let Some(broker_name) = first_writable else {
            return Err(
                ProblemKind::Refused.with("the topic's permission does not allow writing: change it first")
            );
        };
        let has_type = |kind: MessageType| {
            let wanted = kind.name();
            configs
                .iter()
                .all(|config| config.attributes.get(MESSAGE_TYPE).is_some_and(|name| name == wanted))
        };
        if send.lite_topic.is_some() && !has_type(MessageType::Lite) {
            return Err(ProblemKind::Refused.with("a lite topic needs a topic with message.type=LITE"));
        }
        if send.priority.is_some() && !has_type(MessageType::Priority) {
            let detail = "a message with a priority needs a topic with message.type=PRIORITY";
            return Err(ProblemKind::Refused.with(detail));
        }
        let producer = Producer::new(self.client(&fan_out.brokers.members.node), PRODUCER_GROUP);
        let producer = producer.map_err(|error| ProblemKind::Failed.with(error))?;
        // A lite topic keeps its order only on one broker.
        let first = MessageQueue { topic: send.topic.clone(), broker_name, queue_id: 0 };
        let sent = match send.lite_topic {
            Some(_) => producer.send_to(&message, &first).await,
            None => producer.send(&message).await,
        };
        let sent = sent.map_err(problem_of)?;
        let queue = sent.queue.queue_id.cast_unsigned();
        let offset = sent.queue_offset.cast_unsigned();
        Ok(Sent {
            id: sent.message_id,
            broker: sent.queue.broker_name,
            queue,
            offset: send.delay.is_none().then_some(offset),
        })
    }
}

fn problem_of(error: SendError) -> Problem {
    let kind = match (error.outcome, &error.source) {
        (SendOutcome::Unknown, _) => ProblemKind::OutcomeUnknown,
        (_, ClientError::Invalid(_)) => ProblemKind::Invalid,
        (_, ClientError::Refused { code, .. }) if *code != response::SERVICE_NOT_AVAILABLE => {
            ProblemKind::Refused
        }
        _ => ProblemKind::Unavailable,
    };
    kind.with(error.source)
}
