//! Sends operators' messages with the ordinary producer, so that they take the same path as all others.

use std::time::Duration;

use parking_lot::Mutex;
use raftmq_api::tr;
use raftmq_api::{
    GetMessage, GetTopic, MessageDetails, Problem, ProblemKind, ResendMessage, SendMessage, Sent, Topic,
    TopicPermission,
};
use raftmq_broker::state::{MESSAGE_TYPE, MessageType};
use raftmq_client::{
    Client, ClientConfig, ClientError, Message, MessageQueue, Producer, SendError, SendOutcome,
};
use raftmq_cluster::call::Call;
use raftmq_cluster::fan_out::FanOut;
use raftmq_message::properties::names;
use raftmq_remoting::codes::response;

use crate::node::NodeParts;
use crate::outgoing_message::{copy_of, message_of};
use crate::permissions::Caller;

const PRODUCER_GROUP: &str = "raftmq-admin";
/// A broker without a leader refuses a message after 3 s. A try waits for that refusal, which proves that nothing is stored.
const TRY_TIMEOUT: Duration = Duration::from_secs(4);
/// No try begins after this time.
const SEND_TIMEOUT: Duration = Duration::from_secs(3);

/// The client is created by the first message, and again when its name servers have changed.
#[derive(Default)]
pub(crate) struct Sender(Mutex<Option<(Vec<String>, Client)>>);

impl Sender {
    fn client(&self, node: &raftmq_cluster::Node) -> Client {
        let name_servers = node.name_servers();
        let config = ClientConfig { world: node.world.clone(), ..ClientConfig::new(&name_servers.join(";")) };
        let mut last = self.0.lock();
        last.take_if(|(used, _)| *used != name_servers);
        last.get_or_insert_with(|| (name_servers, Client::new(config))).1.clone()
    }

    pub(crate) async fn send(&self, fan_out: &FanOut<'_>, send: &SendMessage) -> Result<Sent, Problem> {
        self.send_message(fan_out, send, &message_of(send)?, None).await
    }

    /// Sends a copy of a stored message. The copy goes to the message's queue, so that it follows the other messages of its key.
    pub(crate) async fn resend(
        &self,
        fan_out: &FanOut<'_>,
        resend: &ResendMessage,
        node: &NodeParts,
        caller: &Caller,
    ) -> Result<Sent, Problem> {
        let ResendMessage { topic, broker, queue, offset } = resend.clone();
        let get = Call::of(GetMessage { topic, broker, queue, offset });
        let stored = fan_out.execute::<MessageDetails>(Some(&resend.broker), get).await?.remove(0).1.message;
        if !caller.may_see(&stored) {
            return Err(ProblemKind::Forbidden.with(tr!("answer-message-forbidden")));
        } else if !stored.can_be_resent() {
            return Err(ProblemKind::Refused.with(tr!("answer-resend-not-original")));
        } else if stored.body.is_truncated {
            return Err(ProblemKind::Refused.with(tr!("answer-resend-too-large")));
        }
        let copy = copy_of(&stored);
        let light_queues =
            copy.property(names::MULTI_DISPATCH).map(|list| format!("{}={list}", names::MULTI_DISPATCH));
        let send = SendMessage {
            topic: copy.topic.clone(),
            properties: light_queues.into_iter().collect(),
            ..SendMessage::default()
        };
        caller.check(node, &send.clone().into()).map_err(|denial| ProblemKind::Forbidden.with(denial))?;
        caller.charge(node.access.as_deref(), copy.body.len());
        if stored.is_given_up()
            && let Some(sent) = commit_given_up(fan_out, resend).await?
        {
            return Ok(sent);
        }
        let real_queue = stored.properties.get(names::REAL_QID).filter(|_| stored.is_given_up());
        let queue_id = real_queue.and_then(|id| id.parse().ok()).unwrap_or(stored.queue.cast_signed());
        let queue = MessageQueue { topic: copy.topic.clone(), broker_name: stored.broker, queue_id };
        self.send_message(fan_out, &send, &copy, Some(queue)).await
    }

    /// Sends a message to the preferred queue, unless that takes no sends.
    async fn send_message(
        &self,
        fan_out: &FanOut<'_>,
        send: &SendMessage,
        message: &Message,
        preferred: Option<MessageQueue>,
    ) -> Result<Sent, Problem> {
        // A misspelt name must not create a topic.
        let topics = fan_out.execute::<Topic>(None, Call::of(GetTopic { topic: send.topic.clone() })).await?;
        let configs: Vec<_> = topics.iter().flat_map(|(_, topic)| &topic.configs).collect();
        let writable = || {
            configs
                .iter()
                .filter(|config| matches!(config.permission, TopicPermission::Write | TopicPermission::Both))
        };
        let first_writable = writable().map(|config| config.broker.clone()).min();
        let Some(broker_name) = first_writable else {
            return Err(ProblemKind::Refused.with(
                "cannot send the message, because the topic's permission does not allow writing: \
                     change the permission first",
            ));
        };
        let has_type = |kind: MessageType| {
            let wanted = kind.name();
            configs
                .iter()
                .all(|config| config.attributes.get(MESSAGE_TYPE).is_some_and(|name| name == wanted))
        };
        if send.lite_topic.is_some() && !has_type(MessageType::Lite) {
            return Err(ProblemKind::Refused
                .with("cannot send the message, because a lite topic needs a topic with message.type=LITE"));
        }
        if send.priority.is_some() && !has_type(MessageType::Priority) {
            let detail = "cannot send the message, because a message with a priority needs a topic with \
                 message.type=PRIORITY";
            return Err(ProblemKind::Refused.with(detail));
        }
        let producer = Producer::new(self.client(&fan_out.brokers.node), PRODUCER_GROUP);
        let producer = producer
            .map_err(|error| ProblemKind::Failed.with(error))?
            .with_timeouts(TRY_TIMEOUT, SEND_TIMEOUT)
            .with_whole_tries();
        // A lite topic keeps its order only on one broker.
        let first = MessageQueue { topic: send.topic.clone(), broker_name, queue_id: 0 };
        let takes_sends = |queue: &MessageQueue| {
            writable().any(|config| {
                config.broker == queue.broker_name && queue.queue_id.cast_unsigned() < config.write_queues
            })
        };
        let sent = match preferred.filter(takes_sends).or(message.property(names::LITE_TOPIC).map(|_| first))
        {
            Some(queue) => producer.send_to(message, &queue).await,
            None => producer.send(message).await,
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

/// Has the leader deliver a given-up message as its producer's commit would, so that only one of them takes effect.
async fn commit_given_up(fan_out: &FanOut<'_>, resend: &ResendMessage) -> Result<Option<Sent>, Problem> {
    match fan_out.execute::<Option<Sent>>(Some(&resend.broker), Call::of(resend.clone())).await {
        // A leader of RaftMQ 0.4.0 does not know this call.
        Err(problem) if problem.kind == ProblemKind::Invalid => Ok(None),
        parts => Ok(parts?.pop().and_then(|(_, sent)| sent)),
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
