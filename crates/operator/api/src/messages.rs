//! Messages, and the dead letters among them.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::problem::{Problem, ProblemKind};
use crate::text::quoted;
use crate::tr;

/// List the messages of a topic or a queue in the order in which they were stored
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ListMessages {
    pub topic: String,
    /// Only this broker group
    #[arg(long)]
    pub broker: Option<String>,
    /// Only this queue
    #[arg(skip)]
    pub queue: Option<u32>,
    /// Only this lite topic of the topic
    #[arg(long, value_name = "NAME")]
    pub lite_topic: Option<String>,
    /// Where to start: `first`, `last`, a queue offset, a time such as 2026-03-01T14:30, or an age such as 15m. The default
    /// is `last`, which lists the messages from newest to oldest
    #[arg(long, value_name = "POSITION")]
    pub from: Option<String>,
    /// Only messages that were stored up to this time. You can also give an age, such as 15m for 15 minutes ago
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Only messages with this tag, or with one of several tags as in 'new || paid'
    #[arg(long)]
    pub tag: Option<String>,
    /// Only messages whose properties match this SQL92 expression
    #[arg(long)]
    pub sql: Option<String>,
    /// Only messages whose keys or body contain this text
    #[arg(long)]
    pub containing: Option<String>,
    /// List at most this many items
    #[arg(long)]
    pub limit: Option<u32>,
    /// Continue the list at this position. The previous page of the list gives the position
    #[arg(long)]
    pub after: Option<String>,
    /// Sort by this column of the table, such as size. Put - before the name to sort in descending order
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    pub sort: Option<String>,
}

/// Find the newest messages that have a given key or id
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct SearchMessages {
    /// A key that the producer has set
    #[arg(long)]
    pub key: Option<String>,
    /// The message id that the producer has set, or the offset message id that the broker has assigned
    #[arg(long)]
    pub id: Option<String>,
    /// Only this topic. Default: all
    #[arg(long)]
    pub topic: Option<String>,
    /// Only messages that were stored since this time, such as 2026-03-01T14:30. You can also give an age, such as 15m for 15 minutes ago
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Only messages that were stored up to this time. You can also give an age, such as 15m for 15 minutes ago
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// List at most this many items
    #[arg(long)]
    pub limit: Option<u32>,
    /// Sort by this column of the table, such as topic. Put - before the name to sort in descending order
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    pub sort: Option<String>,
}

/// Show a message with its body, its properties, its consumer groups and its timeline
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct GetMessage {
    pub topic: String,
    pub broker: String,
    pub queue: u32,
    pub offset: u64,
}

/// Send a message
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SendMessage {
    pub topic: String,
    pub body: String,
    /// True if `body` is in Base64
    #[serde(default)]
    pub is_base64: bool,
    pub tag: Option<String>,
    #[serde(default)]
    pub keys: Vec<String>,
    /// Properties as NAME=VALUE
    #[serde(default)]
    pub properties: Vec<String>,
    /// Deliver the message after this time, such as 30s or 2h
    pub delay: Option<String>,
    /// The priority of the message (0 or higher), for a topic with message.type=PRIORITY. Messages with a higher priority are popped first
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u32>,
    /// The lite topic to send to. The parent topic must have message.type=LITE
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lite_topic: Option<String>,
}

/// Send a copy of a stored message to its topic again, so that all consumer groups of the topic get the copy
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ResendMessage {
    pub topic: String,
    pub broker: String,
    pub queue: u32,
    pub offset: u64,
}

impl From<GetMessage> for ResendMessage {
    fn from(GetMessage { topic, broker, queue, offset }: GetMessage) -> Self {
        Self { topic, broker, queue, offset }
    }
}

/// List the dead letters of a consumer group, the newest first
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ListDeadLetters {
    pub group: String,
    /// Only messages whose keys or body contain this text
    #[arg(long)]
    pub containing: Option<String>,
    /// List at most this many items
    #[arg(long)]
    pub limit: Option<u32>,
    /// Continue the list at this position. The previous page of the list gives the position
    #[arg(long)]
    pub after: Option<String>,
    /// Sort by this column of the table, such as topic. Put - before the name to sort in descending order
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    pub sort: Option<String>,
}

