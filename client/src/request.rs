//! Requests between clients. A request is a message to a topic, and a broker forwards the consumer's reply to the
//! sender.

use std::time::Duration;

use bytes::Bytes;
use raftmq_message::properties::names;
use raftmq_message::topic::{AUTO_CREATE_TOPIC, reply_topic};
use raftmq_remoting::deadline_in;
use tokio::time::Instant;

use crate::client::{Client, RetryState};
use crate::error::{ClientError, SendError};
use crate::message::{Message, MessageExt};
use crate::producer::{Producer, not_sent_error};
use crate::send_result::SendResult;

/// Value of the property `MSG_TYPE` in a reply.
const REPLY_MESSAGE_TYPE: &str = "reply";

/// Before a request is sent, the client waits at most this long for the brokers to answer the heartbeats that register it.
const REGISTRATION_TIMEOUT: Duration = Duration::from_millis(200);

/// The error of a request that got no reply.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RequestError {
    #[error(transparent)]
    Send(#[from] SendError),
    /// The request was sent, but no reply arrived in time.
    #[error("no reply within {0:?}")]
    Timeout(Duration),
}

impl Producer {
    /// Sends a request and waits for the reply of a consumer, like Java's `request(message, timeout)`.
    ///
    /// ```no_run
    /// # async fn example(producer: raftmq_client::Producer) -> Result<(), Box<dyn std::error::Error>> {
    /// use raftmq_client::Message;
    /// use std::time::Duration;
    ///
    /// let reply = producer.request(&Message::new("Questions", "how many?"), Duration::from_secs(3)).await?;
    /// println!("{}", String::from_utf8_lossy(&reply.body));
    /// # Ok(()) }
    /// ```
    pub async fn request(&self, message: &Message, timeout: Duration) -> Result<Message, RequestError> {
        let (client, id, deadline) = (self.client(), self.unique_key(), deadline_in(timeout));
        let left = || deadline.saturating_duration_since(Instant::now());
        register_client(client, &message.topic, timeout).await.map_err(not_sent_error)?;
        let request_message = message
            .clone()
            .with_property(names::CORRELATION_ID, &id)
            .with_property(names::REPLY_TO_CLIENT, client.client_id())
            .with_property(names::TTL, &timeout.as_millis().to_string());
        let mut pending = client.instance().replies.register_request(id);
        self.send_request(&request_message, left()).await?;
        // Only the timeout can fail here, because the channel's sender stays registered as long as `pending` exists.
        let replied = tokio::time::timeout(left(), &mut pending.reply).await;
        replied.ok().and_then(Result::ok).ok_or(RequestError::Timeout(timeout))
    }

    /// Replies to a request. Returns when the client that sent the request has the reply.
    ///
    /// # Errors
    /// The message is not a request, or the client that sent it is not connected any more.
    pub async fn reply(&self, request: &MessageExt, body: impl Into<Bytes>) -> Result<SendResult, SendError> {
        let property = |name: &str| {
            request.property(name).ok_or_else(|| {
                not_sent_error(ClientError::Invalid(format!(
                    "the message is not a request, as it lacks the property {name}"
                )))
            })
        };
        let reply = Message::new(reply_topic(property(names::CLUSTER)?), body)
            .with_property(names::MSG_TYPE, REPLY_MESSAGE_TYPE)
            .with_property(names::CORRELATION_ID, property(names::CORRELATION_ID)?)
            .with_property(names::REPLY_TO_CLIENT, property(names::REPLY_TO_CLIENT)?)
            .with_property(names::TTL, request.property(names::TTL).unwrap_or_default());
        self.send_reply(&reply).await
    }
}

/// Registers the client at every broker, as each of them may have to forward the reply.
async fn register_client(client: &Client, topic: &str, timeout: Duration) -> Result<(), ClientError> {
    let (routes, replies) = (client.routes(), &client.instance().replies);
    let registration = async {
        let mut retries = RetryState::new(timeout);
        while let Err(error) = routes.get_for_sending(topic).await {
            retries.record_failure(error).await?;
        }
        replies.enable_replies();
        let mut registration = replies.registered_at_change.lock().await;
        if *registration == Some(routes.change_count()) {
            return Ok(());
        }
        // Look up the default topic to discover all brokers: each has it if automatic topic creation is on. If the lookup fails,
        // heartbeats go only to the brokers in known routes, including that of the request's topic.
        if let Err(error) = routes.get(AUTO_CREATE_TOPIC).await {
            tracing::debug!(
                %error,
                "the route of the default topic is not available, so some brokers may not know this client"
            );
        }
        let changed = routes.change_count();
        // Brokers that do not answer in time get a heartbeat later.
        let _ = tokio::time::timeout(REGISTRATION_TIMEOUT, client.send_heartbeats()).await;
        *registration = Some(changed);
        Ok(())
    };
    let late = || ClientError::NameServer { reason: "no answer in time".to_owned() };
    tokio::time::timeout(timeout, registration).await.unwrap_or_else(|_| Err(late()))
}