/// Deliver dead letters to their consumer group again. Other consumer groups do not get them
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ResendDeadLetters {
    pub group: String,
    /// The positions of the dead letters to resend, each as BROKER/QUEUE/OFFSET
    #[arg(value_name = "POSITION")]
    #[serde(default)]
    pub positions: Vec<String>,
    /// Resend all dead letters that have not been resent yet
    #[arg(long)]
    #[serde(default)]
    pub all: bool,
    /// With `all`: resend only the dead letters whose keys or body contain this text. The search is case-sensitive
    #[arg(long, requires = "all")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub containing: Option<String>,
    /// With `all`: continue at this position, which the previous response returned
    #[arg(skip)]
    pub after: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Resent {
    pub resent: u64,
    /// The dead letters that had been resent before.
    pub skipped: u64,
    /// The dead letters that `all` could not resend.
    pub failed: u64,
    /// The position of the first dead letter that could not be resent, and the reason.
    pub first_failure: Option<String>,
    /// The value of the parameter `after` with which the action goes on, or null if it is complete.
    pub after: Option<String>,
}

impl Resent {
    /// Adds the report of the next part.
    pub fn add(&mut self, next: Self) {
        self.resent += next.resent;
        self.skipped += next.skipped;
        self.failed += next.failed;
        self.first_failure = self.first_failure.take().or(next.first_failure);
        self.after = next.after;
    }
}

/// The position of a message that was sent.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Sent {
    pub id: String,
    pub broker: String,
    pub queue: u32,
    /// Null for a delayed message, which gets its offset when it is delivered.
    pub offset: Option<u64>,
}

impl Sent {
    pub fn summary(&self) -> String {
        let Self { id, broker, queue, .. } = self;
        tr!("answer-send-done", id, broker, queue)
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Message {
    pub topic: String,
    pub broker: String,
    pub queue: u32,
    pub offset: u64,
    /// The position in the broker group's log.
    pub physical_offset: u64,
    /// The id from the producer, or else the offset message id.
    pub id: String,
    pub offset_id: String,
    pub tag: Option<String>,
    pub keys: Vec<String>,
    pub stored_ms: i64,
    pub born_ms: i64,
    pub born_host: String,
    pub reconsume_times: i32,
    /// The number that the application has set with setFlag.
    #[serde(default)]
    pub flag: i32,
    pub properties: BTreeMap<String, String>,
    #[serde(flatten)]
    pub body: Body,
    /// The time at which this dead letter was last resent.
    pub resent_ms: Option<i64>,
    /// True if a search or the details have found a delayed message that is not due yet, or an open transaction.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_waiting: bool,
}

impl Message {
    /// Returns the query that shows this message.
    pub fn query(&self) -> GetMessage {
        let Self { topic, broker, queue, offset, .. } = self;
        GetMessage { topic: topic.clone(), broker: broker.clone(), queue: *queue, offset: *offset }
    }

    /// Returns `BROKER/QUEUE/OFFSET`.
    pub fn position(&self) -> String {
        format!("{}/{}/{}", self.broker, self.queue, self.offset)
    }
}

/// Splits `BROKER/QUEUE/OFFSET`.
///
/// # Errors
/// The text has another form.
pub fn parse_position(text: &str) -> Result<(&str, u32, u64), Problem> {
    let parts = || {
        let (rest, offset) = text.rsplit_once('/')?;
        let (broker, queue) = rest.rsplit_once('/')?;
        Some((broker, queue.parse().ok()?, offset.parse().ok()?))
    };
    parts().ok_or_else(|| {
        ProblemKind::Invalid
            .with(format!("{} is not of the form BROKER/QUEUE/OFFSET, as in broker-a/0/17", quoted(text)))
    })
}

/// The body of a message. It is decompressed, unless that fails or gives more than 64 MiB.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Body {
    /// Lists have the first KiB, and a single message has up to 4 MiB.
    pub body: String,
    /// True if `body` is in Base64, because it is not text.
    pub is_base64: bool,
    pub is_truncated: bool,
    /// The size of the whole body.
    pub body_bytes: u64,
}

impl Body {
    /// Keeps at most `bytes_max` bytes of a body.
    pub fn new(whole: &[u8], bytes_max: usize) -> Self {
        // JSON needs six bytes for a control character, so a long text with such characters counts as binary.
        const CONTROLS_MAX: usize = 1024;
        let kept = &whole[..whole.len().min(bytes_max)];
        let is_truncated = kept.len() < whole.len();
        let text = match std::str::from_utf8(kept) {
            Err(cut) if is_truncated && cut.error_len().is_none() => {
                std::str::from_utf8(&kept[..cut.valid_up_to()]).ok()
            }
            text => text.ok(),
        };
        let controls = kept.iter().filter(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
        let text = text.filter(|_| controls.count() <= CONTROLS_MAX);
        let body = text.map_or_else(|| STANDARD.encode(kept), str::to_owned);
        Self { body, is_base64: text.is_none(), is_truncated, body_bytes: whole.len() as u64 }
    }

    /// Returns the text, with the characters in place of their escapes if it looks like JSON.
    pub fn readable(&self) -> String {
        if self.body.starts_with(['{', '[']) {
            crate::text::unescaped_json(&self.body)
        } else {
            self.body.clone()
        }
    }

    pub fn bytes(&self) -> Vec<u8> {
        if self.is_base64 {
            STANDARD.decode(&self.body).unwrap_or_default()
        } else {
            self.body.clone().into_bytes()
        }
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct MessageDetails {
    #[serde(flatten)]
    pub message: Message,
    /// The consumer groups that consume the topic.
    pub consumption: Vec<Consumption>,
    /// The events of the message and its copies, the oldest first.
    #[serde(default)]
    pub timeline: Vec<Event>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Event {
    /// Null for a present state whose beginning is not recorded.
    pub time_ms: Option<i64>,
    pub kind: EventKind,
    /// The consumer group.
    pub group: Option<String>,
    /// The number of the delivery, from 1 on. A resend starts the count again.
    pub attempt: Option<u32>,
    /// The consumer's id or host, if a lease or a trace records it.
    pub consumer: Option<String>,
    /// The message or copy that was stored at this time.
    pub message: Option<GetMessage>,
    /// The lane or the base group that gets the message instead of this consumer group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// True if the message waits because it is deferred.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_deferred: bool,
    /// Set if the consumer group was moved past the message. The kind is then `unknown`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<Skip>,
    /// The way in which a transaction has ended; left out if the log no longer tells.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<TransactionOutcome>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TransactionOutcome {
    Committed,
    RolledBack,
    /// No producer has decided in time.
    GivenUp,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// The message was stored for a later delivery.
    Scheduled,
    /// The delay ends.
    Due,
    Recalled,
    /// The message of a transaction was accepted. A commit stores it in its topic.
    Prepared,
    Undecided,
    /// The transaction is committed, rolled back or given up.
    TransactionEnded,
    /// The message entered its queue.
    #[default]
    Stored,
    /// A consumer has popped the message, and still has it.
    InFlight,
    /// A trace records that a listener got the message, and no result.
    Received,
    ListenerSucceeded,
    ListenerFailed,
    /// A consumer sent the message back.
    Failed,
    /// The consumer group can get the message again from this time on.
    RetryDue,
    DeadLetter,
    Resent,
    Consumed,
    Filtered,
    Waiting,
    /// Events may be missing. If the event names a consumer group, only the events of that consumer group are affected.
    Unknown,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize, ToSchema)]
pub struct Skip {
    pub cause: SkipReason,
    pub time_ms: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SkipReason {
    SkippedByReset,
    /// The consumer group began to read at a later message.
    SkippedAtStart,
    /// An operator has given up the deferred message.
    Discarded,
    AcknowledgedByOperator,
}

/// Tells whether a consumer group has consumed a message.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Consumption {
    pub group: String,
    pub state: ConsumptionState,
    /// The lane or the base group that gets the message instead of this consumer group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// True if the message waits for a consumer whose subscription matches it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_deferred: bool,
    /// Set if the consumer group was moved past the message. The state is then `unknown`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<Skip>,
    /// The consumer's host; null unless a trace records it.
    pub consumer: Option<String>,
    /// Null unless a trace records it.
    pub consumed_ms: Option<i64>,
    /// The result of the consumer's listener; null unless a trace records it.
    pub succeeded: Option<bool>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ConsumptionState {
    /// A consumer has committed or acknowledged the message, and its filter matched.
    Consumed,
    /// The consumer group's filter excluded the message when it was passed, or excludes it now if it was not passed yet.
    Filtered,
    Waiting,
    /// The consumer group broadcasts, the record is incomplete, or `skipped` tells what has happened.
    #[default]
    Unknown,
    /// A consumer has popped the message, and has not acknowledged it.
    InFlight,
    /// A delivery has failed, and the consumer group gets the message again.
    Retrying,
    /// The message is a dead letter of the consumer group.
    Dead,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_cut_between_characters_and_binary_is_encoded() {
        let cut = Body::new("grün".as_bytes(), 3);
        assert_eq!(
            (cut.body.as_str(), cut.is_base64, cut.is_truncated, cut.body_bytes),
            ("gr", false, true, 5)
        );
        for binary in [&b"gr\xc3"[..], &[0; 2000]] {
            let body = Body::new(binary, usize::MAX);
            assert_eq!((body.is_base64, body.is_truncated, &body.bytes()[..]), (true, false, binary));
        }
    }
}
